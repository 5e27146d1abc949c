//! Converts log entries and memberships between openraft's types and the store's formats.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use drave_primitives::CollectTree;
use drave_storage::Entry;
use openraft::entry::RaftEntry;
use openraft::impls::{EmptyNode, leader_id_std};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, LogId, Membership};
use serde::{Deserialize, Serialize};

use crate::codec::{self, FormatError};
use crate::flow::window::Credit;
use crate::machine::state_machine::{Applied, COMMAND_TAG_MIN};
pub(crate) use crate::openraft::membership::GroupMembership;
use crate::types::{RawCommand, ReplicaId};

/// The leader id in a vote: term and replica.
pub(crate) type LeaderId = leader_id_std::LeaderId<u64, ReplicaId>;
/// The leader id in a log id: only the term.
pub(crate) type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;

/// Tag of a new leader's first entry. Persisted: never reuse.
pub(crate) const TAG_BLANK: u8 = 0;
/// Tag of a membership change. Persisted: never reuse.
pub(crate) const TAG_MEMBERSHIP: u8 = 1;

/// Index and term of an entry.
pub(crate) type EntryId = LogId<CommittedLeaderId>;

pub(crate) fn entry_id(term: u64, index: u64) -> EntryId {
    EntryId::new(CommittedLeaderId::new(term), index)
}

/// An entry as it is stored and sent, with its term in the form that openraft borrows.
#[derive(Clone, Debug)]
pub(crate) struct LogEntry {
    leader: CommittedLeaderId,
    stored: Entry,
    /// See [`RawCommand::credit`].
    credit: Option<Arc<Credit>>,
}

impl LogEntry {
    pub(crate) fn blank(id: EntryId) -> LogEntry {
        LogEntry::new(id, EntryPayload::Blank)
    }

    /// The command; `None` for an internal Raft entry.
    pub(crate) fn command(&self) -> Option<RawCommand> {
        (self.stored.tag >= COMMAND_TAG_MIN).then(|| RawCommand {
            tag: self.stored.tag,
            stamp: self.stored.stamp,
            payload: self.stored.payload.clone(),
            credit: None,
        })
    }

    /// Index, term, and time of the proposal.
    pub(crate) fn applied(&self) -> Applied {
        Applied {
            index: self.stored.index,
            term: self.stored.term,
            stamp: self.stored.stamp,
        }
    }

    /// Returns the entry's size as counted against byte limits.
    pub(crate) fn weight(&self) -> usize {
        self.stored.weight()
    }

    pub(crate) fn take_credit(&mut self) -> Option<Credit> {
        self.credit.take().and_then(Arc::into_inner)
    }

    pub(crate) fn into_stored(self) -> Entry {
        self.stored
    }

    pub(crate) fn stored(&self) -> &Entry {
        &self.stored
    }
}

impl From<Entry> for LogEntry {
    fn from(stored: Entry) -> Self {
        LogEntry {
            leader: CommittedLeaderId::new(stored.term),
            stored,
            credit: None,
        }
    }
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}-{} tag {} {} bytes",
            self.stored.term,
            self.stored.index,
            self.stored.tag,
            self.stored.payload.len()
        )
    }
}

impl RaftEntry for LogEntry {
    type CommittedLeaderId = CommittedLeaderId;
    type Payload = EntryPayload<RawCommand, GroupMembership>;

    fn new(id: EntryId, payload: Self::Payload) -> Self {
        let (tag, stamp, payload, credit) = match payload {
            EntryPayload::Blank => (TAG_BLANK, 0, Bytes::new(), None),
            EntryPayload::Membership(membership) => {
                (TAG_MEMBERSHIP, 0, encode_membership(&membership), None)
            }
            EntryPayload::Normal(command) => {
                (command.tag, command.stamp, command.payload, command.credit)
            }
        };
        let entry = LogEntry::from(Entry {
            index: id.index(),
            term: id.committed_leader_id().term,
            tag,
            stamp,
            checksum: crc_fast::crc32_iscsi(&payload),
            payload,
        });
        LogEntry { credit, ..entry }
    }

    fn log_id_parts(&self) -> (&Self::CommittedLeaderId, u64) {
        (&self.leader, self.stored.index)
    }

    fn get_membership(&self) -> Option<GroupMembership> {
        if self.stored.tag != TAG_MEMBERSHIP {
            return None;
        }
        // The entry's checksum was verified when it was read or received.
        Some(
            decode_membership(&self.stored.payload)
                .expect("a membership entry with a valid checksum can be decoded"),
        )
    }
}

/// Builds a membership entry that makes `voters` the only members of a group.
pub(crate) fn membership_entry(
    index: u64,
    term: u64,
    voters: BTreeSet<ReplicaId>,
) -> Result<Entry, FormatError> {
    let nodes: BTreeMap<_, _> = voters
        .iter()
        .map(|id| (*id, EmptyNode::new()))
        .collect_tree();
    let membership = Membership::new(vec![voters], nodes)
        .map_err(|error| FormatError::Malformed(error.to_string()))?;
    let payload = encode_membership(&membership);
    Ok(Entry {
        index,
        term,
        tag: TAG_MEMBERSHIP,
        stamp: 0,
        checksum: crc_fast::crc32_iscsi(&payload),
        payload,
    })
}

/// Persisted and sent form of a membership.
#[derive(Serialize, Deserialize)]
struct MembershipRecord {
    /// One set of voters, or two during a change.
    configs: Vec<BTreeSet<ReplicaId>>,
    /// Voters and learners.
    nodes: BTreeSet<ReplicaId>,
}

const MEMBERSHIP_VERSION: u8 = 1;

pub(crate) fn encode_membership(membership: &Membership<ReplicaId, EmptyNode>) -> Bytes {
    let record = MembershipRecord {
        configs: membership.get_joint_config().clone(),
        nodes: membership.nodes().map(|(id, _)| *id).collect_tree(),
    };
    codec::encode(MEMBERSHIP_VERSION, &record)
}

pub(crate) fn decode_membership(bytes: &[u8]) -> Result<GroupMembership, FormatError> {
    let record: MembershipRecord = codec::decode(MEMBERSHIP_VERSION, bytes)?;
    let nodes: BTreeMap<ReplicaId, EmptyNode> = record
        .nodes
        .into_iter()
        .map(|id| (id, EmptyNode::new()))
        .collect_tree();
    Membership::new(record.configs, nodes)
        .map(GroupMembership::from)
        .map_err(|error| FormatError::Malformed(error.to_string()))
}
