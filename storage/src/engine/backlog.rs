//! The queue of durable records between the committer ([`crate::engine::committer`]) and the
//! indexer ([`crate::engine::indexer`]).
//!
//! Appended entries stay in the tail cache until they are indexed, so no caller waits for a record
//! that has only appends. Such records accumulate, and the indexer wakes up once for many of them.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use drave_primitives::Unpoisoned;
use rocksdb::WriteBatch;

use crate::engine::writer::Item;
use crate::journal::{Content, Position};
use crate::limits::INDEX_DELAY_BYTES_MAX;

/// Maximum time for which appends wait for the indexer.
const DELAY_MAX: Duration = Duration::from_millis(50);
/// Appends are indexed once they fill 1/N of the writer's queue, whose space they still occupy.
const DELAYED_QUEUE_FRACTION: usize = 8;

/// The writes of a journal record that is durable, and their changes to the index.
pub(super) struct Durable {
    pub(super) items: Vec<Item>,
    /// Bytes that the items have reserved in the writer's queue.
    pub(super) bytes: usize,
    pub(super) batch: WriteBatch,
    pub(super) contents: Vec<Content>,
    pub(super) end: Position,
}

#[derive(Default)]
struct State {
    records: VecDeque<Durable>,
    bytes: usize,
    /// A caller may be waiting for one of the records.
    is_urgent: bool,
    /// The indexer waits for a first record.
    is_idle: bool,
    closing: bool,
}

pub(crate) struct Backlog {
    state: Mutex<State>,
    changed: Condvar,
    delayed_bytes_max: usize,
}

impl Backlog {
    pub(crate) fn new(queue_bytes_max: usize) -> Backlog {
        Backlog {
            state: Mutex::default(),
            changed: Condvar::new(),
            delayed_bytes_max: INDEX_DELAY_BYTES_MAX.min(queue_bytes_max / DELAYED_QUEUE_FRACTION),
        }
    }

    /// Adds the next record. Unless `is_awaited` is set, the indexer may defer it.
    pub(super) fn push(&self, record: Durable, is_awaited: bool) {
        let mut state = self.state.lock().unpoisoned();
        state.bytes += record.bytes;
        state.records.push_back(record);
        let becomes_urgent =
            !state.is_urgent && (is_awaited || state.bytes >= self.delayed_bytes_max);
        state.is_urgent |= becomes_urgent;
        let wakes = std::mem::take(&mut state.is_idle) || becomes_urgent;
        drop(state);
        if wakes {
            self.changed.notify_one();
        }
    }

    pub(super) fn pop(&self) -> Option<Durable> {
        let mut state = self.state.lock().unpoisoned();
        let record = state.records.pop_front()?;
        state.bytes -= record.bytes;
        state.is_urgent &= !state.records.is_empty();
        Some(record)
    }

    /// Makes the indexer stop when the backlog is empty.
    pub(crate) fn close(&self) {
        self.state.lock().unpoisoned().closing = true;
        self.changed.notify_one();
    }

    /// Waits until records are due, or until `deadline` if there are none. May return earlier.
    /// Returns `false` if the backlog is empty and closed.
    pub(super) fn wait(&self, deadline: Instant) -> bool {
        let mut state = self.state.lock().unpoisoned();
        if state.records.is_empty() && !state.closing {
            state.is_idle = true;
            let timeout = deadline.saturating_duration_since(Instant::now());
            state = self.changed.wait_timeout(state, timeout).unpoisoned().0;
            state.is_idle = false;
        }
        let can_wait = |it: &mut State| !it.records.is_empty() && !it.is_urgent && !it.closing;
        let waited = self.changed.wait_timeout_while(state, DELAY_MAX, can_wait);
        let state = waited.unpoisoned().0;
        !state.records.is_empty() || !state.closing
    }
}
