//! DescribeCluster, DescribeLogDirs and AlterReplicaLogDirs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drave_api::upgrade_fields::health::BrokerHealth;
use drave_auth::authorizer::{Permissions, Resource};
use drave_kafka_server::CloseConnection;
use drave_metadata::broker::progress;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::image::Image;
use drave_metadata::state::names::kafka_uuid;
use drave_primitives::CollectTree;
use drave_raft::GroupId;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, BrokerId, DescribeClusterRequest,
    DescribeClusterResponse, DescribeLogDirsRequest, DescribeLogDirsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::metadata::{check_listener, controller, wait_caught_up};
use super::topics::CLUSTER_OPERATIONS;
use crate::broker::Broker;
use crate::disk_reports;
use crate::faults::Problems;
use crate::handlers::context::Context;

/// Kafka's endpoint type BROKERS. The other type, CONTROLLERS, does not exist here.
const ENDPOINT_BROKERS: i8 = 1;

pub(crate) async fn describe_cluster(
    broker: Arc<Broker>,
    context: Context,
    request: DescribeClusterRequest,
) -> Result<DescribeClusterResponse, CloseConnection> {
    if context.version >= 1 && request.endpoint_type != ENDPOINT_BROKERS {
        return Ok(DescribeClusterResponse::default()
            .with_error_code(ResponseError::MismatchedEndpointType.code())
            .with_error_message(Some(StrBytes::from_static_str(
                "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of \
                 type CONTROLLER",
            ))));
    }
    let include_fenced = context.version >= 2 && request.include_fenced_brokers;
    // `drave cluster` requests fenced brokers, and does not wait for this broker to catch up: the
    // fields below show that the broker has just started.
    if !include_fenced {
        wait_caught_up(&broker).await?;
    }
    check_listener(&broker, &context)?;
    let view = broker.metadata.view();
    let brokers = (view.image.brokers.values())
        .filter(|broker| include_fenced || !broker.fenced)
        .filter(|broker| {
            include_fenced
                || view
                    .image
                    .advertised_broker(broker.replica.broker)
                    .is_some()
        })
        .filter_map(|broker| {
            let (host, port) = broker.endpoint(&context.listener)?;
            // A clone knows only the original's address of a broker that was not copied.
            let advertised = view.image.advertised_broker(broker.replica.broker);
            let (host, port) = advertised.map_or(("", -1), |_| (host, i32::from(port)));
            let described = DescribeClusterBroker::default()
                .with_broker_id(BrokerId(broker.replica.broker as i32))
                .with_host(StrBytes::from_string(host.to_owned()))
                .with_port(port)
                .with_rack(broker.rack.clone().map(StrBytes::from_string))
                .with_is_fenced(!view.is_up(broker));
            Some(described)
        })
        .collect();
    let controller = if include_fenced {
        BrokerId(view.controller())
    } else {
        controller(&view, &context, broker.config.node_id)
    };
    let mut response = DescribeClusterResponse::default()
        .with_error_message(None)
        .with_cluster_id(StrBytes::from_string(kafka_uuid(view.image.cluster_id)))
        .with_controller_id(controller)
        .with_brokers(brokers);
    // Only drave's tools read these fields, whose cost grows with the number of partitions. Their
    // request has no other mark than `include_fenced_brokers`.
    let permissions = &context.permissions;
    if include_fenced && permissions.allows(Operation::Describe, Resource::Cluster) {
        response.unknown_tagged_fields = health(&broker, &view.image, permissions).encode();
    }
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = CLUSTER_OPERATIONS;
    }
    Ok(response)
}

fn health(broker: &Broker, image: &Image, permissions: &Permissions) -> BrokerHealth {
    let Problems {
        disk_stall,
        refusals,
        single_points_of_failure,
        stalled_replicas,
        warnings,
        mut faults,
    } = Problems::of(broker);
    faults.extend(disk_stall);
    let topics = image.topics.keys();
    let hidden =
        topics.filter(|name| !permissions.allows(Operation::Describe, Resource::Topic(name)));
    BrokerHealth {
        metadata: broker.metadata.state(),
        internal_groups: broker.metadata.internal_groups(single_points_of_failure),
        replicas: progress::of_this_broker(image, &broker.raft),
        placement: disk_reports::placement_state(broker),
        refusals,
        is_disk_full: broker.partitions.disk.refusal().is_some(),
        stalled_replicas,
        faults,
        warnings,
        hidden_topics: u32::try_from(hidden.count()).unwrap_or(u32::MAX),
    }
}

/// The previous release's command requests the holds on retention with this tag. It would take a
/// response that ignores the tag for an empty list.
const RETIRED_HOLDS_TAG: i32 = 7_291;

/// Describes the broker's only data directory: partition sizes, and free and total disk space.
pub(crate) async fn describe_log_dirs(
    broker: Arc<Broker>,
    _context: Context,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    if request
        .unknown_tagged_fields
        .contains_key(&RETIRED_HOLDS_TAG)
    {
        let code = ResponseError::UnsupportedVersion.code();
        return DescribeLogDirsResponse::default().with_error_code(code);
    }
    let image = broker.metadata.image();
    let requested: Option<BTreeMap<String, BTreeSet<i32>>> = request.topics.map(|topics| {
        topics
            .into_iter()
            .map(|topic| {
                (
                    topic.topic.to_string(),
                    topic.partitions.into_iter().collect_tree(),
                )
            })
            .collect_tree()
    });
    let me = broker.raft.replica();
    let mut groups: Vec<(String, i32, GroupId)> = Vec::new();
    let topics: Vec<_> = match &requested {
        Some(named) => named.keys().filter_map(|name| image.topic(name)).collect(),
        None => image.all_topics().collect(),
    };
    for topic in topics {
        let listed = requested.as_ref().and_then(|named| named.get(&topic.name));
        for (index, placement) in topic.partitions.iter().enumerate() {
            let is_requested = listed.is_none_or(|listed| listed.contains(&(index as i32)));
            if is_requested && placement.replica_on(me).is_some() {
                groups.push((topic.name.clone(), index as i32, GroupId(placement.group)));
            }
        }
    }
    let measured = broker.clone();
    let sizes = broker.partitions.run_blocking(move || {
        let size = |(topic, index, group): (String, i32, GroupId)| {
            let size = disk_reports::replica_size(&measured, &topic, index, group);
            (topic, index, i64::try_from(size).unwrap_or(i64::MAX))
        };
        Ok(Vec::from_iter(groups.into_iter().map(size)))
    });
    let Ok(sizes) = sizes.await else {
        return DescribeLogDirsResponse::default()
            .with_error_code(ResponseError::UnknownServerError.code());
    };
    let mut topics: BTreeMap<String, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for (topic, index, size) in sizes {
        let partition = DescribeLogDirsPartition::default()
            .with_partition_index(index)
            .with_partition_size(size);
        topics.entry(topic).or_default().push(partition);
    }
    let topics = (topics.into_iter())
        .map(|(name, partitions)| {
            DescribeLogDirsTopic::default()
                .with_name(TopicName(StrBytes::from_string(name)))
                .with_partitions(partitions)
        })
        .collect();
    let directory = DescribeLogDirsResult::default()
        .with_log_dir(StrBytes::from_string(
            broker.config.data.display().to_string(),
        ))
        .with_topics(topics);
    let space = broker.partitions.disk.space();
    let bytes = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
    let directory = directory
        .with_total_bytes(bytes(space.total))
        .with_usable_bytes(bytes(space.free));
    DescribeLogDirsResponse::default().with_results(vec![directory])
}

/// A broker has one data directory, so replicas can't be moved to another one.
pub(crate) async fn alter_replica_log_dirs(
    broker: Arc<Broker>,
    _context: Context,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let (image, here) = (broker.metadata.image(), broker.raft.replica());
    let directory = broker.config.data.display().to_string();
    let check = |path: &str, topic: &str, partition: i32| {
        let index = usize::try_from(partition).ok();
        let placed = image
            .topic(topic)
            .and_then(|topic| topic.partitions.get(index?));
        match placed {
            _ if path != directory => ResponseError::LogDirNotFound.code(),
            Some(placed) if placed.replicas.iter().any(|it| it.is_on(here)) => 0,
            _ => ResponseError::ReplicaNotAvailable.code(),
        }
    };
    let mut results = Vec::new();
    for wanted in request.dirs {
        results.extend(wanted.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(*partition)
                    .with_error_code(check(&wanted.path, &topic.name, *partition))
            });
            AlterReplicaLogDirTopicResult::default()
                .with_partitions(partitions.collect())
                .with_topic_name(topic.name)
        }));
    }
    AlterReplicaLogDirsResponse::default().with_results(results)
}
