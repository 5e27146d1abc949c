//! A pause must not skip records, repeat transactions or lose a reset, in either group protocol.

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest};
use serde_json::Value;

use super::*;
use crate::cluster::groups::{at_coordinator, coordinator};
use crate::cluster::kafka::{text, topic_name};
use crate::steps::StartBrokers;

const GROUPS: [&str; 2] = ["classic", "consumer"];

fn running_member(cluster: &Cluster, group: &'static str) -> Member {
    let mut member = Member::new(cluster, group, "worker");
    assert!(member.rebalance());
    member
}

/// Sets or deletes the config through the admin API.
fn set_paused(cluster: &Cluster, group: &str, is_paused: bool) {
    let value = is_paused.then_some("true");
    let error = configure(&cluster.kafka(), group, "consumer.paused", value);
    assert_eq!(error, code::NONE);
}

fn drain(member: &mut Member) {
    eventually("an empty assignment", || {
        (!member.rebalance()).then_some(())
    });
    assert!(!member.rebalance());
}

/// The committed offsets, in partition order.
fn offsets(cluster: &Cluster, via: i32, group: &str) -> Vec<i64> {
    let output = cluster.cli(via, &format!("group describe {group} --output json"));
    let group: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let rows = group["offsets"].as_array().expect("offsets").iter();
    rows.filter_map(|it| it["committed"].as_i64()).collect()
}

fn restart(cluster: &mut Cluster) {
    cluster.node_mut(1).kill();
    cluster.node_mut(1).start();
}

/// Three brokers with 10 records in partition 0.
fn start_three() -> Cluster {
    let cluster = start(3, &["--group-consumer-assignment-interval-ms=0"]);
    wait_for_level(&cluster, 15);
    let batch = Batch::of(&[("k", "v"); 10]).encode();
    let produced = cluster.kafka().produce(TOPIC, 0, batch);
    assert_eq!(produced.error_code, code::NONE);
    cluster
}

#[test]
fn a_group_is_not_paused_until_all_its_partitions_have_offsets() {
    let mut cluster = start_with_records();
    for group in GROUPS {
        commit(&cluster.kafka(), TOPIC, group, 5, "");
        let mut member = running_member(&cluster, group);
        let refusal = "no committed offset for orders-1, so";
        for line in [
            format!("group pause {group} --drain-timeout 0"),
            format!("group reset-offsets {group} --to-latest --live --drain-timeout 0"),
        ] {
            expect(&cluster, &line, 1, refusal);
        }
        let body = r#"{"paused":true}"#;
        let patch = [
            "-X",
            "PATCH",
            "-H",
            "content-type: application/json",
            "-d",
            body,
        ];
        let path = format!("groups/{group}");
        assert_eq!(ask(&cluster.node(1).http(), &path, &patch).1, "409");

        set_paused(&cluster, group, true);
        expect(&cluster, "group list", 0, "(pause ignored)");
        assert!(member.rebalance());
        restart(&mut cluster);
        assert!(member.rebalance());
        member.leave("restarting");
        member = running_member(&cluster, group);
        expect(&cluster, &format!("group describe {group}"), 0, refusal);

        let pause = format!("group pause {group} --drain-timeout 0");
        let flagged = format!("{pause} --missing-offsets end");
        expect(&cluster, &flagged, 1, "has not released");
        drain(&mut member);
        assert_eq!(offsets(&cluster, 1, group), [5, 0]);
        expect(
            &cluster,
            &pause,
            0,
            "can still be processing its last batch",
        );
    }
}

#[test]
fn missing_offsets_are_stored_after_a_rebalance_in_progress() {
    let cluster = start_with_records();
    let mut member = running_member(&cluster, "classic");
    assert_eq!(member.join(), code::NONE);
    let pause = "group pause classic --drain-timeout 0 --missing-offsets end";
    expect(&cluster, &format!("{pause} --timeout 1"), 1, "1 s");
    assert!(member.rebalance());
    expect(&cluster, pause, 1, "has not released");
    assert_eq!(offsets(&cluster, 1, "classic"), [10, 0]);
}

#[test]
fn a_negative_offset_is_replaced_by_the_last_stable_offset() {
    let cluster = start_with_records();
    let kafka = cluster.kafka();
    commit(&kafka, TOPIC, "consumer", -1, "");
    let _member = running_member(&cluster, "consumer");
    let mut producer = Producer::start(&kafka, Protocol::Two, "open", 60_000);
    assert_eq!(producer.produce(TOPIC, 0, "open"), code::NONE);
    let pause = "group pause consumer --drain-timeout 0 --missing-offsets end";
    expect(&cluster, pause, 1, "has not released");
    assert_eq!(offsets(&cluster, 1, "consumer"), [10, 0]);
}

#[test]
fn a_group_that_was_paused_while_empty_stays_paused_without_offsets() {
    let mut cluster = start_with_records();
    for group in GROUPS {
        set_paused(&cluster, group, true);
        expect(&cluster, &format!("group describe {group}"), 0, "drained");
        let mut member = Member::new(&cluster, group, "worker");
        assert!(!member.rebalance());
        restart(&mut cluster);
        assert!(!member.rebalance());
    }
}

#[test]
fn a_partition_that_is_added_during_a_pause_starts_at_its_first_record() {
    let mut cluster = start_three();
    let mut members = GROUPS.map(|group| running_member(&cluster, group));
    for (group, member) in GROUPS.into_iter().zip(&mut members) {
        member.commit(member.epoch, 5);
        set_paused(&cluster, group, true);
        drain(member);
    }
    commit(&cluster.kafka(), TOPIC, "not-paused", 5, "");
    let (leader, _) = coordinator(&cluster.kafka(), "classic").expect("a coordinator");
    let via = leader % 3 + 1;
    cluster.node_mut(leader).kill();
    cluster.node_mut(leader).start();
    let added = cluster.cli(via, "topic alter orders --partitions 3");
    assert!(added.status.success(), "{added:?}");
    for (group, member) in GROUPS.into_iter().zip(&mut members) {
        eventually("an offset for the new partition", || {
            (offsets(&cluster, via, group) == [5, 5, 0]).then_some(())
        });
        assert!(!member.rebalance());
    }
    assert_eq!(offsets(&cluster, via, "not-paused"), [5]);
}

#[test]
fn a_group_whose_transactions_name_no_member_is_not_paused() {
    let mut cluster = start_with_records();
    for group in GROUPS {
        let mut member = running_member(&cluster, group);
        let kafka = cluster.kafka();
        let mut producer = Producer::start(&kafka, Protocol::One, group, 60_000);
        assert_eq!(producer.commit_offset(group, TOPIC, 8), code::NONE);
        assert_eq!(producer.end(true), code::NONE);
        assert_eq!(committed(&kafka, TOPIC, group).0, 8);
        restart(&mut cluster);
        let pause = format!("group pause {group} --drain-timeout 0");
        let refusal = "name no group member, as in the last commit of orders-0";
        expect(&cluster, &pause, 1, refusal);
        let flagged = format!("{pause} --missing-offsets end");
        expect(&cluster, &flagged, 1, refusal);
        assert_eq!(offsets(&cluster, 1, group), [8]);
        set_paused(&cluster, group, true);
        expect(&cluster, &format!("group describe {group}"), 0, "ignores");
        assert!(member.rebalance());
        member.commit(member.epoch, 9);
        drain(&mut member);
    }
}

#[test]
fn a_first_transaction_without_a_member_commits_during_a_pause_unless_it_undoes_a_reset() {
    let cluster = start_with_records();
    let kafka = cluster.kafka();
    for group in GROUPS {
        let mut member = running_member(&cluster, group);
        member.commit(member.epoch, 5);
        set_paused(&cluster, group, true);
        drain(&mut member);
        let mut producer = Producer::start(&kafka, Protocol::One, group, 60_000);
        assert_eq!(producer.commit_offset(group, TOPIC, 8), code::NONE);
        assert_eq!(producer.end(true), code::NONE);
        assert_eq!(committed(&kafka, TOPIC, group).0, 8);
        let reset = format!("group reset-offsets {group} --to-earliest");
        expect(&cluster, &reset, 0, TOPIC);
        assert_ne!(producer.commit_offset(group, TOPIC, 9), code::NONE);
    }
}

#[test]
fn the_commit_of_a_slow_batch_does_not_undo_a_forward_reset() {
    let mut cluster = start_three();
    for group in GROUPS {
        let mut member = running_member(&cluster, group);
        member.commit(member.epoch, 1);
        set_paused(&cluster, group, true);
        drain(&mut member);
        let reset = format!("group reset-offsets {group} --topic orders:0 --to-offset 7 --live");
        expect(&cluster, &reset, 0, TOPIC);
        eventually("the resume", || member.rebalance().then_some(()));
        let stored = |cluster: &Cluster, offset| {
            member.commit(member.epoch, offset);
            committed(&cluster.kafka(), TOPIC, group).0
        };
        assert_eq!(
            [2, 7, 2, 9, 2].map(|it| stored(&cluster, it)),
            [7, 7, 7, 9, 9]
        );

        let (leader, _) = coordinator(&cluster.kafka(), group).expect("a coordinator");
        cluster.node_mut(leader).kill();
        assert_eq!([2, 8].map(|it| stored(&cluster, it)), [9, 8]);
        let kafka = cluster.kafka();
        let mut producer = Producer::start(&kafka, Protocol::One, group, 60_000);
        assert_ne!(producer.commit_offset(group, TOPIC, 2), code::NONE);
        assert_eq!(producer.end(false), code::NONE);
        assert_eq!(committed(&kafka, TOPIC, group).0, 8);
        // An application that seeks back on purpose is not refused again.
        assert_eq!(producer.commit_offset(group, TOPIC, 2), code::NONE);
        assert_eq!(producer.end(false), code::NONE);
        cluster.node_mut(leader).start();

        // A new process has no batch from before the reset.
        member.leave("closed");
        let mut new = Member::new(&cluster, group, "new");
        assert!(new.rebalance());
        new.commit(new.epoch, 3);
        assert_eq!(committed(&kafka, TOPIC, group).0, 3);
    }
}

#[test]
fn commits_are_stored_after_a_reset_beyond_the_end_of_the_log() {
    let mut cluster = start_with_records();
    for group in GROUPS {
        let mut member = running_member(&cluster, group);
        member.commit(member.epoch, 1);
        for (reset, stored) in [(10, 10), (11, 2)] {
            set_paused(&cluster, group, true);
            drain(&mut member);
            commit(&cluster.kafka(), TOPIC, group, reset, "");
            cluster.restart_and_wait(1);
            set_paused(&cluster, group, false);
            eventually("the resume", || member.rebalance().then_some(()));
            member.commit(member.epoch, 2);
            assert_eq!(committed(&cluster.kafka(), TOPIC, group).0, stored);
        }
    }
}

#[test]
fn a_resume_moves_a_deleted_offset_to_the_log_start() {
    let cluster = start_with_records();
    let kafka = cluster.kafka();
    for (group, start) in GROUPS.into_iter().zip([4, 6]) {
        let mut member = running_member(&cluster, group);
        member.commit(member.epoch, start - 1);
        set_paused(&cluster, group, true);
        drain(&mut member);
        assert_eq!(kafka.delete_before(TOPIC, start), (code::NONE, start));
        let resume = format!("group resume {group}");
        expect(&cluster, &resume, 0, "log start offset of 1 partition");
        assert_eq!(offsets(&cluster, 1, group), [start, start - 1]);
    }
}

#[test]
fn a_former_topic_without_all_offsets_cannot_end_a_pause_when_the_members_restart() {
    let cluster = start_with_records();
    let kafka = cluster.kafka();
    kafka.create("former", 2, &[]);
    commit(&kafka, "former", "consumer", 0, "");
    let mut member = running_member(&cluster, "consumer");
    member.commit(member.epoch, 5);
    let pause = "group pause consumer --drain-timeout 0";
    expect(&cluster, pause, 1, "no committed offset for former-1, so");
    let flagged = format!("{pause} --missing-offsets end");
    expect(&cluster, &flagged, 1, "has not released");
    drain(&mut member);
    member.leave("restarting");
    assert!(!Member::new(&cluster, "consumer", "next").rebalance());
}

#[test]
fn the_offsets_of_a_paused_group_do_not_expire() {
    let cluster = start(1, &["--offsets-retention-check-interval-ms=100"]);
    wait_for_level(&cluster, 14);
    let kafka = cluster.kafka();
    set_paused(&cluster, "paused", true);
    for group in ["paused", "other"] {
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(5);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_retention_time_ms(1)
            .with_topics(vec![topic]);
        at_coordinator(&kafka, group, |wire| {
            Ok((
                wire.call(2, &request)?.topics[0].partitions[0].error_code,
                (),
            ))
        });
    }
    let expires = |group| {
        eventually("the offset to expire", || {
            (committed(&kafka, TOPIC, group).0 == -1).then_some(())
        });
    };
    expires("other");
    assert_eq!(committed(&kafka, TOPIC, "paused").0, 5);
    set_paused(&cluster, "paused", false);
    expires("paused");
}
