//! Kafka's test cases for topics, groups and the cluster that `rows.rs` does not cover.
//! `kafka-cases.tsv` lists them all.

use std::collections::BTreeSet;
use std::time::Duration;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{
    DescribeClusterRequest, GroupId, InitProducerIdRequest, MetadataRequest, OffsetCommitRequest,
    OffsetFetchRequest,
};
use uuid::Uuid;

use super::acls::*;
use super::{Names, OPERATIONS, Without, errors, rows, start};
use crate::cluster::kafka::{code, eventually, fetch, text, topic_name};
use crate::cluster::wire::Wire;

#[test]
fn acls_apply_to_hosts_auto_created_topics_and_idempotent_producers() {
    let (_own, address, mut admin) = start();
    let admin = &mut admin;

    // Automatic topic creation needs the Create permission on the topic or on the cluster.
    for (number, on) in [(TOPIC, "new-1"), (CLUSTER, "kafka-cluster")]
        .into_iter()
        .enumerate()
    {
        let (name, topic) = (format!("maker-{number}"), format!("new-{}", number + 1));
        let mut maker = user(admin, &address, &name);
        add(admin, &Acl(&name, WRITE, (TOPIC, &topic), "*", ALLOW));
        assert_eq!(metadata(&mut maker, &topic), TOPIC_DENIED);
        add(admin, &Acl(&name, CREATE, on, "*", ALLOW));
        eventually("the topic", || {
            (metadata(&mut maker, &topic) == 0).then_some(())
        });
    }

    let mut here = user(admin, &address, "here");
    add(
        admin,
        &Acl("here", DESCRIBE, (TOPIC, "new-1"), "10.9.9.9", ALLOW),
    );
    assert_eq!(metadata(&mut here, "new-1"), TOPIC_DENIED);
    add(
        admin,
        &Acl("here", DESCRIBE, (TOPIC, "new-1"), "127.0.0.1", ALLOW),
    );
    eventually("a right from here", || {
        (metadata(&mut here, "new-1") == 0).then_some(())
    });

    // A client may be an idempotent producer only while it may write to some topic.
    let mut producer = user(admin, &address, "producer");
    let begin = InitProducerIdRequest::default()
        .with_transactional_id(None)
        .with_producer_id((-1).into())
        .with_producer_epoch(-1);
    let mut has = |expected: i16| {
        eventually("a response to a producer", || {
            (producer.call(4, &begin).unwrap().error_code == expected).then_some(())
        });
    };
    add(
        admin,
        &Acl("producer", DESCRIBE, (TOPIC, "new-1"), "*", ALLOW),
    );
    has(CLUSTER_DENIED);
    let write = Acl("producer", WRITE, (TOPIC, "new-1"), "*", ALLOW);
    for _ in 0..3 {
        add(admin, &write);
        has(0);
        remove(admin, &write);
        has(CLUSTER_DENIED);
    }
    add(admin, &write);
    let nowhere = Acl("producer", WRITE, (TOPIC, "*"), "*", DENY);
    add(admin, &nowhere);
    has(CLUSTER_DENIED);
    remove(admin, &nowhere);
    has(0);
}

#[test]
fn a_multi_group_offset_fetch_is_filtered_by_acls() {
    let (_own, address, mut admin) = start();
    let admin = &mut admin;
    let topics = ["t1", "t2", "t3"];
    let groups = ["g1", "g2", "g3", "g4", "g5"];
    for topic in topics {
        eventually("a topic", || (metadata(admin, topic) == 0).then_some(()));
    }
    for (group, at) in groups.iter().zip(1..) {
        let offset = OffsetCommitRequestPartition::default().with_committed_offset(at);
        let committed = topics.map(|topic| {
            OffsetCommitRequestTopic::default()
                .with_name(topic_name(topic))
                .with_partitions(vec![offset.clone()])
        });
        let commit = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(committed.into());
        eventually("a commit", || {
            let response = admin.call(8, &commit).unwrap();
            let mut all = response.topics.iter().flat_map(|topic| &topic.partitions);
            all.all(|it| it.error_code == 0).then_some(())
        });
    }
    let mut reader = user(admin, &address, "reader");
    for group in ["g1", "g2", "g4"] {
        add(admin, &Acl("reader", READ, (GROUP, group), "*", ALLOW));
    }
    add(admin, &Acl("reader", DESCRIBE, (TOPIC, "t1"), "*", ALLOW));
    let asked = [Some(1), Some(2), Some(3), None, None];
    let asked = groups.iter().zip(asked).map(|(group, count)| {
        let topics = count.map(|count| {
            let topics = topics[..count].iter().map(|topic| {
                OffsetFetchRequestTopics::default()
                    .with_name(topic_name(topic))
                    .with_partition_indexes(vec![0])
            });
            topics.collect()
        });
        OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(topics)
    });
    let request = OffsetFetchRequest::default().with_groups(asked.collect());
    let returned = |response: kafka_protocol::messages::OffsetFetchResponse| {
        let groups = response.groups.into_iter().map(|group| {
            let topics = group.topics.into_iter().map(|topic| {
                let it = &topic.partitions[0];
                (topic.name.to_string(), it.committed_offset, it.error_code)
            });
            (group.error_code, topics.collect::<Vec<_>>())
        });
        groups.collect::<Vec<_>>()
    };
    let topic = |name: &str, offset: i64, error: i16| (name.to_owned(), offset, error);
    // The results are sorted by error code.
    let expected = vec![
        (0, vec![topic("t1", 1, 0)]),
        (0, vec![topic("t1", 2, 0), topic("t2", -1, TOPIC_DENIED)]),
        (0, vec![topic("t1", 4, 0)]),
        (GROUP_DENIED, vec![]),
        (GROUP_DENIED, vec![]),
    ];
    let mut last = Vec::new();
    let end = std::time::Instant::now() + Duration::from_secs(30);
    while last != expected && std::time::Instant::now() < end {
        last = returned(reader.call(8, &request).unwrap());
        last.iter_mut().for_each(|(_, topics)| topics.sort());
        last.sort();
    }
    assert_eq!(last, expected);
}

/// Each API's error for a nonexistent topic, for a user with no permission, with Describe only, and
/// with all required permissions.
const ABSENT: [(i16, [i16; 3]); 18] = [
    (0, [29, 29, 3]),
    (0, BY_ID),
    (1, [29, 29, 3]),
    (1, BY_ID),
    (2, [29, 3, 3]),
    (23, [29, 3, 3]),
    (21, [29, 29, 3]),
    (61, [29, 29, 3]),
    (3, [29, 3, 3]),
    (3, BY_ID),
    (75, [29, 3, 3]),
    (37, [29, 29, 3]),
    (20, [29, 3, 3]),
    (20, [29, 3, 3]),
    (20, BY_ID),
    (32, [29, 29, 3]),
    (33, [29, 29, 3]),
    (44, [29, 29, 3]),
];
/// A request by topic id reveals no topic name, so all three users get the same error.
const BY_ID: [i16; 3] = [code::UNKNOWN_TOPIC_ID; 3];

#[test]
fn only_authorized_users_learn_that_a_topic_does_not_exist() {
    let (_own, address, mut admin) = start();
    let names = Names {
        topic: "absent".to_owned(),
        topic_id: Uuid::from_u128(7),
        ..Names::of(0)
    };
    let mut returned = Vec::new();
    let mut without = user(&mut admin, &address, "without");
    for row in rows::rows() {
        let needs = row.needs();
        let [need] = &needs[..] else { continue };
        if need.on != "topic" || !matches!(need.without, Without::Error(TOPIC_DENIED)) {
            continue;
        }
        let asked = |wire: &mut Wire| {
            let found = errors(&(row.ask)(wire, &names).unwrap());
            assert_eq!(found.len(), 1, "API {}: {found:?}", row.api);
            *found.first().unwrap()
        };
        let mut responses = vec![asked(&mut without)];
        for operation in ["describe", need.operation] {
            let mut with = user(&mut admin, &address, operation);
            let number = OPERATIONS.iter().position(|it| *it == operation).unwrap() as i8 + 3;
            add(
                &mut admin,
                &Acl(operation, number, (TOPIC, "absent"), "*", ALLOW),
            );
            responses.push(asked(&mut with));
        }
        returned.push((row.api, <[i16; 3]>::try_from(responses).unwrap()));
    }
    assert_eq!(returned, ABSENT);
}

#[test]
fn listing_a_topic_needs_describe_and_fetching_needs_read() {
    const OFFSETS: &str = "__consumer_offsets";
    let (_own, address, mut admin) = start();
    let admin = &mut admin;
    for topic in ["seen", "hidden"] {
        eventually("a topic", || (metadata(admin, topic) == 0).then_some(()));
    }
    eventually("a coordinator", || {
        let found = admin.call(4, &rows::find_coordinator(0, "any")).unwrap();
        (found.coordinators[0].error_code == 0).then_some(())
    });
    let mut seer = user(admin, &address, "seer");
    let mut reader = user(admin, &address, "reader");
    let mut stranger = user(admin, &address, "stranger");
    for topic in ["seen", OFFSETS] {
        add(admin, &Acl("seer", DESCRIBE, (TOPIC, topic), "*", ALLOW));
    }
    add(admin, &Acl("reader", READ, (TOPIC, OFFSETS), "*", ALLOW));
    let lists = |wire: &mut Wire, expected: &[&str]| {
        eventually("a list of topics", || {
            let all = wire.call(12, &MetadataRequest::default().with_topics(None));
            let all = all.unwrap().topics.into_iter();
            let names: BTreeSet<String> = all.filter_map(|it| Some(it.name?.to_string())).collect();
            names.iter().eq(expected).then_some(())
        });
    };
    lists(&mut seer, &[OFFSETS, "seen"]);
    lists(&mut reader, &[OFFSETS]);
    lists(&mut stranger, &[]);
    let reads = |wire: &mut Wire, topic| fetch(wire, topic, 0, 0, 1_000).unwrap().error_code;
    assert_eq!(reads(&mut seer, "seen"), TOPIC_DENIED);
    assert_eq!(reads(&mut seer, OFFSETS), TOPIC_DENIED);
    assert_eq!(reads(&mut reader, OFFSETS), code::NONE);

    let no_topics = MetadataRequest::default().with_topics(Some(vec![]));
    let cluster = |wire: &mut Wire| wire.call(12, &no_topics).unwrap().cluster_id;
    let id = cluster(admin).unwrap();
    assert_eq!(cluster(&mut stranger), Some(id), "anybody may know it");
}

#[test]
fn a_user_gets_its_authorized_cluster_operations() {
    let (_own, address, mut admin) = start();
    let mut operator = user(&mut admin, &address, "operator");
    let cluster = (CLUSTER, "kafka-cluster");
    for operation in [DESCRIBE, ALTER] {
        add(&mut admin, &Acl("operator", operation, cluster, "*", ALLOW));
    }
    let expected = 1 << DESCRIBE | 1 << ALTER;
    let asked = MetadataRequest::default()
        .with_topics(Some(vec![]))
        .with_include_cluster_authorized_operations(true);
    eventually("both permissions", || {
        let returned = operator.call(10, &asked).unwrap();
        (returned.cluster_authorized_operations == expected).then_some(())
    });
    for version in [8, 9] {
        let returned = operator.call(version, &asked).unwrap();
        assert_eq!(returned.cluster_authorized_operations, expected);
    }
    let asked = DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let returned = operator.call(1, &asked).unwrap();
    assert_eq!(returned.cluster_authorized_operations, expected);
}
