//! ShareGroupHeartbeat, ShareGroupDescribe: the members of share groups.
//!
//! Only translates between Kafka's messages and [`drave_groups`].

use std::sync::Arc;

use drave_api::upgrade_fields::group_pause;
use drave_groups::Groups;
use drave_groups::assigned::partitions::Partitions;
use drave_groups::assigned::stored::Member;
use drave_groups::assigned::{Heartbeat, LEAVE, MemberKind, Refused};
use drave_groups::coordinator::AssignedDescription;
use drave_groups::group_type::GroupType;
use drave_metadata::state::image::Image;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::share_group_describe_response::{
    Assignment, DescribedGroup, Member as DescribedMember, TopicPartitions as DescribedPartitions,
};
use kafka_protocol::messages::share_group_heartbeat_response::{
    Assignment as NewAssignment, TopicPartitions as NewPartitions,
};
use kafka_protocol::messages::{
    GroupId, ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::share_pause;
use crate::broker::Broker;
use crate::handlers::admin::topics::GROUP_OPERATIONS;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;
use crate::handlers::groups::assigned_groups::{self, message};
use crate::handlers::groups::group_admin::tagged_fields;
use crate::handlers::groups::group_members::text;

/// Responds when the coordinator has stored the heartbeat's changes.
pub(crate) async fn heartbeat(
    groups: Arc<Groups>,
    context: Context,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let group = request.group_id.clone();
    let accepted = match check(&groups, &request) {
        Ok(()) => assigned_groups::accept(&groups, &group, read_heartbeat(&context, request)).await,
        Err(refused) => Err(refused),
    };
    let response = ShareGroupHeartbeatResponse::default();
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

/// Runs the checks that do not depend on the group.
fn check(groups: &Groups, request: &ShareGroupHeartbeatRequest) -> Result<(), Refused> {
    if request.member_epoch == 0 {
        groups.check_caught_up()?;
    }
    let is_blank = |text: &StrBytes| text.trim().is_empty();
    let epoch = request.member_epoch;
    let topics = request.subscribed_topic_names.as_ref();
    let fault = if is_blank(&request.member_id) {
        "MemberId is empty."
    } else if is_blank(&request.group_id) {
        "GroupId is empty."
    } else if request.rack_id.as_ref().is_some_and(is_blank) {
        "RackId is empty."
    } else if epoch == 0 && topics.is_none_or(Vec::is_empty) {
        "SubscribedTopicNames must be provided in the first request."
    } else if epoch < LEAVE {
        "MemberEpoch is invalid."
    } else {
        return Ok(());
    };
    Err(Refused::new(ResponseError::InvalidRequest, fault))
}

fn read_heartbeat(context: &Context, request: ShareGroupHeartbeatRequest) -> Heartbeat {
    let names = request.subscribed_topic_names;
    Heartbeat {
        member_id: request.member_id.to_string(),
        epoch: request.member_epoch,
        rack: request.rack_id.map(|rack| rack.to_string()),
        client_id: context.client_id.to_string(),
        client_host: format!("/{}", context.client.ip()),
        // A member that sends its subscription needs its full assignment again.
        rebalance_timeout_ms: names.as_ref().map(|_| 0),
        topics: names.map(|names| names.iter().map(|name| name.to_string()).collect()),
        // A share group member never has to revoke partitions.
        owned: Some(Partitions::default()),
        kind: MemberKind::Share,
        ..Heartbeat::default()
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
    broker: Arc<Broker>,
    _context: Context,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let groups = broker.groups.clone();
    let image = groups.image();
    let describe = |id: GroupId| {
        let described = assigned_groups::describe(&groups, &id, GroupType::Share);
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
    let mut described: Vec<DescribedGroup> = ids.into_iter().map(describe).collect();
    for group in &mut described {
        // The coordinator's own status lacks the drain.
        if group
            .unknown_tagged_fields
            .remove(&group_pause::TAG)
            .is_some()
        {
            let status = share_pause::status(&broker, &group.group_id).await;
            group
                .unknown_tagged_fields
                .extend(status.ok().map(|it| it.encode()));
        }
    }
    ShareGroupDescribeResponse::default().with_groups(described)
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
    DescribedMember::default()
        .with_member_id(text(id))
        .with_rack_id(member.rack.map(text))
        .with_member_epoch(member.epoch)
        .with_client_id(text(member.client_id))
        .with_client_host(text(member.client_host))
        .with_subscribed_topic_names(topics)
        .with_assignment(named(&member.assigned, image))
}

/// Converts `partitions` to an assignment, omitting deleted topics.
fn named(partitions: &Partitions, image: &Image) -> Assignment {
    let topics = partitions.topics().filter_map(|(topic, partitions)| {
        let name = image.topic_names.get(topic)?;
        let described = DescribedPartitions::default()
            .with_topic_id(*topic)
            .with_topic_name(TopicName(text(name.clone())))
            .with_partitions(partitions.iter().copied().collect());
        Some(described)
    });
    Assignment::default().with_topic_partitions(topics.collect())
}
