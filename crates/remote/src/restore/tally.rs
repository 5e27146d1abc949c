//! Counts the records that a restore discards in a partition. Pure.

use std::collections::BTreeMap;

use drave_protocol::batches::Batch;
use drave_protocol::marker::Marker;

/// Follows the transactions in the last batches of a partition.
pub(super) struct Tally {
    /// A restore to the point aborts the commits from this offset on.
    pub point_end: i64,
    /// A restore to the point has no records from this offset on.
    pub restored_end: i64,
    /// The number of records of each open transaction, by producer id.
    pub open: BTreeMap<i64, u64>,
    /// The committed records that a restore to the point lacks.
    pub committed: u64,
}

impl Tally {
    pub(super) fn new(point_end: i64, restored_end: i64) -> Tally {
        Tally {
            point_end,
            restored_end,
            open: BTreeMap::new(),
            committed: 0,
        }
    }

    pub(super) fn observe(&mut self, batch: &Batch<'_>) {
        let (id, offset) = (batch.producer_id(), batch.base_offset());
        let records = batch.record_count().max(0) as u64;
        if batch.is_control() {
            let is_commit = Marker::decode(batch).is_some_and(|it| it.committed);
            if let Some(records) = self.open.remove(&id)
                && is_commit
                && offset >= self.point_end
            {
                self.committed += records;
            }
        } else if batch.is_transactional() {
            *self.open.entry(id).or_default() += records;
        } else if offset >= self.restored_end {
            self.committed += records;
        }
    }
}

#[cfg(test)]
mod tests {
    use drave_protocol::batch_layout::ATTRIBUTES;
    use drave_protocol::batches::Batches;
    use drave_protocol::record_batch::with_base_offset;

    use super::*;

    /// Each letter is a batch of one record: plain, transactional, a commit or an abort.
    fn count(log: &str, point_end: i64, restored_end: i64) -> (u64, u64) {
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
        (tally.committed, tally.open.values().sum())
    }

    #[test]
    fn exactly_the_commits_from_the_point_on_and_the_open_transactions_are_counted() {
        assert_eq!(count("ttctatcpt", 2, 9), (3, 1));
        assert_eq!(count("ttctatcpt", 3, 9), (1, 1));
        assert_eq!(count("ppp", 0, 1), (2, 0));
    }
}
