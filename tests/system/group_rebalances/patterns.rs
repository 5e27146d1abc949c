//! A subscription pattern does not disturb other groups, or a classic group that refuses it.

use super::member::{Member, consumer_group, consumer_join, start};
use crate::cluster::kafka::{code, text};
use crate::cluster::wire::Wire;

const INVALID_REGULAR_EXPRESSION: i16 = 128;

#[test]
fn a_slow_pattern_does_not_delay_the_heartbeats_of_another_group() {
    let cluster = start(1, &[]);
    let kafka = cluster.kafka();
    let mut other = Member::new(&cluster, "consumer", "other");
    assert_eq!(other.join(), code::NONE);
    let join = |group: &str, pattern: &str| {
        consumer_join(group, "member").with_subscribed_topic_regex(Some(text(pattern)))
    };
    // Case folding visits a million characters for each of these classes.
    let pattern = format!("(?xi)orders|{}", "[!-\u{10ffff}]".repeat(500));
    let mut waiting = Wire::connect(&cluster.address(1)).unwrap();
    waiting.send(1, &join("slow", &pattern)).unwrap();
    // The group exists while the work runs, and its first epoch ends when the member joins.
    let is_matching = || consumer_group(&kafka, "slow").group_epoch == 1;
    assert!(is_matching());
    assert_eq!(other.join(), code::NONE);
    let quick = kafka.any(1, &join("quick", "ord.*")).unwrap();
    assert_eq!(quick.assignment.unwrap().topic_partitions.len(), 1);
    assert!(is_matching());
}

#[test]
fn an_invalid_pattern_does_not_convert_a_classic_group() {
    let cluster = start(1, &[]);
    assert_eq!(Member::new(&cluster, "classic", "old").join(), code::NONE);
    for (pattern, error, state) in [
        (
            "(",
            INVALID_REGULAR_EXPRESSION,
            "CompletingRebalance, 1 member",
        ),
        ("ord.*", code::NONE, "Reconciling, 2 members"),
    ] {
        let join = consumer_join("classic", "new").with_subscribed_topic_regex(Some(text(pattern)));
        assert_eq!(cluster.kafka().any(1, &join).unwrap().error_code, error);
        let table = String::from_utf8(cluster.cli(1, "group describe classic").stdout).unwrap();
        assert!(table.contains(state), "{table}");
    }
}
