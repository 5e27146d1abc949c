//! `drave group pause`, `resume` and `reset-offsets --live`.

mod hazards;

use super::member::{Member, TOPIC, consumer_group, start};
use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::groups::{commit, committed, configure};
use crate::cluster::kafka::{code, eventually};
use crate::cluster::transactions::{Producer, Protocol};
use crate::console::ask;
use crate::mirror::operator::wait_for_level;
use crate::share_groups::{ACCEPT, alter, another};

const NON_EMPTY_GROUP: i16 = 68;

/// Starts a broker with 10 records in partition 0.
fn start_with_records() -> Cluster {
    let cluster = start(
        1,
        &[
            "--group-consumer-assignment-interval-ms=0",
            "--console-allow=configs",
        ],
    );
    wait_for_level(&cluster, 15);
    let batch = Batch::of(&[("k", "v"); 10]).encode();
    assert_eq!(
        cluster.kafka().produce(TOPIC, 0, batch).error_code,
        code::NONE
    );
    cluster
}

#[track_caller]
fn expect(cluster: &Cluster, line: &str, status: i32, part: &str) {
    let output = cluster.cli(1, line);
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
    assert!(
        output.status.code() == Some(status) && printed.contains(part),
        "{line}: {printed}"
    );
}

#[test]
fn a_consumer_group_is_reset_only_after_its_members_and_transactions_have_finished() {
    let cluster = start_with_records();
    let kafka = cluster.kafka();
    let mut member = Member::new(&cluster, "consumer", "slow");
    assert_eq!(member.join(), code::NONE);
    member.commit(member.epoch, 5);
    let mut producer = Producer::start(&kafka, Protocol::One, "copier", 60_000);
    assert_eq!(producer.commit_offset("consumer", TOPIC, 8), code::NONE);
    let reset = "group reset-offsets consumer --shift-by -2";
    expect(&cluster, reset, 1, "or pause the group");
    expect(
        &cluster,
        &format!("{reset} --live --drain-timeout 0"),
        1,
        "was resumed",
    );
    expect(
        &cluster,
        "group pause consumer --drain-timeout 0",
        1,
        "member slow has not released",
    );
    assert_eq!(member.join(), code::NONE);
    expect(&cluster, reset, 1, "an open transaction");
    assert_eq!(producer.end(true), code::NONE);
    expect(&cluster, "group pause consumer", 0, "paused group consumer");

    expect(&cluster, "group list", 0, "Stable (paused)");
    expect(&cluster, "group describe consumer", 0, "paused and drained");
    expect(&cluster, "doctor", 1, "group consumer");
    assert_eq!(
        cluster
            .node(1)
            .metric("drave_group_paused{group=\"consumer\"}"),
        1.0
    );
    expect(&cluster, &format!("{reset} --live"), 0, TOPIC);
    assert_eq!(committed(&kafka, TOPIC, "consumer").0, 6);
    expect(&cluster, reset, 1, "or pause the group");
}

/// Pauses a group with one member. Returns the member, and its epoch before the pause.
fn drained_member(cluster: &Cluster) -> (Member, i32) {
    let mut member = Member::new(cluster, "consumer", "late");
    assert_eq!(member.join(), code::NONE);
    let before = member.epoch;
    member.commit(before, 5);
    expect(
        cluster,
        "group pause consumer --drain-timeout 0",
        1,
        "has not released",
    );
    assert_eq!(offset_after(cluster, &member, before, 7), 7);
    assert_eq!(member.join(), code::NONE);
    (member, before)
}

/// Commits `offset`, and returns the stored offset of partition 0.
fn offset_after(cluster: &Cluster, member: &Member, epoch: i32, offset: i64) -> i64 {
    member.commit(epoch, offset);
    committed(&cluster.kafka(), TOPIC, "consumer").0
}

#[test]
fn a_late_commit_is_stored_unless_its_partition_was_reset() {
    let cluster = start_with_records();
    let (member, before) = drained_member(&cluster);
    assert_eq!(offset_after(&cluster, &member, before, 8), 8);
    let reset = "group reset-offsets consumer --to-offset 0 --topic";
    expect(&cluster, &format!("{reset} orders:1"), 0, TOPIC);
    assert_eq!(offset_after(&cluster, &member, member.epoch, 9), 9);
    expect(&cluster, &format!("{reset} orders:0"), 0, TOPIC);
    for epoch in [before, member.epoch] {
        assert_eq!(offset_after(&cluster, &member, epoch, 9), 0);
    }
}

#[test]
fn only_the_new_owner_of_a_partition_overwrites_its_reset() {
    for restarts in [false, true] {
        let mut cluster = start_with_records();
        let (mut member, _) = drained_member(&cluster);
        let paused = member.epoch;
        expect(
            &cluster,
            "group reset-offsets consumer --to-offset 2 --live",
            0,
            TOPIC,
        );
        // Another member learns of the resume first.
        let mut other = Member::new(&cluster, "consumer", "other");
        assert_eq!(other.join(), code::NONE);
        if restarts {
            cluster.node_mut(1).kill();
            cluster.node_mut(1).start();
        }
        assert_eq!(offset_after(&cluster, &member, paused, 9), 2);
        assert_eq!(member.join(), code::NONE);
        assert_eq!(offset_after(&cluster, &member, paused, 9), 2);

        // Platformatic's client commits a former partition together with its new one.
        let described = consumer_group(&cluster.kafka(), "consumer").members;
        let owner = described
            .iter()
            .find(|it| it.assignment.topic_partitions[0].partitions == [0]);
        if owner.expect("an owner").member_id.as_str() == other.id {
            std::mem::swap(&mut member, &mut other);
        }
        assert_eq!(offset_after(&cluster, &other, other.epoch, 9), 2);
        assert_eq!(offset_after(&cluster, &member, member.epoch, 9), 9);
    }
}

#[test]
fn a_paused_share_group_acquires_nothing_and_is_reset_after_its_acknowledgements() {
    let cluster = start_with_records();
    let kafka = cluster.kafka();
    assert_eq!(alter(&kafka, TOPIC, TOPIC, 0), code::NONE);
    let mut member = another(&kafka, TOPIC, "member");
    assert_eq!(member.acquire(5_000), [(0, 9, 1)]);
    let http = cluster.node(1).http();
    let patch = [
        "-X",
        "PATCH",
        "-H",
        "content-type: application/json",
        "-d",
        r#"{"paused":true}"#,
    ];
    assert_eq!(ask(&http, "groups/orders", &patch).1, "200");
    assert_eq!(ask(&http, "groups", &[]).0["groups"][0]["paused"], true);
    expect(
        &cluster,
        "group describe orders",
        0,
        "orders-0 are not acknowledged",
    );
    assert_eq!(alter(&kafka, TOPIC, TOPIC, 4), NON_EMPTY_GROUP);
    assert_eq!(member.acknowledge(&[(0, 9, &[ACCEPT])]), code::NONE);
    assert_eq!(alter(&kafka, TOPIC, TOPIC, 4), code::NONE);
    assert_eq!(member.acquire(0), []);
    expect(&cluster, "group delete orders", 1, "has members");
    expect(&cluster, "group resume orders", 0, "resumed");
    assert_eq!(member.acquire(5_000), [(4, 9, 1)]);
}

#[test]
fn streams_groups_and_mirrored_groups_are_refused_by_name() {
    let source = start_with_records();
    assert_eq!(Member::new(&source, "streams", "a").join(), code::NONE);
    expect(
        &source,
        "group pause streams",
        1,
        "group streams cannot be paused",
    );
    expect(&source, "group pause typo", 1, "no such group");
    assert_eq!(
        configure(&source.kafka(), "streams", "consumer.paused", Some("true")),
        code::NONE
    );
    expect(&source, "group list", 0, "(pause ignored)");

    let copy = Cluster::start_with(1, &[]);
    wait_for_level(&copy, 14);
    expect(
        &copy,
        &format!("mirror create old --from {}", source.bootstrap()),
        0,
        "old",
    );
    eventually("the mirrored topic", || {
        copy.cli(1, "topic describe orders")
            .status
            .success()
            .then_some(())
    });
    let mut member = Member::new(&copy, "consumer", "a");
    assert_eq!(member.join(), code::NONE);
    member.commit(member.epoch, 0);
    expect(
        &copy,
        "group reset-offsets consumer --topic orders --to-latest --live",
        1,
        "mirror old selects",
    );
}

#[test]
fn the_pause_of_a_deleted_group_stays_visible() {
    let cluster = start_with_records();
    commit(&cluster.kafka(), TOPIC, "gone", 5, "");
    expect(&cluster, "group pause gone", 1, "orders-1");
    let pause = "group pause gone --missing-offsets end";
    expect(&cluster, pause, 0, "has no members");
    expect(&cluster, "group delete gone", 0, "deleted");
    expect(&cluster, "group list", 0, "Empty (paused)");
    expect(&cluster, "group resume gone", 0, "resumed");
    expect(&cluster, "group resume gone", 1, "no such group");
}
