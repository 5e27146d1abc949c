//! The unsettled records that a leader has read ahead, indexed by what each record waits for.
//!
//! Invariants: a record is in exactly the index of its [`State`]. Only the first record of a key
//! can be ready. Each change of a record takes logarithmic time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use drave_api::share::WaitingRecords;
use drave_base::planted_bugs;
use drave_protocol::record_page::RecordSummary;

use super::rules::QueueRules;
use crate::replica::share::acquisitions::{Millis, Status};
use crate::state::share::ranges::Span;

/// The current time. Backoffs use the monotonic clock, so that a clock step can't shorten them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Now {
    pub monotonic: Millis,
    /// The cluster time, in ms since 1970.
    pub timestamp: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Ready,
    /// The record is acquired, or its new state is being committed.
    Held,
    AwaitsKey,
    AwaitsBackoff,
    AwaitsTimestamp,
}

#[derive(Clone, Copy, Debug)]
struct Record {
    /// The hash of the key, if the record is ordered. Keys that collide are ordered as one key.
    key: Option<u64>,
    timestamp: i64,
    /// The number of failed deliveries.
    failures: u16,
    retry_at: Millis,
    state: State,
}

#[derive(Debug)]
pub(super) struct Backlog {
    pub rules: QueueRules,
    now: Now,
    records: BTreeMap<i64, Record>,
    /// The key and offset of each ordered record, in any state.
    by_key: BTreeSet<(u64, i64)>,
    ready: BTreeSet<i64>,
    blocked: BTreeSet<i64>,
    backoffs: BTreeSet<(Millis, i64)>,
    timestamps: BTreeSet<(i64, i64)>,
}

impl Backlog {
    pub(super) fn new(rules: QueueRules) -> Backlog {
        Backlog {
            rules,
            now: Now::default(),
            records: BTreeMap::new(),
            by_key: BTreeSet::new(),
            ready: BTreeSet::new(),
            blocked: BTreeSet::new(),
            backoffs: BTreeSet::new(),
            timestamps: BTreeSet::new(),
        }
    }

    pub(super) fn now(&self) -> Millis {
        self.now.monotonic
    }

    pub(super) fn count(&self) -> usize {
        self.records.len()
    }

    pub(super) fn waiting_count(&self) -> usize {
        self.blocked.len() + self.backoffs.len() + self.timestamps.len()
    }

    /// The number of ready records from offset `from` on.
    pub(super) fn ready_count(&self, from: i64) -> usize {
        self.ready.len() - self.ready.range(..from).count()
    }

    /// The ready records from offset `from` on, each with its number of failed deliveries.
    pub(super) fn ready(&self, from: i64) -> impl Iterator<Item = (i64, u16)> {
        let ready = self.ready.range(from..);
        ready.map(move |offset| (*offset, self.records[offset].failures))
    }

    pub(super) fn is_ready(&self, offset: i64) -> bool {
        self.ready.contains(&offset)
    }

    pub(super) fn contains(&self, offset: i64) -> bool {
        self.records.contains_key(&offset)
    }

    pub(super) fn has_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    pub(super) fn at_or_after(&self, offset: i64) -> Option<i64> {
        self.records.range(offset..).next().map(|(found, _)| *found)
    }

    pub(super) fn offsets_within(&self, span: Span) -> Vec<i64> {
        let records = self.records.range(span.start..span.end);
        records.map(|(offset, _)| *offset).collect()
    }

    /// Makes the records ready that are due at `now`.
    pub(super) fn advance(&mut self, now: Now) {
        self.now = now;
        while let Some(&(due, offset)) = self.backoffs.first()
            && due <= now.monotonic
        {
            self.place(offset);
        }
        while let Some(&(due, offset)) = self.timestamps.first()
            && due <= now.timestamp
        {
            self.place(offset);
        }
    }

    /// The time until the next record is due.
    pub(super) fn next_due_in(&self) -> Option<Millis> {
        let backoff = (self.backoffs.first()).map(|(due, _)| due.abs_diff(self.now.monotonic));
        let timestamp = (self.timestamps.first()).map(|(due, _)| due.abs_diff(self.now.timestamp));
        backoff.into_iter().chain(timestamp).min()
    }

    /// Adds a record after all earlier records of its key. The time of a past failure is not
    /// stored, so its backoff starts now.
    pub(super) fn insert(&mut self, summary: RecordSummary, status: Status) {
        let record = Record {
            key: summary.key.filter(|_| self.rules.is_ordered),
            timestamp: summary.timestamp,
            failures: 0,
            retry_at: 0,
            state: State::Held,
        };
        self.records.insert(summary.offset, record);
        self.by_key
            .extend(record.key.map(|key| (key, summary.offset)));
        self.update(summary.offset, status, self.now.monotonic);
    }

    /// Applies the status that a record has had since the time `since`.
    pub(super) fn update(&mut self, offset: i64, status: Status, since: Millis) {
        self.set_state(offset, State::Held);
        let Some(record) = self.records.get_mut(&offset) else {
            return;
        };
        let key = record.key;
        match status {
            Status::Available { failures } => {
                if record.failures != failures {
                    record.failures = failures;
                    record.retry_at = self.rules.retry_at(failures, since);
                }
                self.place(offset);
            }
            Status::Held if planted_bugs::FREE_KEY_AT_DELIVERY.is_planted() => {
                self.free_key(key, offset);
            }
            Status::Held => {}
            Status::Finished => {
                self.records.remove(&offset);
                self.free_key(key, offset);
            }
        }
    }

    fn free_key(&mut self, key: Option<u64>, offset: i64) {
        let Some(key) = key else { return };
        self.by_key.remove(&(key, offset));
        if let Some(next) = self.first_of(key)
            && self.blocked.contains(&next)
        {
            self.place(next);
        }
    }

    fn first_of(&self, key: u64) -> Option<i64> {
        let (found, offset) = *self.by_key.range((key, 0)..).next()?;
        (found == key).then_some(offset)
    }

    /// Decides what an available record waits for.
    fn place(&mut self, offset: i64) {
        let record = self.records[&offset];
        let first = record.key.and_then(|key| self.first_of(key));
        let is_timed = self.rules.is_timed && !planted_bugs::IGNORE_TIMESTAMPS.is_planted();
        let state = if first.is_some_and(|first| first < offset) {
            State::AwaitsKey
        } else if record.retry_at > self.now.monotonic {
            State::AwaitsBackoff
        } else if is_timed && record.timestamp > self.now.timestamp {
            State::AwaitsTimestamp
        } else {
            State::Ready
        };
        self.set_state(offset, state);
    }

    fn set_state(&mut self, offset: i64, state: State) {
        fn set<T: Ord>(index: &mut BTreeSet<T>, entry: T, is_present: bool) {
            if is_present {
                index.insert(entry);
            } else {
                index.remove(&entry);
            }
        }
        let Some(record) = self.records.get_mut(&offset) else {
            return;
        };
        let previous = std::mem::replace(&mut record.state, state);
        let (backoff, timestamp) = ((record.retry_at, offset), (record.timestamp, offset));
        for (state, is_present) in [(previous, false), (state, true)] {
            match state {
                State::Ready => set(&mut self.ready, offset, is_present),
                State::Held => {}
                State::AwaitsKey => set(&mut self.blocked, offset, is_present),
                State::AwaitsBackoff => set(&mut self.backoffs, backoff, is_present),
                State::AwaitsTimestamp => set(&mut self.timestamps, timestamp, is_present),
            }
        }
    }

    /// The offset of the record whose timestamp is furthest in the past. Takes linear time.
    pub(super) fn most_overdue(&self) -> Option<i64> {
        let (offset, oldest) = self.records.iter().min_by_key(|(_, it)| it.timestamp)?;
        (oldest.timestamp <= self.now.timestamp).then_some(*offset)
    }

    /// Counts the waiting records, and finds the key that blocks most. Takes linear time.
    pub(super) fn waiting(&self) -> WaitingRecords {
        let (mut current, mut blocked, mut first) = (None, 0_i64, 0);
        let counts = self.by_key.iter().map(|&(key, offset)| {
            if current.replace(key) == Some(key) {
                blocked += 1;
            } else {
                (blocked, first) = (0, offset);
            }
            (blocked, Reverse(first))
        });
        let (blocked_max, Reverse(blocking_offset)) = counts.max().unwrap_or_default();
        WaitingRecords {
            backoff: self.backoffs.len() as i64,
            key: self.blocked.len() as i64,
            timestamp: self.timestamps.len() as i64,
            blocked_max,
            blocking_offset,
            ..WaitingRecords::default()
        }
    }
}
