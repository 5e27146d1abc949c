//! StreamsGroupHeartbeat and StreamsGroupDescribe: Kafka Streams groups with
//! `group.protocol=streams` (KIP-1071).
//!
//! This module translates between Kafka's messages and [`drave_groups`], and creates a group's
//! missing internal topics.

mod internal_topics;
mod topology;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_groups::Groups;
use drave_groups::assigned::kind::Kind;
use drave_groups::assigned::partitions::Partitions;
use drave_groups::assigned::stored::Member;
use drave_groups::assigned::{AWAY, Accepted, Heartbeat, MemberKind, Refused};
use drave_groups::coordinator::AssignedDescription;
use drave_groups::group_type::GroupType;
use drave_groups::streams::client::Endpoint;
use drave_groups::streams::endpoints::EndpointPartitions;
use drave_groups::streams::requests::StreamsHeartbeat;
use drave_groups::streams::status::{Status, StatusCode};
use drave_groups::streams::tasks::{NamedTasks, Role, named};
use drave_groups::streams::topology::Topology;
use drave_metadata::state::group_configs::acceptable_recovery_lag;
use drave_metadata::state::image::Image;
use drave_primitives::CollectTree;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::streams_group_describe_response::{
    self as described, DescribedGroup,
};
use kafka_protocol::messages::streams_group_heartbeat_response::{
    self as assigned, EndpointToPartitions, TopicPartition,
};
use kafka_protocol::messages::{
    GroupId, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, TopicName,
    streams_group_heartbeat_request as sent,
};
use kafka_protocol::protocol::StrBytes;

use super::assigned_groups::{self, message};
use super::group_admin::tagged_fields;
use super::group_members::text;
use crate::broker::Broker;
use crate::handlers::admin::topics::GROUP_OPERATIONS;
use crate::handlers::changes::Operator;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;
use crate::handlers::outcome::nullable_text;

/// First version whose clients support all status codes.
const ALL_CODES: i16 = 1;
/// Maximum time that a heartbeat waits for the creation of internal topics.
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);
/// The status of a requested topology description that is not stored.
const NOT_STORED: i8 = 1;

/// Responds when the coordinator has stored the heartbeat's changes.
pub(crate) async fn heartbeat(
    broker: Arc<Broker>,
    operator: Operator,
    context: Context,
    request: StreamsGroupHeartbeatRequest,
) -> StreamsGroupHeartbeatResponse {
    let group = request.group_id.to_string();
    match accept(&broker.groups, &context, request).await {
        Ok((accepted, interval_ms)) => {
            respond(
                &broker,
                (&operator, &context),
                &group,
                accepted,
                interval_ms,
            )
            .await
        }
        Err(refused) => StreamsGroupHeartbeatResponse::default()
            .with_error_code(refused.error.code())
            .with_error_message(message(refused)),
    }
}

async fn accept(
    groups: &Groups,
    context: &Context,
    request: StreamsGroupHeartbeatRequest,
) -> Result<(Accepted, i32), Refused> {
    check(groups, &request)?;
    let group = request.group_id.to_string();
    let heartbeat = read_heartbeat(context, request)?;
    assigned_groups::accept(groups, &group, heartbeat).await
}

/// Runs the checks that do not depend on the group, in Kafka's order.
fn check(groups: &Groups, request: &StreamsGroupHeartbeatRequest) -> Result<(), Refused> {
    if request.member_epoch == 0 {
        groups.check_caught_up()?;
    }
    let is_blank = |text: &StrBytes| text.trim().is_empty();
    let is_given_blank = |text: &Option<StrBytes>| text.as_ref().is_some_and(is_blank);
    let epoch = request.member_epoch;
    let topology = request.topology.as_ref();
    let owned = [
        &request.active_tasks,
        &request.standby_tasks,
        &request.warmup_tasks,
    ];
    let mut subtopologies = topology.into_iter().flat_map(|it| &it.subtopologies);
    let fault = if subtopologies.any(|it| !it.source_topic_regex.is_empty()) {
        "Regular expressions for source topics are not supported, as in Kafka."
    } else if is_blank(&request.member_id) {
        "MemberId can't be empty."
    } else if is_blank(&request.group_id) {
        "GroupId can't be empty."
    } else if is_given_blank(&request.instance_id) {
        "InstanceId can't be empty."
    } else if is_given_blank(&request.rack_id) {
        "RackId can't be empty."
    } else if epoch == 0 && request.rebalance_timeout_ms == -1 {
        "RebalanceTimeoutMs must be provided in the first request."
    } else if epoch == 0
        && owned
            .iter()
            .any(|tasks| tasks.iter().flatten().next().is_some())
    {
        "ActiveTasks, StandbyTasks and WarmupTasks must be empty when joining."
    } else if epoch == 0 && topology.is_none() {
        "Topology must be provided when joining."
    } else if epoch == AWAY && request.instance_id.is_none() {
        "Only a static member (with an InstanceId) can leave temporarily."
    } else if epoch < AWAY {
        "MemberEpoch is invalid."
    } else if owned.iter().any(|it| it.is_none()) && owned.iter().any(|it| it.is_some()) {
        "If one task list is non-null, all must be non-null."
    } else if epoch != 0 && topology.is_some() {
        "Topology can only be provided when joining."
    } else {
        return Ok(());
    };
    Err(Refused::new(ResponseError::InvalidRequest, fault))
}

fn read_heartbeat(
    context: &Context,
    request: StreamsGroupHeartbeatRequest,
) -> Result<Heartbeat, Refused> {
    let given = |text: Option<StrBytes>| text.map(|text| text.to_string());
    let joins = request.member_epoch == 0;
    let tasks = [
        (Role::Active, request.active_tasks),
        (Role::Standby, request.standby_tasks),
        (Role::Warmup, request.warmup_tasks),
    ];
    let owned = tasks.map(|(role, tasks)| Some((role, read_tasks(tasks?))));
    let owned: Option<Vec<_>> = owned.into_iter().collect();
    let offsets = request.task_offsets.map(|offsets| {
        let offsets = offsets.into_iter();
        let offsets = offsets.map(|it| (it.subtopology_id.to_string(), it.partition, it.offset));
        offsets.collect()
    });
    let streams = StreamsHeartbeat {
        topology: request
            .topology
            .map(topology::read)
            .transpose()?
            .map(Arc::new),
        process_id: given(request.process_id),
        endpoint: request.user_endpoint.map(|at| Endpoint {
            host: at.host.to_string(),
            port: at.port,
        }),
        tags: request.client_tags.map(|tags| {
            let tags = tags.into_iter();
            tags.map(|tag| (tag.key.to_string(), tag.value.to_string()))
                .collect_tree()
        }),
        owned: owned.or(joins.then(Vec::new)),
        offsets,
        requests_shutdown: request.shutdown_application,
        endpoints_epoch: request.endpoint_information_epoch,
        supports_all_status_codes: context.version >= ALL_CODES,
    };
    Ok(Heartbeat {
        member_id: request.member_id.to_string(),
        epoch: request.member_epoch,
        instance_id: given(request.instance_id),
        rack: given(request.rack_id),
        client_id: context.client_id.to_string(),
        client_host: format!("/{}", context.client.ip()),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|timeout| *timeout != -1),
        kind: MemberKind::Streams(streams),
        ..Heartbeat::default()
    })
}

fn read_tasks(tasks: Vec<sent::TaskIds>) -> NamedTasks {
    let tasks = tasks.into_iter();
    tasks
        .map(|it| (it.subtopology_id.to_string(), it.partitions))
        .collect()
}

async fn respond(
    broker: &Arc<Broker>,
    by: (&Operator, &Context),
    group: &str,
    accepted: Accepted,
    interval_ms: i32,
) -> StreamsGroupHeartbeatResponse {
    let response = StreamsGroupHeartbeatResponse::default()
        .with_member_id(text(accepted.member_id))
        .with_member_epoch(accepted.epoch);
    let Some(update) = accepted.streams else {
        // The member has left.
        return response;
    };
    let mut statuses = update.statuses;
    let failed = internal_topics::create(broker, by, update.missing, CREATE_TIMEOUT).await;
    let mut lacking = statuses.iter_mut();
    let lacking = lacking.find(|status| status.code == StatusCode::MissingInternalTopics);
    if let (Some(status), Some(why)) = (lacking, failed) {
        status.detail = format!("{} The topics cannot be created: {why}", status.detail);
    }
    let assignment = accepted.assignment.as_ref();
    let tasks = |role| assignment.map(|tasks| task_ids(&update.topology, tasks, role));
    response
        .with_heartbeat_interval_ms(interval_ms)
        .with_task_offset_interval_ms(broker.groups.task_offset_interval_ms(group))
        .with_acceptable_recovery_lag(acceptable_recovery_lag(&broker.groups.image(), group))
        .with_status(Some(statuses.into_iter().map(name_status).collect()))
        .with_active_tasks(tasks(Role::Active))
        .with_standby_tasks(tasks(Role::Standby))
        .with_warmup_tasks(tasks(Role::Warmup))
        .with_endpoint_information_epoch(update.endpoints_epoch)
        .with_partitions_by_user_endpoint(
            (update.endpoints)
                .map(|endpoints| endpoints.iter().cloned().map(name_partitions).collect()),
        )
}

fn name_status(status: Status) -> assigned::Status {
    assigned::Status::default()
        .with_status_code(status.code as i8)
        .with_status_detail(text(status.detail))
}

fn name_partitions(of: EndpointPartitions) -> EndpointToPartitions {
    let name = |topics: NamedTasks| {
        let topics = topics.into_iter().map(|(topic, partitions)| {
            TopicPartition::default()
                .with_topic(TopicName(text(topic)))
                .with_partitions(partitions)
        });
        topics.collect()
    };
    let endpoint = assigned::Endpoint::default()
        .with_host(text(of.endpoint.host))
        .with_port(of.endpoint.port);
    EndpointToPartitions::default()
        .with_user_endpoint(endpoint)
        .with_active_partitions(name(of.active))
        .with_standby_partitions(name(of.copied))
}

fn task_ids(topology: &Topology, tasks: &Partitions, role: Role) -> Vec<assigned::TaskIds> {
    let tasks = named(topology, tasks, role).into_iter();
    let tasks = tasks.map(|(subtopology, partitions)| {
        assigned::TaskIds::default()
            .with_subtopology_id(text(subtopology))
            .with_partitions(partitions)
    });
    tasks.collect()
}

pub(crate) async fn describe(
    groups: Arc<Groups>,
    _context: Context,
    request: StreamsGroupDescribeRequest,
) -> StreamsGroupDescribeResponse {
    let image = groups.image();
    let describe = |id: GroupId| {
        let found = assigned_groups::describe(&groups, &id, GroupType::Streams);
        let response = DescribedGroup::default()
            .with_group_id(id)
            .with_authorized_operations(if request.include_authorized_operations {
                GROUP_OPERATIONS
            } else {
                i32::MIN
            })
            .with_topology_description_status(if request.include_topology_description {
                NOT_STORED
            } else {
                0
            });
        match found {
            Ok(description) => {
                let fields =
                    tagged_fields(&groups, &response.group_id, &request.unknown_tagged_fields);
                describe_group(response, description, &image).with_unknown_tagged_fields(fields)
            }
            Err((error_code, error_message)) => response
                .with_error_code(error_code)
                .with_error_message(error_message),
        }
    };
    let ids = distinct_by(request.group_ids, GroupId::clone);
    StreamsGroupDescribeResponse::default().with_groups(ids.into_iter().map(describe).collect())
}

fn describe_group(
    response: DescribedGroup,
    description: AssignedDescription,
    image: &Image,
) -> DescribedGroup {
    let group = description.group;
    let Kind::Streams(topology) = group.kind else {
        return response;
    };
    let members = group.members.into_iter();
    let members = members.map(|(id, member)| describe_member(id, member, &topology));
    response
        .with_group_state(StrBytes::from_static_str(description.state))
        .with_group_epoch(description.group_epoch)
        .with_assignment_epoch(group.epoch)
        .with_topology(Some(topology::describe(&topology, image)))
        .with_members(members.collect())
        .with_assignor_name(nullable_text(description.assignor))
}

fn describe_member(id: String, member: Member, topology: &Topology) -> described::Member {
    let client = member.streams.unwrap_or_default();
    let tags: BTreeMap<String, String> = client.tags;
    let tags = tags.into_iter().map(|(key, value)| {
        described::KeyValue::default()
            .with_key(text(key))
            .with_value(text(value))
    });
    let endpoint = client.endpoint.map(|at| {
        described::Endpoint::default()
            .with_host(text(at.host))
            .with_port(at.port)
    });
    let task_ids = |tasks: &Partitions, role| {
        let tasks = named(topology, tasks, role).into_iter();
        Vec::from_iter(tasks.map(|(subtopology, partitions)| {
            described::TaskIds::default()
                .with_subtopology_id(text(subtopology))
                .with_partitions(partitions)
        }))
    };
    let assignment = |tasks: &Partitions| {
        described::Assignment::default()
            .with_active_tasks(task_ids(tasks, Role::Active))
            .with_standby_tasks(task_ids(tasks, Role::Standby))
            .with_warmup_tasks(task_ids(tasks, Role::Warmup))
    };
    described::Member::default()
        .with_member_id(text(id))
        .with_member_epoch(member.epoch)
        .with_instance_id(member.instance_id.map(text))
        .with_rack_id(member.rack.map(text))
        .with_client_id(text(member.client_id))
        .with_client_host(text(member.client_host))
        .with_topology_epoch(client.topology_epoch)
        .with_process_id(text(client.process_id))
        .with_user_endpoint(endpoint)
        .with_client_tags(tags.collect())
        .with_assignment(assignment(&member.assigned))
        .with_target_assignment(assignment(&member.target))
}
