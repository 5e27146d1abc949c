//! The limit on offset metadata, and the validation of group configs.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest};

use crate::cluster::groups::{commit, committed, configure};
use crate::cluster::kafka::{Kafka, code, text, topic_name};
use crate::cluster::{self, Cluster};
use crate::names::unique;
use crate::steps::StartBrokers;

#[track_caller]
fn assert_too_large(kafka: &Kafka, metadata: &str) {
    let partition =
        OffsetCommitRequestPartition::default().with_committed_metadata(Some(text(metadata)));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name("orders"))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text("readers")))
        .with_topics(vec![topic]);
    let response = kafka.any(8, &request).expect("a response");
    let expected = ResponseError::OffsetMetadataTooLarge.code();
    assert_eq!(response.topics[0].partitions[0].error_code, expected);
}

#[test]
fn the_limit_on_offset_metadata_applies_only_to_new_commits() {
    let mut cluster = Cluster::start_with(1, &["--offset-metadata-max-bytes=1000000"]);
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);
    let longest = "m".repeat(32_767);
    commit(&kafka, "orders", "readers", 1, &longest);
    assert_too_large(&kafka, &"é".repeat(16_384));

    cluster
        .node_mut(1)
        .set_flag("offset-metadata-max-bytes", "3");
    cluster.restart_and_wait(1);
    assert!(committed(&kafka, "orders", "readers") == (1, longest));
    assert_too_large(&kafka, "four");
    commit(&kafka, "orders", "readers", 2, "ééé");
}

#[test]
fn the_group_configs_for_assignment_have_the_ranges_of_kafka() {
    let (kafka, group) = (cluster::shared().kafka(), unique("configured"));
    let check = |name: &str, valid: [&str; 2], invalid: [&str; 2]| {
        let set = |value: &str| configure(&kafka, &group, name, Some(value));
        assert_eq!(valid.map(set), [code::NONE; 2], "{name}");
        assert_eq!(invalid.map(set), [code::INVALID_CONFIG; 2], "{name}");
    };
    for kind in ["consumer", "share", "streams"] {
        let interval = format!("{kind}.assignment.interval.ms");
        check(&interval, ["0", "15000"], ["-1", "15001"]);
        let offload = format!("{kind}.assignor.offload.enable");
        check(&offload, ["true", "FALSE"], ["1", ""]);
    }
    check("streams.num.warmup.replicas", ["0", "20"], ["-1", "21"]);
}
