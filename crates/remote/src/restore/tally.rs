//! Counts the records and transactions that a restore discards. Pure.
//!
//! Markers do not identify a transaction across partitions. A producer epoch is therefore counted
//! with the most commits that it has in any one partition, which is a lower bound.

use std::collections::BTreeMap;

use drave_metadata::restore_api::Count;
use drave_protocol::batches::Batch;
use drave_protocol::marker::Marker;

/// Maximum number of producer epochs that are counted. This bounds the memory.
const EPOCHS_MAX: usize = 250_000;

/// Discarded records, and their transactions by producer id and epoch.
#[derive(Default)]
pub(super) struct Transactions {
    records: u64,
    by_epoch: BTreeMap<(i64, i16), u64>,
}

impl Transactions {
    fn of_epoch(&mut self, epoch: (i64, i16)) -> Option<&mut u64> {
        (self.by_epoch.len() < EPOCHS_MAX || self.by_epoch.contains_key(&epoch))
            .then(|| self.by_epoch.entry(epoch).or_default())
    }

    fn add(&mut self, epoch: (i64, i16), records: u64) {
        self.records += records;
        if let Some(count) = self.of_epoch(epoch) {
            *count += 1;
        }
    }

    /// Adds the transactions of another partition.
    fn merge(&mut self, other: Transactions) {
        self.records += other.records;
        for (epoch, other) in other.by_epoch {
            if let Some(count) = self.of_epoch(epoch) {
                *count = other.max(*count);
            }
        }
    }

    pub(super) fn count(&self) -> Count {
        Count {
            records: self.records,
            transactions: self.by_epoch.values().sum(),
        }
    }
}

/// Follows the transactions in the last batches of a partition.
pub(super) struct Tally {
    /// A restore to the point aborts the commits from this offset on.
    point_end: i64,
    /// A restore to the point has no records from this offset on.
    restored_end: i64,
    /// The epoch and the number of records of each open transaction, by producer id.
    open: BTreeMap<i64, (i16, u64)>,
    committed: Transactions,
}

impl Tally {
    pub(super) fn new(point_end: i64, restored_end: i64) -> Tally {
        Tally {
            point_end,
            restored_end,
            open: BTreeMap::new(),
            committed: Transactions::default(),
        }
    }

    pub(super) fn observe(&mut self, batch: &Batch<'_>) {
        let (id, offset) = (batch.producer_id(), batch.base_offset());
        let records = batch.record_count().max(0) as u64;
        if batch.is_control() {
            let is_commit = Marker::decode(batch).is_some_and(|it| it.committed);
            if let Some((epoch, records)) = self.open.remove(&id)
                && is_commit
                && offset >= self.point_end
            {
                self.committed.add((id, epoch), records);
            }
        } else if batch.is_transactional() {
            let open = self.open.entry(id).or_insert((batch.producer_epoch(), 0));
            open.1 += records;
        } else if offset >= self.restored_end {
            self.committed.records += records;
        }
    }

    /// Adds the partition's counts to those of the cluster.
    pub(super) fn finish(self, committed: &mut Transactions, open: &mut Transactions) {
        let mut own = Transactions::default();
        for (id, (epoch, records)) in self.open {
            own.add((id, epoch), records);
        }
        committed.merge(self.committed);
        open.merge(own);
    }
}

#[cfg(test)]
mod tests {
    use drave_protocol::batch_layout::ATTRIBUTES;
    use drave_protocol::batches::Batches;
    use drave_protocol::record_batch::with_base_offset;

    use super::*;

    /// Each letter is a batch of one record: plain, transactional, a commit or an abort.
    fn count(logs: &[&str], point_end: i64, restored_end: i64) -> [(u64, u64); 2] {
        let (mut committed, mut open) = Default::default();
        for log in logs {
            let mut tally = Tally::new(point_end, restored_end);
            for (offset, kind) in (0..).zip(log.chars()) {
                let marker = Marker {
                    producer_id: 1,
                    producer_epoch: 0,
                    coordinator_epoch: 0,
                    committed: kind == 'c',
                };
                let mut bytes = with_base_offset(&marker.encode(0), offset).to_vec();
                match kind {
                    'p' => ATTRIBUTES.put(&mut bytes, 0),
                    't' => ATTRIBUTES.put(&mut bytes, 0x10),
                    _ => {}
                }
                Batches::of(&bytes).for_each(|it| tally.observe(&it));
            }
            tally.finish(&mut committed, &mut open);
        }
        [committed, open].map(|it| (it.count().records, it.count().transactions))
    }

    #[test]
    fn exactly_the_commits_from_the_point_on_and_the_open_transactions_are_counted() {
        assert_eq!(count(&["ttctatcpt"], 2, 9), [(3, 2), (1, 1)]);
        assert_eq!(count(&["ttctatcpt"], 3, 9), [(1, 1), (1, 1)]);
        assert_eq!(count(&["ppp"], 0, 1), [(2, 0), (0, 0)]);
        assert_eq!(count(&["tctct", "tct"], 0, 9), [(3, 2), (2, 1)]);
    }
}
