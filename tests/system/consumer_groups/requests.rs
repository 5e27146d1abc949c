//! Individual requests of a consumer protocol member, with fields that the test controls.

use bytes::Bytes;
use kafka_protocol::messages::consumer_group_describe_response::DescribedGroup;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;

pub(super) use kafka_protocol::messages::ConsumerGroupHeartbeatRequest as Heartbeat;
pub(super) use kafka_protocol::messages::consumer_group_describe_response::Assignment;

use crate::cluster::groups;
use crate::cluster::kafka::{Kafka, code, eventually, text, topic_name};
use crate::cluster::wire::Wire;

/// Retriable errors while the coordinator is moving.
const TRANSIENT_ERRORS: [i16; 3] = [
    code::COORDINATOR_LOAD_IN_PROGRESS,
    code::COORDINATOR_NOT_AVAILABLE,
    code::NOT_COORDINATOR,
];

/// A member, and its next heartbeat.
#[derive(Clone)]
pub(super) struct Caller<'a> {
    kafka: &'a Kafka,
    topic: String,
    group: String,
    pub request: Heartbeat,
}

/// Waits until a new cluster has enabled the consumer protocol.
pub(super) fn wait_for_protocol(kafka: &Kafka) {
    groups::wait_for_feature(kafka, "group.version");
}

impl<'a> Caller<'a> {
    /// A member that is about to join.
    pub(super) fn new(kafka: &'a Kafka, group: &str, topic: &str) -> Caller<'a> {
        let request = Heartbeat::default()
            .with_group_id(GroupId(text(group)))
            .with_member_id(text("member"))
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_names(Some(vec![topic_name(topic)]))
            .with_topic_partitions(Some(Vec::new()));
        Caller {
            kafka,
            topic: topic.to_owned(),
            group: group.to_owned(),
            request,
        }
    }

    /// Modifies the member's next heartbeat.
    pub(super) fn with(mut self, change: impl FnOnce(&mut Heartbeat)) -> Caller<'a> {
        change(&mut self.request);
        self
    }

    pub(super) fn epoch(&self) -> i32 {
        self.request.member_epoch
    }

    /// Retries a request until the coordinator is available. `error` extracts the response's error
    /// code.
    fn call_coordinator<R: Request>(
        &self,
        version: i16,
        request: &R,
        error: impl Fn(&R::Response) -> i16,
    ) -> R::Response {
        eventually("the coordinator to respond", || {
            let (_, address) = groups::coordinator(self.kafka, &self.group)?;
            let response = Wire::connect(&address).and_then(|mut wire| wire.call(version, request));
            response
                .ok()
                .filter(|response| !TRANSIENT_ERRORS.contains(&error(response)))
        })
    }

    pub(super) fn beat(&mut self) -> ConsumerGroupHeartbeatResponse {
        self.call_coordinator(1, &self.request, |response| response.error_code)
    }

    /// Joins, and returns the error.
    pub(super) fn join(&mut self) -> i16 {
        let joined = self.beat();
        self.request.member_epoch = joined.member_epoch;
        joined.error_code
    }

    pub(super) fn commit(&self, version: i16, member: &str, epoch: i32) -> i16 {
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(1);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(&self.topic))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_member_id(text(member))
            .with_group_instance_id(None)
            .with_generation_id_or_member_epoch(epoch)
            .with_topics(vec![topic]);
        let error = |response: &OffsetCommitResponse| response.topics[0].partitions[0].error_code;
        error(&self.call_coordinator(version, &request, error))
    }

    pub(super) fn fetch(&self, member: Option<&str>, epoch: i32) -> i16 {
        let topic = OffsetFetchRequestTopics::default()
            .with_name(topic_name(&self.topic))
            .with_partition_indexes(vec![0]);
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_member_id(member.map(text))
            .with_member_epoch(epoch)
            .with_topics(Some(vec![topic]));
        let request = OffsetFetchRequest::default().with_groups(vec![group]);
        let error = |response: &OffsetFetchResponse| response.groups[0].error_code;
        error(&self.call_coordinator(9, &request, error))
    }

    pub(super) fn describe_classic(&self) -> i16 {
        let groups = vec![GroupId(text(&self.group))];
        let request = DescribeGroupsRequest::default().with_groups(groups);
        let error = |response: &DescribeGroupsResponse| response.groups[0].error_code;
        error(&self.call_coordinator(6, &request, error))
    }

    pub(super) fn describe(&self) -> DescribedGroup {
        let groups = vec![GroupId(text(&self.group))];
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(groups);
        let mut response =
            self.call_coordinator(1, &request, |response| response.groups[0].error_code);
        response.groups.remove(0)
    }

    /// Changes a config of the group, or resets it.
    pub(super) fn configure(&self, name: &str, value: Option<&str>) -> i16 {
        groups::configure(self.kafka, &self.group, name, value)
    }

    /// Value and source of a config of the group.
    pub(super) fn config(&self, name: &str) -> (String, i8) {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(groups::GROUP_RESOURCE)
            .with_resource_name(text(&self.group))
            .with_configuration_keys(Some(vec![text(name)]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let response = self.kafka.any(4, &request).expect("a response");
        let config = &response.results[0].configs[0];
        let value = config.value.as_ref().map(ToString::to_string);
        (value.unwrap_or_default(), config.config_source)
    }

    /// State of the group in the list of groups of this type.
    pub(super) fn listed(&self, group_type: &str) -> Option<String> {
        let request = ListGroupsRequest::default().with_types_filter(vec![text(group_type)]);
        let response = self.call_coordinator(5, &request, |response| response.error_code);
        let mut groups = response.groups.into_iter();
        let group = groups.find(|group| group.group_id.as_str() == self.group)?;
        Some(group.group_state.to_string())
    }

    pub(super) fn delete(&self) -> i16 {
        let groups = vec![GroupId(text(&self.group))];
        let request = DeleteGroupsRequest::default().with_groups_names(groups);
        let error = |response: &DeleteGroupsResponse| response.results[0].error_code;
        error(&self.call_coordinator(2, &request, error))
    }

    pub(super) fn delete_offset(&self) -> i16 {
        let topic = OffsetDeleteRequestTopic::default()
            .with_name(topic_name(&self.topic))
            .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
        let request = OffsetDeleteRequest::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_topics(vec![topic]);
        let response = self.call_coordinator(0, &request, |response| response.error_code);
        match response.error_code {
            code::NONE => response.topics[0].partitions[0].error_code,
            error => error,
        }
    }

    /// Joins with the classic protocol.
    pub(super) fn join_classic(&self, protocol_type: &str) -> i16 {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(Bytes::new());
        let request = JoinGroupRequest::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_session_timeout_ms(10_000)
            .with_rebalance_timeout_ms(10_000)
            .with_group_instance_id(None)
            .with_protocol_type(text(protocol_type))
            .with_protocols(vec![protocol]);
        let error = |response: &JoinGroupResponse| response.error_code;
        error(&self.call_coordinator(5, &request, error))
    }
}
