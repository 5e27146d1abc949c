//! Bounds the total size of the tail caches of all groups.
//!
//! The indexer thread owns the evictor, and reports each append once it is in the database. An
//! entry is therefore never evicted before it can be read from disk. Entries are evicted in write
//! order, across all groups. An idle store keeps only the newest part of its cache.
//!
//! Small entries are slow to read from the journal. If the packer has not visited them when their
//! turn comes, they are *held*, and newer entries are evicted instead. Held entries count against
//! the limit, and fill at most half of the cache. They also leave in write order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::engine::group_log::GroupLog;
use crate::limits::HELD_STEP_BYTES_MAX;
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

impl WrittenAppend {
    /// Whether the append ends with a cached entry below `small_bytes` that the packer has not
    /// visited.
    fn awaits_packer(&self, small_bytes: usize) -> bool {
        let inner = self.group.lock();
        (inner.tail.last_of(self.submission))
            .is_some_and(|last| last.weight() < small_bytes && last.index >= inner.packer_index)
    }
}

/// Evicts the oldest written entries from the tail caches when they exceed `bytes_max`.
#[derive(Default)]
pub(crate) struct Evictor {
    appends: VecDeque<WrittenAppend>,
    /// The appends that wait for the packer. They are older than `appends`.
    held: VecDeque<WrittenAppend>,
    held_bytes: usize,
    /// The position in `held` that was last checked for packed entries.
    checked: usize,
    /// The bytes of both queues.
    bytes: usize,
    bytes_max: usize,
    /// Bytes appended in the current [`IDLE_WINDOW`].
    window_bytes: usize,
    evicted: Vec<Entry>,
}

impl Evictor {
    pub(crate) fn new(bytes_max: usize) -> Evictor {
        Evictor {
            bytes_max,
            ..Evictor::default()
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

    /// Evicts the oldest entries until the rest fits. Holds unpacked entries whose weight is below
    /// `small_bytes`, which is 0 while the packer does not run.
    pub(crate) fn evict(&mut self, small_bytes: usize) {
        self.evict_to(self.bytes_max, small_bytes);
    }

    /// Ends an [`IDLE_WINDOW`], and shrinks the cache if the store was idle.
    pub(crate) fn end_window(&mut self) {
        if std::mem::take(&mut self.window_bytes) < IDLE_BYTES {
            self.evict_to(self.bytes_max / IDLE_FRACTION, 0);
            for queue in [&mut self.appends, &mut self.held] {
                queue.shrink_to(2 * queue.len());
            }
        }
    }

    fn evict_to(&mut self, bytes_max: usize, small_bytes: usize) {
        let mut step_bytes = 0;
        while self.bytes > bytes_max {
            let is_full = self.held_bytes > bytes_max / 2 || step_bytes >= HELD_STEP_BYTES_MAX;
            let is_due = |oldest: &mut WrittenAppend| is_full || !oldest.awaits_packer(small_bytes);
            if let Some(append) = self.held.pop_front_if(is_due) {
                self.held_bytes -= append.bytes;
                self.checked = self.checked.saturating_sub(1);
                self.remove(&append);
                continue;
            }
            if self.release_packed(small_bytes) {
                continue;
            }
            let append = (self.appends.pop_front()).expect("at most half of the bytes are held");
            if append.awaits_packer(small_bytes) {
                // The other entries of a shared receive buffer may be evicted much earlier.
                (append.group.lock().tail).unshare(append.submission);
                step_bytes += append.bytes;
                self.held_bytes += append.bytes;
                self.held.push_back(append);
            } else {
                self.remove(&append);
            }
        }
    }

    /// Checks the next held append, and evicts it if it no longer waits. The oldest one may wait for
    /// a long time, and must not keep the others in the cache. Returns whether bytes were freed.
    fn release_packed(&mut self, small_bytes: usize) -> bool {
        self.checked = (self.checked + 1).checked_rem(self.held.len()).unwrap_or(0);
        let is_packed = |it: &&mut WrittenAppend| it.bytes > 0 && !it.awaits_packer(small_bytes);
        let Some(append) = self.held.get_mut(self.checked).filter(is_packed) else {
            return false;
        };
        let released = WrittenAppend {
            group: append.group.clone(),
            bytes: std::mem::take(&mut append.bytes),
            ..*append
        };
        self.held_bytes -= released.bytes;
        self.remove(&released);
        true
    }

    /// Also evicts the held entries of the same group, because a tail has no gaps. Their bytes are
    /// counted until their own turn.
    fn remove(&mut self, append: &WrittenAppend) {
        self.bytes -= append.bytes;
        (append.group.lock().tail).evict(append.submission, &mut self.evicted);
        self.evicted.clear();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn entry(index: u64, len: usize) -> Entry {
        Entry::of(index, 1, vec![0; len].into())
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
        evictor.evict(0);
        assert_eq!(a.lock().tail.first_index(), Some(1));
        evictor.written(b.clone(), 2, 200);
        evictor.evict(0);
        assert_eq!(a.lock().tail.first_index(), Some(1), "not yet written");
        assert_eq!(b.lock().tail.first_index(), None);
    }

    const SMALL: usize = 100;
    const LARGE: usize = 200;

    /// A cache of 1,600 bytes for two logs.
    struct Cache(Evictor, [Arc<GroupLog>; 2]);

    impl Cache {
        fn new() -> Cache {
            Cache(Evictor::new(1_600), [1, 2].map(GroupLog::for_tests))
        }

        /// Appends entries of this weight one by one, and checks the limit after each.
        fn append(&mut self, log: usize, indexes: std::ops::Range<u64>, weight: usize) {
            for index in indexes {
                let entry = entry(index, weight - entry(0, 0).weight());
                self.1[log].lock().tail.push(entry, 0, index + 1);
                self.0.written(self.1[log].clone(), index + 1, weight);
                self.0.evict(LARGE);
                let mut bytes = 0;
                for group in &self.1 {
                    let tail = &group.lock().tail;
                    let first = tail.first_index().unwrap_or(0);
                    tail.read(first, u64::MAX, usize::MAX, &mut bytes, &mut Vec::new());
                }
                assert!(bytes <= 1_600, "{bytes} bytes are cached");
            }
        }

        fn first_indexes(&self) -> [Option<u64>; 2] {
            self.1.each_ref().map(|it| it.lock().tail.first_index())
        }
    }

    #[test]
    fn small_entries_outlast_newer_large_entries_until_the_packer_has_visited_them() {
        let mut cache = Cache::new();
        cache.append(0, 0..4, SMALL);
        cache.append(1, 0..20, LARGE);
        assert_eq!(cache.first_indexes(), [Some(0), Some(14)]);
        cache.1[0].lock().packer_index = 3;
        cache.append(1, 20..40, LARGE);
        assert_eq!(cache.first_indexes(), [Some(3), Some(33)]);
        cache.1[0].lock().packer_index = 4;
        cache.append(1, 40..41, LARGE);
        assert_eq!(cache.first_indexes(), [None, Some(33)]);
    }

    #[test]
    fn packed_entries_leave_the_cache_although_an_older_entry_is_held() {
        let mut cache = Cache::new();
        cache.append(0, 0..1, SMALL);
        cache.append(1, 0..5, SMALL);
        let large = |cache: &mut Cache, submission| {
            cache.0.written(GroupLog::for_tests(3), submission, LARGE);
            cache.0.evict(LARGE);
        };
        (0..20).for_each(|submission| large(&mut cache, submission));
        assert_eq!(cache.0.held_bytes, 6 * SMALL);
        cache.1[1].lock().packer_index = 5;
        (20..40).for_each(|submission| large(&mut cache, submission));
        assert_eq!(
            (cache.first_indexes(), cache.0.held_bytes),
            ([Some(0), None], SMALL)
        );
    }

    #[test]
    fn a_held_entry_does_not_keep_its_receive_buffer_in_memory() {
        let (mut cache, buffer) = (Cache::new(), Bytes::from(vec![7; 1_000]));
        let entries = [0, 1].map(|index| Entry {
            payload: buffer.slice(..36),
            ..entry(index, 0)
        });
        for entry in entries {
            cache.1[0].lock().tail.push(entry, 0, 1);
        }
        cache.0.written(cache.1[0].clone(), 1, 2 * SMALL);
        cache.append(1, 0..20, LARGE);
        assert!(buffer.is_unique());
        let held = cache.1[0].lock().tail.last_of(1).cloned();
        assert_eq!(held.map(|it| it.payload), Some(buffer.slice(..36)));
    }

    #[test]
    fn a_held_entry_with_its_own_allocation_is_not_copied() {
        let mut cache = Cache::new();
        let address = |cache: &Cache| Some(cache.1[0].lock().tail.last_of(1)?.payload.as_ptr());
        cache.append(0, 0..1, SMALL);
        let before = address(&cache);
        cache.append(1, 0..20, LARGE);
        assert_eq!((cache.0.held_bytes, address(&cache)), (SMALL, before));
    }

    #[test]
    fn held_entries_fill_at_most_half_of_the_cache_and_the_oldest_leave_first() {
        let mut cache = Cache::new();
        cache.append(0, 0..30, SMALL);
        assert_eq!(cache.first_indexes(), [Some(14), None]);
        cache.append(1, 0..20, LARGE);
        assert_eq!(cache.first_indexes(), [Some(22), Some(16)]);
    }

    #[test]
    fn held_entries_are_released_by_a_deletion_by_a_later_entry_and_by_an_idle_store() {
        let releases: [fn(&mut Cache); 5] = [
            |cache| cache.1[0].lock().tail.truncate(0),
            |cache| cache.1[0].lock().tail.purge(3),
            |cache| cache.1[0].lock().tail.clear(),
            |cache| cache.append(0, 4..5, LARGE),
            |cache| cache.0.end_window(),
        ];
        for release in releases {
            let mut cache = Cache::new();
            cache.append(0, 0..4, SMALL);
            cache.append(1, 0..20, LARGE);
            release(&mut cache);
            cache.append(1, 20..40, LARGE);
            assert_eq!(cache.first_indexes(), [None, Some(32)]);
        }
    }
}
