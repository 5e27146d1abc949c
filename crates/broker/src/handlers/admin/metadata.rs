//! Metadata and DescribeTopicPartitions: brokers, topics and partition leaders, from this broker's
//! metadata image.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_api::upgrade_fields::STARTING_BROKER;
use drave_auth::authorizer::Resource;
use drave_config::protocol::ClientListener;
use drave_kafka_server::CloseConnection;
use drave_metadata::broker::view::{ClusterView, PartitionInfo};
use drave_metadata::protected_topics::is_protected;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::image::{BrokerRegistration, Topic};
use drave_metadata::state::names::kafka_uuid;
use drave_primitives::CollectTree;
use drave_raft::GroupId;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, MetadataRequest,
    MetadataResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::topics::{CLUSTER_OPERATIONS, TOPIC_OPERATIONS};
use crate::broker::Broker;
use crate::handlers::authorization::may_create;
use crate::handlers::bulk;
use crate::handlers::changes::Operator;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;
use crate::handlers::lookup::{missing_topic, not_hosted};
use crate::handlers::throttling::check_mutation;
use crate::limits::DESCRIBE_PARTITIONS_MAX;

/// First Metadata version that distinguishes a leaderless partition from one whose leader lacks the
/// client's listener.
const MISSING_LISTENERS: i16 = 6;
/// How long a Metadata request waits for leaders of the topics that it creates.
const AUTO_CREATE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a Metadata request waits for a starting broker. Then the connection is closed, so that
/// the client tries another broker.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// A broker redirects clients once it has followed no controller for this long. An election takes
/// less.
const REDIRECT_AFTER_MS: u64 = 3_000;

/// How long a Metadata request waits for running elections.
const ELECTION_WAIT: Duration = Duration::from_millis(250);

fn is_cut_off(broker: &Broker) -> bool {
    (broker.metadata.age_ms()).is_some_and(|age| age >= REDIRECT_AFTER_MS)
}

fn broker_ids(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().map(|&id| BrokerId(id)).collect()
}

fn leader_fields(
    view: &ClusterView<'_>,
    context: &Context,
    partition: &PartitionInfo,
) -> (i16, BrokerId, i32) {
    match partition.leader {
        Some((broker, epoch)) if has_endpoint(view, context, broker) => {
            (0, BrokerId(broker as i32), epoch)
        }
        Some((_, epoch)) if context.version >= MISSING_LISTENERS => {
            (ResponseError::ListenerNotFound.code(), BrokerId(-1), epoch)
        }
        _ => (ResponseError::LeaderNotAvailable.code(), BrokerId(-1), -1),
    }
}

/// Whether a broker has an endpoint for the client's listener.
fn has_endpoint(view: &ClusterView<'_>, context: &Context, broker: u32) -> bool {
    let known = view.image.advertised_broker(broker);
    known.is_some_and(|known| known.endpoint(&context.listener).is_some())
}

/// The replicas that the client can't reach, which are reported as offline.
fn offline(view: &ClusterView<'_>, context: &Context, partition: &PartitionInfo) -> Vec<BrokerId> {
    let replicas = partition.replicas.iter().copied();
    let is_offline =
        |id: &i32| partition.offline.contains(id) || !has_endpoint(view, context, *id as u32);
    replicas.filter(is_offline).map(BrokerId).collect()
}

/// The controller, or this broker during an election or if the controller has no endpoint for the
/// client. Every broker accepts metadata changes.
pub(crate) fn controller(view: &ClusterView<'_>, context: &Context, here: u32) -> BrokerId {
    BrokerId(match view.controller() {
        known @ 0.. if !has_endpoint(view, context, known as u32) => here as i32,
        ..0 if view.can_elect_controller() => here as i32,
        known => known,
    })
}

/// Rejects clients of a listener that is missing from the cluster metadata.
pub(crate) fn check_listener(broker: &Broker, context: &Context) -> Result<(), CloseConnection> {
    let image = broker.metadata.image();
    let here = image.brokers.get(&broker.config.node_id);
    if here.is_none_or(|here| here.endpoint(&context.listener).is_some()) {
        return Ok(());
    }
    Err(CloseConnection::because(format_args!(
        "listener {} is not registered in the cluster's metadata yet",
        context.listener.name
    )))
}

#[derive(Clone)]
enum RequestedTopic {
    Name(TopicName),
    Id(Uuid),
}

/// Waits until a starting broker has caught up with the metadata. Closes the connection on a
/// timeout.
pub(crate) async fn wait_caught_up(broker: &Broker) -> Result<(), CloseConnection> {
    if broker.metadata.wait_caught_up(CATCH_UP_TIMEOUT).await {
        Ok(())
    } else {
        Err(CloseConnection::because(
            "this broker has not caught up with the cluster's metadata",
        ))
    }
}

pub(crate) async fn metadata(
    broker: Arc<Broker>,
    operator: Operator,
    context: Context,
    mut request: MetadataRequest,
) -> Result<MetadataResponse, CloseConnection> {
    // An empty list means all topics in version 0, and no topics in later versions.
    let all = match &request.topics {
        None => true,
        Some(topics) => topics.is_empty() && context.version == 0,
    };
    let topics = distinct_by(request.topics.take().unwrap_or_default(), |topic| {
        (topic.name.clone(), topic.topic_id)
    });
    let requested: Vec<RequestedTopic> = (topics.into_iter())
        .map(|topic| match topic.name {
            Some(name) if topic.topic_id.is_nil() || !name.is_empty() => RequestedTopic::Name(name),
            _ => RequestedTopic::Id(topic.topic_id),
        })
        .collect();
    if !broker.metadata.has_caught_up() {
        if is_own_client(&request) {
            return Ok(not_caught_up(context.version, requested));
        }
        wait_caught_up(&broker).await?;
    }
    check_listener(&broker, &context)?;
    let mut refused = BTreeMap::new();
    if request.allow_auto_topic_creation && broker.config.auto_create_topics_enable {
        let image = broker.metadata.image();
        let mut missing: BTreeSet<String> = (requested.iter())
            .filter_map(|requested| match requested {
                RequestedTopic::Name(name) if image.topic(name).is_none() => Some(name.to_string()),
                _ => None,
            })
            .collect_tree();
        if !missing.is_empty() && !context.permissions.is_unrestricted() {
            // The Create permission may have been revoked, and this broker's image may be stale.
            // Without a controller, the creation fails anyway.
            broker.metadata.catch_up(AUTO_CREATE_TIMEOUT).await.ok();
            missing.retain(|name| may_create(&context.permissions, name));
        }
        if !missing.is_empty() {
            // Metadata has no quota error, so clients are only throttled.
            let partitions = missing.len() * broker.config.num_partitions as usize;
            check_mutation(&context, partitions, i16::MAX).ok();
            refused = create(&broker, &operator, &context, &missing).await;
        }
    }
    let count = if all {
        broker.metadata.image().topics.len()
    } else {
        requested.len()
    };
    let query = Arc::new((context, request, (!all).then_some(requested), refused));
    let describe = || {
        let (owner, query) = (broker.clone(), query.clone());
        bulk::run(&broker.partitions, count, move || {
            let (context, request, requested, refused) = &*query;
            describe_metadata(&owner, context, request, requested.as_deref(), refused)
        })
    };
    let (mut response, elections) = describe().await?;
    if !elections.is_empty() {
        let elected = async {
            for group in elections {
                broker.raft.wait_for_leader(group).await;
            }
        };
        drop(tokio::time::timeout(ELECTION_WAIT, elected).await);
        (response, _) = describe().await?;
    }
    let (context, request, ..) = &*query;
    if !is_own_client(request) && !broker.metadata.is_current() {
        redirect_if_stale(&broker, context, &response.topics)?;
    }
    Ok(response)
}

fn is_own_client(request: &MetadataRequest) -> bool {
    request.unknown_tagged_fields.contains_key(&STARTING_BROKER)
}

/// Describes the `requested` topics, or all topics. `refused` has the error codes of the topics
/// that could not be created. Also returns the groups that are electing a leader.
fn describe_metadata(
    broker: &Broker,
    context: &Context,
    request: &MetadataRequest,
    requested: Option<&[RequestedTopic]>,
    refused: &BTreeMap<String, i16>,
) -> (MetadataResponse, Vec<GroupId>) {
    let all = requested.is_none();
    let (view, is_exact) = (broker.metadata.view(), is_own_client(request));
    let operations = request.include_topic_authorized_operations;
    let mut elections = Vec::new();
    let mut describe = |topic: &Topic| {
        let partitions = topic.partitions.iter().map(|placement| {
            let (partition, group) = (view.partition(placement), GroupId(placement.group));
            if !all && partition.leader.is_none() {
                broker.raft.need_leader(group);
            }
            let interim = (broker.elections.interim(&view, placement, &partition))
                .filter(|_| !is_cut_off(broker));
            elections.extend(interim.is_some().then_some(group));
            interim.filter(|_| !is_exact).unwrap_or(partition)
        });
        describe_topic(&view, context, topic, partitions, operations)
            .with_is_internal(is_internal(broker, topic))
    };
    let topics: Vec<MetadataResponseTopic> = if all {
        // Authorization would drop the other topics. Filtering first makes the cost proportional to
        // the number of topics that the principal may describe.
        let is_seen =
            |name: &str| (context.permissions).allows(Operation::Describe, Resource::Topic(name));
        (view.image.all_topics())
            .filter(|topic| is_seen(&topic.name))
            .map(|topic| describe(topic))
            .collect()
    } else {
        (requested.into_iter().flatten().cloned())
            .map(|requested| match requested {
                RequestedTopic::Name(name) => match view.image.topic(&name) {
                    Some(topic) => describe(topic),
                    None => {
                        let code = refused.get(name.as_str()).copied();
                        let code = code.unwrap_or_else(|| missing(broker, &name));
                        MetadataResponseTopic::default()
                            .with_error_code(code)
                            .with_name(Some(name))
                    }
                },
                RequestedTopic::Id(id) => match view.image.topic_by_id(&id) {
                    Some(topic) => describe(topic),
                    None => MetadataResponseTopic::default()
                        .with_error_code(if broker.metadata.is_current() {
                            ResponseError::UnknownTopicId.code()
                        } else {
                            ResponseError::LeaderNotAvailable.code()
                        })
                        .with_topic_id(id)
                        .with_name((context.version < 12).then(TopicName::default)),
                },
            })
            .collect()
    };
    let brokers = view.brokers();
    let brokers = brokers.filter_map(|it| describe_broker(it, &context.listener));
    let mut response = MetadataResponse::default()
        .with_brokers(brokers.collect())
        .with_cluster_id(Some(StrBytes::from_string(kafka_uuid(
            view.image.cluster_id,
        ))))
        .with_controller_id(controller(&view, context, broker.config.node_id))
        .with_topics(topics);
    if request.include_cluster_authorized_operations && (8..=10).contains(&context.version) {
        response.cluster_authorized_operations = CLUSTER_OPERATIONS;
    }
    if is_exact && view.controller() < 0 {
        response.controller_id = BrokerId(-1);
    }
    (response, elections)
}

/// Closes the connection of a client that would be served better by another broker, because this
/// broker's metadata may be stale. Clients request metadata from a broker for as long as it
/// responds. A client that may use this broker's partitions keeps its connection.
fn redirect_if_stale(
    broker: &Broker,
    context: &Context,
    topics: &[MetadataResponseTopic],
) -> Result<(), CloseConnection> {
    let leaders = || (topics.iter().flat_map(|it| &it.partitions)).map(|it| it.leader_id.0);
    let unavailable = ResponseError::LeaderNotAvailable.code();
    let is_incomplete =
        leaders().any(|id| id < 0) || topics.iter().any(|it| it.error_code == unavailable);
    let is_lasting = is_cut_off(broker);
    let is_stale = if broker.metadata.controller().is_some() {
        !topics.is_empty() && (is_lasting || broker.raft.disk_stall().is_some())
    } else {
        is_lasting && is_incomplete
    };
    // Each connection gets one response, because the client may know no other broker yet.
    if is_stale
        && !leaders().any(|id| id == broker.config.node_id as i32)
        && context.has_stale_metadata.swap(true, Ordering::Relaxed)
    {
        return Err(CloseConnection::because(
            "this broker is behind the cluster's metadata",
        ));
    }
    Ok(())
}

/// Auto-creates topics. Returns the error codes of the topics that were not created.
async fn create(
    broker: &Broker,
    operator: &Operator,
    context: &Context,
    names: &BTreeSet<String>,
) -> BTreeMap<String, i16> {
    let mut refused = BTreeMap::new();
    let config = &broker.config;
    let create = async {
        let deadline = tokio::time::Instant::now() + AUTO_CREATE_TIMEOUT;
        refused = (broker.metadata)
            .auto_create_topics(config, names.clone(), AUTO_CREATE_TIMEOUT)
            .await;
        let topics: Vec<String> = names.iter().cloned().collect();
        broker.partitions.wait_for_leaders(&topics, deadline).await;
        let codes = names.iter().map(|name| refused.get(name).copied());
        codes.map(Option::unwrap_or_default).collect()
    };
    let topics = names
        .iter()
        .map(|name| (&**name, config.num_partitions as usize));
    let created = operator.auto_create_used_topics(context, "Metadata", topics.collect(), create);
    if created.await.is_err() {
        // The audit log is unavailable. Clients retry this error.
        let again = ResponseError::LeaderNotAvailable.code();
        return names
            .iter()
            .map(|name| (name.clone(), again))
            .collect_tree();
    }
    refused
}

/// The response to drave's own client while this broker is catching up after startup. Other clients
/// must not get this response: it lists no brokers, so they would discard their metadata, and
/// librdkafka would never recover.
fn not_caught_up(version: i16, requested: Vec<RequestedTopic>) -> MetadataResponse {
    let topics = requested.into_iter().map(|requested| {
        let topic = MetadataResponseTopic::default()
            .with_error_code(ResponseError::LeaderNotAvailable.code());
        match requested {
            RequestedTopic::Name(name) => topic.with_name(Some(name)),
            RequestedTopic::Id(id) => topic
                .with_topic_id(id)
                .with_name((version < 12).then(TopicName::default)),
        }
    });
    MetadataResponse::default()
        .with_controller_id(BrokerId(-1))
        .with_topics(topics.collect())
}

/// Returns the error code for a topic that is not in the metadata image.
fn missing(broker: &Broker, name: &TopicName) -> i16 {
    match drave_metadata::state::names::topic_name_fault(name.as_str()) {
        Some(_) => ResponseError::InvalidTopicException.code(),
        None => missing_topic(broker, not_hosted()).code,
    }
}

fn describe_broker(
    broker: &BrokerRegistration,
    listener: &ClientListener,
) -> Option<MetadataResponseBroker> {
    let (host, port) = broker.endpoint(listener)?;
    let described = MetadataResponseBroker::default()
        .with_node_id(BrokerId(broker.replica.broker as i32))
        .with_host(StrBytes::from_string(host.to_owned()))
        .with_port(i32::from(port))
        .with_rack(broker.rack.clone().map(StrBytes::from_string));
    Some(described)
}

/// Whether only brokers write to a topic. Pattern subscriptions exclude such topics.
fn is_internal(broker: &Broker, topic: &Topic) -> bool {
    topic.is_internal() || is_protected(&broker.config, topic)
}

fn describe_topic(
    view: &ClusterView<'_>,
    context: &Context,
    topic: &Topic,
    partitions: impl Iterator<Item = PartitionInfo>,
    operations: bool,
) -> MetadataResponseTopic {
    let partitions = (partitions.enumerate())
        .map(|(index, partition)| {
            let (error, leader, epoch) = leader_fields(view, context, &partition);
            let mut described = MetadataResponsePartition::default()
                .with_error_code(error)
                .with_partition_index(index as i32)
                .with_leader_id(leader)
                .with_leader_epoch(epoch)
                .with_replica_nodes(broker_ids(&partition.replicas))
                .with_isr_nodes(broker_ids(&partition.in_sync))
                .with_offline_replicas(offline(view, context, &partition));
            if context.version == 0 {
                omit_offline_replicas(&mut described);
            }
            described
        })
        .collect();
    let mut described = MetadataResponseTopic::default()
        .with_name(Some(TopicName(StrBytes::from_string(topic.name.clone()))))
        .with_topic_id(topic.id)
        .with_partitions(partitions);
    if operations {
        described.topic_authorized_operations = TOPIC_OPERATIONS;
    }
    described
}

/// Clients of Metadata version 0 expect every replica in the list of brokers.
fn omit_offline_replicas(partition: &mut MetadataResponsePartition) {
    let offline = std::mem::take(&mut partition.offline_replicas);
    partition.replica_nodes.retain(|id| !offline.contains(id));
    partition.isr_nodes.retain(|id| !offline.contains(id));
    if partition.error_code == 0 && !offline.is_empty() {
        partition.error_code = ResponseError::ReplicaNotAvailable.code();
    }
}

/// Describes topics in order of their names, up to the request's limit of partitions; the next
/// request continues at the returned cursor.
pub(crate) async fn describe_topic_partitions(
    broker: Arc<Broker>,
    context: Context,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let view = broker.metadata.view();
    let (first_name, first_partition) = match &request.cursor {
        Some(cursor) => (
            cursor.topic_name.to_string(),
            cursor.partition_index.max(0) as usize,
        ),
        None => (String::new(), 0),
    };
    let mut left = match request.response_partition_limit {
        limit if limit > 0 => limit.min(DESCRIBE_PARTITIONS_MAX) as usize,
        _ => DESCRIBE_PARTITIONS_MAX as usize,
    };
    let mut names: Vec<String> = if request.topics.is_empty() {
        // Each topic after the first adds a partition to the page, and one more is the cursor.
        let page = view.image.topics.range(first_name.clone()..).take(left + 2);
        let page = page
            .map(|(_, topic)| topic)
            .chain(&view.image.offsets_topic);
        page.map(|topic| topic.name.clone()).collect()
    } else {
        let topics = request.topics.iter();
        topics.map(|topic| topic.name.to_string()).collect()
    };
    names.sort();
    names.dedup();
    let mut response = DescribeTopicPartitionsResponse::default();
    for name in names.into_iter().filter(|name| *name >= first_name) {
        let wire_name = TopicName(StrBytes::from_string(name.clone()));
        let start = if name == first_name {
            first_partition
        } else {
            0
        };
        let topic = view.image.topic(&name);
        if left == 0 {
            let cursor = Cursor::default()
                .with_topic_name(wire_name)
                .with_partition_index(start as i32);
            response.next_cursor = Some(cursor);
            break;
        }
        let Some(topic) = topic else {
            response.topics.push(
                DescribeTopicPartitionsResponseTopic::default()
                    .with_error_code(missing(&broker, &wire_name))
                    .with_name(Some(wire_name)),
            );
            continue;
        };
        let partitions: Vec<_> = (topic.partitions.iter().enumerate())
            .skip(start)
            .take(left)
            .map(|(index, placement)| {
                let partition = view.partition(placement);
                let interim = (broker.elections.interim(&view, placement, &partition))
                    .filter(|_| !is_cut_off(&broker));
                describe_partition(&view, &context, index, &interim.unwrap_or(partition))
            })
            .collect();
        left -= partitions.len();
        let next = start + partitions.len();
        response.topics.push(
            DescribeTopicPartitionsResponseTopic::default()
                .with_name(Some(wire_name.clone()))
                .with_topic_id(topic.id)
                .with_is_internal(is_internal(&broker, topic))
                .with_topic_authorized_operations(TOPIC_OPERATIONS)
                .with_partitions(partitions),
        );
        if next < topic.partitions.len() {
            let cursor = Cursor::default()
                .with_topic_name(wire_name)
                .with_partition_index(next as i32);
            response.next_cursor = Some(cursor);
            break;
        }
    }
    response
}

fn describe_partition(
    view: &ClusterView<'_>,
    context: &Context,
    index: usize,
    partition: &PartitionInfo,
) -> DescribeTopicPartitionsResponsePartition {
    let (error, leader, epoch) = leader_fields(view, context, partition);
    DescribeTopicPartitionsResponsePartition::default()
        .with_error_code(error)
        .with_partition_index(index as i32)
        .with_leader_id(leader)
        .with_leader_epoch(epoch)
        .with_replica_nodes(broker_ids(&partition.replicas))
        .with_isr_nodes(broker_ids(&partition.in_sync))
        .with_eligible_leader_replicas(Some(Vec::new()))
        .with_last_known_elr(Some(Vec::new()))
        .with_offline_replicas(offline(view, context, partition))
}
