//! Digests of single records, to compare batches that two log cleaners have rewritten differently.

use std::hash::{DefaultHasher, Hasher};
use std::io::{self, BufRead, ErrorKind};

use crate::batch_layout::HEADER_BYTES;
use crate::record_batch::BatchHeader;
use crate::{decompress, filter, records};

/// Returns the offset of each record of a batch, and a digest of its timestamp, key, value and
/// headers. Digests are comparable only within one process.
pub fn of(batch: &[u8]) -> io::Result<Vec<(i64, u64)>> {
    let header = BatchHeader::parse(batch).ok_or(ErrorKind::InvalidData)?;
    let mut body = &batch[HEADER_BYTES..];
    match header.compression() {
        0 => read(&header, &mut body),
        codec => {
            let bytes_max = decompress::bytes_max(batch.len());
            read(&header, &mut decompress::records(codec, body, bytes_max)?)
        }
    }
}

fn read(header: &BatchHeader, from: &mut impl BufRead) -> io::Result<Vec<(i64, u64)>> {
    let mut digests = Vec::new();
    for _ in 0..header.record_count {
        let mut digest = DefaultHasher::new();
        let (offset, timestamp) = records::next_raw(from, |part| digest.write(part))?;
        digest.write_i64(filter::timestamp(header, timestamp));
        digests.push((header.base_offset.saturating_add(offset), digest.finish()));
    }
    Ok(digests)
}
