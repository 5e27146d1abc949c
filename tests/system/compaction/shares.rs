//! A share group reads a log with gaps and transactions.

use std::collections::BTreeSet;

use super::*;
use crate::cluster::groups::{configure, wait_for_feature};
use crate::cluster::transactions::{Producer, Protocol};
use crate::share_groups::{has_java, java, start_offset};

#[test]
fn a_share_group_skips_compacted_and_aborted_records() {
    if !has_java("share consumers of a compacted topic") {
        return;
    }
    let kafka = shared().kafka();
    wait_for_feature(&kafka, "share.version");
    let topic = unique("shared");
    kafka.create(&topic, 1, &COMPACTED);
    write(
        &kafka,
        &topic,
        &[pair("a", "a1"), pair("b", "b1"), pair("c", "c1")],
    );
    write(&kafka, &topic, &[pair("b", "b2")]);
    let left = [
        (0, pair("a", "a1")),
        (2, pair("c", "c1")),
        (3, pair("b", "b2")),
    ];
    wait_remaining(&kafka, &topic, &left);
    let mut producer = Producer::start(&kafka, Protocol::Two, &topic, 60_000);
    for (value, committed) in [("aborted", false), ("committed", true)] {
        assert_eq!(producer.produce(&topic, 0, value), code::NONE);
        assert_eq!(producer.end(committed), code::NONE);
    }
    assert_eq!(producer.produce(&topic, 0, "late"), code::NONE);

    for (name, value) in [
        ("share.auto.offset.reset", "earliest"),
        ("share.isolation.level", "read_committed"),
    ] {
        assert_eq!(configure(&kafka, &topic, name, Some(value)), code::NONE);
    }
    let mut members = java::start(&shared().bootstrap(), &topic, &topic);
    members.send_command("start one");
    let mut expected = BTreeSet::from(["a1", "b2", "c1", "committed"].map(str::to_owned));
    members.wait("what is committed", |seen| seen.accepted == expected);
    assert_eq!(producer.end(true), code::NONE);
    expected.insert("late".to_owned());
    members.wait("the last transaction", |seen| seen.accepted == expected);
    eventually("the group to be through", || {
        (start_offset(&kafka, &topic, &topic) == kafka.end(&topic, 0)).then_some(())
    });
    let seen = members.seen();
    assert!(seen.deliveries.keys().eq(&expected), "{seen:?}");
}
