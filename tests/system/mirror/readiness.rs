//! `describe --wait`, `promote --dry-run` and `promote` refuse the same mirrors.

use super::mock::Mock;
use super::operator::{Mirror, drave};
use super::{assert_mentions, exists, start, wait_log_start};
use crate::cluster::batch::{Batch, now_ms};
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{code, eventually};

const DAY_MS: i64 = 86_400_000;

#[track_caller]
fn assert_not_ready(mirror: &Mirror, words: &[&str]) {
    for command in [
        "describe --wait",
        "promote --dry-run",
        "promote --arm",
        "promote",
    ] {
        assert_mentions(&mirror.fails(command), words);
    }
}

fn aged(days: i64) -> Batch {
    Batch {
        base_timestamp: now_ms() - days * DAY_MS,
        ..Batch::of(&[("key", "value")])
    }
}

#[test]
fn promotion_waits_for_lagging_groups_and_retention_waits_for_promotion() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    for (offset, days) in (0..).zip([10, 9, 8, 1]) {
        source.log("by-time").put(offset, &aged(days));
    }
    source
        .log("by-size")
        .append(4, &"x".repeat(900_000))
        .configs
        .insert("retention.bytes", "1000");
    let topics = ["by-size", "by-time"];
    for topic in topics {
        source.log(topic).committed.insert("batch", 1);
    }
    let mirror = Mirror::create(&destination, &source.address(), "");
    for topic in topics {
        mirror.wait_copied(topic, 4);
    }
    assert_not_ready(&mirror, &["size", "batch", "retention"]);
    source.log("by-size").committed.insert("batch", 4);
    source.log("by-time").committed.insert("batch", 2);
    assert_mentions(&mirror.fails("promote"), &["time", "batch", "2"]);
    for topic in topics {
        assert_eq!(ours.delete_before(topic, 1).0, code::POLICY_VIOLATION);
        assert_eq!(ours.read_all(topic, 0).len(), 4);
    }
    source.log("by-time").committed.insert("batch", 3);
    mirror.run("promote --dry-run");
    mirror.run("promote --quiet-period 0");
    wait_log_start(&ours, "by-time", 3);
}

#[test]
fn records_that_retention_keeps_for_a_group_do_not_block_the_promotion() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    for (offset, days) in (0..).zip([10, 9, 8, 1]) {
        source.log("orders").put(offset, &aged(days));
    }
    (source.log("orders").configs).insert("retention.groups", "listed");
    (source.log("orders").committed).extend([("listed", 2), ("unlisted", 1)]);
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("orders", 4);
    eventually("the copy of the offset", || {
        (committed(&ours, "orders", "listed").0 == 2).then_some(())
    });
    let refusal = mirror.fails("promote");
    assert!(
        refusal.contains("(unlisted) at offsets 1 to 1"),
        "{refusal}"
    );

    source.log("orders").committed.insert("unlisted", 2);
    mirror.run("promote --quiet-period 0");
    wait_log_start(&ours, "orders", 2);
    assert_eq!(ours.read_all("orders", 0).len(), 2);
}

#[test]
fn a_hanging_transaction_is_reported_before_the_cutover() {
    let (source, (destination, _)) = (Mock::start(), start(1));
    source.log("orders").append(13, "value").put(
        13,
        &Batch {
            attributes: 1 << 4,
            ..aged(90).by(7, 0, 0)
        },
    );
    source.log("orders").stable = Some(13);
    let mirror = Mirror::create(&destination, &source.address(), "");
    assert_not_ready(&mirror, &["transaction", "13", "abort"]);
}

#[test]
fn an_unmirrored_topic_or_an_unreadable_group_blocks_the_promotion() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    ours.create("app-taken", 1, &[]);
    for topic in ["app-taken", "app-orders", "__named", "__other"] {
        source.log(topic).append(1, "value");
    }
    let mirror = Mirror::create_failing(&destination, &source.address(), "--topics .*|__named");
    mirror.wait_copied("__named", 1);
    assert_not_ready(&mirror, &["taken", "exclude"]);
    assert_mentions(&mirror.fails("promote --topics app-.*"), &["taken"]);
    assert_mentions(&mirror.fails("verify"), &["taken"]);
    mirror.run("update --exclude-topics app-taken");
    source
        .log("app-orders")
        .committed
        .insert(super::mock::DENIED_GROUP, 0);
    assert_not_ready(&mirror, &[super::mock::DENIED_GROUP, "Describe"]);
    source.log("app-orders").committed.clear();
    mirror.wait(|it| it.problems.is_empty().then_some(()));
    assert!(
        mirror
            .run("promote --quiet-period 0")
            .contains("__other is mirrored only")
    );
    assert!(!exists(&ours, "__other"));
}

#[test]
fn offsets_deleted_in_the_source_are_deleted_unless_the_group_has_migrated() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    let groups = ["early", "late", "moved"];
    source
        .log("orders")
        .append(100, "value")
        .committed
        .extend(groups.map(|it| (it, 80)));
    let mirror = Mirror::create(&destination, &source.address(), "");
    let offsets = || groups.map(|it| committed(&ours, "orders", it).0);
    eventually("the offsets", || (offsets() == [80; 3]).then_some(()));
    commit(&ours, "orders", "moved", 90, "");
    source.log("orders").committed.remove("early");
    eventually("the deletion", || (offsets() == [-1, 80, 90]).then_some(()));
    source.log("orders").committed.clear();
    mirror.run("promote --quiet-period 0");
    assert_eq!(offsets(), [-1, -1, 90]);
}

#[test]
fn topic_configs_are_read_from_the_source_partition_leader() {
    let (other, leader, (destination, _)) = (Mock::start(), Mock::start(), start(1));
    other.log("ledger").configs.insert("retention.ms", "1");
    leader
        .log("ledger")
        .append(1, "value")
        .configs
        .insert("retention.ms", "987654321");
    other.advertise(&leader);
    Mirror::create(&destination, &other.address(), "").wait_copied("ledger", 1);
    assert_mentions(
        &drave(&destination, "topic describe ledger"),
        &["987654321"],
    );
}

#[test]
fn verify_starts_at_the_log_start_of_the_source() {
    let (source, (destination, _)) = (Mock::start(), start(1));
    source.log("ledger").append(20, "value").start = 14;
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("ledger", 20);
    source.log("ledger").start = 13;
    assert_mentions(&mirror.fails("verify"), &["13", "14", "resync"]);
    source.log("ledger").committed.insert("batch", 13);
    assert_mentions(&mirror.fails("promote"), &["batch", "resync"]);
    mirror.run("resync --topics ledger --partitions 0");
    assert_mentions(&mirror.run("verify"), &["7"]);
}

#[test]
fn an_old_source_that_may_hide_groups_requires_an_explicit_group_selection() {
    let (source, (destination, _)) = (Mock::start(), start(1));
    source.log("orders").append(1, "value");
    source.deny_cluster();
    let mirror = Mirror::create(&destination, &source.address(), "");
    assert_not_ready(&mirror, &["Describe", "groups"]);
    mirror.run("update --groups billing");
    mirror.run("promote --dry-run");
}
