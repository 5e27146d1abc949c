//! CreateTopics, DeleteTopics, CreatePartitions: translates between Kafka's messages and
//! [`drave_metadata`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_auth::authorizer::{Permissions, Resource};
use drave_metadata::controller::planning::{Assignment, NewPartitions, NewTopic};
use drave_metadata::protected_topics;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::command::{Command, Refusal, TopicCreated};
use drave_metadata::state::image::Topic;
use drave_metadata::state::internal_topic::not_writable;
use drave_metadata::state::mirrors::Phase;
use drave_metadata::state::topic_configs::{self, TOPIC_CONFIGS, tiering};
use drave_primitives::CollectTree;
use drave_storage::Unpoisoned;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use tokio::time::Instant;
use uuid::Uuid;

use crate::broker::Broker;
use crate::handlers::configs::alter_configs::check_bucket;
use crate::handlers::configs::describe_configs::parsed;
use crate::handlers::configs::resources::invalid_request;
use crate::handlers::context::Context;
use crate::handlers::duplicates::{distinct_by, duplicates};
use crate::handlers::lookup::{missing_topic, not_hosted};
use crate::handlers::outcome::{done_or_refusal, error_fields, nullable_text};
use crate::handlers::round_trips::{self, ITEMS_MAX};
use crate::handlers::throttling::check_mutation;

/// Authorized operations on a topic, as Kafka's bit field: all, as in Kafka without an authorizer.
pub(crate) const TOPIC_OPERATIONS: i32 = 0b1101_1111_1000;
/// All operations on consumer groups.
pub(crate) const GROUP_OPERATIONS: i32 = 0b1101_0100_1000;
/// Authorized operations on the cluster.
pub(crate) const CLUSTER_OPERATIONS: i32 = 0b1_1111_1010_0000;

/// Timeouts of requests are clamped to these bounds.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

pub(crate) fn timeout(timeout_ms: i32) -> Duration {
    Duration::from_millis(timeout_ms.max(0) as u64).clamp(TIMEOUT_MIN, TIMEOUT_MAX)
}

pub(crate) async fn create_topics(
    broker: Arc<Broker>,
    context: Context,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let timeout = timeout(request.timeout_ms);
    let deadline = Instant::now() + timeout;
    let duplicates = duplicates(request.topics.iter().map(|topic| topic.name.clone()));
    let mut reported = BTreeSet::new();
    let mut wanted = Vec::new();
    let mut access = None;
    // Results are in request order. A duplicate name gets a single result.
    let mut results: Vec<(TopicName, Option<Refusal>)> = Vec::new();
    for topic in request.topics {
        let name = topic.name.clone();
        if duplicates.contains(&name) {
            if reported.insert(name.clone()) {
                results.push((name, Some(invalid_request("Duplicate topic name."))));
            }
            continue;
        }
        let mut planned = new_topic(&broker, topic);
        if let Ok(topic) = &planned
            && tiering::is_tiered(&topic.configs.iter().cloned().collect_tree())
            && broker.metadata.image().topic(&topic.name).is_none()
        {
            if access.is_none() {
                access = Some(check_bucket(&broker).await);
            }
            planned = access.clone().unwrap_or(Ok(())).and(planned);
        }
        let planned = planned.and_then(|topic| {
            if broker.metadata.image().topic(&topic.name).is_none() {
                check_mutation(&context, topic.partitions.count(), 6)?;
            }
            Ok(topic)
        });
        match planned {
            Ok(topic) => {
                wanted.push(topic);
                results.push((name, None));
            }
            Err(refusal) => results.push((name, Some(refusal))),
        }
    }
    let configs: BTreeMap<String, Vec<(String, String)>> = wanted
        .iter()
        .map(|topic| (topic.name.clone(), topic.configs.clone()))
        .collect_tree();
    let created = (broker.metadata).create_each(wanted, request.validate_only, timeout);
    let mut outcomes = created.await.into_iter();
    let mut topics = Vec::with_capacity(results.len());
    for (name, refusal) in results {
        let outcome = match refusal {
            Some(refusal) => Err(refusal),
            None => outcomes.next().unwrap_or_else(|| {
                Err(Refusal::new(
                    ResponseError::UnknownServerError,
                    "the controller returned no result for this topic",
                ))
            }),
        };
        let own = configs.get(name.as_str()).map_or(&[][..], Vec::as_slice);
        topics.push(creation_result(
            &broker,
            context.version,
            name,
            outcome,
            own,
        ));
    }
    if !request.validate_only {
        let created: Vec<String> = topics
            .iter()
            .filter(|t| t.error_code == 0)
            .map(|t| t.name.to_string())
            .collect();
        broker.partitions.wait_for_leaders(&created, deadline).await;
    }
    CreateTopicsResponse::default().with_topics(topics)
}

fn new_topic(broker: &Broker, topic: CreatableTopic) -> Result<NewTopic, Refusal> {
    // A topic that a client created under an earlier release may have a name that is now reserved.
    let image = broker.metadata.image();
    let existing = image.topics.get(topic.name.as_str());
    if existing.is_none_or(|it| protected_topics::is_protected(&broker.config, it)) {
        protected_topics::check_creation(&broker.config, &topic.name)?;
    }
    // As in Kafka, TOPIC_ALREADY_EXISTS takes precedence: `--if-not-exists` relies on it.
    read_topic(broker, &topic).map_err(|invalid| match image.topic(&topic.name) {
        Some(existing) => {
            let message = format!("Topic '{}' already exists.", existing.name);
            Refusal::new(ResponseError::TopicAlreadyExists, message)
        }
        None => invalid,
    })
}

fn read_topic(broker: &Broker, topic: &CreatableTopic) -> Result<NewTopic, Refusal> {
    let configs = topic.configs.iter().map(|config| {
        let name = config.name.to_string();
        let Some(value) = &config.value else {
            let message = format!("Null value not supported for topic configs: {name}");
            return Err(Refusal::new(ResponseError::InvalidConfig, message));
        };
        Ok((name, value.to_string()))
    });
    let configs: Vec<_> = configs.collect::<Result<_, _>>()?;
    Ok(NewTopic {
        configs: (broker.metadata).check_topic_configs(configs, &broker.config)?,
        partitions: wanted_partitions(broker, topic)?,
        name: topic.name.to_string(),
        id: Uuid::new_v4(),
    })
}

fn wanted_partitions(broker: &Broker, topic: &CreatableTopic) -> Result<Assignment, Refusal> {
    if topic.assignments.is_empty() {
        let partitions = match topic.num_partitions {
            -1 => broker.config.num_partitions,
            count if count > 0 => count as u32,
            _ => {
                return Err(Refusal::new(
                    ResponseError::InvalidPartitions,
                    "Number of partitions was set to an invalid non-positive value.",
                ));
            }
        };
        let replication_factor = match topic.replication_factor {
            -1 => broker.config.default_replication_factor,
            count if count > 0 => count as u16,
            _ => {
                return Err(Refusal::new(
                    ResponseError::InvalidReplicationFactor,
                    "Replication factor must be larger than 0, or -1 to use the default value.",
                ));
            }
        };
        return Ok(Assignment::Automatic {
            partitions,
            replication_factor,
        });
    }
    if topic.num_partitions != -1 || topic.replication_factor != -1 {
        return Err(invalid_request(
            "Both numPartitions or replicationFactor and replicasAssignments were set. Both \
             cannot be used at the same time.",
        ));
    }
    let mut by_index = BTreeMap::new();
    for assignment in &topic.assignments {
        let brokers = brokers(assignment.broker_ids.iter().map(|id| id.0))?;
        if by_index
            .insert(assignment.partition_index, brokers)
            .is_some()
        {
            return Err(Refusal::new(
                ResponseError::InvalidReplicaAssignment,
                "Found multiple manual partition assignments for one partition",
            ));
        }
    }
    if by_index.keys().copied().ne(0..by_index.len() as i32) {
        return Err(Refusal::new(
            ResponseError::InvalidReplicaAssignment,
            "partitions should be a consecutive 0-based integer sequence",
        ));
    }
    Ok(Assignment::Manual(by_index.into_values().collect()))
}

fn brokers(ids: impl Iterator<Item = i32>) -> Result<Vec<u32>, Refusal> {
    ids.map(|id| {
        u32::try_from(id).map_err(|_| {
            let message = format!("broker {id} does not exist");
            Refusal::new(ResponseError::InvalidReplicaAssignment, message)
        })
    })
    .collect()
}

fn creation_result(
    broker: &Broker,
    version: i16,
    name: TopicName,
    outcome: Result<TopicCreated, Refusal>,
    own_configs: &[(String, String)],
) -> CreatableTopicResult {
    let result = CreatableTopicResult::default().with_name(name.clone());
    match outcome {
        Err(refusal) => result
            .with_error_code(refusal.code)
            .with_error_message(nullable_text(refusal.message))
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_configs(Some(Vec::new())),
        Ok(created) => {
            let result = result.with_error_message(None);
            if version < 5 {
                return result;
            }
            let topic = Topic {
                id: created.id,
                name: name.to_string(),
                partitions: Vec::new(),
                configs: own_configs.iter().cloned().collect_tree(),
            };
            result
                .with_topic_id(created.id)
                .with_num_partitions(created.partitions as i32)
                .with_replication_factor(created.replication_factor as i16)
                .with_configs(Some(topic_configs(broker, &topic)))
        }
    }
}

fn topic_configs(broker: &Broker, topic: &Topic) -> Vec<CreatableTopicConfigs> {
    let image = broker.metadata.image();
    (TOPIC_CONFIGS.iter())
        .filter_map(|row| {
            let values = topic_configs::topic_values(row, Some(topic), &image, &broker.config);
            let (_, value, source) = values.into_iter().next()?;
            let config = CreatableTopicConfigs::default()
                .with_name(StrBytes::from_static_str(row.name))
                .with_value(Some(StrBytes::from_string(parsed(row.kind, &value))))
                .with_config_source(source as i8);
            Some(config)
        })
        .collect()
}

pub(crate) async fn delete_topics(
    broker: Arc<Broker>,
    context: Context,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let requested: Vec<(Option<TopicName>, Uuid)> = match context.version {
        0..=5 => request
            .topic_names
            .into_iter()
            .map(|name| (Some(name), Uuid::nil()))
            .collect(),
        _ => request
            .topics
            .into_iter()
            .map(|topic| (topic.name, topic.topic_id))
            .collect(),
    };
    let timeout = timeout(request.timeout_ms);
    let requested = distinct_by(requested, Clone::clone);
    let (broker, context, seen) = (&broker, &context, &Mutex::default());
    let responses = round_trips::each(requested, ITEMS_MAX, |(name, id)| async move {
        let result = DeletableTopicResult::default()
            .with_name(name.clone())
            .with_topic_id(id);
        match delete_by_name_or_id(broker, context, (name.as_ref(), id), seen, timeout).await {
            Ok((name, id)) => result.with_name(name).with_topic_id(id),
            Err(refusal) => result
                .with_error_code(refusal.code)
                .with_error_message(nullable_text(refusal.message)),
        }
    });
    DeleteTopicsResponse::default().with_responses(responses.await)
}

/// Deletes a topic by name or id, and returns its name and id. If the topic is not in this broker's
/// image, catches up with the controller before returning an error.
async fn delete_by_name_or_id(
    broker: &Broker,
    context: &Context,
    (name, id): (Option<&TopicName>, Uuid),
    seen: &Mutex<BTreeSet<Uuid>>,
    timeout: Duration,
) -> Result<(Option<TopicName>, Uuid), Refusal> {
    let invalid = |message| Refusal::new(ResponseError::InvalidRequest, message);
    if name.is_some() && !id.is_nil() {
        return Err(invalid("You may not specify both topic name and topic id."));
    }
    if !broker.config.delete_topic_enable {
        // Versions before 3 do not have the specific error code.
        let code = match context.version {
            0..3 => ResponseError::InvalidRequest,
            _ => ResponseError::TopicDeletionDisabled,
        };
        let message = "Topic deletion is disabled by delete.topic.enable.";
        return Err(Refusal::new(code, message));
    }
    let mut is_current = false;
    loop {
        let image = broker.metadata.image();
        let found = match name {
            Some(name) => image.topic(name),
            None => image.topic_by_id(&id),
        };
        if found.is_some_and(|topic| topic.is_internal()) {
            return Err(not_writable("it cannot be deleted"));
        }
        let mut lost = None;
        if let Some(topic) = found
            && let Err(refusal) = protected_topics::check_change(&broker.config, topic)
        {
            let confirmed = broker.metadata.confirm_loss(topic).await;
            lost = Some(confirmed.map_err(|reason| Refusal {
                message: format!(
                    "{} A lost topic can be deleted, but {reason}.",
                    refusal.message
                ),
                ..refusal
            })?);
        }
        if let Some((found, partitions)) = found.map(|topic| (topic.id, topic.partitions.len())) {
            if !seen.lock().unpoisoned().insert(found) {
                return Err(invalid("Duplicate topic id."));
            }
            let known = image.topic_names.get(&found).map_or("", String::as_str);
            check_deletion(&context.permissions, known)?;
            check_mutation(context, partitions, 5)?;
            let deleted = match lost {
                Some(lost) => broker.metadata.delete_lost(lost).await,
                None => delete(broker, found).await,
            };
            match deleted {
                Ok(()) => {
                    let known = image.topic_names.get(&found).cloned();
                    let known = known.map(|name| TopicName(StrBytes::from_string(name)));
                    return Ok((name.cloned().or(known), found));
                }
                // Another client has deleted the topic, and may have re-created it.
                Err(refusal) if refusal.code == ResponseError::UnknownTopicId.code() => {}
                Err(refusal) => return Err(refusal),
            }
        }
        if is_current {
            return Err(match name {
                Some(_) => not_hosted(),
                None => Refusal::new(
                    ResponseError::UnknownTopicId,
                    "This server does not host this topic ID.",
                ),
            });
        }
        let caught_up = broker.metadata.catch_up(timeout).await;
        caught_up.map_err(|error| error.refusal())?;
        is_current = true;
    }
}

/// Authorizes the deletion again for the resolved topic, which may have been unknown when the
/// request arrived.
fn check_deletion(permissions: &Permissions, topic: &str) -> Result<(), Refusal> {
    if permissions.allows(Operation::Delete, Resource::Cluster)
        || permissions.authorize(Operation::Delete, Resource::Topic(topic))
    {
        return Ok(());
    }
    let denied = ResponseError::TopicAuthorizationFailed;
    Err(Refusal::new(denied, "Topic authorization failed."))
}

async fn delete(broker: &Broker, id: Uuid) -> Result<(), Refusal> {
    let request = Uuid::new_v4();
    let delete = Command::DeleteTopicOnce { id, request };
    done_or_refusal(broker.metadata.submit(delete).await)
}

pub(crate) async fn create_partitions(
    broker: Arc<Broker>,
    context: Context,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let timeout = timeout(request.timeout_ms);
    let deadline = Instant::now() + timeout;
    let duplicates = duplicates(request.topics.iter().map(|topic| topic.name.clone()));
    let mut results: Vec<CreatePartitionsTopicResult> = Vec::with_capacity(request.topics.len());
    let mut grown = Vec::new();
    let mut reported = BTreeSet::new();
    for topic in request.topics {
        let result = CreatePartitionsTopicResult::default().with_name(topic.name.clone());
        let name = topic.name.to_string();
        let outcome = if !duplicates.contains(&topic.name) {
            add_partitions(&broker, &context, topic, request.validate_only, timeout).await
        } else if !reported.insert(topic.name) {
            continue;
        } else {
            Err(invalid_request("Duplicate topic name."))
        };
        if outcome.is_ok() {
            grown.push(name);
        }
        let (code, message) = error_fields(outcome);
        results.push(result.with_error_code(code).with_error_message(message));
    }
    if !request.validate_only {
        broker.partitions.wait_for_leaders(&grown, deadline).await;
    }
    CreatePartitionsResponse::default().with_results(results)
}

async fn add_partitions(
    broker: &Broker,
    context: &Context,
    topic: CreatePartitionsTopic,
    validate_only: bool,
    timeout: Duration,
) -> Result<(), Refusal> {
    let image = broker.metadata.image();
    let Some(known) = image.topic(&topic.name) else {
        return Err(missing_topic(broker, not_hosted()));
    };
    let Ok(total) = u32::try_from(topic.count) else {
        return Err(Refusal::new(
            ResponseError::InvalidPartitions,
            "The number of partitions must be larger than 0.",
        ));
    };
    protected_topics::check_change(&broker.config, known)?;
    if (image.mirrors.phase(&known.name, known.id)).is_some_and(|it| it != Phase::Promoted) {
        let message = "The topic is mirrored: add the partitions in its source.";
        return Err(Refusal::new(ResponseError::PolicyViolation, message));
    }
    if image.remote.is_restoring(&known.name, known.id) {
        let message = "The topic is being restored: add the partitions afterwards.";
        return Err(Refusal::new(ResponseError::PolicyViolation, message));
    }
    let added = (total as usize).saturating_sub(known.partitions.len());
    check_mutation(context, added, 3)?;
    let assigned = match &topic.assignments {
        None => None,
        Some(assignments) => Some(
            (assignments.iter())
                .map(|assignment| brokers(assignment.broker_ids.iter().map(|id| id.0)))
                .collect::<Result<Vec<_>, _>>()?,
        ),
    };
    let partitions = NewPartitions {
        topic: known.id,
        total,
        assigned,
    };
    done_or_refusal(
        broker
            .metadata
            .create_partitions(partitions, validate_only, timeout)
            .await,
    )
}
