//! Topics whose `cleanup.policy` changes, or is `compact,delete`.

use super::*;
use crate::topics::configs::alter;

fn set(kafka: &Kafka, topic: &str, name: &str, value: &str) {
    let (error, message) = alter(kafka, topic, name, value);
    assert_eq!(error, code::NONE, "{name}={value}: {message}");
}

/// Sends a record without a key until the error code is `expected`.
fn wait_keyless(kafka: &Kafka, topic: &str, expected: i16) -> i64 {
    eventually("the policy to hold", || {
        let batch = KeyedBatch::of(&[(None, Some("no key".to_owned()))]).encode();
        let response = kafka.produce(topic, 0, batch);
        (response.error_code == expected).then_some(response.base_offset)
    })
}

#[test]
fn changing_cleanup_policy_starts_and_stops_compaction_of_existing_records() {
    let kafka = shared().kafka();
    let topic = unique("changing");
    kafka.create(&topic, 1, &[("max.compaction.lag.ms", "1")]);
    write(&kafka, &topic, &[pair("a", "1"), pair("b", "1")]);
    assert_eq!(wait_keyless(&kafka, &topic, code::NONE), 2);
    assert_eq!(write(&kafka, &topic, &[pair("a", "2")]), 3);
    set(&kafka, &topic, "cleanup.policy", "compact");
    // Compaction removes records without a key, as in Kafka.
    wait_remaining(&kafka, &topic, &[(1, pair("b", "1")), (3, pair("a", "2"))]);
    wait_keyless(&kafka, &topic, code::INVALID_RECORD);
    let end = kafka.end(&topic, 0);

    set(&kafka, &topic, "cleanup.policy", "delete");
    let keyless = wait_keyless(&kafka, &topic, code::NONE);
    assert_eq!(keyless, end);
    write(&kafka, &topic, &[pair("a", "3")]);
    write(&kafka, &topic, &[pair("a", "4")]);
    let offsets = |topic: &str| -> Vec<i64> {
        let left = read(&kafka, topic, 0);
        left.into_iter().map(|left| left.offset).collect()
    };
    let all = [&[1, 3], &(keyless..keyless + 3).collect::<Vec<_>>()[..]].concat();
    assert_eq!(offsets(&topic), all);
    set(&kafka, &topic, "retention.bytes", "1");
    eventually("old records to go by size", || {
        (offsets(&topic) == [keyless + 2]).then_some(())
    });
}

#[test]
fn delete_records_requires_the_delete_policy() {
    let kafka = shared().kafka();
    let topic = unique("kept");
    kafka.create(&topic, 1, &COMPACTED[..1]);
    write(&kafka, &topic, &[pair("a", "1"), pair("b", "1")]);
    assert_eq!(kafka.delete_before(&topic, 1), (code::POLICY_VIOLATION, -1));
    set(&kafka, &topic, "cleanup.policy", "compact,delete");
    eventually("the policy to hold", || {
        (kafka.delete_before(&topic, 1) == (code::NONE, 1)).then_some(())
    });
}

#[test]
fn the_compact_and_delete_policy_keeps_recent_records_of_each_key() {
    let kafka = shared().kafka();
    let topic = unique("both");
    let configs = [
        ("cleanup.policy", "compact,delete"),
        ("max.compaction.lag.ms", "1"),
        ("retention.bytes", "100000"),
    ];
    kafka.create(&topic, 1, &configs);
    let value = |number: usize| format!("{number} {}", "x".repeat(5_000));
    let mut written = Vec::new();
    for number in 0..120 {
        // Half of the records have the same key.
        let key = match number % 2 {
            0 => "often".to_owned(),
            _ => format!("once-{number}"),
        };
        written.push(pair(&key, &value(number)));
        write(&kafka, &topic, &written[number..]);
    }
    let start = |kafka: &Kafka| kafka.offset(&topic, 0, -2).offset;
    let is_left = |offset: i64| offset % 2 == 1 || offset == 118;
    let left = eventually("both policies to act", || {
        let (from, left) = (start(&kafka), read(&kafka, &topic, 0));
        let offsets = left.iter().map(|left| left.offset);
        let expected = (from..120).filter(|offset| is_left(*offset));
        // Retention may have acted only on the first records so far.
        let is_trimmed = from > 0 && left.len() * 5_000 < 150_000;
        (is_trimmed && start(&kafka) == from && offsets.eq(expected)).then_some(left)
    });
    let bytes: usize = left.len() * 5_000;
    assert!(bytes >= 50_000, "{bytes} bytes are left");
    for record in left {
        assert_eq!(record.pair, written[record.offset as usize]);
    }
}
