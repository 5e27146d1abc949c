//! A share group skips no records because of a poison record or an added partition.

use std::collections::BTreeSet;
use std::process::Command;

use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};

use super::{ACCEPT, Caller, RELEASE, another, join, shared, unique, values, write};
use crate::cluster::groups::{configure, wait_for_feature};
use crate::cluster::kafka::{code, eventually, topic_name};
use crate::cluster::{self, Cluster, drave};

#[test]
fn a_poison_record_causes_no_other_record_to_be_archived() {
    const RECORDS: usize = 6;
    const POISON: (i32, i64) = (0, 3);
    // Use one broker, so that a response has records of both partitions.
    let cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    kafka.create("jobs", 2, &[]);
    assert_eq!(
        configure(&kafka, "jobs", "share.auto.offset.reset", Some("earliest")),
        code::NONE
    );
    for partition in [0, 1].repeat(RECORDS) {
        write(&kafka, "jobs", partition, &values("job", 1));
    }
    let mut member = another(&kafka, "jobs", "member");
    let mut accepted = BTreeSet::new();
    eventually("all healthy records", || {
        let mut records = Vec::new();
        for partition in member.fetch_from(&[0, 1], 100).expect("a session") {
            let ranges = partition.acquired_records.iter();
            let offsets = ranges.flat_map(|it| it.first_offset..=it.last_offset);
            records.extend(offsets.map(|offset| (partition.partition_index, offset)));
        }
        let verdict = if records.contains(&POISON) {
            RELEASE
        } else {
            ACCEPT
        };
        for (partition, offset) in records {
            member.partition = partition;
            assert_eq!(
                member.acknowledge(&[(offset, offset, &[verdict])]),
                code::NONE
            );
            accepted.extend((verdict == ACCEPT).then_some((partition, offset)));
        }
        (accepted.len() == 2 * RECORDS - 1).then_some(())
    });
}

#[test]
fn only_an_added_partition_is_read_from_its_beginning() {
    let (kafka, topic) = (shared(), unique("share-added"));
    kafka.create(&topic, 2, &[]);
    write(&kafka, &topic, 1, &values("old", 10));
    assert_eq!(another(&kafka, &topic, "member").acquire(0), []);
    let altered = Command::new(drave())
        .args(["topic", "alter", &topic, "--partitions", "3"])
        .args(["--bootstrap", &cluster::shared().bootstrap()])
        .status();
    assert!(altered.expect("drave runs").success());
    write(&kafka, &topic, 2, &values("new", 10));
    eventually("an assignment", || {
        (join(&kafka, &topic, &topic).partitions == 3).then_some(())
    });
    let reader = |group, partition| Caller::at(&kafka, group, "reader", &topic, partition);
    assert_eq!(reader(&topic, 2).acquire(5_000), [(0, 9, 1)]);
    assert_eq!(reader(&topic, 1).acquire(0), []);
    assert_eq!(reader("a-later-group", 2).acquire(0), []);
}

#[test]
fn a_group_that_starts_while_partition_0_is_offline_skips_no_later_records() {
    let mut cluster = Cluster::start_with(3, &[]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    let assignments = [(0, 3), (1, 1)].map(|(index, broker)| {
        CreatableReplicaAssignment::default()
            .with_partition_index(index)
            .with_broker_ids(vec![broker.into()])
    });
    let topic = CreatableTopic::default()
        .with_name(topic_name("jobs"))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(assignments.into());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]);
    let created = kafka.any(7, &request);
    assert_eq!(
        created.expect("a response").topics[0].error_code,
        code::NONE
    );
    write(&kafka, "jobs", 1, &values("before", 10));
    cluster.node_mut(3).kill();
    let mut member = Caller::at(&kafka, "workers", "member", "jobs", 1);
    assert_eq!(
        member.fetch(0).expect("a session").error_code,
        code::NOT_LEADER_OR_FOLLOWER
    );
    write(&kafka, "jobs", 1, &values("during", 10));
    cluster.node_mut(3).start();
    member.epoch = 0;
    assert_eq!(member.acquire(5_000), [(10, 19, 1)]);
}

#[test]
fn a_partition_starts_with_a_fetch_whose_response_another_partition_fills() {
    let cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    kafka.create("jobs", 2, &[]);
    assert_eq!(another(&kafka, "jobs", "first").acquire(0), []);
    write(&kafka, "jobs", 0, &values("job", 10));
    let mut member = another(&kafka, "jobs", "second");
    member.records_max = 10;
    let fetched = member.fetch_from(&[0, 1], 5_000).expect("a session");
    assert!(!fetched[0].acquired_records.is_empty());
    write(&kafka, "jobs", 1, &values("job", 3));
    let mut reader = Caller::at(&kafka, "jobs", "third", "jobs", 1);
    assert_eq!(reader.acquire(5_000), [(0, 2, 1)]);
}

/// franz-go follows the leader hint of any error, and stalls if that broker does not exist.
#[test]
fn an_error_without_a_leader_hint_does_not_name_broker_0() {
    let cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    kafka.create("jobs", 1, &[]);
    let mut member = another(&kafka, "jobs", "member");
    let fetched = member.fetch_from(&[0, 1], 0).expect("a session");
    assert_ne!(fetched[1].error_code, code::NONE);
    assert_eq!(fetched[1].current_leader.leader_id, -1);
    assert_ne!(member.acknowledge(&[(0, 0, &[ACCEPT])]), code::NONE);
    assert_eq!(member.leader_hint, Some(-1));
}
