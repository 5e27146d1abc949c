//! Authorization of Metadata, and of requests that create, alter and delete topics.

use drave_auth::authorizer::{Permissions, Resource};
use drave_metadata::state::acls::Operation;
use kafka_protocol::messages::describe_topic_partitions_request::TopicRequest;
use kafka_protocol::messages::describe_topic_partitions_response::DescribeTopicPartitionsResponseTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse, MetadataRequest, MetadataResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::super::context::Context;
use super::cluster::cluster_operations;
use super::{Authorize, Refusable, TOPIC_DENIED, Verdict, message, on_topic, take_denied};

/// The principal's authorized operations on a topic, if they were requested.
fn topic_operations(permissions: &Permissions, all: i32, name: Option<&TopicName>) -> i32 {
    match name {
        Some(name) if all != i32::MIN => {
            permissions.authorized_operations(all, Resource::Topic(name))
        }
        _ => all,
    }
}

pub(in crate::handlers) fn may_create(permissions: &Permissions, name: &str) -> bool {
    permissions.allows(Operation::Create, Resource::Cluster)
        || permissions.authorize(Operation::Create, Resource::Topic(name))
}

/// The name of a topic that is identified by name or by id; `None` for an unknown id.
fn name_of(permissions: &Permissions, name: Option<&TopicName>, id: Uuid) -> Option<String> {
    match name {
        Some(name) if id.is_nil() || !name.is_empty() => Some(name.to_string()),
        _ => permissions.topic_name(&id),
    }
}

impl Authorize for MetadataRequest {
    /// A request for all topics returns only the topics that the client may describe.
    fn guard(&mut self, context: &Context) -> Verdict<MetadataResponse> {
        let permissions = context.permissions.clone();
        let creates = self.allow_auto_topic_creation && permissions.create_topics();
        let is_allowed = |topic: &MetadataRequestTopic| {
            let Some(name) = name_of(&permissions, topic.name.as_ref(), topic.topic_id) else {
                return true; // No topic has this id.
            };
            permissions.authorize(Operation::Describe, Resource::Topic(&name))
                && (!creates || permissions.is_topic(&name) || may_create(&permissions, &name))
        };
        let is_for_all = self
            .topics
            .as_ref()
            .is_none_or(|topics| topics.is_empty() && context.version == 0);
        let denied = self
            .topics
            .as_mut()
            .map(|topics| take_denied(topics, is_allowed));
        let context_version = context.version;
        // An empty list means every topic in version 0.
        let is_for_none = !is_for_all && self.topics.as_ref().is_some_and(Vec::is_empty);
        Verdict::partly(move |response: &mut MetadataResponse| {
            if is_for_none {
                response.topics.clear();
            }
            let is_seen =
                |name: &TopicName| permissions.allows(Operation::Describe, Resource::Topic(name));
            if is_for_all {
                (response.topics).retain(|topic| topic.name.as_ref().is_some_and(is_seen));
            }
            // The handler may have resolved a topic id that was unknown above.
            for topic in &mut response.topics {
                if !topic.name.as_ref().is_none_or(is_seen) {
                    *topic = MetadataResponseTopic::default()
                        .with_error_code(TOPIC_DENIED)
                        .with_name((context_version < 12).then(TopicName::default))
                        .with_topic_id(topic.topic_id);
                }
            }
            for topic in &mut response.topics {
                let all = topic.topic_authorized_operations;
                topic.topic_authorized_operations =
                    topic_operations(&permissions, all, topic.name.as_ref());
            }
            let denied = denied.into_iter().flatten().map(|topic| {
                MetadataResponseTopic::default()
                    .with_error_code(TOPIC_DENIED)
                    .with_name(topic.name)
                    .with_topic_id(topic.topic_id)
            });
            response.topics.extend(denied);
            response.cluster_authorized_operations =
                cluster_operations(&permissions, response.cluster_authorized_operations);
        })
    }
}

impl Authorize for DescribeTopicPartitionsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<DescribeTopicPartitionsResponse> {
        let permissions = context.permissions.clone();
        let mut denied = Vec::new();
        if self.topics.is_empty() {
            // Filter the request, so that the cursor cannot reveal hidden topics either.
            let names = permissions.topics(Operation::Describe).into_iter();
            let names = names.map(|name| {
                TopicRequest::default().with_name(TopicName(StrBytes::from_string(name)))
            });
            self.topics = names.collect();
        } else {
            denied = take_denied(&mut self.topics, |it| {
                on_topic(&permissions, Operation::Describe, &it.name)
            });
        }
        let denied = denied.into_iter().map(|topic| {
            DescribeTopicPartitionsResponseTopic::default()
                .with_error_code(TOPIC_DENIED)
                .with_name(Some(topic.name))
        });
        let denied: Vec<_> = denied.collect();
        if self.topics.is_empty() {
            return Verdict::Denied(DescribeTopicPartitionsResponse::default().with_topics(denied));
        }
        Verdict::partly(move |response: &mut DescribeTopicPartitionsResponse| {
            for topic in &mut response.topics {
                let all = topic.topic_authorized_operations;
                topic.topic_authorized_operations =
                    topic_operations(&permissions, all, topic.name.as_ref());
            }
            response.topics.extend(denied);
        })
    }
}

impl Authorize for CreateTopicsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<CreateTopicsResponse> {
        let permissions = context.permissions.clone();
        let denied = take_denied(&mut self.topics, |topic| {
            may_create(&permissions, &topic.name)
        });
        let denied = CreateTopicsRequest::default().with_topics(denied);
        let denied = denied.refused(TOPIC_DENIED, message(TOPIC_DENIED)).topics;
        Verdict::partly(move |response: &mut CreateTopicsResponse| {
            for topic in response
                .topics
                .iter_mut()
                .filter(|topic| topic.error_code == 0)
            {
                if !permissions.allows(Operation::DescribeConfigs, Resource::Topic(&topic.name)) {
                    topic.topic_config_error_code = TOPIC_DENIED;
                    (topic.num_partitions, topic.replication_factor) = (-1, -1);
                    topic.configs = Some(Vec::new());
                }
            }
            response.topics.extend(denied);
        })
    }
}

impl Authorize for CreatePartitionsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<CreatePartitionsResponse> {
        let denied = take_denied(&mut self.topics, |it| {
            on_topic(&context.permissions, Operation::Alter, &it.name)
        });
        let denied = CreatePartitionsRequest::default().with_topics(denied);
        let denied = denied.refused(TOPIC_DENIED, message(TOPIC_DENIED)).results;
        Verdict::partly(|response: &mut CreatePartitionsResponse| response.results.extend(denied))
    }
}

impl Authorize for DeleteTopicsRequest {
    /// Only a client with the Describe permission on a topic learns whether the topic exists.
    fn guard(&mut self, context: &Context) -> Verdict<DeleteTopicsResponse> {
        let permissions = &context.permissions;
        if permissions.allows(Operation::Delete, Resource::Cluster) {
            return Verdict::Allowed;
        }
        let is_allowed = |name: &str| {
            let topic = Resource::Topic(name);
            permissions.allows(Operation::Describe, topic)
                && (!permissions.is_topic(name) || permissions.authorize(Operation::Delete, topic))
        };
        let denied_names = take_denied(&mut self.topic_names, |name| is_allowed(name));
        let mut denied = take_denied(&mut self.topics, |topic| {
            let name = name_of(permissions, topic.name.as_ref(), topic.topic_id);
            name.is_none_or(|name| is_allowed(&name))
        });
        for topic in denied.iter_mut().filter(|topic| topic.name.is_none()) {
            topic.name = permissions
                .topic_name(&topic.topic_id)
                .filter(|name| permissions.allows(Operation::Describe, Resource::Topic(name)))
                .map(|name| TopicName(StrBytes::from_string(name)));
        }
        let denied = DeleteTopicsRequest::default()
            .with_topic_names(denied_names)
            .with_topics(denied);
        let denied = denied
            .refused(TOPIC_DENIED, message(TOPIC_DENIED))
            .responses;
        Verdict::partly(|response: &mut DeleteTopicsResponse| response.responses.extend(denied))
    }
}
