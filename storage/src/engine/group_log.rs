//! The in-memory part of one group: its state and its tail cache.
//!
//! One lock per group guards both, and orders the group's submissions. The lock order is the group
//! first, then the writer's queue.

use std::sync::{Arc, Mutex, MutexGuard};

use crate::engine::tail_cache::Tail;
use crate::group_id::GroupId;
use crate::log::GroupState;
use crate::poison::Unpoisoned;

pub(crate) struct GroupLog {
    pub(crate) id: GroupId,
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub(crate) struct Inner {
    /// After the last submission, written or not.
    pub(crate) state: GroupState,
    pub(crate) tail: Tail,
    /// Byte position of the end of the log: payload bytes appended since it was created, purged ones included.
    pub(crate) end: u64,
    /// Byte position of the first entry, if known. After a purge it is looked up when needed.
    pub(crate) start: Option<u64>,
    /// Number of truncations, repairs and drops. A read that sees it change starts over.
    pub(crate) truncations: u64,
    /// Ticket of the last of them. Until it is written, the index has entries that are replaced.
    pub(crate) truncation_ticket: u64,
    /// Number of this group's last submission.
    pub(crate) submission: u64,
    /// Ticket of the last queued write that was not an append.
    pub(crate) state_ticket: u64,
    /// The files of the database know which records of runs are deleted.
    pub(crate) runs_settled: bool,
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
