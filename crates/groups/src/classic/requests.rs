//! Requests of members of a classic group, and the responses.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::ResponseError;

use crate::membership::Identity;

/// JoinGroup request.
#[derive(Clone, Debug, Default)]
pub struct Join {
    /// The member that joins.
    pub identity: Identity,
    /// Id for a new member.
    pub fresh_id: String,
    /// Client id from the request header.
    pub client_id: String,
    /// Host of the client's connection.
    pub client_host: String,
    /// Time without heartbeat after which the member is removed.
    pub session_timeout_ms: i32,
    /// Time that the member may take to rejoin in a rebalance.
    pub rebalance_timeout_ms: i32,
    /// `consumer` for consumers.
    pub protocol_type: String,
    /// Supported protocols with their metadata, preferred first.
    pub protocols: Vec<(String, Bytes)>,
    /// The client supports MEMBER_ID_REQUIRED (JoinGroup 4).
    pub supports_member_id_required: bool,
    /// The client supports `skip_assignment` (JoinGroup 9).
    pub supports_skip_assignment: bool,
    /// The client's reason for joining (JoinGroup 8).
    pub reason: Option<String>,
}

impl Join {
    /// Total size of the client-supplied variable-length fields, in bytes.
    pub fn bytes(&self) -> usize {
        let protocols = self.protocols.iter();
        self.fresh_id.len()
            + self.identity.instance_id.as_ref().map_or(0, String::len)
            + self.client_id.len()
            + protocols
                .map(|(name, metadata)| name.len() + metadata.len())
                .sum::<usize>()
    }
}

/// JoinGroup response.
#[derive(Clone, Debug, PartialEq)]
pub struct Joined {
    /// The generation that the member has joined.
    pub generation: i32,
    /// `consumer` for consumers.
    pub protocol_type: String,
    /// The assignment protocol chosen for this generation.
    pub protocol: String,
    /// Member id of the group leader.
    pub leader: String,
    /// Id of the member that receives this response.
    pub member_id: String,
    /// The leader must not make new assignments.
    pub skip_assignment: bool,
    /// All members in the leader's response; otherwise empty.
    pub members: Vec<JoinedMember>,
}

/// A member in the leader's response.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinedMember {
    /// The id under which the leader returns this member's assignment.
    pub member_id: String,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The member's metadata for the chosen protocol.
    pub metadata: Bytes,
}

/// JoinGroup response with an error.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinRefused {
    /// Error code of the response.
    pub error: ResponseError,
    /// The new id with MEMBER_ID_REQUIRED; otherwise the id from the request, or empty.
    pub member_id: String,
}

impl From<ResponseError> for JoinRefused {
    fn from(error: ResponseError) -> JoinRefused {
        JoinRefused {
            error,
            member_id: String::new(),
        }
    }
}

/// A member in a LeaveGroup request.
#[derive(Clone, Debug)]
pub struct Leave {
    /// An admin client may identify a static member by its instance id alone.
    pub identity: Identity,
    /// The client's reason for leaving (LeaveGroup 5).
    pub reason: Option<String>,
}

/// SyncGroup request.
#[derive(Clone, Debug, Default)]
pub struct Sync {
    /// The member that requests its assignment.
    pub identity: Identity,
    /// The generation from the member's JoinGroup response.
    pub generation: i32,
    /// The protocol type that the member expects, if it sent one.
    pub protocol_type: Option<String>,
    /// The assignment protocol that the member expects, if it sent one.
    pub protocol: Option<String>,
    /// Assignments by member id, from the leader only.
    pub assignments: BTreeMap<String, Bytes>,
}

/// SyncGroup response.
#[derive(Clone, Debug, PartialEq)]
pub struct Synced {
    /// `consumer` for consumers.
    pub protocol_type: String,
    /// The assignment protocol chosen for this generation.
    pub protocol: String,
    /// The member's assignment, as encoded by the group leader.
    pub assignment: Bytes,
}

/// Response to a request that may wait.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// Response to JoinGroup.
    Join(Result<Joined, JoinRefused>),
    /// Response to SyncGroup.
    Sync(Result<Synced, ResponseError>),
}
