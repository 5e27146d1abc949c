//! Validates fetched batches without decompressing them. Pure.

use drave_api::mirror::Problem;
use drave_config::limits::FETCH_BYTES_MAX;
use drave_partition::import::state::Fingerprint;
use drave_protocol::batch_layout::{
    BATCH_LENGTH, HEADER_BYTES, LENGTH_OVERHEAD, MAGIC, PATCHED_BYTES,
};
use drave_protocol::batches::{Batch, Batches};
use drave_protocol::decompress;
use drave_protocol::marker::Marker;
use drave_remote::limits::MIRROR_GAP_MAX;

use crate::problems;

/// The highest offset that is imported. It leaves offsets for producers after a promotion.
pub(super) const OFFSET_MAX: i64 = i64::MAX / 2;
/// Minimum size of a record: no key, value or headers. Bounds a batch's record count.
const RECORD_BYTES_MIN: u64 = 7;

/// Splits a response for `offset` into whole, valid batches, and the error that follows them, if
/// any. A response may end within a batch.
pub(super) fn split(mut records: &[u8], mut offset: i64) -> (Vec<Batch<'_>>, Option<Problem>) {
    let mut batches = Vec::new();
    while records.len() > PATCHED_BYTES {
        let batch = match first(records, offset) {
            Ok(Some(batch)) => batch,
            Ok(None) => break,
            Err(problem) => return (batches, Some(problem)),
        };
        let gap = batch.base_offset() - offset;
        if gap > MIRROR_GAP_MAX || (gap < 0 && !batches.is_empty()) {
            // The checksum omits base offsets, so the previous batch may be the one that is
            // corrupt.
            let fault = format!("has the base offset {}", batch.base_offset());
            batches.pop();
            return (batches, Some(problems::invalid_batch(offset, fault)));
        }
        records = &records[batch.bytes.len()..];
        if gap + batch.offset_count() > 0 {
            offset = batch.base_offset() + batch.offset_count();
            batches.push(batch);
        }
    }
    (batches, None)
}

fn first(records: &[u8], offset: i64) -> Result<Option<Batch<'_>>, Problem> {
    let fault = |fault: &str| problems::invalid_batch(offset, fault);
    let size = BATCH_LENGTH.of(records).max(0) as usize + LENGTH_OVERHEAD;
    match MAGIC.of(records) {
        0 | 1 if size > records.len() && size <= FETCH_BYTES_MAX => return Ok(None),
        magic @ (0 | 1) => {
            return Err(fault(&format!(
                "is corrupt, or too large to convert from message format v{magic}"
            )));
        }
        2 if size > FETCH_BYTES_MAX => {
            return Err(fault(&format!(
                "has {size} bytes, and the limit is {FETCH_BYTES_MAX}"
            )));
        }
        2 if size >= HEADER_BYTES && size > records.len() => return Ok(None),
        2 => {}
        _ => return Err(fault("is corrupt: unknown message format")),
    }
    let batch = Batches::of(records)
        .next()
        .filter(Batch::has_valid_checksum);
    let batch = batch.ok_or_else(|| fault("is corrupt: wrong length or checksum"))?;
    let is_marker = batch.is_control() && batch.is_transactional() && batch.record_count() > 0;
    if !(0..=OFFSET_MAX).contains(&batch.base_offset())
        || !(0..=batch.offset_count()).contains(&batch.record_count().into())
        || batch.record_count() as u64 > decompress::bytes_max(size) / RECORD_BYTES_MIN
        || (batch.is_control() && batch.record_count() > 1)
        || (is_marker && Marker::decode(&batch).is_none())
    {
        return Err(fault("is corrupt: invalid header or transaction marker"));
    }
    Ok(Some(batch))
}

/// Whether the source still has the batch that was imported last, or a compacted form of it.
pub(super) fn is_same(imported: &Fingerprint, found: &Fingerprint, is_compacted: bool) -> bool {
    let place = |it: &Fingerprint| (it.base_offset, it.end_offset, it.leader_epoch);
    // In the old formats, compaction also moves the first offset of a compressed message.
    if is_compacted
        && (imported.leader_epoch, found.leader_epoch) == (-1, -1)
        && found.record_count != imported.record_count
    {
        return found.end_offset == imported.end_offset;
    }
    // A log cleaner removes records, or only adds a delete horizon.
    let is_cleaned = found.record_count != imported.record_count
        || (is_compacted && found.timestamp == imported.timestamp);
    place(imported) == place(found) && (imported.crc == found.crc || is_cleaned)
}
