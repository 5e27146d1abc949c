//! Tracks committed entries that are still above the high watermark, because fewer replicas have
//! synced them than [`crate::replica::min_insync`] requires.
//!
//! Tracking is off unless that module enables it for a term that this replica leads. An entry of an
//! earlier term is held back only if no earlier leader can have exposed it, because the high
//! watermark must never decrease.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use drave_raft::Applied;
use drave_storage::Unpoisoned;
use serde::{Deserialize, Serialize};

/// Maximum number of tracked entries. Further entries are merged, for example while a replica is
/// down.
const ENTRIES_MAX: usize = 4096;

/// A limit on the high watermark. It is recorded in the log, so every later leader respects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HighWatermarkHold {
    /// No record at or after this offset has been exposed to readers.
    pub offset: i64,
    /// Index of the entry that set the hold.
    pub index: u64,
}

/// The high watermark and the last stable offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ends {
    pub high_watermark: i64,
    pub last_stable_offset: i64,
}

#[derive(Debug, Default)]
struct Queue {
    /// Index after the last entry that enough replicas have synced.
    synced_end: u64,
    /// Index of each held entry, with the end offsets after it.
    entries: VecDeque<(u64, Ends)>,
}

/// The held entries of one partition.
#[derive(Debug, Default)]
pub(crate) struct HeldEntries {
    /// The term whose entries are held back, or 0. Changes only under the queue's lock.
    term: AtomicU64,
    queue: Mutex<Queue>,
}

impl HeldEntries {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unpoisoned()
    }

    fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    /// Holds back the unapplied entries of `term`. Returns `false` if the term is already tracked.
    pub(crate) fn begin(&self, term: u64) -> bool {
        if self.term() == term {
            return false;
        }
        let mut queue = self.lock();
        *queue = Queue::default();
        self.term.store(term, Ordering::Release);
        true
    }

    /// Called with each applied entry. Returns whether the entry is held back.
    pub(crate) fn add(&self, entry: Applied, ends: Ends) -> bool {
        if self.term() == 0 {
            return false;
        }
        let mut queue = self.lock();
        if self.term() != entry.term {
            // Another leader has been elected, and may have exposed the held entries.
            self.term.store(0, Ordering::Release);
            *queue = Queue::default();
            return false;
        }
        if entry.index < queue.synced_end {
            return false;
        }
        if queue.entries.len() == ENTRIES_MAX {
            queue.entries.pop_back();
        }
        queue.entries.push_back((entry.index, ends));
        true
    }

    /// Index of the oldest held entry.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.lock().entries.front().map(|(index, _)| *index)
    }

    /// Whether enough replicas have synced an entry of `term`; `None` if that term is not tracked.
    pub(crate) fn is_released(&self, index: u64, term: u64) -> Option<bool> {
        let queue = self.lock();
        (self.term() == term).then_some(index < queue.synced_end)
    }

    /// Releases the entries of `term` before `synced_end`, and passes the new end offsets to
    /// `show`. Returns whether any entry was released.
    pub(crate) fn release(&self, term: u64, synced_end: u64, show: impl FnOnce(Ends)) -> bool {
        let mut queue = self.lock();
        if self.term() != term {
            return false;
        }
        queue.synced_end = queue.synced_end.max(synced_end);
        let released = (queue.entries).partition_point(|(index, _)| *index < synced_end);
        let last = queue.entries.drain(..released).next_back();
        // Called under the lock, so that the end offsets are published in order.
        last.map(|(_, ends)| show(ends)).is_some()
    }

    /// Stops holding back entries of `term`, and passes the new end offsets to `show`.
    pub(crate) fn end(&self, term: u64, show: impl FnOnce(Ends)) -> bool {
        let mut queue = self.lock();
        if self.term() != term {
            return false;
        }
        self.term.store(0, Ordering::Release);
        let last = std::mem::take(&mut *queue).entries.pop_back();
        last.map(|(_, ends)| show(ends)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const TERM: u64 = 3;

    fn entry(index: u64, term: u64) -> Applied {
        Applied {
            index,
            term,
            stamp: 0,
        }
    }

    fn ends(offset: i64) -> Ends {
        Ends {
            high_watermark: offset,
            last_stable_offset: offset,
        }
    }

    fn released(withheld: &HeldEntries, end: u64) -> Option<i64> {
        let shown = Cell::new(None);
        withheld.release(TERM, end, |ends| shown.set(Some(ends.high_watermark)));
        shown.get()
    }

    #[test]
    fn entries_are_held_back_until_enough_replicas_have_synced_them() {
        let withheld = HeldEntries::default();
        assert!(!withheld.add(entry(4, TERM), ends(1)), "off");
        assert!(withheld.begin(TERM) && !withheld.begin(TERM));
        for index in 5..8 {
            assert!(withheld.add(entry(index, TERM), ends(index as i64 * 10)));
        }
        assert_eq!(released(&withheld, 5), None);
        assert_eq!(released(&withheld, 7), Some(60));
        assert_eq!(withheld.is_released(6, TERM), Some(true));
        assert_eq!(withheld.is_released(7, TERM), Some(false));
        // Other replicas may store an entry before this replica applies it.
        assert_eq!(released(&withheld, 9), Some(70));
        assert!(!withheld.add(entry(8, TERM), ends(80)));
        assert!(withheld.add(entry(9, TERM), ends(90)));
    }

    #[test]
    fn entries_that_another_leader_may_have_exposed_are_not_held_back() {
        let withheld = HeldEntries::default();
        withheld.begin(TERM);
        assert!(withheld.add(entry(5, TERM), ends(1)));
        assert!(!withheld.add(entry(6, TERM + 1), ends(2)));
        assert_eq!(withheld.is_released(5, TERM), None);
        assert_eq!(
            released(&withheld, 6),
            None,
            "the high watermark would decrease"
        );
        assert!(withheld.begin(TERM + 2));
        assert!(withheld.add(entry(8, TERM + 2), ends(3)));
        assert!(!withheld.end(TERM, |_| panic!("an entry of another term")));
        assert!(withheld.end(TERM + 2, |last| assert_eq!(last, ends(3))));
    }

    #[test]
    fn held_entries_use_bounded_memory_while_a_replica_is_down() {
        let withheld = HeldEntries::default();
        withheld.begin(TERM);
        let last = 3 * ENTRIES_MAX as u64;
        for index in 1..=last {
            assert!(withheld.add(entry(index, TERM), ends(index as i64)));
        }
        assert_eq!(withheld.lock().entries.len(), ENTRIES_MAX);
        assert_eq!(released(&withheld, 3), Some(2));
        assert_eq!(released(&withheld, last), Some(ENTRIES_MAX as i64 - 1));
        assert_eq!(released(&withheld, last + 1), Some(last as i64));
    }
}
