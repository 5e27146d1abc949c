//! The memory that all queues of a broker share: a budget for their backlogs, and a cache of
//! decompressed records.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use drave_protocol::record_page::RecordPage;
use drave_storage::Unpoisoned;

use crate::limits::{SHARE_BACKLOG_RECORD_BYTES, SHARE_BACKLOG_RECORDS_MIN, SHARE_READ_BYTES_MAX};

/// The id of an [`Account`], and the version of its partition's compacted prefix.
pub(super) type Source = (u64, u64);

/// Evicts the oldest page first, because a queue moves through its log.
#[derive(Debug, Default)]
struct Cache {
    pages: BTreeMap<(Source, i64), Arc<RecordPage>>,
    /// The key and size of each page, oldest first.
    order: VecDeque<((Source, i64), usize)>,
    bytes: usize,
}

/// The memory of a broker's queues.
#[derive(Debug, Default)]
pub struct QueueMemory {
    /// The limit of the backlogs, and also of the cache.
    bytes_max: usize,
    records: AtomicUsize,
    accounts: AtomicUsize,
    next_id: AtomicU64,
    cache: Mutex<Cache>,
}

impl QueueMemory {
    pub(crate) fn new(bytes_max: usize) -> Arc<QueueMemory> {
        Arc::new(QueueMemory {
            bytes_max,
            ..QueueMemory::default()
        })
    }

    /// The bytes that are charged for the records of all backlogs.
    pub fn backlog_bytes(&self) -> usize {
        self.records.load(Ordering::Relaxed) * SHARE_BACKLOG_RECORD_BYTES
    }

    pub(crate) fn has_queues(&self) -> bool {
        self.accounts.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn clear_cache(&self) {
        *self.cache.lock().unpoisoned() = Cache::default();
    }

    pub(super) fn page(&self, source: Source, offset: i64) -> Option<Arc<RecordPage>> {
        let cache = self.cache.lock().unpoisoned();
        let ((found, _), page) = cache.pages.range(..=(source, offset)).next_back()?;
        (*found == source && page.offsets().contains(&offset)).then(|| Arc::clone(page))
    }

    pub(super) fn cache(&self, source: Source, page: Arc<RecordPage>) {
        let key = (source, page.offsets().start);
        // The cache's own entries take about as much as a record of a backlog.
        let bytes = page.memory_bytes() + SHARE_BACKLOG_RECORD_BYTES;
        let mut cache = self.cache.lock().unpoisoned();
        cache.pages.insert(key, page);
        cache.order.push_back((key, bytes));
        cache.bytes += bytes;
        while cache.bytes > self.bytes_max
            && let Some((key, bytes)) = cache.order.pop_front()
        {
            cache.pages.remove(&key);
            cache.bytes -= bytes;
        }
    }
}

/// One queue's part of the budget, which is released on drop.
#[derive(Debug)]
pub(super) struct Account {
    pub id: u64,
    memory: Arc<QueueMemory>,
    records: usize,
}

impl Account {
    pub(super) fn open(memory: &Arc<QueueMemory>) -> Account {
        memory.accounts.fetch_add(1, Ordering::Relaxed);
        Account {
            id: memory.next_id.fetch_add(1, Ordering::Relaxed),
            memory: Arc::clone(memory),
            records: 0,
        }
    }

    /// The number of records that the queue may add. The last quarter of the budget is reserved for
    /// queues below an equal share. A few records are always allowed, so that no queue stops.
    pub(super) fn spare_records(&self) -> usize {
        let total = self.memory.bytes_max / SHARE_BACKLOG_RECORD_BYTES;
        let free = total.saturating_sub(self.memory.records.load(Ordering::Relaxed));
        let share = total / self.memory.accounts.load(Ordering::Relaxed).max(1);
        let unreserved = free.saturating_sub(total / 4);
        let within_share = share.saturating_sub(self.records).min(free);
        let guaranteed = SHARE_BACKLOG_RECORDS_MIN.saturating_sub(self.records);
        unreserved.max(within_share).max(guaranteed)
    }

    /// The bytes that the queue can read ahead before the cache evicts them. Half of its share is
    /// left for pages that are partly delivered, or read again. One response always fits.
    pub(super) fn window_bytes(&self) -> usize {
        let share = self.memory.bytes_max / self.memory.accounts.load(Ordering::Relaxed).max(1);
        (share / 2).max(SHARE_READ_BYTES_MAX)
    }

    /// Whether only the reserved part of the budget is left.
    pub(super) fn is_scarce(&self) -> bool {
        self.memory.backlog_bytes() >= self.memory.bytes_max / 4 * 3
    }

    pub(super) fn set_records(&mut self, records: usize) {
        let change = records.wrapping_sub(std::mem::replace(&mut self.records, records));
        self.memory.records.fetch_add(change, Ordering::Relaxed);
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.set_records(0);
        self.memory.accounts.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use drave_protocol::batches::Batches;
    use drave_protocol::new_batch::{NewBatch, NewRecord};
    use siphasher::sip::SipHasher13;

    use super::*;

    #[test]
    fn one_queue_cannot_take_the_memory_of_all_others() {
        let memory = QueueMemory::new(1_200 * SHARE_BACKLOG_RECORD_BYTES);
        let mut accounts = [(); 3].map(|()| Account::open(&memory));
        let taken = accounts.each_mut().map(|account| {
            account.set_records(account.spare_records());
            assert_eq!(account.spare_records(), 0);
            account.records
        });
        assert_eq!(taken, [900, 300, SHARE_BACKLOG_RECORDS_MIN]);
        drop(accounts);
        assert_eq!((memory.backlog_bytes(), memory.has_queues()), (0, false));
    }

    #[test]
    fn the_cache_is_bounded_and_separates_queues_and_compactions() {
        let record = NewRecord {
            key: None,
            value: Some(&[0; 10_000]),
            headers: &[],
        };
        let mut batch = NewBatch::default();
        batch.push(&record, usize::MAX);
        let batch = batch.finish(0);
        let batches = Batches::of(&batch).map(|it| (it, true));
        let page = Arc::new(RecordPage::decode(batches, 0, 9, &SipHasher13::new()));
        let memory = QueueMemory::new(25_000);
        (0..3).for_each(|id| memory.cache((id, 0), Arc::clone(&page)));
        let cached = [0, 1, 2, 3].map(|id| memory.page((id, 0), 0).is_some());
        assert_eq!(cached, [false, true, true, false]);
        assert!(memory.page((1, 1), 0).is_none() && memory.page((1, 0), 1).is_none());
    }
}
