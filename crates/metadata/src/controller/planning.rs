//! Validates and places new topics, new partitions and reassignments before the controller proposes
//! them. Pure functions of an image.

use drave_base::limits::PARTITIONS_PER_COMMAND_MAX;
use drave_raft::ReplicaId;
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::controller::placement::{self, replication_factor_default};
use crate::placement::Planner;
use crate::state::command::{Command, Refusal, TopicCreated, TopicToCreate};
use crate::state::feature_level::ARRIVALS;
use crate::state::image::{Image, Place, PlacementChange};
use crate::state::internal_topic::{OFFSETS_TOPIC, not_writable};
use crate::state::names;

/// A requested topic. Its name and counts are not validated yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewTopic {
    /// Topic name, as the client sent it.
    pub name: String,
    /// Random id, made by the broker that got the client's request.
    pub id: Uuid,
    /// The number of partitions, and how their brokers are chosen.
    pub partitions: Assignment,
    /// Config overrides, validated by that broker.
    pub configs: Vec<(String, String)>,
}

/// Partitions of a new topic and their brokers. Sent between brokers: never reorder the variants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Assignment {
    /// The controller chooses the brokers.
    Automatic {
        /// Number of partitions.
        partitions: u32,
        /// 0 for the default.
        replication_factor: u16,
    },
    /// Brokers of each partition, preferred leader first.
    Manual(Vec<Vec<u32>>),
}

impl Assignment {
    /// Number of partitions.
    pub fn count(&self) -> usize {
        match self {
            Assignment::Automatic { partitions, .. } => *partitions as usize,
            Assignment::Manual(brokers) => brokers.len(),
        }
    }
}

/// Requested partitions for an existing topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewPartitions {
    /// Topic id.
    pub topic: Uuid,
    /// Number of partitions after the change.
    pub total: u32,
    /// Brokers of each new partition; `None` if the controller chooses them.
    pub assigned: Option<Vec<Vec<u32>>>,
}

/// Requested brokers of a group's replicas. Sent between brokers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RequestedMove {
    /// The partition or coordinator to reassign.
    pub place: Place,
    /// Preferred leader first; `None` cancels the move.
    pub brokers: Option<Vec<i32>>,
    /// Whether there may be more or fewer of them than before.
    pub changes_factor: bool,
}

/// Validates and places a topic. Adds its replicas to the planner's load. The cluster has at least as many brokers as
/// `voters` of its metadata, though some may not have registered yet.
pub(crate) fn plan_topic(
    image: &Image,
    planner: &mut Planner,
    voters: usize,
    topic: NewTopic,
) -> Result<TopicToCreate, Refusal> {
    let NewTopic {
        name,
        id,
        partitions,
        configs,
    } = topic;
    if let Some(fault) = names::topic_name_fault(&name) {
        return Err(Refusal::new(ResponseError::InvalidTopicException, fault));
    }
    // Kafka's tools know the metadata group by this name.
    if name == names::METADATA_TOPIC {
        let message = format!("Creation of internal topic {name} is prohibited.");
        return Err(Refusal::new(ResponseError::InvalidRequest, message));
    }
    if let Some(existing) = image.topics.get(&name) {
        if existing.id != id {
            return Err(Refusal::new(
                ResponseError::TopicAlreadyExists,
                format!("Topic '{name}' already exists."),
            ));
        }
        // A repeated request gets the same reply as before.
        let placements = existing
            .partitions
            .iter()
            .map(|p| p.founders().to_vec())
            .collect();
        return Ok(TopicToCreate {
            name,
            id,
            placements,
            configs,
        });
    }
    if name == OFFSETS_TOPIC {
        let message = format!("Topic '{name}' already exists.");
        return Err(Refusal::new(ResponseError::TopicAlreadyExists, message));
    }
    if names::collision_key(&name) == OFFSETS_TOPIC {
        let message = format!("Topic '{name}' collides with existing topic: {OFFSETS_TOPIC}");
        return Err(Refusal::new(ResponseError::InvalidTopicException, message));
    }
    let placements = match partitions {
        Assignment::Automatic {
            partitions,
            replication_factor,
        } => {
            check_count(partitions as usize)?;
            let factor = match usize::from(replication_factor) {
                0 => replication_factor_default(planner.open_brokers().count().max(voters)),
                factor => factor,
            };
            placement::place(image, planner, partitions as usize, factor)?
        }
        Assignment::Manual(brokers) => {
            check_count(brokers.len())?;
            let placements = placement::assign(image, &brokers)?;
            brokers.iter().for_each(|it| planner.count(it, 0));
            placements
        }
    };
    Ok(TopicToCreate {
        name,
        id,
        placements,
        configs,
    })
}

/// Returns the outcome for a request that only validates. `planned` are the earlier topics of the same
/// request.
pub(crate) fn validate_topic(
    image: &Image,
    planned: &[String],
    topic: &TopicToCreate,
) -> Result<TopicCreated, Refusal> {
    let key = names::collision_key(&topic.name);
    let mut others = image.topics.keys().chain(planned);
    if let Some(other) = others.find(|other| names::collision_key(other) == key) {
        return Err(Refusal::new(
            ResponseError::InvalidTopicException,
            format!(
                "Topic '{}' collides with existing topic '{other}'.",
                topic.name
            ),
        ));
    }
    Ok(topic.into())
}

/// Validates and places new partitions of a topic.
pub(crate) fn plan_partitions(
    image: &Image,
    planner: &mut Planner,
    new: &NewPartitions,
) -> Result<Command, Refusal> {
    let Some(topic) = image.topic_by_id(&new.topic) else {
        return Err(Refusal::new(
            ResponseError::UnknownTopicOrPartition,
            "This server does not host this topic.",
        ));
    };
    let existing = topic.partitions.len();
    let total = new.total as usize;
    if total <= existing {
        let message = if total == existing {
            format!("Topic already has {existing} partition(s).")
        } else {
            format!(
                "The topic {} currently has {existing} partition(s); {total} would not be an \
                 increase.",
                topic.name
            )
        };
        return Err(Refusal::new(ResponseError::InvalidPartitions, message));
    }
    if topic.is_internal() {
        return Err(not_writable("its partition count can't be changed"));
    }
    let added = total - existing;
    check_count(added)?;
    let factor = topic.partitions.first().map_or(1, |p| p.replicas.len());
    let placements = match &new.assigned {
        None => placement::place(image, planner, added, factor)?,
        Some(brokers) => {
            let refuse = |message: String| {
                Err(Refusal::new(
                    ResponseError::InvalidReplicaAssignment,
                    message,
                ))
            };
            if brokers.len() != added {
                return refuse(format!(
                    "the request adds {added} partition(s), but has {} replica assignment(s)",
                    brokers.len()
                ));
            }
            if brokers.iter().any(|brokers| brokers.len() != factor) {
                return refuse(format!(
                    "each new partition must have {factor} replicas, the topic's replication \
                     factor"
                ));
            }
            placement::assign(image, brokers)?
        }
    };
    Ok(Command::CreatePartitions {
        topic: topic.id,
        first: existing as u32,
        placements,
    })
}

/// Validates a move as Kafka does, with its messages.
pub(crate) fn plan_move(image: &Image, moved: RequestedMove) -> Result<PlacementChange, Refusal> {
    let RequestedMove {
        place,
        brokers,
        changes_factor,
    } = moved;
    let Some(placed) = image.placement(place) else {
        return Err(Refusal::new(
            ResponseError::UnknownTopicOrPartition,
            "This server does not host this topic-partition.",
        ));
    };
    let Some(brokers) = brokers else {
        return Ok(PlacementChange {
            place,
            replicas: None,
        });
    };
    let refuse = |why: String| {
        let message = format!("The manual partition assignment includes {why}");
        Refusal::new(ResponseError::InvalidReplicaAssignment, message)
    };
    if brokers.is_empty() {
        return Err(refuse("an empty replica list.".to_owned()));
    }
    let mut replicas: Vec<ReplicaId> = Vec::with_capacity(brokers.len().min(image.brokers.len()));
    for broker in brokers {
        let id = u32::try_from(broker);
        let id = id.map_err(|_| refuse(format!("an invalid negative broker ID: {broker}.")))?;
        let Some(known) = image.brokers.get(&id) else {
            return Err(refuse(format!(
                "broker {broker}, but no such broker is registered."
            )));
        };
        if replicas.contains(&known.replica) {
            return Err(refuse(format!("the broker {broker} more than once.")));
        }
        replicas.push(known.replica);
    }
    let factor = placed.origin().unwrap_or(&placed.replicas).len();
    if !changes_factor && replicas.len() != factor {
        return Err(Refusal::new(
            ResponseError::InvalidReplicationFactor,
            format!(
                "The replication factor is changed from {factor} to {}",
                replicas.len()
            ),
        ));
    }
    let is_new = |node: &ReplicaId| !placed.is_on(node.broker);
    if image.feature_level < ARRIVALS && replicas.iter().any(is_new) {
        return Err(Refusal::new(
            ResponseError::UnsupportedVersion,
            "Replicas can't be reassigned to other brokers until the upgrade is finalized: see \
             `drave cluster upgrade`.",
        ));
    }
    Ok(PlacementChange {
        place,
        replicas: Some(replicas),
    })
}

/// Enforces `partitions_max`. Any client can auto-create topics, so their number needs a limit.
pub(crate) fn check_total(
    existing: usize,
    added: usize,
    partitions_max: usize,
) -> Result<(), Refusal> {
    if existing + added > partitions_max {
        return Err(Refusal::new(
            ResponseError::PolicyViolation,
            format!(
                "The request would exceed the partition limit: the cluster has {existing} \
                 partitions, and partitions_max is {partitions_max}."
            ),
        ));
    }
    Ok(())
}

/// Enforces the partition limit of a topic's tenant. `planned` are the other topics of the same
/// request.
pub(crate) fn check_tenant(
    image: &Image,
    topic: &str,
    added: usize,
    planned: &[(String, usize)],
) -> Result<(), Refusal> {
    let existing = |prefix: &str| {
        let planned = planned.iter().filter(|(name, _)| name.starts_with(prefix));
        image.partitions_below(prefix) + planned.map(|(_, count)| count).sum::<usize>()
    };
    match image.roles.full_tenant(topic, added, existing) {
        None => Ok(()),
        Some((tenant, existing, most)) => Err(Refusal::new(
            ResponseError::PolicyViolation,
            format!(
                "The request would exceed the partition limit: tenant {tenant} has {existing} \
                 partitions, and its limit is {most}."
            ),
        )),
    }
}

fn check_count(partitions: usize) -> Result<(), Refusal> {
    if partitions == 0 {
        return Err(Refusal::new(
            ResponseError::InvalidPartitions,
            "Number of partitions must be larger than 0.",
        ));
    }
    if partitions > PARTITIONS_PER_COMMAND_MAX {
        return Err(Refusal::new(
            ResponseError::PolicyViolation,
            format!("At most {PARTITIONS_PER_COMMAND_MAX} partitions can be created at once."),
        ));
    }
    Ok(())
}
