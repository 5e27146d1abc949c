//! The commands of a coordinator, and their encoding in its log.
//!
//! Tags and layouts are persisted. A payload is a [`codec`] record: fields are never moved or
//! reused, and a changed record gets a new version.

use bytes::Bytes;
use drave_raft::{Command, FormatError, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::assigned::kind::Kind;
use super::assigned::stored::Changes;
use super::assigned::stored_details::Details;
use super::assigned::stored_streams::StreamsPart;
use super::transactions::record::TransactionRecord;

/// Version of all payloads.
const VERSION: u8 = 1;

/// The tags of the commands. Persisted: never reuse a number.
mod tag {
    pub(super) const COMMIT_OFFSETS: u8 = 16;
    pub(super) const STORE_GROUP: u8 = 17;
    pub(super) const DELETE_GROUP: u8 = 18;
    pub(super) const DELETE_OFFSETS: u8 = 19;
    pub(super) const EXPIRE_OFFSETS: u8 = 20;
    pub(super) const DROP_TOPICS: u8 = 21;
    pub(super) const STORE_TRANSACTION: u8 = 22;
    pub(super) const COMMIT_PENDING_OFFSETS: u8 = 23;
    pub(super) const END_PENDING_OFFSETS: u8 = 24;
    pub(super) const CHANGE_MEMBERS: u8 = 25;
    pub(super) const CHANGE_SHARE_MEMBERS: u8 = 26;
    pub(super) const CHANGE_STREAMS_MEMBERS: u8 = 27;
    pub(super) const EXPIRE_UNSUBSCRIBED: u8 = 28;
    pub(super) const CHANGE_MEMBERS_WITH_DETAILS: u8 = 29;
    pub(super) const REPLACE_GROUP: u8 = 30;
    pub(super) const COMMIT_WITH_OPTIONS: u8 = 31;
    pub(super) const COMMIT_NAMED_OFFSETS: u8 = 40;
    pub(super) const END_NAMED_OFFSETS: u8 = 41;
    pub(super) const COMMIT_LATE: u8 = 42;
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum GroupCommand {
    /// Stores offsets that a group has committed.
    CommitOffsets(CommitOffsets),
    /// Stores a group after a rebalance, or after its last member has left.
    StoreGroup(StoreGroup),
    /// Deletes a group without members, and its offsets.
    DeleteGroup(DeleteGroup),
    /// Deletes a group's offsets of some partitions.
    DeleteOffsets(DeleteOffsets),
    /// Deletes expired offsets of groups without members.
    ExpireOffsets(ExpireOffsets),
    /// Deletes all groups' offsets of deleted topics.
    DropTopics(DropTopics),
    /// Stores offsets that a group has committed in a transaction.
    CommitPendingOffsets(CommitPendingOffsets),
    /// Commits or drops pending offsets when their transaction ends.
    EndPendingOffsets(EndPendingOffsets),
    /// Stores the state of a transactional id.
    StoreTransaction(StoreTransaction),
    /// Stores member changes of a group.
    ChangeMembers(ChangeMembers),
    /// Deletes expired offsets of topics that no member of their group subscribes to.
    ExpireUnsubscribed(ExpireUnsubscribed),
    /// Replaces an older record of any protocol with a classic group.
    ReplaceGroup(StoreGroup),
    /// Stores offsets that a group has committed.
    CommitWithOptions(CommitOffsets, CommitOptions),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CommitOptions {
    /// The offsets expire at this age, instead of after `offsets.retention.minutes`.
    pub retention_ms: Option<i64>,
    /// Skips the partitions that have a committed offset, and leaves pending offsets in place.
    pub keeps_existing: bool,
    /// Skips the partitions that were reset during a pause, and leaves pending offsets in place.
    /// Only versions 0.6 and 0.7 wrote this option.
    #[serde(skip)]
    pub is_late: bool,
}

/// The offsets that one request commits for a group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CommitOffsets {
    /// Group id.
    pub group: String,
    /// The state machine refuses the commit if this is non-negative and below the stored
    /// generation. Only earlier releases wrote non-negative values.
    pub generation: i32,
    /// The offsets, by topic.
    pub topics: Vec<TopicCommit>,
}

impl CommitOffsets {
    /// The `generation` of a commit that the leader validated in log order, so it needs no check.
    pub(crate) const CHECKED: i32 = -1;
}

/// The offsets to commit for one topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TopicCommit {
    /// Topic id. A recreated topic has a new id.
    pub id: Uuid,
    /// Name of the topic at the time of the commit.
    pub name: String,
    /// Metadata index at which the topic existed. An older image that lacks the topic does not
    /// prove that it was deleted.
    pub metadata_index: u64,
    /// The offsets, by partition.
    pub partitions: Vec<PartitionCommit>,
}

/// The offset to commit for one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PartitionCommit {
    /// Partition index within the topic.
    pub partition: i32,
    /// Offset of the next record to read.
    pub offset: i64,
    /// Leader epoch of the last record read; -1 if unknown.
    pub leader_epoch: i32,
    /// The client's commit metadata.
    pub metadata: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoreGroup {
    pub group: String,
    pub record: GroupRecord,
}

/// A group's state after its last rebalance, from which a new leader resumes. Joins in progress are
/// not stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupRecord {
    /// Increases with every record of the group, so that an older record never replaces a newer
    /// one.
    pub revision: u64,
    /// Increases with every completed rebalance.
    pub generation: i32,
    /// `consumer` for consumers.
    pub protocol_type: String,
    /// Chosen assignment protocol; `None` without members.
    pub protocol: Option<String>,
    /// The leader's member id; `None` without members, and after a downgrade until the next
    /// rebalance.
    pub leader: Option<String>,
    /// The members of this generation.
    pub members: Vec<MemberRecord>,
}

/// The stored state of a member of a classic group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// Member id, unique within the group.
    pub id: String,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// Client id from the member's requests.
    pub client_id: String,
    /// Host of the member's connection.
    pub client_host: String,
    /// Time without heartbeat after which the member is removed.
    pub session_timeout_ms: i32,
    /// Time that the member may take to rejoin in a rebalance.
    pub rebalance_timeout_ms: i32,
    /// Supported protocols with their metadata, preferred first.
    pub protocols: Vec<(String, Bytes)>,
    /// The member's assignment, as encoded by the group leader.
    pub assignment: Bytes,
}

impl MemberRecord {
    /// Total size of the client-supplied variable-length fields, in bytes.
    pub fn bytes(&self) -> usize {
        let protocols = self.protocols.iter();
        self.id.len()
            + self.instance_id.as_ref().map_or(0, String::len)
            + self.client_id.len()
            + protocols
                .map(|(name, metadata)| name.len() + metadata.len())
                .sum::<usize>()
            + self.assignment.len()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct DeleteGroup {
    pub group: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct DeleteOffsets {
    pub group: String,
    /// Topic ids and partitions.
    pub topics: Vec<(Uuid, Vec<i32>)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ExpireOffsets {
    /// Offsets expire at this age, relative to the command's timestamp.
    pub retention_ms: i64,
    /// Groups in which the leader has found expired offsets.
    pub groups: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ExpireUnsubscribed {
    /// Offsets expire at this age, relative to the command's timestamp.
    pub retention_ms: i64,
    pub groups: Vec<Unsubscribed>,
}

/// A group's topics that have expired offsets and that no member subscribes to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Unsubscribed {
    pub group: String,
    /// Revision of the members whose subscriptions the leader has checked.
    pub revision: u64,
    pub topics: Vec<Uuid>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct DropTopics {
    pub topics: Vec<Uuid>,
}

/// Offsets committed in a transaction. They take effect when the transaction commits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CommitPendingOffsets {
    /// The producer that owns the transaction.
    pub producer_id: i64,
    /// The producer's epoch in the transaction.
    pub producer_epoch: i16,
    /// The revision at which the transaction was verified. `None` below feature level 11.
    #[serde(skip)]
    pub revision: Option<u64>,
    /// The group and its offsets.
    pub commit: CommitOffsets,
}

/// Commits or discards the pending offsets of a transaction in one group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EndPendingOffsets {
    /// Group id.
    pub group: String,
    /// The producer whose transaction has ended.
    pub producer_id: i64,
    /// The transaction's producer epoch. Offsets with a higher epoch belong to a later transaction.
    pub producer_epoch: i16,
    /// The revision at which the outcome was decided. `None` below feature level 11.
    #[serde(skip)]
    pub revision: Option<u64>,
    /// Whether the transaction was committed, rather than aborted.
    pub committed: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoreTransaction {
    pub transactional_id: String,
    pub record: TransactionRecord,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ChangeMembers {
    pub group: String,
    pub changes: Changes,
}

impl ChangeMembers {
    fn encode_with_details(&mut self) -> Bytes {
        let is_share = self.changes.kind == Some(Kind::Share);
        let streams = StreamsPart::of_changes(&self.changes).unwrap_or_default();
        let details = Details::take_from_changes(&mut self.changes);
        encode(&(self, is_share, streams, details))
    }

    fn decode_with_details(payload: &[u8]) -> Result<ChangeMembers, FormatError> {
        let (mut record, is_share, streams, details): (ChangeMembers, bool, StreamsPart, Details) =
            decode(payload)?;
        streams.add_to_changes(&mut record.changes);
        details.add_to_changes(&mut record.changes)?;
        if is_share {
            record.changes.kind = Some(Kind::Share);
        }
        Ok(record)
    }
}

impl GroupCommand {
    /// The id of the command's group. A command without one never adds members or offsets.
    pub(crate) fn group(&self) -> Option<&str> {
        match self {
            Self::CommitOffsets(it) | Self::CommitWithOptions(it, _) => Some(&it.group),
            Self::StoreGroup(it) | Self::ReplaceGroup(it) => Some(&it.group),
            Self::ChangeMembers(it) => Some(&it.group),
            Self::CommitPendingOffsets(it) => Some(&it.commit.group),
            Self::EndPendingOffsets(it) => Some(&it.group),
            Self::DeleteGroup(it) => Some(&it.group),
            Self::DeleteOffsets(it) => Some(&it.group),
            Self::ExpireOffsets(_)
            | Self::ExpireUnsubscribed(_)
            | Self::DropTopics(_)
            | Self::StoreTransaction(_) => None,
        }
    }
}

impl Command for GroupCommand {
    fn encode(mut self) -> (u8, Bytes) {
        match &mut self {
            GroupCommand::CommitOffsets(record) => (tag::COMMIT_OFFSETS, encode(record)),
            GroupCommand::StoreGroup(record) => (tag::STORE_GROUP, encode(record)),
            GroupCommand::ReplaceGroup(record) => (tag::REPLACE_GROUP, encode(record)),
            GroupCommand::CommitWithOptions(record, options) => {
                (tag::COMMIT_WITH_OPTIONS, encode(&(record, options)))
            }
            GroupCommand::DeleteGroup(record) => (tag::DELETE_GROUP, encode(record)),
            GroupCommand::DeleteOffsets(record) => (tag::DELETE_OFFSETS, encode(record)),
            GroupCommand::ExpireOffsets(record) => (tag::EXPIRE_OFFSETS, encode(record)),
            GroupCommand::ExpireUnsubscribed(record) => (tag::EXPIRE_UNSUBSCRIBED, encode(record)),
            GroupCommand::DropTopics(record) => (tag::DROP_TOPICS, encode(record)),
            GroupCommand::CommitPendingOffsets(record) => match record.revision {
                None => (tag::COMMIT_PENDING_OFFSETS, encode(record)),
                Some(revision) => (tag::COMMIT_NAMED_OFFSETS, encode(&(record, revision))),
            },
            GroupCommand::EndPendingOffsets(record) => match record.revision {
                None => (tag::END_PENDING_OFFSETS, encode(record)),
                Some(revision) => (tag::END_NAMED_OFFSETS, encode(&(record, revision))),
            },
            GroupCommand::StoreTransaction(record) => (tag::STORE_TRANSACTION, encode(record)),
            GroupCommand::ChangeMembers(record) => (
                tag::CHANGE_MEMBERS_WITH_DETAILS,
                record.encode_with_details(),
            ),
        }
    }

    fn decode(tag: u8, payload: &Bytes) -> Result<GroupCommand, FormatError> {
        Ok(match tag {
            tag::COMMIT_OFFSETS => GroupCommand::CommitOffsets(decode(payload)?),
            tag::STORE_GROUP => GroupCommand::StoreGroup(decode(payload)?),
            tag::DELETE_GROUP => GroupCommand::DeleteGroup(decode(payload)?),
            tag::DELETE_OFFSETS => GroupCommand::DeleteOffsets(decode(payload)?),
            tag::EXPIRE_OFFSETS => GroupCommand::ExpireOffsets(decode(payload)?),
            tag::EXPIRE_UNSUBSCRIBED => GroupCommand::ExpireUnsubscribed(decode(payload)?),
            tag::DROP_TOPICS => GroupCommand::DropTopics(decode(payload)?),
            tag::COMMIT_PENDING_OFFSETS => GroupCommand::CommitPendingOffsets(decode(payload)?),
            tag::END_PENDING_OFFSETS => GroupCommand::EndPendingOffsets(decode(payload)?),
            tag::COMMIT_NAMED_OFFSETS => {
                let (mut record, revision): (CommitPendingOffsets, u64) = decode(payload)?;
                record.revision = Some(revision);
                GroupCommand::CommitPendingOffsets(record)
            }
            tag::END_NAMED_OFFSETS => {
                let (mut record, revision): (EndPendingOffsets, u64) = decode(payload)?;
                record.revision = Some(revision);
                GroupCommand::EndPendingOffsets(record)
            }
            tag::STORE_TRANSACTION => GroupCommand::StoreTransaction(decode(payload)?),
            tag::CHANGE_MEMBERS => GroupCommand::ChangeMembers(decode(payload)?),
            tag::CHANGE_SHARE_MEMBERS => {
                let mut record: ChangeMembers = decode(payload)?;
                record.changes.kind = Some(Kind::Share);
                GroupCommand::ChangeMembers(record)
            }
            tag::CHANGE_STREAMS_MEMBERS => {
                let (mut record, streams): (ChangeMembers, StreamsPart) = decode(payload)?;
                streams.add_to_changes(&mut record.changes);
                GroupCommand::ChangeMembers(record)
            }
            tag::CHANGE_MEMBERS_WITH_DETAILS => {
                GroupCommand::ChangeMembers(ChangeMembers::decode_with_details(payload)?)
            }
            tag::REPLACE_GROUP => GroupCommand::ReplaceGroup(decode(payload)?),
            tag::COMMIT_WITH_OPTIONS => {
                let (record, options) = decode(payload)?;
                GroupCommand::CommitWithOptions(record, options)
            }
            tag::COMMIT_LATE => {
                let (record, mut options): (CommitOffsets, CommitOptions) = decode(payload)?;
                options.is_late = true;
                GroupCommand::CommitWithOptions(record, options)
            }
            tag => return Err(FormatError::Tag(tag)),
        })
    }
}

fn encode<T: Serialize>(record: &T) -> Bytes {
    codec::encode(VERSION, record)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FormatError> {
    codec::decode(VERSION, bytes)
}

#[cfg(test)]
mod tests;
