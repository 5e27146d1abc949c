//! FindCoordinator, DescribeGroups, ListGroups, DeleteGroups.
//!
//! Only translates between Kafka's messages and [`drave_groups`].

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use drave_api::upgrade_fields::group_pause::{self, PauseStatus};
use drave_groups::coordinator::Description;
use drave_groups::group_type::GroupType;
use drave_groups::{CoordinatorAddress, Groups};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{
    BrokerId, DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, FindCoordinatorRequest, FindCoordinatorResponse, GroupId,
    ListGroupsRequest, ListGroupsResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::group_members::{code, text};
use crate::handlers::admin::topics::GROUP_OPERATIONS;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;
use crate::handlers::outcome::nullable_text;
use crate::handlers::round_trips::{self, ITEMS_MAX};

/// Kafka's key types of FindCoordinator.
const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;
const SHARE_KEY: i8 = 2;
/// First version with the share key type.
const SHARE_KEYS: i16 = 6;

/// Handles FindCoordinator. From version 4 on, one request can list several keys.
pub(crate) async fn find_coordinator(
    groups: Arc<Groups>,
    context: Context,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let find = |key: &str| match request.key_type {
        GROUP_KEY | TRANSACTION_KEY => groups.find(key, &context.listener),
        SHARE_KEY if context.version >= SHARE_KEYS => groups.find_share(key, &context.listener),
        _ => Err(ResponseError::InvalidRequest),
    };
    if context.version >= 4 {
        let keys = request.coordinator_keys.iter();
        let coordinators = keys.map(|key| {
            let (error_code, broker, host, port) = fields_of(find(key));
            Coordinator::default()
                .with_key(key.clone())
                .with_node_id(broker)
                .with_host(host)
                .with_port(port)
                .with_error_code(error_code)
                .with_error_message(Some(StrBytes::default()))
        });
        return FindCoordinatorResponse::default().with_coordinators(coordinators.collect());
    }
    let (error_code, broker, host, port) = fields_of(find(&request.key));
    FindCoordinatorResponse::default()
        .with_node_id(broker)
        .with_host(host)
        .with_port(port)
        .with_error_code(error_code)
        .with_error_message(Some(StrBytes::default()))
}

fn fields_of(found: Result<CoordinatorAddress, ResponseError>) -> (i16, BrokerId, StrBytes, i32) {
    match found {
        Ok(at) => {
            let broker = i32::try_from(at.broker).unwrap_or(-1);
            (0, BrokerId(broker), text(at.host), i32::from(at.port))
        }
        Err(error) => (error.code(), BrokerId(-1), StrBytes::default(), -1),
    }
}

/// The error message for a group that does not exist, or does not have the requested type.
pub(crate) fn not_described(groups: &Groups, id: &str, requested: GroupType) -> Option<StrBytes> {
    let described = groups.coordinator(id).and_then(|it| it.describe(id));
    nullable_text(match described {
        Ok(Some(_)) => format!("Group {id} is not a {} group.", requested.name()),
        _ => format!("Group {id} not found."),
    })
}

/// The status of a group's pause, if the request has its tag.
pub(crate) fn tagged_fields(
    groups: &Groups,
    id: &str,
    requested: &BTreeMap<i32, Bytes>,
) -> BTreeMap<i32, Bytes> {
    if !requested.contains_key(&group_pause::TAG) {
        return BTreeMap::new();
    }
    match groups.coordinator(id).and_then(|it| it.pause_status(id)) {
        Ok(status) => BTreeMap::from([status.encode()]),
        Err(_) => BTreeMap::new(),
    }
}

pub(crate) async fn describe_groups(
    groups: Arc<Groups>,
    context: Context,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let describe = |id: GroupId| {
        let described = groups
            .coordinator(&id)
            .and_then(|coordinator| coordinator.describe(&id));
        let response = DescribedGroup::default().with_group_id(id);
        match described {
            Ok(Some(description)) if description.group_type == GroupType::Classic => {
                let fields =
                    tagged_fields(&groups, &response.group_id, &request.unknown_tagged_fields);
                let response =
                    describe_group(response, description).with_unknown_tagged_fields(fields);
                if request.include_authorized_operations {
                    response.with_authorized_operations(GROUP_OPERATIONS)
                } else {
                    response
                }
            }
            Ok(_) if context.version >= 6 => {
                let message = not_described(&groups, &response.group_id, GroupType::Classic);
                response
                    .with_error_code(ResponseError::GroupIdNotFound.code())
                    .with_error_message(message)
                    .with_group_state(StrBytes::from_static_str("Dead"))
            }
            Ok(_) => response.with_group_state(StrBytes::from_static_str("Dead")),
            Err(error) => response.with_error_code(error.code()),
        }
    };
    DescribeGroupsResponse::default().with_groups(
        distinct_by(request.groups, GroupId::clone)
            .into_iter()
            .map(describe)
            .collect(),
    )
}

fn describe_group(response: DescribedGroup, description: Description) -> DescribedGroup {
    let stable = description.state == "Stable";
    let members = description.members.into_iter().map(|member| {
        let mut protocols = member.protocols.into_iter();
        let metadata = protocols
            .find(|(name, _)| stable && *name == description.protocol)
            .map(|(_, metadata)| metadata);
        DescribedGroupMember::default()
            .with_member_id(text(member.id))
            .with_group_instance_id(member.instance_id.map(text))
            .with_client_id(text(member.client_id))
            .with_client_host(text(member.client_host))
            .with_member_metadata(metadata.unwrap_or_default())
            .with_member_assignment(if stable {
                member.assignment
            } else {
                Default::default()
            })
    });
    response
        .with_members(members.collect())
        .with_group_state(StrBytes::from_static_str(description.state))
        .with_protocol_type(text(description.protocol_type))
        .with_protocol_data(text(if stable {
            description.protocol
        } else {
            String::new()
        }))
}

/// Lists the groups that this broker coordinates.
pub(crate) async fn list_groups(
    groups: Arc<Groups>,
    _context: Context,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let allows = |filter: &[StrBytes], value: &str| {
        filter.is_empty()
            || filter
                .iter()
                .any(|wanted| wanted.eq_ignore_ascii_case(value))
    };
    let mut listed = Vec::new();
    for coordinator in groups.coordinators() {
        let described = match coordinator.list() {
            Ok(described) => described,
            // Another broker coordinates these groups, and lists them.
            Err(ResponseError::NotCoordinator) => continue,
            Err(error) => return ListGroupsResponse::default().with_error_code(error.code()),
        };
        for (id, description) in described {
            let group_type = description.group_type.name();
            if allows(&request.types_filter, group_type)
                && allows(&request.states_filter, description.state)
            {
                listed.push(
                    ListedGroup::default()
                        .with_group_id(GroupId(text(id)))
                        .with_protocol_type(text(description.protocol_type))
                        .with_group_state(StrBytes::from_static_str(description.state))
                        .with_group_type(StrBytes::from_static_str(group_type)),
                );
            }
        }
    }
    if request
        .unknown_tagged_fields
        .contains_key(&group_pause::TAG)
    {
        let mut paused = groups.paused();
        for group in &mut listed {
            // The omitted details need Describe on the group.
            let status = paused
                .remove(group.group_id.as_str())
                .map(|it| PauseStatus {
                    cannot_reset: None,
                    ..it
                });
            group
                .unknown_tagged_fields
                .extend(status.map(|it| it.encode()));
        }
    }
    ListGroupsResponse::default().with_groups(listed)
}

/// Deletes groups without members, and their offsets.
pub(crate) async fn delete_groups(
    groups: Arc<Groups>,
    _context: Context,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let groups = &groups;
    let results = round_trips::each(request.groups_names, ITEMS_MAX, |id| async move {
        let deleted = match groups.coordinator(&id) {
            Ok(coordinator) => coordinator.delete(&id).await,
            Err(error) => Err(error),
        };
        deleted_group(id, deleted, None)
    });
    DeleteGroupsResponse::default().with_results(results.await)
}

/// Result for one group. `why` explains an error that Kafka would not return.
pub(crate) fn deleted_group(
    id: GroupId,
    deleted: Result<(), ResponseError>,
    why: Option<&'static str>,
) -> DeletableGroupResult {
    DeletableGroupResult::default()
        .with_group_id(id)
        .with_error_code(code(deleted))
        .with_error_message(why.map(StrBytes::from_static_str))
}
