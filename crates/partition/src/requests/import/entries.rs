//! Combines imported batches into Raft entries. Pure.

use bytes::Bytes;
use drave_base::limits::APPEND_ENTRY_BYTES_MAX;
use drave_protocol::batch_layout::HEADER_BYTES;
use drave_protocol::batches::Batch;
use drave_protocol::gap;

use crate::state::import::state::Fingerprint;

/// Copies ascending batches, starting at offset `next`, into entries with consecutive offsets.
/// Zero-copy slices would keep the source's whole Fetch response alive in the tail cache.
pub fn entries(mut batches: &[Batch<'_>], mut next: i64, mut last_crc: u32) -> Vec<Bytes> {
    let mut entries = Vec::new();
    while let [first, others @ ..] = batches {
        let (mut count, mut bytes) = (1, first.bytes.len());
        for batch in others {
            if bytes + count * HEADER_BYTES + batch.bytes.len() > APPEND_ENTRY_BYTES_MAX {
                break;
            }
            (count, bytes) = (count + 1, bytes + batch.bytes.len());
        }
        let mut entry = Vec::with_capacity(bytes + size_of_val(&last_crc));
        for batch in &batches[..count] {
            gap::fill(next..batch.base_offset(), &mut entry);
            entry.extend_from_slice(batch.bytes);
            next = batch.base_offset() + batch.offset_count();
        }
        entry.extend(last_crc.to_be_bytes());
        last_crc = Fingerprint::of(&batches[count - 1]).crc;
        entries.push(entry.into_boxed_slice().into());
        batches = &batches[count..];
    }
    entries
}
