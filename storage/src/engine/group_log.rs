//! The in-memory part of one group: its state and its tail cache.
//!
//! One lock per group guards both, and orders the group's submissions. The lock order is the group
//! first, then the writer's queue.

use std::sync::{Arc, Mutex, MutexGuard};

use drave_primitives::Unpoisoned;

use crate::engine::tail_cache::Tail;
use crate::group_id::GroupId;
use crate::index::checkpoint_list::Corrections;
use crate::log::GroupState;

pub(crate) struct GroupLog {
    pub(crate) id: GroupId,
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub(crate) struct Inner {
    /// The state after the last submission, whether or not it is written.
    pub(crate) state: GroupState,
    pub(crate) tail: Tail,
    /// Byte position of the log end: all payload bytes ever appended, including purged ones.
    pub(crate) end: u64,
    /// Byte position of the first entry, if known. After a purge it is looked up when needed.
    pub(crate) start: Option<u64>,
    /// Number of truncations, repairs and drops. A read restarts if this number changes during the
    /// read.
    pub(crate) truncations: u64,
    /// Counts the truncations, repairs, drops, moves and new packs. A change that is derived from
    /// the index is valid only if this count is the same as before the index was read.
    pub(crate) rewrites: u64,
    /// Ticket of the last rewrite. Until it is written, the index has keys that are replaced.
    pub(crate) rewrite_ticket: u64,
    /// Number of this group's last submission.
    pub(crate) submission: u64,
    /// Ticket of the last queued write that was not an append.
    pub(crate) state_ticket: u64,
    /// The first run from which on all deletions have been flushed to the database's files, once
    /// that is known.
    pub(crate) settled_runs_start: Option<u64>,
    /// The packer has visited the entries before this index since the group was opened.
    pub(crate) packer_index: u64,
    /// The value of `end` when the packer last reached the end of the log.
    pub(crate) packer_end: u64,
    /// Written with the next change that is not an append.
    pub(crate) marker_corrections: Option<Box<Corrections>>,
    /// The group was dropped. Opening it again creates another [`GroupLog`].
    pub(crate) dropped: bool,
}

impl GroupLog {
    pub(crate) fn new(id: GroupId, state: GroupState, start: Option<u64>, end: u64) -> Arc<Self> {
        Arc::new(GroupLog {
            id,
            inner: Mutex::new(Inner {
                state,
                start,
                end,
                ..Inner::default()
            }),
        })
    }

    #[cfg(test)]
    pub(crate) fn for_tests(id: u64) -> Arc<Self> {
        GroupLog::new(GroupId(id), GroupState::default(), Some(0), 0)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unpoisoned()
    }
}
