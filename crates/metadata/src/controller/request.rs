//! Requests from a broker to the controller, and their responses.
//!
//! A request is retried if its response is lost. A client's request is sent as [`Request::Once`],
//! so that it is applied once. A broker's own requests identify their incarnation or reassignment.

use std::time::Duration;

use drave_raft::{FormatError, ProposeError};
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};

use crate::controller::planning::{ConditionalMove, NewPartitions, NewTopic, RequestedMove};
use crate::peer_calls::{PeerRequest, Service};
use crate::state::command::{Command, Refusal, Reply, RequestId};
use crate::state::feature_level::FeatureLevel;

/// Timeout of one attempt, after which the controller or its successor is called again.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// Sent between brokers: never reorder the variants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Proposes a command without planning.
    Submit(Command),
    /// Places and creates topics.
    CreateTopics {
        topics: Vec<NewTopic>,
        validate_only: bool,
    },
    /// Places and creates partitions of an existing topic.
    CreatePartitions {
        partitions: NewPartitions,
        validate_only: bool,
    },
    /// Returns an index that covers everything committed before the request.
    CatchUp,
    ChangeMembers(MemberChange),
    RaiseFeatureLevel {
        level: FeatureLevel,
        validate_only: bool,
    },
    /// Reassigns replicas without premises. Only 0.7.0 sends this, during a rolling upgrade.
    MoveReplicas(Vec<RequestedMove>),
    /// Reassigns all replicas of a broker.
    Drain {
        broker: u32,
    },
    /// One attempt of a request that must be applied at most once.
    Once {
        id: RequestId,
        /// An earlier attempt may have been applied, or may still arrive.
        is_retry: bool,
        request: Box<Request>,
    },
    /// Reassigns replicas whose premises still hold.
    MoveReplicasIf(Vec<ConditionalMove>),
}

impl PeerRequest for Request {
    type Response = Response;
    const SERVICE: Service = Service::Metadata;

    fn refuse(error: Option<FormatError>) -> Response {
        let Some(error) = error else {
            return Response::NotLeader;
        };
        Response::refused(ResponseError::InvalidRequest, error.to_string())
    }
}

impl Request {
    /// Whether a client waits for the change. Every broker must then apply the change, because the
    /// client may send its next request to any of them.
    pub(crate) fn is_from_client(&self) -> bool {
        match self {
            Request::Submit(command) => matches!(
                command,
                Command::DeleteTopicOnce { .. }
                    // Only a broker that shuts down sends this command.
                    | Command::FenceBroker { .. }
                    | Command::AlterConfigs { .. }
                    | Command::IfConfigs { .. }
                    | Command::Mirror { .. }
                    | Command::CreateToken(_)
                    | Command::SetTokenExpiry { .. }
            ),
            Request::CreateTopics { validate_only, .. }
            | Request::CreatePartitions { validate_only, .. }
            | Request::RaiseFeatureLevel { validate_only, .. } => !validate_only,
            Request::ChangeMembers(_)
            | Request::MoveReplicas(_)
            | Request::MoveReplicasIf(_)
            | Request::Drain { .. } => true,
            Request::CatchUp | Request::Once { .. } => false,
        }
    }

    /// Whether applying the request again could undo a later change.
    pub(crate) fn needs_id(&self) -> bool {
        self.is_from_client()
            || matches!(
                self,
                Request::Submit(Command::AlterAcls { .. } | Command::Remote(_))
            )
    }
}

/// Sent between brokers: never reorder the variants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Response {
    /// `index` is the log index of the proposal, or 0 if nothing was proposed.
    Reply { index: u64, reply: Reply },
    /// Nothing was changed; another broker leads.
    NotLeader,
    /// The change may have been made.
    Unknown,
}

impl Response {
    /// The response to a request for which nothing was proposed.
    pub(crate) fn unproposed(reply: Reply) -> Response {
        Response::Reply { index: 0, reply }
    }

    pub(crate) fn refused(error: ResponseError, message: impl Into<String>) -> Response {
        Response::unproposed(Reply::Refused(Refusal::new(error, message)))
    }
}

impl From<ProposeError> for Response {
    fn from(error: ProposeError) -> Response {
        match error {
            ProposeError::NotLeader { .. } => Response::NotLeader,
            // If this replica is closing, the next leader may still commit the proposed entry.
            ProposeError::Unknown
            | ProposeError::Closed
            | ProposeError::TooLarge
            | ProposeError::LacksVoters => Response::Unknown,
        }
    }
}

/// A change by an operator. Sent between brokers: never reorder the variants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Makes a live broker a voter.
    AddVoter {
        /// Id of the broker to promote.
        broker: u32,
        /// If set, the broker must be on this directory.
        directory: Option<u128>,
    },
    /// Makes a voter a learner.
    RemoveVoter {
        /// Id of the broker to demote.
        broker: u32,
        /// If set, the broker must be on this directory.
        directory: Option<u128>,
    },
    /// Removes a dead broker from the cluster.
    ForgetBroker {
        /// Id of the broker to remove.
        broker: u32,
    },
}

impl MemberChange {
    /// Whether the refusal means that the change has already been made.
    pub fn is_done(&self, refusal: &Refusal) -> bool {
        let done = match self {
            MemberChange::AddVoter { .. } => ResponseError::DuplicateVoter,
            MemberChange::RemoveVoter { .. } => ResponseError::VoterNotFound,
            MemberChange::ForgetBroker { .. } => ResponseError::BrokerIdNotRegistered,
        };
        refusal.code == done.code()
    }
}
