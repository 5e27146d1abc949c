//! Digests of single records, to compare batches that were compacted or assembled differently.

use std::hash::{DefaultHasher, Hasher};
use std::io::{self, BufRead, ErrorKind};

use crate::batch_layout::HEADER_BYTES;
use crate::record_batch::BatchHeader;
use crate::{decompress, filter, records};

/// Returns the offset of each record of a batch, and a digest of its timestamp, key, value and
/// headers. Digests are comparable only within one process.
pub fn of(batch: &[u8]) -> io::Result<Vec<(i64, u64)>> {
    let mut digests = Vec::new();
    visit(batch, filter::timestamp, |offset, digest| {
        digests.push((offset, digest));
    })?;
    Ok(digests)
}

/// Like [`of`], but with the producer's timestamps even if the batch has LogAppendTime.
pub fn as_sent(batch: &[u8], visitor: impl FnMut(i64, u64)) -> io::Result<()> {
    let timestamp = |header: &BatchHeader, delta| header.base_timestamp.wrapping_add(delta);
    visit(batch, timestamp, visitor)
}

fn visit(
    batch: &[u8],
    timestamp: fn(&BatchHeader, i64) -> i64,
    mut visitor: impl FnMut(i64, u64),
) -> io::Result<()> {
    let header = BatchHeader::parse(batch).ok_or(ErrorKind::InvalidData)?;
    let mut read = |mut from: &mut dyn BufRead| {
        for _ in 0..header.record_count {
            let mut digest = DefaultHasher::new();
            let (offset, delta) = records::next_raw(&mut from, |part| digest.write(part))?;
            digest.write_i64(timestamp(&header, delta));
            visitor(header.base_offset.saturating_add(offset), digest.finish());
        }
        Ok(())
    };
    let mut body = &batch[HEADER_BYTES..];
    match header.compression() {
        0 => read(&mut body),
        codec => {
            let bytes_max = decompress::stored_bytes_max(batch.len());
            read(&mut decompress::records(codec, body, bytes_max)?)
        }
    }
}
