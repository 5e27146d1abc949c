//! ConsumerGroupHeartbeat and ConsumerGroupDescribe: consumer groups with broker-side assignment
//! (KIP-848).
//!
//! This module only translates between Kafka's messages and [`drave_groups`].

use std::sync::Arc;

use drave_groups::Groups;
use drave_groups::assigned::partitions::Partitions;
use drave_groups::assigned::stored::Member;
use drave_groups::assigned::{AWAY, Heartbeat, LEAVE, MemberKind, Refused};
use drave_groups::coordinator::AssignedDescription;
use drave_groups::group_type::GroupType;
use drave_metadata::state::image::Image;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member as DescribedMember, TopicPartitions as DescribedPartitions,
};
use kafka_protocol::messages::consumer_group_heartbeat_response::{
    Assignment as NewAssignment, TopicPartitions as NewPartitions,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, GroupId, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::assigned_groups::{self, message};
use super::group_admin::tagged_fields;
use super::group_members::text;
use crate::handlers::admin::topics::GROUP_OPERATIONS;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;

/// First version in which members choose their own ids.
const OWN_MEMBER_IDS: i16 = 1;
/// Kafka's member type codes for the classic protocol and the consumer protocol.
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

/// Responds when the coordinator has stored the heartbeat's changes.
pub(crate) async fn heartbeat(
    groups: Arc<Groups>,
    context: Context,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let group = request.group_id.clone();
    let accepted = match check(&groups, &context, &request) {
        Ok(()) => assigned_groups::accept(&groups, &group, read_heartbeat(&context, request)).await,
        Err(refused) => Err(refused),
    };
    let response = ConsumerGroupHeartbeatResponse::default();
    match accepted {
        Ok((accepted, interval_ms)) => response
            .with_member_id(Some(text(accepted.member_id)))
            .with_member_epoch(accepted.epoch)
            .with_heartbeat_interval_ms(interval_ms)
            .with_assignment(accepted.assignment.as_ref().map(new_assignment)),
        Err(refused) => response
            .with_error_code(refused.error.code())
            .with_error_message(message(refused)),
    }
}

/// Runs the checks that do not depend on the group, in Kafka's order.
fn check(
    groups: &Groups,
    context: &Context,
    request: &ConsumerGroupHeartbeatRequest,
) -> Result<(), Refused> {
    if request.member_epoch == 0 {
        groups.check_caught_up()?;
    }
    let is_blank = |text: &StrBytes| text.trim().is_empty();
    let is_given_blank = |text: &Option<StrBytes>| text.as_ref().is_some_and(is_blank);
    let epoch = request.member_epoch;
    let needs_id = context.version >= OWN_MEMBER_IDS || epoch > 0 || epoch == LEAVE;
    let owned = request.topic_partitions.as_ref();
    let fault = if needs_id && is_blank(&request.member_id) {
        "MemberId can't be empty."
    } else if is_blank(&request.group_id) {
        "GroupId can't be empty."
    } else if is_given_blank(&request.instance_id) {
        "InstanceId can't be empty."
    } else if is_given_blank(&request.rack_id) {
        "RackId can't be empty."
    } else if epoch == 0 && request.rebalance_timeout_ms == -1 {
        "RebalanceTimeoutMs must be provided in the first request."
    } else if epoch == 0 && owned.is_none_or(|owned| !owned.is_empty()) {
        "TopicPartitions must be empty when joining."
    } else if epoch == 0
        && request.subscribed_topic_names.is_none()
        && request.subscribed_topic_regex.is_none()
    {
        "SubscribedTopicNames or SubscribedTopicRegex must be provided in the first request."
    } else if epoch == AWAY && request.instance_id.is_none() {
        "Only a static member (with an InstanceId) can leave temporarily."
    } else if epoch < AWAY {
        "MemberEpoch is invalid."
    } else {
        return check_assignor(groups, request.server_assignor.as_ref());
    };
    Err(Refused::new(ResponseError::InvalidRequest, fault))
}

fn check_assignor(groups: &Groups, requested: Option<&StrBytes>) -> Result<(), Refused> {
    let Some(requested) = requested else {
        return Ok(());
    };
    let names = groups.config().assignors.names();
    if names.clone().any(|name| name == requested.as_str()) {
        return Ok(());
    }
    let known = names.collect::<Vec<_>>().join(", ");
    let message = format!(
        "ServerAssignor {} is not supported. Supported assignors: {known}.",
        requested.as_str()
    );
    Err(Refused::new(ResponseError::UnsupportedAssignor, message))
}

fn read_heartbeat(context: &Context, request: ConsumerGroupHeartbeatRequest) -> Heartbeat {
    let given = |text: Option<StrBytes>| text.map(|text| text.to_string());
    let member_id = if request.member_id.is_empty() {
        Uuid::new_v4().to_string()
    } else {
        request.member_id.to_string()
    };
    let names = request.subscribed_topic_names;
    let owned = request.topic_partitions.map(|topics| {
        let topics = topics.into_iter();
        let partitions = topics.flat_map(|topic| {
            let partitions = topic.partitions.into_iter();
            partitions.map(move |partition| (topic.topic_id, partition))
        });
        partitions.collect()
    });
    Heartbeat {
        member_id,
        epoch: request.member_epoch,
        instance_id: given(request.instance_id),
        rack: given(request.rack_id),
        client_id: context.client_id.to_string(),
        client_host: format!("/{}", context.client.ip()),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|timeout| *timeout != -1),
        topics: names.map(|names| names.iter().map(|name| name.to_string()).collect()),
        pattern: given(request.subscribed_topic_regex),
        permissions: context.permissions.clone(),
        assignor: given(request.server_assignor),
        owned,
        classic: None,
        rejoins: false,
        reason: None,
        kind: MemberKind::Consumer,
    }
}

fn new_assignment(partitions: &Partitions) -> NewAssignment {
    let topics = partitions.topics().map(|(topic, partitions)| {
        NewPartitions::default()
            .with_topic_id(*topic)
            .with_partitions(partitions.iter().copied().collect())
    });
    NewAssignment::default().with_topic_partitions(topics.collect())
}

pub(crate) async fn describe(
    groups: Arc<Groups>,
    _context: Context,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let image = groups.image();
    let describe = |id: GroupId| {
        let described = assigned_groups::describe(&groups, &id, GroupType::Consumer);
        let response = DescribedGroup::default().with_group_id(id);
        match described {
            Ok(description) => {
                let fields =
                    tagged_fields(&groups, &response.group_id, &request.unknown_tagged_fields);
                let response = describe_group(response, description, &image)
                    .with_unknown_tagged_fields(fields);
                if request.include_authorized_operations {
                    response.with_authorized_operations(GROUP_OPERATIONS)
                } else {
                    response
                }
            }
            Err((code, message)) => response.with_error_code(code).with_error_message(message),
        }
    };
    let ids = distinct_by(request.group_ids, GroupId::clone);
    ConsumerGroupDescribeResponse::default().with_groups(ids.into_iter().map(describe).collect())
}

fn describe_group(
    response: DescribedGroup,
    description: AssignedDescription,
    image: &Image,
) -> DescribedGroup {
    let group = description.group;
    let members = group.members.into_iter();
    let members = members.map(|(id, member)| describe_member(id, member, image));
    response
        .with_group_state(StrBytes::from_static_str(description.state))
        .with_group_epoch(description.group_epoch)
        .with_assignment_epoch(group.epoch)
        .with_assignor_name(StrBytes::from_static_str(description.assignor))
        .with_members(members.collect())
}

fn describe_member(id: String, member: Member, image: &Image) -> DescribedMember {
    let topics = member.subscription.topics.iter().cloned();
    let topics = topics.map(|name| TopicName(text(name))).collect();
    // The member still owns the partitions that it is revoking.
    let mut owned = member.assigned;
    owned.extend(member.revoking.iter());
    DescribedMember::default()
        .with_member_id(text(id))
        .with_instance_id(member.instance_id.map(text))
        .with_rack_id(member.rack.map(text))
        .with_member_epoch(member.epoch)
        .with_client_id(text(member.client_id))
        .with_client_host(text(member.client_host))
        .with_subscribed_topic_names(topics)
        .with_subscribed_topic_regex(Some(text(member.subscription.pattern)))
        .with_assignment(named(&owned, image))
        .with_target_assignment(named(&member.target, image))
        .with_member_type(match member.classic {
            Some(_) => CLASSIC_MEMBER,
            None => CONSUMER_MEMBER,
        })
}

/// Converts `partitions` to an assignment, omitting deleted topics.
fn named(partitions: &Partitions, image: &Image) -> Assignment {
    let topics = partitions.topics().filter_map(|(topic, partitions)| {
        let known = image.topic_by_id(topic)?;
        let described = DescribedPartitions::default()
            .with_topic_id(*topic)
            .with_topic_name(TopicName(text(known.name.clone())))
            .with_partitions(partitions.iter().copied().collect());
        Some(described)
    });
    Assignment::default().with_topic_partitions(topics.collect())
}
