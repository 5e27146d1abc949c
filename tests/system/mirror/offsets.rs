//! The committed offsets of a consumer group follow the source until the group has migrated.

use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    GroupId, JoinGroupRequest, OffsetCommitRequest, OffsetFetchRequest,
};

use super::operator::Mirror;
use super::{assert_mentions, start, wait_log_start, write};
use crate::cluster::Cluster;
use crate::cluster::groups::{at_coordinator, commit, committed, wait_for_feature};
use crate::cluster::kafka::{Kafka, code, eventually, text, topic_name};
use crate::share_groups::{alter, start_offset};

const TOPIC: &str = "orders";
/// A leader epoch that a new partition has not reached.
const SOURCE_EPOCH: i32 = 57;

fn commit_in_source(kafka: &Kafka, group: &str, offset: i64) {
    let partition = OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_leader_epoch(SOURCE_EPOCH)
        .with_committed_metadata(Some(text("note")));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(vec![topic]);
    at_coordinator(kafka, group, |wire| {
        Ok((
            wire.call(7, &request)?.topics[0].partitions[0].error_code,
            (),
        ))
    });
}

fn committed_epoch(kafka: &Kafka, group: &str) -> i32 {
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(None);
    let topics = at_coordinator(kafka, group, |wire| {
        wire.call(7, &request).map(|it| (it.error_code, it.topics))
    });
    topics[0].partitions[0].committed_leader_epoch
}

/// Adds a member whose session outlasts the test.
pub(super) fn join(kafka: &Kafka, group: &str) {
    let request = JoinGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_session_timeout_ms(600_000)
        .with_rebalance_timeout_ms(600_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![
            JoinGroupRequestProtocol::default().with_name(text("range")),
        ]);
    at_coordinator(kafka, group, |wire| {
        Ok((wire.call(3, &request)?.error_code, ()))
    });
}

fn wait_committed(kafka: &Kafka, group: &str, offset: i64) {
    eventually(&format!("offset {offset} of group {group}"), || {
        (committed(kafka, TOPIC, group).0 == offset).then_some(())
    });
}

#[test]
fn group_offsets_are_clamped_and_follow_the_source_until_the_group_migrates() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    theirs.create(TOPIC, 1, &[]);
    write(&theirs, TOPIC, 10);
    for group in ["reset", "active", "moved", "unselected"] {
        commit_in_source(&theirs, group, 5);
    }
    commit_in_source(&theirs, "ahead", 15);
    let mirror = Mirror::create(
        &destination,
        &source.bootstrap(),
        "--groups reset|active|moved|ahead|late",
    );
    for (group, offset) in [("reset", 5), ("active", 5), ("moved", 5), ("ahead", 10)] {
        wait_committed(&ours, group, offset);
        assert_eq!(committed(&ours, TOPIC, group).1, "note");
        assert_eq!(committed_epoch(&theirs, group), SOURCE_EPOCH);
        assert_eq!(committed_epoch(&ours, group), -1);
    }

    join(&ours, "active");
    commit(&ours, TOPIC, "moved", 9, "");
    write(&theirs, TOPIC, 10);
    commit_in_source(&theirs, "active", 8);
    commit_in_source(&theirs, "reset", 2);
    wait_committed(&ours, "reset", 2);
    wait_committed(&ours, "ahead", 15);

    // The next periodic offset sync is seconds away, so the promotion has to copy this group.
    commit_in_source(&theirs, "late", 20);
    assert_mentions(&mirror.run("promote --yes --quiet-period 1"), &["active"]);
    let check = || {
        for (group, offset) in [
            ("late", 20),
            ("active", 5),
            ("moved", 9),
            ("reset", 2),
            ("unselected", -1),
        ] {
            assert_eq!(committed(&ours, TOPIC, group).0, offset, "{group}");
        }
    };
    check();
    for group in ["active", "moved", "unselected"] {
        commit_in_source(&theirs, group, 12);
    }
    mirror.run("describe --wait");
    check();
}

#[test]
fn a_failover_raises_copied_offsets_to_the_log_start_offset() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    theirs.create(TOPIC, 1, &[]);
    write(&theirs, TOPIC, 10);
    let groups = [("behind", 2), ("active", 2), ("moved", 2), ("within", 8)];
    for (group, offset) in groups {
        commit_in_source(&theirs, group, offset);
    }
    wait_for_feature(&theirs, "share.version");
    assert_eq!(alter(&theirs, "workers", TOPIC, 2), code::NONE);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.run("describe --wait");
    // The groups advance and the source deletes their input, but no pass copies their offsets.
    mirror.run("update --groups none");
    join(&ours, "active");
    commit(&ours, TOPIC, "moved", 3, "");
    assert_eq!(theirs.delete_before(TOPIC, 6).0, code::NONE);
    wait_log_start(&ours, TOPIC, 6);
    drop(source);

    mirror.run("promote --now --yes");
    let offsets = groups.map(|it| committed(&ours, TOPIC, it.0).0);
    assert_eq!(offsets, [6, 6, 3, 8]);
    assert_eq!(committed(&ours, TOPIC, "behind").1, "note");
    assert_eq!(committed_epoch(&ours, "behind"), -1);
    assert_eq!(start_offset(&ours, "workers", TOPIC), 6);
    eventually("the logged distance", || {
        let log = std::fs::read_to_string(destination.node(1).log()).ok()?;
        let parts = ["behind", TOPIC, "partition=0", "distance=4"];
        (log.lines()).position(|line| parts.iter().all(|it| line.contains(it)))
    });
}

#[test]
fn a_raised_offset_is_counted_and_is_no_late_commit_of_a_surviving_source() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    theirs.create(TOPIC, 1, &[]);
    write(&theirs, TOPIC, 10);
    commit_in_source(&theirs, "idle", 2);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    wait_committed(&ours, "idle", 2);
    assert_eq!(theirs.delete_before(TOPIC, 6).0, code::NONE);
    wait_log_start(&ours, TOPIC, 6);

    mirror.run("promote --now --yes");
    assert_eq!(committed(&ours, TOPIC, "idle").0, 6);
    mirror.wait_synced();
    mirror.wait_synced();
    assert_eq!(mirror.wait(|it| Some(it.problems.clone())), []);
    assert_eq!(mirror.counts(Some("idle")), (4, 0));
}

#[test]
fn offset_metadata_above_the_limit_of_the_destination_is_mirrored() {
    let source = Cluster::start_with(1, &["--offset-metadata-max-bytes=32767"]);
    let (theirs, (destination, ours)) = (source.kafka(), start(1));
    theirs.create(TOPIC, 1, &[]);
    write(&theirs, TOPIC, 1);
    let metadata = "m".repeat(32_767);
    commit(&theirs, TOPIC, "readers", 1, &metadata);
    Mirror::create(&destination, &source.bootstrap(), "--groups readers");
    wait_committed(&ours, "readers", 1);
    assert!(committed(&ours, TOPIC, "readers").1 == metadata);
}
