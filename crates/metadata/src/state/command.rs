//! The commands and replies of the metadata group, and their encoding in the log and between
//! brokers.
//!
//! They are persisted as [`codec`] records. An enum variant is encoded as its position, so the
//! order of variants is part of the format: add variants at the end, and never reorder or remove
//! one. The golden bytes in the tests check this.

use std::collections::BTreeMap;

use bytes::Bytes;
use drave_raft::{FormatError, ReplicaId, codec};
use kafka_protocol::ResponseError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::state::acls::Acl;
use crate::state::feature_level::FeatureLevel;
use crate::state::image::Expected;
use crate::state::image::{BrokerRegistration, Endpoint, Place, PlacementChange};
use crate::state::mirror_changes::{MirrorChange, MirrorError};
use crate::state::remote::RemoteChange;
use crate::state::tokens::{Secret, Token};

/// Version of the format. Any other version is rejected.
const FORMAT: u8 = 1;
/// Tag of the metadata group's commands in its log.
const COMMAND_TAG: u8 = 16;
/// Producer ids in the block that a broker allocates at a time.
pub(crate) const PRODUCER_ID_BLOCK: u32 = 1_000;

/// A change to the metadata. The proposer has chosen ids and placement, and has validated configs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Sets the cluster id, once.
    FormCluster {
        /// The id of the new cluster.
        cluster_id: Uuid,
    },
    /// Registers a broker that has started, unfenced.
    RegisterBroker(BrokerRegistration),
    /// Marks a broker as dead.
    FenceBroker {
        /// Broker id.
        broker: u32,
        /// Identifies the dead process. The command is refused if the broker has registered with
        /// another incarnation.
        incarnation: u64,
    },
    /// Marks a broker as alive again.
    UnfenceBroker {
        /// Broker id.
        broker: u32,
        /// Identifies the process. The command is refused if the broker has registered with another
        /// incarnation.
        incarnation: u64,
    },
    /// Creates topics. Each topic is accepted or rejected independently.
    CreateTopics(Vec<TopicToCreate>),
    /// Deletes a topic and its partitions' groups.
    DeleteTopic {
        /// Topic id.
        id: Uuid,
    },
    /// Adds partitions at the end of a topic.
    CreatePartitions {
        /// Topic id.
        topic: Uuid,
        /// Index of the first new partition: the partition count that the proposer saw.
        first: u32,
        /// Replicas of each new partition, preferred leader first.
        placements: Vec<Vec<ReplicaId>>,
    },
    /// Sets and removes configs.
    AlterConfigs {
        /// The owner of the configs.
        resource: ConfigResource,
        /// New value of each key; `None` resets it to the default.
        changes: Vec<(String, Option<String>)>,
        /// Resets all keys that are not in `changes`.
        replace_all: bool,
    },
    /// Allocates a block of producer ids.
    AllocateProducerIds {
        /// Number of ids in the block.
        count: u32,
    },
    /// Places the coordinator groups, once.
    CreateCoordinators {
        /// Replicas of each group, preferred leader first.
        replicas: Vec<Vec<ReplicaId>>,
    },
    /// Removes a fenced broker without replicas from the cluster.
    ForgetBroker {
        /// Broker id.
        broker: u32,
        /// Identifies the dead process. The command is refused if the broker has registered with
        /// another incarnation.
        incarnation: u64,
    },
    /// Like `DeleteTopic`, but succeeds again if the same request is repeated.
    DeleteTopicOnce {
        /// Topic id.
        id: Uuid,
        /// Random id of the request.
        request: Uuid,
    },
    /// Raises the feature level. Every broker must support the new level.
    RaiseFeatureLevel(FeatureLevel),
    /// Starts or cancels reassignments. Each change is accepted or rejected independently. From
    /// feature level 5 on.
    MoveReplicas(Vec<PlacementChange>),
    /// Completes a reassignment: the group's members match its placement. From feature level 5 on.
    EndMove {
        /// The partition or coordinator that was reassigned.
        place: Place,
        /// See `Move::since` of the image.
        since: u64,
    },
    /// Adds and removes ACLs. From feature level 7 on.
    AlterAcls {
        /// ACLs to create. Existing ACLs are ignored.
        add: Vec<Acl>,
        /// ACLs to delete. Nonexistent ACLs are ignored.
        remove: Vec<Acl>,
    },
    /// Like `RegisterBroker`, but with the listeners for clients. From feature level 7 on.
    RegisterListeners(BrokerRegistration, Vec<Endpoint>),
    /// Creates a delegation token. From feature level 7 on.
    CreateToken(Token),
    /// Renews or expires a delegation token. From feature level 7 on.
    SetTokenExpiry {
        /// Token id.
        id: String,
        /// The new expiry time in ms since the Unix epoch; `None` removes the token immediately.
        expires_at_ms: Option<i64>,
    },
    /// Removes expired delegation tokens. From feature level 7 on.
    RemoveExpiredTokens {
        /// The proposer's time in ms since the Unix epoch, so that all replicas remove the same
        /// tokens.
        now_ms: i64,
    },
    /// Sets the cluster's secret, once. From feature level 7 on.
    SetSecret(Secret),
    /// Creates, changes or deletes a mirror. From feature level 9 on.
    Mirror {
        /// The name of the mirror.
        name: String,
        /// The mirror's id, so that a late command cannot change a newer mirror with the same name.
        id: Uuid,
        /// The change.
        change: Box<MirrorChange>,
    },
    /// Changes the state of remote storage. From feature level 10 on.
    Remote(Box<RemoteChange>),
    /// Applies a command unless its request has a recorded reply. From feature level 11 on.
    Once(RequestId, Box<Command>),
    /// Changes nothing, and returns this reply for [`Command::Once`] to record. From feature level
    /// 11 on.
    Answer(Reply),
    /// Applies a command if a resource has the expected configs. From feature level 11 on.
    IfConfigs {
        /// The resource whose configs the proposer has read.
        resource: ConfigResource,
        /// The expected values of all of the resource's dynamic configs.
        expected: BTreeMap<String, String>,
        /// The command to apply.
        command: Box<Command>,
    },
    /// Applies a command and completes its reply with [`Reply::merge`]. From feature level 11 on.
    Planned(Vec<Planned>, Box<Command>),
    /// Sets a random [`crate::schemas_state::history`]. From feature level 12 on.
    SetSchemaHistory(Uuid),
    /// Like `MoveReplicas`, but rejects each change whose premises no longer hold. From feature
    /// level 13 on.
    MoveReplicasIf(Vec<(PlacementChange, Option<Expected>)>),
}

/// Identifies all attempts of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestId {
    /// Random id of the request.
    pub(crate) id: Uuid,
    /// A log index that was already committed when the earliest unresolved attempt was sent.
    pub(crate) sent_after: u64,
}

/// The outcome of planning one topic or reassignment; `Ok(None)` if it is known only after apply.
pub type Planned = Result<Option<TopicCreated>, Refusal>;

impl Reply {
    /// Merges the planning outcomes with this reply, to give one outcome for each requested item.
    pub(crate) fn merge(self, planned: Vec<Planned>) -> Reply {
        fn merge<T>(
            applied: Vec<Result<T, Refusal>>,
            planned: Vec<Planned>,
            convert: fn(TopicCreated) -> T,
        ) -> Vec<Result<T, Refusal>> {
            let mut applied = applied.into_iter();
            let decided = planned
                .into_iter()
                .map(|it| it.transpose().map(|it| it.map(convert)));
            decided
                .filter_map(|it| it.or_else(|| applied.next()))
                .collect()
        }
        match self {
            Reply::Topics(applied) => Reply::Topics(merge(applied, planned, |it| it)),
            Reply::Moves(applied) => Reply::Moves(merge(applied, planned, drop)),
            other => other,
        }
    }

    /// The number of results in the reply, at least 1.
    pub(crate) fn outcomes(&self) -> usize {
        match self {
            Reply::Topics(outcomes) => outcomes.len().max(1),
            Reply::Moves(outcomes) => outcomes.len().max(1),
            _ => 1,
        }
    }
}

/// A topic with its placement and validated configs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TopicToCreate {
    /// Topic name.
    pub name: String,
    /// Random id. A command with the id of an existing topic is a retry of its creation.
    pub id: Uuid,
    /// Replicas of each partition, preferred leader first.
    pub placements: Vec<Vec<ReplicaId>>,
    /// Config overrides as names and values.
    pub configs: Vec<(String, String)>,
}

/// Owner of dynamic configs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigResource {
    /// Topic id.
    Topic(Uuid),
    /// Broker id as text; empty for the default of all brokers.
    Broker(String),
    /// Id of a consumer group. From feature level 4 on.
    Group(String),
    /// Name of a role. From feature level 7 on.
    Role(String),
}

/// Reply to a command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// The command took effect, or had already taken effect.
    Done,
    /// The command was rejected, and changed no state.
    Refused(Refusal),
    /// One outcome for each topic of `CreateTopics`.
    Topics(Vec<Result<TopicCreated, Refusal>>),
    /// A block of consecutive producer ids.
    ProducerIds {
        /// The lowest id in the block.
        first: i64,
        /// Number of ids in the block.
        count: u32,
    },
    /// One outcome for each change of `MoveReplicas`.
    Moves(Vec<Result<(), Refusal>>),
}

/// A topic that was created, or would have been by a request that only validates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicCreated {
    /// Topic id.
    pub id: Uuid,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of replicas of the first partition.
    pub replication_factor: u16,
}

impl From<&TopicToCreate> for TopicCreated {
    fn from(topic: &TopicToCreate) -> TopicCreated {
        TopicCreated {
            id: topic.id,
            partitions: topic.placements.len() as u32,
            replication_factor: topic.placements.first().map_or(0, |it| it.len() as u16),
        }
    }
}

/// Error for the client whose change was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// Kafka's error code.
    pub code: i16,
    /// A one-sentence error message.
    pub message: String,
}

impl Refusal {
    /// The refusal of [`Command::IfConfigs`]. Clients retry this error.
    pub fn conflict() -> Self {
        Self::new(
            ResponseError::RequestTimedOut,
            "another request has changed the configs concurrently",
        )
    }

    /// Creates a refusal from Kafka's error and one sentence.
    pub fn new(error: ResponseError, message: impl Into<String>) -> Self {
        Self {
            code: error.code(),
            message: message.into(),
        }
    }

    /// The refusal of a topic whose name collides with that of the `existing` topic.
    pub(crate) fn collision(name: &str, existing: &str) -> Self {
        let message = format!("Topic '{name}' collides with existing topic '{existing}'.");
        Self::new(ResponseError::InvalidTopicException, message)
    }

    /// Returns the refusal for a reply of the wrong type, from a controller on another version.
    pub fn unexpected(reply: &Reply) -> Self {
        Self::new(
            ResponseError::UnknownServerError,
            format!("unexpected response from the controller: {reply:?}"),
        )
    }
}

impl From<MirrorError> for Refusal {
    fn from(error: MirrorError) -> Refusal {
        Refusal::new(error.error(), error.to_string())
    }
}

impl drave_raft::Command for Command {
    fn encode(self) -> (u8, Bytes) {
        (COMMAND_TAG, encode(&self))
    }

    fn decode(tag: u8, payload: &Bytes) -> Result<Command, FormatError> {
        match tag {
            COMMAND_TAG => decode(payload),
            tag => Err(FormatError::Tag(tag)),
        }
    }
}

/// Encodes a type of this module, or a request or response between brokers.
pub(crate) fn encode<T: Serialize>(value: &T) -> Bytes {
    codec::encode(FORMAT, value)
}

/// Decodes the output of [`encode`]; refuses trailing bytes.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FormatError> {
    codec::decode(FORMAT, bytes)
}

#[cfg(test)]
mod tests;
