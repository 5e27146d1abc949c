//! Gap batches: placeholders for offsets that compaction has removed from a mirror's source.
//!
//! A batch's base offset is derived from the batches before it. A gap batch has no records and
//! spans the missing offsets, like the empty batches of Kafka's log cleaner, so later offsets stay
//! correct.

use crate::batch_layout::{
    BASE_OFFSET, BASE_SEQUENCE, BATCH_LENGTH, CHECKED_FROM, CRC, HEADER_BYTES, LAST_OFFSET_DELTA,
    LEADER_EPOCH, LENGTH_OVERHEAD, MAGIC, PRODUCER_EPOCH, PRODUCER_ID,
};
use crate::batches::Batch;
use std::ops::Range;

/// Distinguishes a gap batch from other empty batches. Persisted.
const GAP_EPOCH: i32 = -2;
/// Maximum number of offsets in one gap batch. Clients add 1 to the 32-bit offset delta.
const SPAN: i64 = i32::MAX as i64;

/// Appends the gap batches for `offsets`. Their timestamps are 0, so they never delay retention.
pub fn fill(offsets: Range<i64>, payload: &mut Vec<u8>) {
    for base_offset in offsets.clone().step_by(SPAN as usize) {
        let count = SPAN.min(offsets.end - base_offset);
        let mut batch = [0; HEADER_BYTES];
        BASE_OFFSET.put(&mut batch, base_offset);
        BATCH_LENGTH.put(&mut batch, (HEADER_BYTES - LENGTH_OVERHEAD) as i32);
        LEADER_EPOCH.put(&mut batch, GAP_EPOCH);
        MAGIC.put(&mut batch, 2);
        LAST_OFFSET_DELTA.put(&mut batch, count as i32 - 1);
        PRODUCER_ID.put(&mut batch, -1);
        PRODUCER_EPOCH.put(&mut batch, -1);
        BASE_SEQUENCE.put(&mut batch, -1);
        let crc = crc_fast::crc32_iscsi(&batch[CHECKED_FROM..]);
        CRC.put(&mut batch, crc);
        payload.extend_from_slice(&batch);
    }
}

impl Batch<'_> {
    /// Whether [`fill`] has written this batch.
    #[inline]
    pub fn is_gap(&self) -> bool {
        self.bytes.len() == HEADER_BYTES && self.leader_epoch() == GAP_EPOCH
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batches::Batches;

    #[test]
    fn gap_batches_span_exactly_the_missing_offsets() {
        for count in [0, 1, SPAN - 1, SPAN, SPAN + 1, 3 * SPAN] {
            let (mut payload, mut next) = (Vec::new(), 7);
            fill(7..7 + count, &mut payload);
            for batch in Batches::of(&payload) {
                assert!(batch.is_gap() && batch.has_valid_checksum());
                assert_eq!((batch.base_offset(), batch.record_count()), (next, 0));
                next += batch.offset_count();
            }
            assert_eq!(next, 7 + count);
        }
    }
}
