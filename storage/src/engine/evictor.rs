//! Bounds the total size of the tail caches of all groups.
//!
//! The indexer thread owns the evictor, and reports each append once it is in the database. An
//! entry is therefore never evicted before it can be read from disk. Entries are evicted in write
//! order, across all groups. An idle store keeps only the newest part of its cache.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::engine::group_log::GroupLog;
use crate::log::Entry;

/// A store is idle if less than [`IDLE_BYTES`] is appended in this time.
pub(crate) const IDLE_WINDOW: Duration = Duration::from_secs(15);
const IDLE_BYTES: usize = 1 << 20;
/// An idle store shrinks its cache to 1/N of the limit.
const IDLE_FRACTION: usize = 8;

struct WrittenAppend {
    group: Arc<GroupLog>,
    submission: u64,
    bytes: usize,
}

/// Evicts the oldest written entries from the tail caches when they exceed `bytes_max`.
pub(crate) struct Evictor {
    appends: VecDeque<WrittenAppend>,
    bytes: usize,
    bytes_max: usize,
    /// Bytes appended in the current [`IDLE_WINDOW`].
    window_bytes: usize,
    evicted: Vec<Entry>,
}

impl Evictor {
    pub(crate) fn new(bytes_max: usize) -> Evictor {
        Evictor {
            appends: VecDeque::new(),
            bytes: 0,
            bytes_max,
            window_bytes: 0,
            evicted: Vec::new(),
        }
    }

    /// Registers a written append as eligible for eviction.
    pub(crate) fn written(&mut self, group: Arc<GroupLog>, submission: u64, bytes: usize) {
        self.bytes += bytes;
        self.window_bytes += bytes;
        self.appends.push_back(WrittenAppend {
            group,
            submission,
            bytes,
        });
    }

    /// Evicts the oldest entries until the rest fits.
    pub(crate) fn evict(&mut self) {
        self.evict_to(self.bytes_max);
    }

    /// Ends an [`IDLE_WINDOW`], and shrinks the cache if the store was idle.
    pub(crate) fn end_window(&mut self) {
        if std::mem::take(&mut self.window_bytes) < IDLE_BYTES {
            self.evict_to(self.bytes_max / IDLE_FRACTION);
            self.appends.shrink_to(2 * self.appends.len());
        }
    }

    fn evict_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some(append) = self.appends.pop_front()
        {
            self.bytes -= append.bytes;
            append
                .group
                .lock()
                .tail
                .evict(append.submission, &mut self.evicted);
            self.evicted.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn entry(index: u64, len: usize) -> Entry {
        Entry {
            index,
            term: 1,
            tag: 0,
            stamp: 0,
            checksum: 0,
            payload: Bytes::from(vec![0; len]),
        }
    }

    #[test]
    fn the_tail_cache_shrinks_only_after_an_idle_window() {
        let mut evictor = Evictor::new(IDLE_FRACTION * IDLE_BYTES);
        for submission in 1..=3 {
            evictor.written(GroupLog::for_tests(1), submission, IDLE_BYTES);
            evictor.end_window();
        }
        assert_eq!(evictor.bytes, 3 * IDLE_BYTES);
        evictor.end_window();
        assert_eq!(
            (evictor.bytes, evictor.appends[0].submission),
            (IDLE_BYTES, 3)
        );
    }

    #[test]
    fn the_oldest_entries_are_evicted_first_and_unwritten_entries_never() {
        let (a, b) = (GroupLog::for_tests(1), GroupLog::for_tests(2));
        for index in 0..4 {
            a.lock().tail.push(entry(index, 36), 0, index + 1);
        }
        b.lock().tail.push(entry(0, 36), 0, 1);
        let mut evictor = Evictor::new(250);
        for submission in 1..=2 {
            evictor.written(a.clone(), submission, 100);
        }
        evictor.written(b.clone(), 1, 100);
        // Entry 1 is truncated and written again, by a submission still queued.
        a.lock().tail.truncate(1);
        a.lock().tail.push(entry(1, 36), 0, 9);
        evictor.evict();
        assert_eq!(a.lock().tail.first_index(), Some(1));
        evictor.written(b.clone(), 2, 200);
        evictor.evict();
        assert_eq!(a.lock().tail.first_index(), Some(1), "not yet written");
        assert_eq!(b.lock().tail.first_index(), None);
    }
}
