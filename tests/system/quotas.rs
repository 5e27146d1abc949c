//! Client quotas follow Kafka's rules. These tests also pass against Kafka
//! (`DRAVE_TEST_BOOTSTRAP`).

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, BrokerId, CreateTopicsRequest, CreateTopicsResponse,
    DescribeClientQuotasRequest, FetchRequest,
};

use crate::cluster::batch::{self, Batch};
use crate::cluster::kafka::{Kafka, code, eventually, produce_request, text, topic_name};
use crate::cluster::latency::report_at_most;
use crate::cluster::wire::Wire;
use crate::cluster::{self, Target};

const THROTTLING_QUOTA_EXCEEDED: i16 = 89;

/// Sets quotas of a client id, and waits until they are in effect.
fn limit(kafka: &Kafka, client_id: &str, quotas: &[(&str, f64)]) {
    let entity = EntityData::default()
        .with_entity_type(text("client-id"))
        .with_entity_name(Some(text(client_id)));
    let set = |(name, value): &(&str, f64)| {
        OpData::default()
            .with_key(text(name))
            .with_value(*value)
            .with_remove(false)
    };
    let entry = EntryData::default()
        .with_entity(vec![entity])
        .with_ops(quotas.iter().map(set).collect());
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let response = kafka.any(1, &request).expect("AlterClientQuotas");
    assert_eq!(response.entries[0].error_code, code::NONE);
    let all = DescribeClientQuotasRequest::default();
    for broker in kafka.metadata(&[]).expect("Metadata").brokers {
        let broker = Kafka::new(&format!("{}:{}", broker.host, broker.port));
        eventually("every broker to have the quota", || {
            let entries = broker.any(1, &all).ok()?.entries?;
            let mut entities = entries.iter().flat_map(|entry| &entry.entity);
            let is_set = entities.any(|it| it.entity_name.as_deref() == Some(client_id));
            is_set.then_some(())
        });
    }
}

/// Appends batches one after the other. Returns their bytes, and the longest throttle time.
fn produce_for(time: Duration, mut wire: Wire, topic: &str) -> (f64, i32) {
    let value = "x".repeat(10_000);
    let batch = Batch::of(&[("k", &value)]).encode();
    let (begun, mut bytes, mut throttled) = (Instant::now(), 0, 0);
    while begun.elapsed() < time {
        let request = produce_request(topic, 0, -1, batch.clone());
        let response = wire.call(9, &request).expect("Produce");
        let partition = &response.responses[0].partition_responses[0];
        assert_eq!(partition.error_code, code::NONE);
        throttled = throttled.max(response.throttle_time_ms);
        bytes += batch.len();
    }
    (bytes as f64, throttled)
}

#[test]
fn a_producer_is_throttled_to_its_quota_without_slowing_other_clients() {
    let kafka = cluster::shared().kafka();
    let topic = format!("quota-to-write-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    let quota = 100_000.0;
    limit(&kafka, &topic, &[("producer_byte_rate", quota)]);
    // A quota is an average over a window of 10 to 11 s, which a client may use up in the first
    // second. The test ends before that second leaves the window.
    let (time, window_bytes) = (Duration::from_secs(8), 10.0 * quota);
    let connect = |client_id| kafka.leader(&topic, 0).unwrap().named(client_id);
    let (limited, free) = (connect(&topic), connect("another"));
    let ((limited, throttle), (free, free_throttle)) = thread::scope(|scope| {
        let limited = scope.spawn(|| produce_for(time, limited, &topic));
        let free = scope.spawn(|| produce_for(time, free, &topic));
        (limited.join().unwrap(), free.join().unwrap())
    });
    // After 110 batches, each batch waits 0.1 s longer than the last. About 15 more fit in 8 s.
    assert!(
        (0.5..1.35).contains(&(limited / window_bytes)),
        "{limited} bytes"
    );
    assert!(
        throttle > 0 && free_throttle == 0,
        "{throttle} {free_throttle}"
    );
    report_at_most("unused share of a quota", 1.0 - limited / window_bytes, 0.1);
    report_at_most(
        "bytes with a quota, divided by those without",
        limited / free,
        0.5,
    );
    if let Target::Own(cluster) = cluster::shared() {
        let name = r#"drave_throttled_requests_total{quota="producer_byte_rate",user="ANONYMOUS"}"#;
        let mut metrics = (1..=3).map(|id| cluster.node(id).metrics());
        assert!(metrics.any(|metrics| metrics.contains(name)));
    }
}

#[test]
fn a_consumer_above_its_quota_gets_no_records_until_its_throttle_time_has_passed() {
    let kafka = cluster::shared().kafka();
    let topic = format!("quota-to-read-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    let value = "x".repeat(9_000);
    kafka.produce(&topic, 0, Batch::of(&[("k", &value)]).encode());
    limit(&kafka, &topic, &[("consumer_byte_rate", 1_000.0)]);
    let mut wire = kafka.leader(&topic, 0).unwrap().named(&topic);
    let mut fetch = || {
        let partition = FetchPartition::default()
            .with_partition(0)
            .with_fetch_offset(0)
            .with_current_leader_epoch(-1)
            .with_last_fetched_epoch(-1)
            .with_log_start_offset(-1)
            .with_partition_max_bytes(1 << 20);
        let topics = FetchTopic::default()
            .with_topic(topic_name(&topic))
            .with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_bytes(1 << 20)
            .with_max_wait_ms(1_000)
            .with_min_bytes(1)
            .with_session_epoch(0)
            .with_topics(vec![topics]);
        let response = wire.call(12, &request).expect("Fetch");
        assert_eq!(response.error_code, code::NONE);
        let session = response.session_id != 0;
        (response.throttle_time_ms, response.responses.len(), session)
    };
    assert_eq!(fetch(), (0, 1, true));
    let (throttled, topics, session) = fetch();
    assert!((7_000..9_000).contains(&throttled), "{throttled} ms");
    assert_eq!((topics, session), (0, false));
}

#[test]
fn the_controller_mutation_quota_rejects_create_topics_v6_and_throttles_v5() {
    let kafka = cluster::shared().kafka();
    let name = format!("quota-{}", batch::now_ms());
    // The first request exceeds this quota for 17 s.
    limit(&kafka, &name, &[("controller_mutation_rate", 0.5)]);
    let mut number = 0;
    let mut create = |version: i16, partitions: i32| -> CreateTopicsResponse {
        number += 1;
        let topic = CreatableTopic::default()
            .with_name(topic_name(&format!("{name}-{number}")))
            .with_num_partitions(partitions)
            .with_replication_factor(1);
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(10_000);
        let address = cluster::shared().address();
        let mut wire = Wire::connect(&address).unwrap().named(&name);
        wire.call(version, &request).expect("CreateTopics")
    };
    let first = create(6, 14);
    assert_eq!((first.topics[0].error_code, first.throttle_time_ms), (0, 0));
    let refused = create(6, 1);
    assert_eq!(refused.topics[0].error_code, THROTTLING_QUOTA_EXCEEDED);
    assert!(refused.throttle_time_ms > 0);
    let delayed = create(5, 1);
    assert_eq!(delayed.topics[0].error_code, code::NONE);
    assert!(delayed.throttle_time_ms > 0);
}

#[test]
fn quotas_are_set_listed_and_deleted_from_the_command_line() {
    let bootstrap = cluster::shared().bootstrap();
    let drave = |arguments: &[&str]| {
        let mut command = Command::new(cluster::drave());
        let command = command.arg("quota").args(arguments);
        let output = command.args(["--bootstrap", &bootstrap]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        (output.status.success(), text)
    };
    let who = format!("user:{}/client:*", batch::now_ms());
    let is_listed = || drave(&["list"]).1.contains(&who);
    let rates = ["producer_byte_rate=1e9", "request_percentage=12.5"];
    assert!(drave(&[&["set", &who], &rates[..]].concat()).0);
    assert!(is_listed());
    assert!(!drave(&["set", &who, "producer_byte_rate=0"]).0);
    assert!(drave(&["delete", &who]).0 && !is_listed());
    assert!(!drave(&["delete", &who]).0, "the quota was deleted");
}
