//! An empty group without offsets is deleted within `offsets.retention.check.interval.ms`.

use std::collections::BTreeSet;

use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{GroupId, ListGroupsRequest, OffsetDeleteRequest};

use super::member::{Kind, Member};
use crate::cluster::Cluster;
use crate::cluster::filler::{Filler, Shape, fill};
use crate::cluster::groups::{at_coordinator, commit, committed, wait_for_feature};
use crate::cluster::kafka::{Kafka, code, eventually, text, topic_name};
use crate::cluster::small_disk::{self, FileSystem, MIB};
use crate::cluster::transactions::{Producer, Protocol};
use crate::steps::StartBrokers;

const TOPIC: &str = "orders";
/// With this interval, the state machine does not protect a recent commit.
const FLAGS: &[&str] = &[
    "--offsets-retention-check-interval-ms=1",
    "--coordinator-groups=1",
];

fn prepare(cluster: &Cluster) -> Kafka {
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "streams.version");
    kafka.create(TOPIC, 1, &[]);
    kafka
}

fn wait_for_groups(kafka: &Kafka, expected: &[&str]) {
    eventually(&format!("only the groups {expected:?}"), || {
        let listed = kafka.any(4, &ListGroupsRequest::default()).ok()?;
        let ids = BTreeSet::from_iter(listed.groups.iter().map(|it| it.group_id.as_str()));
        (listed.error_code == code::NONE && ids.iter().eq(expected)).then_some(())
    });
}

fn delete_offset(kafka: &Kafka, group: &str) {
    let topic = OffsetDeleteRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
    let request = OffsetDeleteRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(vec![topic]);
    at_coordinator(kafka, group, |wire| {
        Ok((wire.call(0, &request)?.error_code, ()))
    });
}

#[test]
fn empty_groups_are_deleted_unless_they_have_offsets_or_are_share_groups() {
    let cluster = Cluster::start_with(1, FLAGS);
    let kafka = prepare(&cluster);
    commit(&kafka, TOPIC, "committed", 1, "");
    let mut producer = Producer::start(&kafka, Protocol::Two, "writer", 600_000);
    assert_eq!(producer.commit_offset("pending", TOPIC, 2), code::NONE);
    Member::join(&kafka, Kind::Share, "share", TOPIC).leave(&kafka);
    let active = Member::join(&kafka, Kind::Consumer, "active", TOPIC);
    for kind in [Kind::Classic, Kind::Consumer, Kind::Streams] {
        Member::join(&kafka, kind, "temporary", TOPIC).leave(&kafka);
        wait_for_groups(&kafka, &["active", "committed", "pending", "share"]);
        active.beat(&kafka);
    }
    assert_eq!(producer.end(true), code::NONE);
    assert_eq!(committed(&kafka, TOPIC, "pending").0, 2);
    assert_eq!(committed(&kafka, TOPIC, "committed").0, 1);
}

#[test]
fn commits_and_joins_survive_a_concurrent_deletion_of_their_group() {
    let cluster = Cluster::start_with(1, FLAGS);
    let kafka = &prepare(&cluster);
    std::thread::scope(|scope| {
        for group in ["a", "b", "c", "d"] {
            scope.spawn(move || {
                for offset in 0..100 {
                    commit(kafka, TOPIC, group, offset, "");
                    assert_eq!(committed(kafka, TOPIC, group).0, offset);
                    delete_offset(kafka, group);
                }
            });
        }
        for kind in [Kind::Classic, Kind::Consumer].repeat(20) {
            Member::join(kafka, kind, "joined", TOPIC).leave(kafka);
        }
    });
    wait_for_groups(kafka, &[]);
}

#[test]
fn empty_groups_are_deleted_on_a_full_disk() {
    let Some((mut cluster, disk)) = small_disk::start(FileSystem::Tmpfs(256 * MIB), FLAGS) else {
        return;
    };
    let kafka = prepare(&cluster);
    commit(&kafka, TOPIC, "committed", 1, "");
    let mut filler = Filler::create(&cluster, "filler", Shape::LARGE, &[]);
    disk.leave_free(24 * MIB);
    fill(&mut [(&mut filler, 1)]);
    Member::join(&kafka, Kind::Consumer, "temporary", TOPIC).leave(&kafka);
    wait_for_groups(&kafka, &["committed"]);
    cluster.restart_and_wait(1);
    assert_eq!(committed(&kafka, TOPIC, "committed").0, 1);
}
