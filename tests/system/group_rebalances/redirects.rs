//! The responses to a consumer whose new assignment coincides with a change of leaders.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{FetchRequest, GroupId, OffsetFetchRequest};

use super::member::{TOPIC, start};
use crate::cluster::kafka::{code, eventually, text, topic_name};
use crate::cluster::wire::Wire;

#[test]
fn offset_fetch_at_another_broker_makes_librdkafka_retry() {
    let cluster = start(2, &[]);
    let topic = OffsetFetchRequestTopic::default().with_name(topic_name(TOPIC));
    let single = OffsetFetchRequest::default()
        .with_group_id(GroupId(text("g")))
        .with_topics(Some(vec![topic.with_partition_indexes(vec![1])]));
    let topic = OffsetFetchRequestTopics::default().with_name(topic_name(TOPIC));
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(text("g")))
        .with_topics(Some(vec![topic.with_partition_indexes(vec![1])]));
    let batched = OffsetFetchRequest::default().with_groups(vec![group]);
    let (old, new) = eventually("a broker that is not the coordinator", || {
        cluster.addresses().iter().find_map(|address| {
            let mut wire = Wire::connect(address).ok()?;
            let (old, new) = (wire.call(7, &single).ok()?, wire.call(9, &batched).ok()?);
            let codes = [old.error_code, new.groups[0].error_code];
            (codes == [code::NOT_COORDINATOR; 2]).then_some((old, new))
        })
    });
    let expected = (1, -1000, code::UNSTABLE_OFFSET_COMMIT);
    let it = &old.topics[0].partitions[0];
    assert_eq!(
        (it.partition_index, it.committed_offset, it.error_code),
        expected
    );
    let it = &new.groups[0].topics[0].partitions[0];
    assert_eq!(
        (it.partition_index, it.committed_offset, it.error_code),
        expected
    );
}

#[test]
fn a_fetch_response_names_the_leader_only_with_its_endpoint() {
    let cluster = start(1, &[]);
    let kafka = cluster.kafka();
    let id = kafka.metadata(&[TOPIC]).expect("metadata").topics[0].topic_id;
    let topic = FetchTopic::default()
        .with_topic_id(id)
        .with_partitions(vec![FetchPartition::default().with_current_leader_epoch(0)]);
    let request = FetchRequest::default().with_topics(vec![topic]);
    for (version, leader, endpoints) in [(16, 1, 1), (15, -1, 0)] {
        let response = eventually("the leader to refuse the old epoch", || {
            let response = kafka.any(version, &request).ok()?;
            let error = response.responses[0].partitions[0].error_code;
            (error == ResponseError::FencedLeaderEpoch.code()).then_some(response)
        });
        let hint = response.responses[0].partitions[0]
            .current_leader
            .leader_id
            .0;
        assert_eq!((hint, response.node_endpoints.len()), (leader, endpoints));
    }
}
