//! Authorization of group membership and group admin requests.

use drave_auth::authorizer::{Permissions, Resource};
use drave_metadata::state::acls::Operation;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{
    BrokerId, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, DeleteGroupsRequest,
    DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse, FindCoordinatorRequest,
    FindCoordinatorResponse, GroupId, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, ListGroupsRequest,
    ListGroupsResponse, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
    SyncGroupRequest, SyncGroupResponse, TopicName, consumer_group_describe_response,
    describe_groups_response, share_group_describe_response, streams_group_describe_response,
};
use kafka_protocol::protocol::StrBytes;

use super::super::context::Context;
use super::{
    Authorize, CLUSTER_DENIED, GROUP_DENIED, TOPIC_DENIED, TRANSACTION_DENIED, Verdict, message,
    on_group, take_denied,
};

/// Kafka's key types of FindCoordinator.
const TRANSACTION_KEY: i8 = 1;
const SHARE_KEY: i8 = 2;

impl Authorize for FindCoordinatorRequest {
    fn guard(&mut self, context: &Context) -> Verdict<FindCoordinatorResponse> {
        let permissions = &context.permissions;
        let kind = self.key_type;
        let code = match kind {
            TRANSACTION_KEY => TRANSACTION_DENIED,
            SHARE_KEY => CLUSTER_DENIED,
            _ => GROUP_DENIED,
        };
        let is_allowed = |key: &StrBytes| match kind {
            TRANSACTION_KEY => {
                permissions.authorize(Operation::Describe, Resource::TransactionalId(key))
            }
            SHARE_KEY => permissions.authorize(Operation::ClusterAction, Resource::Cluster),
            _ => permissions.authorize(Operation::Describe, Resource::Group(key)),
        };
        if context.version < 4 {
            return Verdict::of(is_allowed(&self.key), || {
                FindCoordinatorResponse::default()
                    .with_error_code(code)
                    .with_error_message(message(code))
                    .with_node_id(BrokerId(-1))
                    .with_port(-1)
            });
        }
        let denied = take_denied(&mut self.coordinator_keys, is_allowed);
        Verdict::partly(move |response: &mut FindCoordinatorResponse| {
            let denied = denied.into_iter().map(|key| {
                Coordinator::default()
                    .with_key(key)
                    .with_node_id(BrokerId(-1))
                    .with_port(-1)
                    .with_error_code(code)
                    .with_error_message(message(code))
            });
            response.coordinators.extend(denied);
        })
    }
}

impl Authorize for JoinGroupRequest {
    fn guard(&mut self, context: &Context) -> Verdict<JoinGroupResponse> {
        let is_allowed = on_group(&context.permissions, Operation::Read, &self.group_id);
        Verdict::of(is_allowed, || {
            JoinGroupResponse::default()
                .with_error_code(GROUP_DENIED)
                .with_generation_id(-1)
                // The protocol name is nullable from version 7 on.
                .with_protocol_name((context.version < 7).then(StrBytes::default))
        })
    }
}

impl Authorize for SyncGroupRequest {
    fn guard(&mut self, context: &Context) -> Verdict<SyncGroupResponse> {
        let is_allowed = on_group(&context.permissions, Operation::Read, &self.group_id);
        Verdict::of(is_allowed, || {
            SyncGroupResponse::default().with_error_code(GROUP_DENIED)
        })
    }
}

impl Authorize for HeartbeatRequest {
    fn guard(&mut self, context: &Context) -> Verdict<HeartbeatResponse> {
        let is_allowed = on_group(&context.permissions, Operation::Read, &self.group_id);
        Verdict::of(is_allowed, || {
            HeartbeatResponse::default().with_error_code(GROUP_DENIED)
        })
    }
}

impl Authorize for LeaveGroupRequest {
    fn guard(&mut self, context: &Context) -> Verdict<LeaveGroupResponse> {
        let is_allowed = on_group(&context.permissions, Operation::Read, &self.group_id);
        Verdict::of(is_allowed, || {
            LeaveGroupResponse::default().with_error_code(GROUP_DENIED)
        })
    }
}

/// The error for a member that is not authorized for its group or its topics.
fn member_fault<'a>(
    permissions: &Permissions,
    group: &str,
    topics: impl IntoIterator<Item = &'a str>,
) -> Option<i16> {
    if !permissions.authorize(Operation::Read, Resource::Group(group)) {
        return Some(GROUP_DENIED);
    }
    let mut topics = topics.into_iter();
    let are_seen =
        topics.all(|name| permissions.authorize(Operation::Describe, Resource::Topic(name)));
    (!are_seen).then_some(TOPIC_DENIED)
}

fn names(topics: Option<&Vec<TopicName>>) -> impl Iterator<Item = &str> {
    topics.into_iter().flatten().map(|name| name.as_str())
}

impl Authorize for ConsumerGroupHeartbeatRequest {
    fn guard(&mut self, context: &Context) -> Verdict<ConsumerGroupHeartbeatResponse> {
        let topics = names(self.subscribed_topic_names.as_ref());
        let Some(code) = member_fault(&context.permissions, &self.group_id, topics) else {
            return Verdict::Allowed;
        };
        let response = ConsumerGroupHeartbeatResponse::default().with_error_code(code);
        Verdict::Denied(response.with_error_message(message(code)))
    }
}

impl Authorize for ShareGroupHeartbeatRequest {
    fn guard(&mut self, context: &Context) -> Verdict<ShareGroupHeartbeatResponse> {
        let topics = names(self.subscribed_topic_names.as_ref());
        let Some(code) = member_fault(&context.permissions, &self.group_id, topics) else {
            return Verdict::Allowed;
        };
        let response = ShareGroupHeartbeatResponse::default().with_error_code(code);
        Verdict::Denied(response.with_error_message(message(code)))
    }
}

impl Authorize for StreamsGroupHeartbeatRequest {
    fn guard(&mut self, context: &Context) -> Verdict<StreamsGroupHeartbeatResponse> {
        let permissions = &context.permissions;
        let topology = self.topology.as_ref();
        let parts = topology
            .into_iter()
            .flat_map(|topology| &topology.subtopologies);
        let topics = parts.flat_map(|part| {
            let internal =
                (part.state_changelog_topics.iter()).chain(&part.repartition_source_topics);
            let others = part
                .source_topics
                .iter()
                .chain(&part.repartition_sink_topics);
            internal
                .map(|topic| topic.name.as_str())
                .chain(others.map(|name| name.as_str()))
        });
        let Some(code) = member_fault(permissions, &self.group_id, topics) else {
            return Verdict::Allowed;
        };
        let response = StreamsGroupHeartbeatResponse::default().with_error_code(code);
        Verdict::Denied(response.with_error_message(message(code)))
    }
}

/// The principal's authorized operations on a group, if they were requested.
fn group_operations(permissions: &Permissions, all: i32, group: &str) -> i32 {
    if all == i32::MIN {
        all
    } else {
        permissions.authorized_operations(all, Resource::Group(group))
    }
}

impl Authorize for DescribeGroupsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<DescribeGroupsResponse> {
        let permissions = context.permissions.clone();
        let denied = take_denied(&mut self.groups, |id| {
            on_group(&permissions, Operation::Describe, id)
        });
        Verdict::partly(move |response: &mut DescribeGroupsResponse| {
            for group in &mut response.groups {
                group.authorized_operations =
                    group_operations(&permissions, group.authorized_operations, &group.group_id);
            }
            let denied = denied.into_iter().map(|id| {
                describe_groups_response::DescribedGroup::default()
                    .with_error_code(GROUP_DENIED)
                    .with_error_message(message(GROUP_DENIED))
                    .with_group_id(id)
            });
            response.groups.extend(denied);
        })
    }
}

/// Authorizes group descriptions. A group is denied as a whole if the client may not describe one
/// of its members' topics.
macro_rules! descriptions {
    ($($request:ident => $response:ident, $group:path, $topics:expr;)+) => {
        $(impl Authorize for $request {
            fn guard(&mut self, context: &Context) -> Verdict<$response> {
                let permissions = context.permissions.clone();
                let denied = take_denied(&mut self.group_ids, |id| {
                    permissions.authorize(Operation::Describe, Resource::Group(id))
                });
                Verdict::partly(move |response: &mut $response| {
                    let topics: fn(&$group, &mut dyn FnMut(&str)) = $topics;
                    for group in &mut response.groups {
                        let mut is_seen = true;
                        topics(group, &mut |name| {
                            is_seen = is_seen
                                && permissions.allows(Operation::Describe, Resource::Topic(name));
                        });
                        group.authorized_operations = group_operations(
                            &permissions,
                            group.authorized_operations,
                            &group.group_id,
                        );
                        if !is_seen {
                            let mut hidden = <$group>::default();
                            hidden.group_id = group.group_id.clone();
                            hidden.error_code = TOPIC_DENIED;
                            hidden.error_message = message(TOPIC_DENIED);
                            *group = hidden;
                        }
                    }
                    response.groups.extend(denied.into_iter().map(|id| {
                        let mut group = <$group>::default();
                        group.group_id = id;
                        group.error_code = GROUP_DENIED;
                        group.error_message = message(GROUP_DENIED);
                        group
                    }));
                })
            }
        })+
    };
}

descriptions! {
    ConsumerGroupDescribeRequest => ConsumerGroupDescribeResponse,
        consumer_group_describe_response::DescribedGroup,
        |group, see| for member in &group.members {
            member.subscribed_topic_names.iter().for_each(|name| see(name));
            let assigned = [&member.assignment, &member.target_assignment];
            let assigned = assigned.into_iter().flat_map(|it| &it.topic_partitions);
            assigned.for_each(|topic| see(&topic.topic_name));
        };
    ShareGroupDescribeRequest => ShareGroupDescribeResponse,
        share_group_describe_response::DescribedGroup,
        |group, see| for member in &group.members {
            member.subscribed_topic_names.iter().for_each(|name| see(name));
            member.assignment.topic_partitions.iter().for_each(|topic| see(&topic.topic_name));
        };
    StreamsGroupDescribeRequest => StreamsGroupDescribeResponse,
        streams_group_describe_response::DescribedGroup,
        |group, see| {
            let parts = group.topology.iter().flat_map(|topology| &topology.subtopologies);
            for part in parts.flatten() {
                part.source_topics.iter().chain(&part.repartition_sink_topics).for_each(|name| see(name));
                let internal = part.state_changelog_topics.iter().chain(&part.repartition_source_topics);
                internal.for_each(|topic| see(&topic.name));
            }
        };
}

impl Authorize for ListGroupsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<ListGroupsResponse> {
        let permissions = context.permissions.clone();
        if permissions.allows(Operation::Describe, Resource::Cluster) {
            return Verdict::Allowed;
        }
        Verdict::partly(move |response: &mut ListGroupsResponse| {
            let is_seen =
                |id: &GroupId| permissions.allows(Operation::Describe, Resource::Group(id));
            response.groups.retain(|group| is_seen(&group.group_id));
        })
    }
}

impl Authorize for DeleteGroupsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<DeleteGroupsResponse> {
        let denied = take_denied(&mut self.groups_names, |id| {
            on_group(&context.permissions, Operation::Delete, id)
        });
        Verdict::partly(move |response: &mut DeleteGroupsResponse| {
            let denied = denied.into_iter().map(|id| {
                DeletableGroupResult::default()
                    .with_group_id(id)
                    .with_error_code(GROUP_DENIED)
            });
            response.results.extend(denied);
        })
    }
}
