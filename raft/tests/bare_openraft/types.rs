//! openraft's types for these tests, and constructors of their values.

use std::sync::Arc;

use openraft::EntryPayload;
use openraft::impls::{EmptyNode, leader_id_std};
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::type_config::alias::{CommittedLeaderIdOf, EntryOf, LogIdOf, SnapshotOf, VoteOf};

use crate::runtime::Runtime;

openraft::declare_raft_types!(
    pub(crate) Types:
        D = Arc<str>,
        R = (),
        Node = EmptyNode,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = Runtime,
);

pub(crate) type Append = AppendEntriesRequest<Types>;
pub(crate) type Entry = EntryOf<Types>;
pub(crate) type EntryId = LogIdOf<Types>;
pub(crate) type Snapshot = SnapshotOf<Types, &'static str>;
pub(crate) type Vote = VoteOf<Types>;

/// The instance under test.
pub(crate) const OWN: u64 = 1;
/// The member whose part the test plays.
pub(crate) const PEER: u64 = 2;
/// A member that never responds.
pub(crate) const SILENT: u64 = 3;

pub(crate) fn id(term: u64, index: u64) -> EntryId {
    EntryId::new(CommittedLeaderIdOf::<Types>::new(term), index)
}

pub(crate) fn command(term: u64, index: u64) -> Entry {
    Entry {
        log_id: id(term, index),
        payload: EntryPayload::Normal("command".into()),
    }
}

/// An append from [`PEER`] as the leader of `term`, without entries and without a commit index.
pub(crate) fn empty_append(term: u64, previous: Option<EntryId>) -> Append {
    Append {
        vote: Vote::new_committed(term, PEER),
        prev_log_id: previous,
        entries: Vec::new(),
        leader_commit: None,
    }
}

/// An append from [`PEER`] as the leader of `term`, with one command after `previous`.
pub(crate) fn append_after(term: u64, previous: EntryId) -> Append {
    Append {
        entries: vec![command(term, previous.index() + 1)],
        ..empty_append(term, Some(previous))
    }
}

/// The request of a candidate whose log is longer than any other.
pub(crate) fn vote_request(vote: Vote) -> VoteRequest<Types> {
    VoteRequest::new(vote, Some(id(vote.leader_id.term, u64::MAX - 1)))
}
