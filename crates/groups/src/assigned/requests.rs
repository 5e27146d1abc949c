//! Heartbeat requests and responses of groups with broker-side assignment.

use drave_auth::authorizer::Permissions;
use kafka_protocol::ResponseError;

use super::kind::Kind;
use super::partitions::Partitions;
use super::stored::{ClassicMember, Subscription};
use super::topic_lists::TopicList;
use crate::group_type::GroupType;
use crate::streams::requests::{StreamsHeartbeat, StreamsResponse};

/// A member's ConsumerGroupHeartbeat request. A `None` field is unchanged since its last request.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    /// Identifies the member within its group.
    pub member_id: String,
    /// 0 to join, [`LEAVE`](super::LEAVE) or [`AWAY`](super::AWAY) to leave.
    pub epoch: i32,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The client's `client.rack`.
    pub rack: Option<String>,
    /// Client id from the request header.
    pub client_id: String,
    /// Host of the client's connection.
    pub client_host: String,
    /// Time that the member may take to revoke partitions.
    pub rebalance_timeout_ms: Option<i32>,
    /// Names of the subscribed topics.
    pub topics: Option<Vec<String>>,
    /// Regular expression for the subscribed topics.
    pub pattern: Option<String>,
    /// The member's permissions, which limit the topics that its pattern matches.
    pub permissions: Permissions,
    /// Name of the broker-side assignor that the member prefers.
    pub assignor: Option<String>,
    /// Partitions that the member still owns.
    pub owned: Option<Partitions>,
    /// The member uses the classic protocol.
    pub classic: Option<ClassicMember>,
    /// A classic member rejoins with its existing id. It cannot replace a static member.
    pub rejoins: bool,
    /// The client's reason in a JoinGroup or LeaveGroup request.
    pub reason: Option<String>,
    /// The type of group that the member belongs to.
    pub kind: MemberKind,
}

/// The type of group that a member joins, with the request fields specific to that type.
#[derive(Clone, Debug, Default)]
pub enum MemberKind {
    /// A member of a consumer group.
    #[default]
    Consumer,
    /// A member of a share group.
    Share,
    /// A member of a streams group.
    Streams(StreamsHeartbeat),
}

impl Heartbeat {
    /// Type of the member's group.
    pub fn group_type(&self) -> GroupType {
        match self.kind {
            MemberKind::Consumer => GroupType::Consumer,
            MemberKind::Share => GroupType::Share,
            MemberKind::Streams(_) => GroupType::Streams,
        }
    }

    /// Estimated memory of a consumer's heartbeat, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let optional = [&self.instance_id, &self.rack, &self.pattern, &self.reason];
        let texts = [&self.member_id, &self.client_id]
            .into_iter()
            .chain(optional.into_iter().flatten())
            .chain(self.topics.iter().flatten())
            .chain(self.classic.iter().flat_map(|it| &it.protocols));
        let texts: usize = texts.map(|it| size_of::<String>() + it.len()).sum();
        size_of::<Heartbeat>() + texts + self.owned.as_ref().map_or(0, Partitions::bytes)
    }

    /// Kind of the group that is created for the member.
    pub(crate) fn new_group(&self) -> Kind {
        match &self.kind {
            MemberKind::Consumer => Kind::Consumer,
            MemberKind::Share => Kind::Share,
            MemberKind::Streams(request) => {
                (request.topology.clone()).map_or(Kind::Consumer, Kind::Streams)
            }
        }
    }

    /// The request fields specific to streams groups.
    pub(crate) fn streams(&self) -> Option<&StreamsHeartbeat> {
        match &self.kind {
            MemberKind::Streams(request) => Some(request),
            MemberKind::Consumer | MemberKind::Share => None,
        }
    }

    /// Whether the member may have missed the response with its assignment. After a failed request,
    /// a consumer sends all fields, and a member of a streams group reports its tasks.
    pub(super) fn may_have_missed(&self, assigned: &Partitions) -> bool {
        if self.streams().is_some() {
            return self.owned.as_ref().is_some_and(|owned| owned != assigned);
        }
        self.rebalance_timeout_ms.is_some()
            && (self.topics.is_some() || self.pattern.is_some())
            && self.owned.is_some()
    }

    /// Whether the heartbeat reports no changes.
    pub(super) fn is_plain(&self) -> bool {
        self.epoch > 0
            && self.rack.is_none()
            && self.rebalance_timeout_ms.is_none()
            && self.topics.is_none()
            && self.pattern.is_none()
            && self.assignor.is_none()
            && self.streams().is_none_or(StreamsHeartbeat::is_plain)
    }

    /// Returns the subscription `before` with this heartbeat's changes applied.
    pub(super) fn subscription(&self, before: &Subscription) -> Subscription {
        let topics = self.topics.clone().map(TopicList::new);
        Subscription {
            topics: topics.unwrap_or_else(|| before.topics.clone()),
            pattern: (self.pattern.clone()).unwrap_or_else(|| before.pattern.clone()),
        }
    }
}

/// Response to a heartbeat.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Accepted {
    /// The id that the member must use in later requests.
    pub member_id: String,
    /// The member epoch to send in the next heartbeat.
    pub epoch: i32,
    /// `None` if the member already has its current assignment.
    pub assignment: Option<Partitions>,
    /// Set only for members of streams groups.
    pub streams: Option<StreamsResponse>,
}

/// Response with an error.
#[derive(Clone, Debug, PartialEq)]
pub struct Refused {
    /// Error code of the response.
    pub error: ResponseError,
    /// Human-readable error message.
    pub message: String,
}

impl Refused {
    /// Combines an error code with its message.
    pub fn new(error: ResponseError, message: impl Into<String>) -> Refused {
        Refused {
            error,
            message: message.into(),
        }
    }

    pub(super) fn full(of: &str) -> Refused {
        let message = format!("The group has reached its limit on {of}.");
        Refused::new(ResponseError::GroupMaxSizeReached, message)
    }
}

impl From<ResponseError> for Refused {
    fn from(error: ResponseError) -> Refused {
        Refused::new(error, "")
    }
}
