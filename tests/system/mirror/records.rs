//! A mirrored topic has the offsets, bytes and transaction outcomes of its source.

use super::mock::Mock;
use super::operator::{Mirror, drave, wait_for_metadata};
use super::{
    TRANSACTION_TIMEOUT_MS, append, assert_mentions, assert_same, exists, offsets_of,
    produce_error, read_committed, start, wait_log_start, write,
};
use crate::cluster::batch::{self, Batch, now_ms};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::keyed::{CODECS, KeyedBatch, pair, read, read_from};
use crate::cluster::reassignments::{start_reassignment, wait_reassigned};
use crate::cluster::replication::wait_fully_replicated;
use crate::cluster::transactions::{Producer, Protocol};
use crate::conditional_append::{DISABLED, at};

fn wait_offsets(kafka: &Kafka, topic: &str, expected: &[i64]) {
    eventually(&format!("{topic} to have the offsets {expected:?}"), || {
        (offsets_of(&read(kafka, topic, 0)) == expected).then_some(())
    });
}

#[test]
fn mirrored_records_are_neither_conditional_nor_validated() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    theirs.create("events", 1, &[DISABLED]);
    append(&theirs, "events", at(7, "without a schema id").encode());
    for name in [
        "conditional.append.enable",
        "confluent.value.schema.validation",
    ] {
        drave(&source, &format!("topic alter events --config {name}=true"));
    }
    theirs.create("unset", 1, &[DISABLED]);
    append(&theirs, "unset", at(7, "copied").encode());
    drave(
        &source,
        "topic alter unset --delete-config conditional.append.enable",
    );
    wait_for_metadata(&destination);
    let mirror = Mirror::create_failing(&destination, &source.bootstrap(), "--topics events|unset");
    for topic in ["events", "unset"] {
        mirror.wait_copied(topic, 1);
        assert_same(&theirs, &ours, topic, 0);
    }
}

#[test]
fn a_mirrored_topic_keeps_the_offsets_and_bytes_of_its_source() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    // Each topic has 10 records in batches of 2, and the given log start offset.
    let topics = [
        ("m-plain", 0),
        ("m-trimmed", 4),
        ("m-within", 5),
        ("m-emptied", 10),
        ("m-stamped", 0),
    ];
    for (topic, log_start) in topics {
        let time = if topic == "m-stamped" {
            "LogAppendTime"
        } else {
            "CreateTime"
        };
        theirs.create(topic, 1, &[("message.timestamp.type", time)]);
        for (codec, compression) in CODECS {
            let batch = KeyedBatch::of(&[pair("key", codec), (None, None)]);
            append(
                &theirs,
                topic,
                KeyedBatch {
                    compression,
                    ..batch
                }
                .encode(),
            );
        }
        assert_eq!(theirs.delete_before(topic, log_start).0, code::NONE);
    }
    // The mirror must not recompress the existing batches.
    drave(
        &source,
        "topic alter m-plain --config compression.type=gzip",
    );
    let skipped = ["m-excluded", "not-m-plain"];
    for topic in skipped {
        theirs.create(topic, 1, &[]);
    }
    let mirror = Mirror::create(
        &destination,
        &source.bootstrap(),
        "--topics m-.* --exclude-topics .*excluded",
    );
    for (topic, log_start) in topics {
        mirror.wait_copied(topic, 10);
        wait_log_start(&ours, topic, log_start);
        assert_same(&theirs, &ours, topic, 0);
        assert_eq!(produce_error(&ours, topic), code::POLICY_VIOLATION);
    }
    assert_eq!(
        ours.fetch("m-within", 0, 4).error_code,
        code::OFFSET_OUT_OF_RANGE
    );
    assert_eq!(ours.offset("m-within", 0, 0).offset, 5, "by timestamp");
    let describe = || drave(&destination, "topic describe m-plain");
    assert_mentions(&describe(), &["gzip"]);

    theirs.create("m-new", 1, &[]);
    write(&theirs, "m-new", 3);
    write(&theirs, "m-emptied", 1);
    theirs.delete_before("m-trimmed", 7);
    drave(
        &source,
        "topic alter m-plain --partitions 2 --config retention.ms=987654321 --delete-config compression.type",
    );
    theirs.produce("m-plain", 1, Batch::of(&[("key", "added")]).encode());
    mirror.wait_copied("m-new", 3);
    mirror.wait_copied("m-emptied", 11);
    wait_log_start(&ours, "m-trimmed", 7);
    eventually("the added partition", || {
        (ours.end("m-plain", 1) == 1).then_some(())
    });
    for (topic, partition) in [
        ("m-new", 0),
        ("m-emptied", 0),
        ("m-trimmed", 0),
        ("m-plain", 1),
    ] {
        assert_same(&theirs, &ours, topic, partition);
    }
    eventually("the changed configs", || {
        Some(describe()).filter(|it| it.contains("987654321") && !it.contains("gzip"))
    });
    assert!(!skipped.iter().any(|topic| exists(&ours, topic)));
    mirror.run("verify");
}

#[test]
fn a_compacted_source_is_copied_with_its_gaps() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    theirs.create(
        "table",
        1,
        &[
            ("cleanup.policy", "compact"),
            ("max.compaction.lag.ms", "1"),
        ],
    );
    let (id, epoch) = theirs.producer_id().unwrap();
    let put = |sequence, keys: [&str; 2]| {
        let batch = Batch::of(&keys.map(|key| (key, "value")));
        append(&theirs, "table", batch.by(id, epoch, sequence).encode());
    };
    for (index, keys) in (0..).zip([["a", "a"], ["b", "a"], ["a", "a"], ["a", "c"], ["d", "a"]]) {
        put(2 * index, keys);
    }
    wait_offsets(&theirs, "table", &[2, 7, 8, 9]);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied("table", 10);
    assert_eq!(read(&ours, "table", 0), read(&theirs, "table", 0));
    put(10, ["c", "c"]);
    wait_offsets(&ours, "table", &[2, 8, 9, 11]);
    mirror.run("verify");
}

#[test]
fn gaps_survive_compaction_retention_a_restart_and_a_replaced_disk() {
    const FAR: i64 = 5_000_000_000;
    let (source, (mut destination, ours)) = (Mock::start(), start(3));
    let records = [
        (103, "a"),
        (110, "b"),
        (FAR, "a"),
        (FAR + 7, "c"),
        (2 * FAR, "c"),
    ];
    let all = records.map(|it| it.0);
    let topics = [
        ("kept", all.to_vec()),
        ("compacted", vec![110, FAR, 2 * FAR]),
        ("expired", vec![]),
    ];
    for (topic, _) in &topics {
        let mut log = source.log(topic);
        (log.start, log.leader_epoch) = (100, 57);
        for (index, (offset, key)) in (0..).zip(records) {
            let mut batch = Batch::of(&[(key, "value")]).by(0, 0, 10 * index);
            batch.base_timestamp = now_ms() - 86_400_000;
            log.put(offset, &batch);
        }
    }
    let mirror = Mirror::create(&destination, &source.address(), "");
    for (topic, _) in &topics {
        mirror.wait_copied(topic, 2 * FAR + 1);
        assert_eq!(offsets_of(&read(&ours, topic, 0)), all);
    }
    let fetched = ours.fetch("kept", 0, 103).records.unwrap();
    assert!(
        batch::batches(&fetched)
            .iter()
            .all(|(it, _)| it.leader_epoch < 57)
    );

    // Only the mirrored topic is compacted, not the source.
    source.log("compacted").configs.extend([
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "1"),
    ]);
    source.log("expired").start = 2 * FAR + 1;
    for (topic, expected) in &topics {
        wait_offsets(&ours, topic, expected);
    }
    mirror.run("verify");

    for node in destination.nodes_mut() {
        node.kill();
    }
    destination = destination.start_all();
    for (topic, _) in &topics {
        source
            .log(topic)
            .put(3 * FAR, &Batch::of(&[("d", "value")]));
        mirror.wait_copied(topic, 3 * FAR + 1);
    }
    wait_fully_replicated(&destination, 3);
    let replaced = destination.node_mut(3);
    replaced.kill();
    std::fs::remove_dir_all(replaced.data()).unwrap();
    replaced.start();
    destination.wait_ready();
    wait_fully_replicated(&destination, 3);
    for (topic, _) in &topics {
        start_reassignment(&ours, topic, 1, &[3]);
    }
    for (topic, mut expected) in topics {
        wait_reassigned(&ours, topic);
        source.log(topic).append(1, "value");
        mirror.wait_copied(topic, 3 * FAR + 2);
        expected.extend([3 * FAR, 3 * FAR + 1]);
        wait_offsets(&ours, topic, &expected);
    }
    for within_gap in [111, FAR / 2, FAR - 1] {
        assert_eq!(read_from(&ours, "kept", 0, within_gap)[0].offset, FAR);
    }
    assert_eq!(ours.offset("kept", 0, -2).offset, 100);
    assert_eq!(ours.offset("kept", 0, now_ms() - 3_600_000).offset, 3 * FAR);
    mirror.run("verify");
}

#[test]
fn read_committed_consumers_see_the_transaction_outcomes_of_the_source() {
    let ((source, theirs), (mut destination, ours)) = (start(1), start(1));
    theirs.create("orders", 1, &[]);
    let mut first = Producer::start(&theirs, Protocol::One, "first", TRANSACTION_TIMEOUT_MS);
    let mut second = Producer::start(&theirs, Protocol::Two, "second", TRANSACTION_TIMEOUT_MS);
    let errors = [
        first.produce("orders", 0, "committed"),
        second.produce("orders", 0, "aborted"),
        first.end(true),
        second.end(false),
        first.produce("orders", 0, "aborted later"),
        second.produce("orders", 0, "committed later"),
    ];
    assert_eq!(errors, [code::NONE; 6]);
    write(&theirs, "orders", 1);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied("orders", 7);
    assert_eq!(read_committed(&ours, "orders"), ["committed"]);

    destination.node_mut(1).terminate();
    let _destination = destination.start_all();
    mirror.wait_status("orders", |it| it.transactions.len() == 2);
    assert_eq!(read_committed(&ours, "orders"), ["committed"]);
    assert_eq!([first.end(false), second.end(true)], [code::NONE; 2]);
    mirror.wait_copied("orders", 9);
    assert_eq!(
        read_committed(&ours, "orders"),
        ["committed", "committed later", "orders"]
    );
    assert_same(&theirs, &ours, "orders", 0);
    mirror.run("verify");
}

#[test]
fn verify_reports_the_first_difference() {
    let (source, (destination, _)) = (Mock::start(), start(1));
    let mut batch = Batch::of(&[("key", "value"); 3]);
    let topics = ["changed", "missing", "retained", "compacted"];
    for topic in topics {
        source.log(topic).append(40, "value").put(40, &batch);
        source.log(topic).append(7, "value");
    }
    source.log("compacted").configs.extend([
        ("cleanup.policy", "compact"),
        ("min.compaction.lag.ms", "3600000"),
    ]);
    let mirror = Mirror::create(&destination, &source.address(), "");
    for topic in topics {
        mirror.wait_copied(topic, 50);
    }
    mirror.run("verify");

    mirror.run("pause");
    batch.records[1].1 = b"other".into();
    source.log("changed").put(40, &batch);
    source.log("changed").batches.remove(&45);
    source.log("missing").batches.remove(&17);
    source.log("compacted").batches.remove(&17);
    source.log("retained").start = 41;
    assert_mentions(&mirror.fails("verify --topics changed"), &["changed", "41"]);
    assert_mentions(&mirror.fails("verify --topics missing"), &["missing", "17"]);
    mirror.run("verify --topics retained|compacted");
}

#[test]
fn old_message_formats_are_converted_at_the_same_offsets() {
    let (source, (mut destination, ours)) = (Mock::start(), start(1));
    let put = |offset: i64, header: &[u8]| {
        let body = [header, &[0, 0, 0, 1, b'a' + offset as u8, 0, 0, 0, 1, b'v']].concat();
        let mut crc = flate2::Crc::new();
        crc.update(&body);
        let fields = [body.len() as u32 + 4, crc.sum()]
            .map(u32::to_be_bytes)
            .concat();
        source
            .log("table")
            .batches
            .insert(offset, [&offset.to_be_bytes()[..], &fields, &body].concat());
    };
    source
        .log("table")
        .configs
        .insert("cleanup.policy", "compact");
    put(2, &[0, 0]);
    put(7, &[1, 0, 0, 0, 0, 0, 0, 0, 0, 9]);
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("table", 8);
    destination.node_mut(1).kill();
    source.log("table").append(1, "value");
    let _destination = destination.start_all();
    mirror.wait_copied("table", 9);
    assert_eq!(offsets_of(&read(&ours, "table", 0)), [2, 7, 8]);
    assert_mentions(&mirror.run("verify"), &["3"]);
}
