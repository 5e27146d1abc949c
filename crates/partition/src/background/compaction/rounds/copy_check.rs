//! [`CopyCheck`]: verifies that a prefix copied from another replica contains the batches that its
//! description claims. It sees each batch once, during the transfer.
//!
//! The digest covers the whole output of the compaction round, so it verifies a prefix that was
//! never trimmed. A trimmed prefix is verified from the sender's log start offset on, by the byte
//! counts of its index points.

use drave_protocol::batches::Batches;
use drave_storage::RunRecord;

use super::digest::Digest;
use crate::state::log::position::Offset;
use crate::state::log::round_prefix::RoundPrefix;

pub(super) struct CopyCheck {
    digest: Digest,
    /// For each index point, the first batch at or after it, and the bytes before that batch.
    reached: Vec<(Offset, u64)>,
    bytes: u64,
    end: Offset,
}

impl CopyCheck {
    pub(super) fn new() -> CopyCheck {
        CopyCheck {
            digest: Digest::new(),
            reached: Vec::new(),
            bytes: 0,
            end: Offset(0),
        }
    }

    /// Adds the next batches of `copy`.
    pub(super) fn add(&mut self, copy: &RoundPrefix, records: &[RunRecord]) {
        for batch in records.iter().flat_map(|it| Batches::of(&it.bytes)) {
            let offset = Offset(batch.base_offset());
            while (copy.points.get(self.reached.len())).is_some_and(|it| it.base_offset <= offset) {
                self.reached.push((offset, self.bytes));
            }
            self.digest.stored_batch(&batch);
            self.bytes += batch.bytes.len() as u64;
            self.end = offset + batch.offset_count();
        }
    }

    pub(super) fn matches_digest(&self, copy: &RoundPrefix) -> bool {
        self.digest.value() == copy.digest
    }

    /// Whether a copy with another digest lacks only batches before the sender's log start offset.
    pub(super) fn is_only_trimmed(&self, copy: &RoundPrefix, start_offset: i64) -> bool {
        let start = Offset(start_offset);
        if start >= copy.end.base_offset {
            return true;
        }
        let passed = (copy.points).partition_point(|point| point.base_offset <= start);
        if passed == 0 || self.reached.len() < copy.points.len() {
            return false;
        }
        // A trim keeps the batches from the last passed index point on, or at least from the last
        // batch that begins at or before `start`.
        let first = self.reached[passed - 1].0;
        let counted = passed - usize::from(first == copy.points[passed - 1].base_offset);
        let has_all_bytes = copy.points.get(counted).is_none_or(|point| {
            self.bytes - self.reached[counted].1 == copy.bytes - point.bytes_before
        });
        let is_trimmed = copy.points[0].base_offset < first && first <= start;
        is_trimmed && has_all_bytes && self.end == copy.end.base_offset
    }
}
