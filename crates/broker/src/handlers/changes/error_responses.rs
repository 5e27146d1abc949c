//! Builds responses that fail a whole request about topics, records, configs, groups or tokens.
//! [`super::super::authorization`] builds those for cluster-level requests.

use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::incremental_alter_configs_response as incremental;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

use super::super::authorization::Refusable;

/// Implements [`Refusable`] with a function of the request, the error code and the message.
macro_rules! refused {
    ($($request:ident => |$req:pat_param, $code:ident, $message:pat_param| $response:expr,)+) => {
        $(impl Refusable for $request {
            fn refused(&self, $code: i16, $message: Option<StrBytes>) -> Self::Response {
                let $req = self;
                $response
            }
        })+
    };
}

refused! {
    CreateTopicsRequest => |req, code, message| {
        let topics = req.topics.iter().map(|topic| {
            CreatableTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(code)
                .with_error_message(message.clone())
        });
        CreateTopicsResponse::default().with_topics(topics.collect())
    },
    DeleteTopicsRequest => |req, code, message| {
        let result = || {
            DeletableTopicResult::default()
                .with_error_code(code)
                .with_error_message(message.clone())
        };
        let by_name = req.topic_names.iter().map(|name| result().with_name(Some(name.clone())));
        let others = req.topics.iter().map(|topic| {
            result().with_name(topic.name.clone()).with_topic_id(topic.topic_id)
        });
        DeleteTopicsResponse::default().with_responses(by_name.chain(others).collect())
    },
    CreatePartitionsRequest => |req, code, message| {
        let topics = req.topics.iter().map(|topic| {
            CreatePartitionsTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(code)
                .with_error_message(message.clone())
        });
        CreatePartitionsResponse::default().with_results(topics.collect())
    },
    DeleteRecordsRequest => |req, code, _| {
        let topics = req.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                DeleteRecordsPartitionResult::default()
                    .with_partition_index(partition.partition_index)
                    .with_low_watermark(-1)
                    .with_error_code(code)
            });
            DeleteRecordsTopicResult::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        DeleteRecordsResponse::default().with_topics(topics.collect())
    },
    AlterConfigsRequest => |req, code, message| {
        let resources = req.resources.iter().map(|it| {
            AlterConfigsResourceResponse::default()
                .with_error_code(code)
                .with_error_message(message.clone())
                .with_resource_type(it.resource_type)
                .with_resource_name(it.resource_name.clone())
        });
        AlterConfigsResponse::default().with_responses(resources.collect())
    },
    IncrementalAlterConfigsRequest => |req, code, message| {
        let resources = req.resources.iter().map(|it| {
            incremental::AlterConfigsResourceResponse::default()
                .with_error_code(code)
                .with_error_message(message.clone())
                .with_resource_type(it.resource_type)
                .with_resource_name(it.resource_name.clone())
        });
        IncrementalAlterConfigsResponse::default().with_responses(resources.collect())
    },
    DeleteGroupsRequest => |req, code, _| {
        let groups = req.groups_names.iter().map(|group| {
            DeletableGroupResult::default()
                .with_group_id(group.clone())
                .with_error_code(code)
        });
        DeleteGroupsResponse::default().with_results(groups.collect())
    },
    OffsetDeleteRequest => |_, code, _| OffsetDeleteResponse::default().with_error_code(code),
    AlterShareGroupOffsetsRequest => |_, code, message| AlterShareGroupOffsetsResponse::default()
        .with_error_code(code).with_error_message(message),
    DeleteShareGroupOffsetsRequest => |_, code, message| DeleteShareGroupOffsetsResponse::default()
        .with_error_code(code).with_error_message(message),
    CreateDelegationTokenRequest => |_, code, _| CreateDelegationTokenResponse::default().with_error_code(code),
    RenewDelegationTokenRequest => |_, code, _| RenewDelegationTokenResponse::default().with_error_code(code),
    ExpireDelegationTokenRequest => |_, code, _| ExpireDelegationTokenResponse::default().with_error_code(code),
}
