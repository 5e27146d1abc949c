//! The [`Digest`] of a compacted log, which replicas compare to check that they retained the same
//! records.
//!
//! The digest covers the identity of the records, not their bytes: records with the same offset are
//! equal. Replicas therefore agree even if they run versions of drave that compress differently.

use std::hash::Hasher;

use drave_protocol::batches::Batch;
use drave_protocol::filter;
use siphasher::sip128::SipHasher24;

/// Digest of the batches that were added so far. Persisted and compared between brokers.
#[derive(Clone, Debug)]
pub(super) struct Digest(SipHasher24);

impl Digest {
    pub(super) fn new() -> Digest {
        Digest(SipHasher24::new_with_key(b"drave compaction"))
    }

    /// Adds a record of the next batch.
    fn record(&mut self, offset: i64) {
        self.0.write(&offset.to_be_bytes());
    }

    /// Adds a batch, after its records.
    fn batch(&mut self, base_offset: i64, end_offset: i64, delete_horizon: Option<i64>) {
        let horizon = delete_horizon.unwrap_or(-1);
        for number in [base_offset, end_offset, horizon] {
            self.0.write(&number.to_be_bytes());
        }
    }

    /// Adds a batch of a prefix with its records.
    pub(super) fn stored_batch(&mut self, batch: &Batch<'_>) {
        let (base_offset, mut with_records) = (batch.base_offset(), self.clone());
        let read = filter::visit(batch.bytes, &SipHasher24::new(), |record, _| {
            with_records.record(base_offset + record.offset_delta);
        });
        // An unreadable batch adds none of its records.
        if read.is_ok() {
            *self = with_records;
        }
        let end_offset = base_offset + batch.offset_count();
        self.batch(base_offset, end_offset, batch.delete_horizon());
    }

    pub(super) fn value(&self) -> u64 {
        self.0.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_algorithm_never_changes() {
        let mut digest = Digest::new();
        digest.record(7);
        digest.batch(5, 9, None);
        assert_eq!(digest.value(), 0xca2b_2bf1_345b_e752);
    }
}
