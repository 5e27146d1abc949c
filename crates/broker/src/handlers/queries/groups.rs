//! Answers the queries about the groups that this broker coordinates.

use std::sync::Arc;

use drave_api::rebalances::{Rebalance, Rebalances};
use drave_api::share::{ShareGroup, ShareGroupStatus, SharePartition};
use drave_auth::authorizer::Resource;
use drave_groups::group_type::GroupType;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::command::Refusal;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, GroupId, ShareGroupDescribeRequest, StreamsGroupDescribeRequest,
};

use crate::broker::Broker;
use crate::handlers::authorization::{Authorize, Verdict};
use crate::handlers::context::Context;
use crate::handlers::groups::group_members::text;
use crate::handlers::groups::{consumer_groups, streams_groups};
use crate::handlers::share::share_groups;

/// The rebalances name members, so they need the same permissions as the group's description.
pub(super) async fn rebalances(
    broker: &Arc<Broker>,
    context: &Context,
    Rebalances { group }: Rebalances,
) -> Result<Vec<Rebalance>, Refusal> {
    let coordinator = broker.groups.coordinator(&group).map_err(refusal)?;
    let described = coordinator.describe(&group).map_err(refusal)?;
    let described = described.ok_or_else(|| refusal(ResponseError::GroupIdNotFound))?;
    if !context.permissions.is_unrestricted() {
        let code = description_error(broker, context, &group, described.group_type).await;
        if let Some(error) = ResponseError::try_from_code(code) {
            return Err(refusal(error));
        }
    }
    Ok(coordinator.rebalances(&group))
}

/// The error code that the principal gets for the group's description. Except for a classic group,
/// a description needs Describe on all topics of the group.
async fn description_error(
    broker: &Arc<Broker>,
    context: &Context,
    group: &str,
    group_type: GroupType,
) -> i16 {
    let ids = vec![GroupId(text(group.to_owned()))];
    let groups = &broker.groups;
    match group_type {
        GroupType::Classic => 0,
        GroupType::Consumer => {
            let request = ConsumerGroupDescribeRequest::default().with_group_ids(ids);
            let response = authorized(groups, context, request, consumer_groups::describe).await;
            response.groups[0].error_code
        }
        GroupType::Share => {
            let request = ShareGroupDescribeRequest::default().with_group_ids(ids);
            let response = authorized(broker, context, request, share_groups::describe).await;
            response.groups[0].error_code
        }
        GroupType::Streams => {
            let request = StreamsGroupDescribeRequest::default().with_group_ids(ids);
            let response = authorized(groups, context, request, streams_groups::describe).await;
            response.groups[0].error_code
        }
    }
}

/// Returns the response that the principal would get for a Kafka request.
async fn authorized<Part, Req, Fut>(
    part: &Arc<Part>,
    context: &Context,
    mut request: Req,
    handler: impl FnOnce(Arc<Part>, Context, Req) -> Fut,
) -> Req::Response
where
    Req: Authorize,
    Fut: Future<Output = Req::Response>,
{
    let complete = match request.guard(context) {
        Verdict::Allowed => None,
        Verdict::Partly(complete) => Some(complete),
        Verdict::Denied(response) => return response,
    };
    let mut response = handler(part.clone(), context.clone(), request).await;
    if let Some(complete) = complete {
        complete(&mut response);
    }
    response
}

/// Omits the topics that the principal may not describe. A missing group has no partitions.
pub(super) async fn share_group(
    broker: &Arc<Broker>,
    context: &Context,
    ShareGroup { group }: ShareGroup,
) -> Result<ShareGroupStatus, Refusal> {
    // Only checks that this broker is the coordinator.
    let coordinator = broker.groups.coordinator(&group).map_err(refusal)?;
    coordinator
        .describe_assigned(&group, GroupType::Share)
        .map_err(refusal)?;
    let offsets = broker.partitions.shared_offsets(&group).await;
    let waiting = broker.partitions.waiting_records(&group).await;
    let image = broker.metadata.image();
    let permissions = &context.permissions;
    let mut partitions = Vec::new();
    for ((topic_id, partition), offset) in offsets.by_partition {
        if let Some(topic) = image.topic_names.get(&topic_id)
            && permissions.allows(Operation::Describe, Resource::Topic(topic))
        {
            partitions.push(SharePartition {
                topic: topic.clone(),
                partition,
                expired: offset.expired,
                waiting: waiting.get(&(topic_id, partition)).copied(),
                counts: offset.counts,
            });
        }
    }
    Ok(ShareGroupStatus {
        is_queue: broker.partitions.is_queue(&group),
        dead_letter_fault: broker.dead_letter_fault(&group),
        partitions,
    })
}

/// A refusal whose error code needs no explanation.
fn refusal(error: ResponseError) -> Refusal {
    Refusal::new(error, "")
}
