//! Authorization of requests for records and their offsets. Produce and Fetch do their own
//! authorization.

use drave_auth::authorizer::{Permissions, Resource};
use drave_metadata::state::acls::Operation;
use kafka_protocol::messages::describe_producers_response::{PartitionResponse, TopicResponse};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::share_acknowledge_response::{
    self as acknowledged, ShareAcknowledgeTopicResponse,
};
use kafka_protocol::messages::share_fetch_response::{
    self as fetched, ShareFetchableTopicResponse,
};
use kafka_protocol::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse, DescribeProducersRequest,
    DescribeProducersResponse, GroupId, ListOffsetsRequest, ListOffsetsResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, ShareAcknowledgeRequest,
    ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
};

use super::super::context::Context;
use super::{
    Authorize, GROUP_DENIED, Refusable, TOPIC_DENIED, Verdict, message, on_group, on_topic,
    take_denied,
};
use crate::handlers::unknown_leader::{no_share_acknowledge_hint, no_share_fetch_hint};

impl Authorize for ListOffsetsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<ListOffsetsResponse> {
        let denied = take_denied(&mut self.topics, |it| {
            on_topic(&context.permissions, Operation::Describe, &it.name)
        });
        Verdict::partly(move |response: &mut ListOffsetsResponse| {
            let denied = denied.into_iter().map(|topic| {
                let partitions = topic.partitions.iter().map(|it| {
                    ListOffsetsPartitionResponse::default()
                        .with_partition_index(it.partition_index)
                        .with_error_code(TOPIC_DENIED)
                });
                ListOffsetsTopicResponse::default()
                    .with_name(topic.name)
                    .with_partitions(partitions.collect())
            });
            response.topics.extend(denied);
        })
    }
}

impl Authorize for OffsetForLeaderEpochRequest {
    fn guard(&mut self, context: &Context) -> Verdict<OffsetForLeaderEpochResponse> {
        let permissions = &context.permissions;
        if permissions.allows(Operation::ClusterAction, Resource::Cluster) {
            return Verdict::Allowed;
        }
        let denied = take_denied(&mut self.topics, |it| {
            on_topic(permissions, Operation::Describe, &it.topic)
        });
        Verdict::partly(move |response: &mut OffsetForLeaderEpochResponse| {
            let denied = denied.into_iter().map(|topic| {
                let partitions = topic.partitions.iter().map(|it| {
                    EpochEndOffset::default()
                        .with_partition(it.partition)
                        .with_error_code(TOPIC_DENIED)
                });
                OffsetForLeaderTopicResult::default()
                    .with_topic(topic.topic)
                    .with_partitions(partitions.collect())
            });
            response.topics.extend(denied);
        })
    }
}

impl Authorize for DeleteRecordsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<DeleteRecordsResponse> {
        let denied = take_denied(&mut self.topics, |it| {
            on_topic(&context.permissions, Operation::Delete, &it.name)
        });
        let denied = DeleteRecordsRequest::default().with_topics(denied);
        let denied = denied.refused(TOPIC_DENIED, None).topics;
        Verdict::partly(|response: &mut DeleteRecordsResponse| response.topics.extend(denied))
    }
}

impl Authorize for DescribeProducersRequest {
    fn guard(&mut self, context: &Context) -> Verdict<DescribeProducersResponse> {
        let denied = take_denied(&mut self.topics, |it| {
            on_topic(&context.permissions, Operation::Read, &it.name)
        });
        Verdict::partly(move |response: &mut DescribeProducersResponse| {
            let denied = denied.into_iter().map(|topic| {
                let partitions = topic.partition_indexes.iter().map(|index| {
                    PartitionResponse::default()
                        .with_partition_index(*index)
                        .with_error_code(TOPIC_DENIED)
                        .with_error_message(message(TOPIC_DENIED))
                });
                TopicResponse::default()
                    .with_name(topic.name)
                    .with_partitions(partitions.collect())
            });
            response.topics.extend(denied);
        })
    }
}

fn may_read_in_group(permissions: &Permissions, group: Option<&GroupId>) -> bool {
    on_group(
        permissions,
        Operation::Read,
        group.unwrap_or(&GroupId::default()),
    )
}

impl Authorize for ShareFetchRequest {
    fn guard(&mut self, context: &Context) -> Verdict<ShareFetchResponse> {
        let permissions = context.permissions.clone();
        if !may_read_in_group(&permissions, self.group_id.as_ref()) {
            let response = ShareFetchResponse::default().with_error_code(GROUP_DENIED);
            return Verdict::Denied(response.with_error_message(message(GROUP_DENIED)));
        }
        let denied = take_denied(&mut self.topics, |topic| {
            permissions.authorize_topic_id(Operation::Read, &topic.topic_id)
        });
        Verdict::partly(move |response: &mut ShareFetchResponse| {
            let denied = denied.into_iter().map(|topic| {
                let partitions = topic.partitions.iter();
                let partitions = partitions.map(|it| denied_fetch(it.partition_index));
                ShareFetchableTopicResponse::default()
                    .with_topic_id(topic.topic_id)
                    .with_partitions(partitions.collect())
            });
            response.responses.extend(denied);
        })
    }
}

fn denied_fetch(index: i32) -> fetched::PartitionData {
    fetched::PartitionData::default()
        .with_current_leader(no_share_fetch_hint())
        .with_partition_index(index)
        .with_error_code(TOPIC_DENIED)
        .with_error_message(message(TOPIC_DENIED))
}

impl Authorize for ShareAcknowledgeRequest {
    fn guard(&mut self, context: &Context) -> Verdict<ShareAcknowledgeResponse> {
        let permissions = &context.permissions;
        if !may_read_in_group(permissions, self.group_id.as_ref()) {
            let response = ShareAcknowledgeResponse::default().with_error_code(GROUP_DENIED);
            return Verdict::Denied(response.with_error_message(message(GROUP_DENIED)));
        }
        let denied = take_denied(&mut self.topics, |topic| {
            permissions.authorize_topic_id(Operation::Read, &topic.topic_id)
        });
        Verdict::partly(move |response: &mut ShareAcknowledgeResponse| {
            let denied = denied.into_iter().map(|topic| {
                let partitions = topic.partitions.iter().map(|it| {
                    acknowledged::PartitionData::default()
                        .with_current_leader(no_share_acknowledge_hint())
                        .with_partition_index(it.partition_index)
                        .with_error_code(TOPIC_DENIED)
                        .with_error_message(message(TOPIC_DENIED))
                });
                ShareAcknowledgeTopicResponse::default()
                    .with_topic_id(topic.topic_id)
                    .with_partitions(partitions.collect())
            });
            response.responses.extend(denied);
        })
    }
}
