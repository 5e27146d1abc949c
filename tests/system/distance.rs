//! Many requests in a row, and many items in a request, share their round trips between brokers.

use std::time::{Duration, Instant};

use drave_bench::network::{Link, Network};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;

use crate::cluster::batch::Batch;
use crate::cluster::kafka::{code, eventually, list_offsets_request, text, topic_name};
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, groups, lock_machine, skipped};
use crate::steps::{ProduceOk, StartBrokers};

const TOPIC: &str = "orders";
const ITEMS: i32 = 100;
const ROUND_TRIP: Duration = Duration::from_millis(200);
/// Leaves time for a busy machine. Serial round trips take at least twice as long.
const ROUND_TRIPS_MAX: u32 = ITEMS as u32 / 2;

fn distant() -> Link {
    Link {
        delay: ROUND_TRIP / 2,
        ..Link::default()
    }
}

/// Measures the steps of a test, so that a failure names all slow steps.
#[derive(Default)]
struct Steps {
    slow: Vec<(&'static str, Duration)>,
}

impl Steps {
    fn time<T>(&mut self, name: &'static str, step: impl FnOnce() -> T) -> T {
        let (began, result) = (Instant::now(), step());
        println!("{name}: {:?}", began.elapsed());
        if began.elapsed() > ROUND_TRIP * ROUND_TRIPS_MAX {
            self.slow.push((name, began.elapsed()));
        }
        result
    }

    /// Sends all requests on one connection, and then reads their responses.
    fn pipeline<R: Request>(
        &mut self,
        address: &str,
        version: i16,
        requests: Vec<R>,
    ) -> Vec<R::Response> {
        let mut wire = Wire::connect(address).unwrap();
        wire.set_timeout(Duration::from_secs(120)).unwrap();
        self.time(std::any::type_name::<R>(), || {
            let ids = Vec::from_iter(requests.iter().map(|it| wire.send(version, it).unwrap()));
            (ids.into_iter()
                .map(|id| wire.receive::<R>(version, id).unwrap()))
            .collect()
        })
    }

    fn call<R: Request>(&mut self, address: &str, version: i16, request: R) -> R::Response {
        self.pipeline(address, version, vec![request]).remove(0)
    }
}

fn items<T>(item: impl Fn(i32) -> T) -> Vec<T> {
    (0..ITEMS).map(item).collect()
}

#[track_caller]
fn assert_codes<T>(results: &[T], expected: i16, code: impl Fn(&T) -> i16) {
    assert_eq!(
        Vec::from_iter(results.iter().map(code)),
        items(|_| expected)
    );
}

fn with_cluster(test: impl FnOnce(&Network, &mut Cluster, &mut Steps)) {
    let _alone = lock_machine();
    let network = match Network::new(3, 0) {
        Ok(network) => network,
        Err(why) => return skipped("distant brokers", &why.to_string()),
    };
    let (mut cluster, mut steps) = (Cluster::start_in(&network, 3, &[]), Steps::default());
    test(&network, &mut cluster, &mut steps);
    assert_eq!(steps.slow, []);
}

/// Creates topics whose partitions prefer broker 1 as their leader.
fn create_on_first(cluster: &Cluster, names: &[TopicName], partitions: i32) {
    let assignments = (0..partitions).map(|index| {
        create_topics_request::CreatableReplicaAssignment::default()
            .with_partition_index(index)
            .with_broker_ids([1, 2, 3].map(BrokerId).to_vec())
    });
    let topics = names.iter().map(|name| {
        create_topics_request::CreatableTopic::default()
            .with_name(name.clone())
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments(assignments.clone().collect())
    });
    let request = CreateTopicsRequest::default().with_topics(topics.collect());
    let created = cluster.kafka().any(5, &request).unwrap();
    assert!(
        created.topics.iter().all(|it| it.error_code == code::NONE),
        "{created:?}"
    );
    eventually("broker 1 to lead all partitions", || {
        let leaders = cluster.kafka().leaders(&names[0]).ok()?.into_values();
        leaders.eq(vec![1; partitions as usize]).then_some(())
    });
}

#[test]
fn an_offset_lookup_does_not_wait_for_the_farthest_follower() {
    with_cluster(|network, cluster, steps| {
        create_on_first(cluster, &[topic_name(TOPIC)], 1);
        network.set(1, 3, distant());
        network.set(3, 1, distant());
        // The distant follower has the longer uptime.
        cluster.node_mut(2).terminate();
        cluster.start_and_wait([2]);
        let mut wire = Wire::connect(&cluster.address(1)).unwrap();
        let mut is_quick = || {
            let (began, request) = (Instant::now(), list_offsets_request(TOPIC, 0, -1));
            let offset = wire.call(5, &request).unwrap().topics[0].partitions[0].offset;
            (offset == 0 && began.elapsed() < ROUND_TRIP).then_some(())
        };
        eventually("the leader to measure the new round trip", &mut is_quick);
        steps.time("serial lookups", || {
            (0..ITEMS).filter_map(|_| is_quick()).count()
        });
    });
}

#[test]
fn partitions_share_their_round_trips() {
    with_cluster(|network, cluster, steps| {
        create_on_first(cluster, &[topic_name(TOPIC)], ITEMS);
        let (kafka, leader) = (cluster.kafka(), &cluster.address(1));
        // Each partition has its own end offset.
        for partition in 0..ITEMS {
            let records = vec![("k", "v"); partition as usize + 1];
            kafka.produce_ok(TOPIC, partition, Batch::of(&records).encode());
        }
        network.set_all(distant());

        let ends = steps.pipeline(leader, 5, items(|it| list_offsets_request(TOPIC, it, -1)));
        let ends = ends.iter().map(|it| it.topics[0].partitions[0].offset);
        assert_eq!(Vec::from_iter(ends), items(|it| i64::from(it) + 1));

        let requests = items(|index| {
            use offset_for_leader_epoch_request::*;
            let topic = OffsetForLeaderTopic::default()
                .with_topic(topic_name(TOPIC))
                .with_partitions(vec![
                    OffsetForLeaderPartition::default().with_partition(index),
                ]);
            OffsetForLeaderEpochRequest::default().with_topics(vec![topic])
        });
        let ends = steps.pipeline(leader, 3, requests);
        assert_codes(&ends, code::NONE, |it| {
            it.topics[0].partitions[0].error_code
        });

        let topic = fetch_request::FetchTopic::default()
            .with_topic(topic_name(TOPIC))
            .with_partitions(items(|index| {
                fetch_request::FetchPartition::default()
                    .with_partition(index)
                    .with_fetch_offset(1_000)
            }));
        let fetched = steps.call(leader, 12, FetchRequest::default().with_topics(vec![topic]));
        assert_codes(
            &fetched.responses[0].partitions,
            code::OFFSET_OUT_OF_RANGE,
            |it| it.error_code,
        );

        // Each partition keeps its last record.
        let topic = delete_records_request::DeleteRecordsTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(items(|index| {
                delete_records_request::DeleteRecordsPartition::default()
                    .with_partition_index(index)
                    .with_offset(index.into())
            }));
        let request = DeleteRecordsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(30_000);
        let deleted = steps.call(leader, 1, request).topics.remove(0).partitions;
        let starts = deleted
            .iter()
            .map(|it| (it.partition_index, it.low_watermark));
        assert_eq!(Vec::from_iter(starts), items(|it| (it, i64::from(it))));
    });
}

fn commit_request(group: &GroupId, offset: i32) -> OffsetCommitRequest {
    use offset_commit_request::*;
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset.into());
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(group.clone())
        .with_topics(vec![topic])
}

#[test]
fn commits_and_groups_share_their_round_trips() {
    with_cluster(|network, cluster, steps| {
        let kafka = cluster.kafka();
        kafka.create(TOPIC, 1, &[]);
        let coordinator =
            |group: &str| eventually("a coordinator", || groups::coordinator(&kafka, group)).1;
        let names = Vec::from_iter((0..5 * ITEMS).map(|it| format!("group-{it}")));
        names
            .iter()
            .for_each(|it| groups::commit(&kafka, TOPIC, it, 7, ""));
        let address = &coordinator(&names[0]);
        let names = Vec::from_iter(names.iter().filter(|it| coordinator(it) == *address));
        let ids = items(|it| GroupId(text(names[it as usize])));
        network.set_all(distant());

        let commits = steps.pipeline(address, 8, items(|it| commit_request(&ids[0], it)));
        assert_codes(&commits, code::NONE, |it| {
            it.topics[0].partitions[0].error_code
        });
        let expected = items(|it| if it == 0 { i64::from(ITEMS) - 1 } else { 7 });

        let requested = items(|it| {
            offset_fetch_request::OffsetFetchRequestGroup::default()
                .with_group_id(ids[it as usize].clone())
                .with_topics(None)
        });
        for per_request in [1, requested.len()] {
            let requests = requested.chunks(per_request);
            let requests =
                requests.map(|it| OffsetFetchRequest::default().with_groups(it.to_vec()));
            let responses = steps.pipeline(address, 8, requests.collect());
            let groups = responses.iter().flat_map(|it| &it.groups);
            let offsets = groups.map(|it| it.topics[0].partitions[0].committed_offset);
            assert_eq!(Vec::from_iter(offsets), expected);
        }

        let deleted = steps.call(
            address,
            2,
            DeleteGroupsRequest::default().with_groups_names(ids),
        );
        assert_codes(&deleted.results, code::NONE, |it| it.error_code);
    });
}

#[test]
fn the_changes_of_an_admin_request_share_their_round_trips() {
    with_cluster(|network, cluster, steps| {
        let (name, address) = (
            |number| text(&format!("name-{number}")),
            &cluster.address(1),
        );
        let topics = items(|it| TopicName(name(it)));
        create_on_first(cluster, &topics, 1);
        network.set_all(distant());

        let request = IncrementalAlterConfigsRequest::default().with_resources(items(|it| {
            use incremental_alter_configs_request::*;
            let config = AlterableConfig::default()
                .with_name(text("retention.ms"))
                .with_value(Some(text("60000")));
            AlterConfigsResource::default()
                .with_resource_type(2)
                .with_resource_name(name(it))
                .with_configs(vec![config])
        }));
        assert_codes(
            &steps.call(address, 1, request).responses,
            code::NONE,
            |it| it.error_code,
        );

        let request = AlterClientQuotasRequest::default().with_entries(items(|it| {
            use alter_client_quotas_request::*;
            let user = EntityData::default()
                .with_entity_type(text("user"))
                .with_entity_name(Some(name(it)));
            let quota = OpData::default()
                .with_key(text("producer_byte_rate"))
                .with_value(1e6);
            EntryData::default()
                .with_entity(vec![user])
                .with_ops(vec![quota])
        }));
        assert_codes(&steps.call(address, 1, request).entries, code::NONE, |it| {
            it.error_code
        });

        let request = AlterUserScramCredentialsRequest::default().with_upsertions(items(|it| {
            alter_user_scram_credentials_request::ScramCredentialUpsertion::default()
                .with_name(name(it))
                .with_mechanism(1)
                .with_iterations(4_096)
                .with_salt(vec![1; 16].into())
                .with_salted_password(vec![2; 32].into())
        }));
        assert_codes(&steps.call(address, 0, request).results, code::NONE, |it| {
            it.error_code
        });

        let request = DeleteTopicsRequest::default()
            .with_topic_names(topics)
            .with_timeout_ms(30_000);
        assert_codes(
            &steps.call(address, 5, request).responses,
            code::NONE,
            |it| it.error_code,
        );
    });
}

#[test]
fn the_first_share_fetch_starts_all_partitions_together() {
    with_cluster(|network, cluster, steps| {
        create_on_first(cluster, &[topic_name(TOPIC)], ITEMS);
        let (kafka, leader) = (cluster.kafka(), &cluster.address(1));
        groups::wait_for_feature(&kafka, "share.version");
        let id = kafka.wait_leaders(TOPIC, ITEMS as usize);
        network.set_all(distant());
        let partitions =
            items(|it| share_fetch_request::FetchPartition::default().with_partition_index(it));
        let topic = share_fetch_request::FetchTopic::default()
            .with_topic_id(id)
            .with_partitions(partitions);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(GroupId(text("workers"))))
            .with_member_id(Some(text("worker")))
            .with_max_records(10)
            .with_batch_size(10)
            .with_topics(vec![topic]);
        let fetched = steps.call(leader, 1, request);
        assert_codes(&fetched.responses[0].partitions, code::NONE, |it| {
            it.error_code
        });
    });
}
