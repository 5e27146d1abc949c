//! Searches the record timestamps within a batch, for offset lookups by timestamp.

use std::io::{self, BufRead};
use std::ops::ControlFlow;

use super::batch_layout::HEADER_BYTES;
use super::record_batch::BatchHeader;
use super::{decompress, records};

/// Returns the offset delta and timestamp of the first record at or after both `delta_min` and
/// `timestamp`. A batch that can't be decompressed is treated as a single record.
pub fn first_at(batch: &[u8], timestamp: i64, delta_min: i64) -> Option<(i64, i64)> {
    let header = BatchHeader::parse(batch)?;
    let delta_min = delta_min.max(0);
    let as_a_whole =
        (header.max_timestamp >= timestamp).then_some((delta_min, header.max_timestamp));
    if header.is_log_append_time() {
        return as_a_whole;
    }
    let found = visit(&header, &batch[HEADER_BYTES..], |delta, time| {
        if time >= timestamp && delta >= delta_min {
            return ControlFlow::Break((delta, time));
        }
        ControlFlow::Continue(())
    });
    found.unwrap_or(as_a_whole)
}

/// The greatest timestamp of the records at `delta_min` or later in the batch, or -1. Only a
/// positive `delta_min` requires decompression.
pub fn max_from(batch: &[u8], delta_min: i64) -> i64 {
    let Some(header) = BatchHeader::parse(batch) else {
        return -1;
    };
    if delta_min <= 0 || header.is_log_append_time() {
        return header.max_timestamp;
    }
    let mut max = -1;
    let visited = visit::<()>(&header, &batch[HEADER_BYTES..], |delta, time| {
        if delta >= delta_min {
            max = time.max(max);
        }
        ControlFlow::Continue(())
    });
    visited.map_or(header.max_timestamp, |_| max)
}

/// Passes the offset delta and timestamp of each record to `visitor`, until it breaks.
fn visit<T>(
    header: &BatchHeader,
    mut body: &[u8],
    visitor: impl FnMut(i64, i64) -> ControlFlow<T>,
) -> io::Result<Option<T>> {
    match header.compression() {
        0 => walk(&mut body, header, visitor),
        compression => {
            let mut decompressed =
                decompress::records(compression, body, decompress::stored_bytes_max(body.len()))?;
            walk(&mut decompressed, header, visitor)
        }
    }
}

fn walk<T>(
    from: &mut impl BufRead,
    header: &BatchHeader,
    mut visitor: impl FnMut(i64, i64) -> ControlFlow<T>,
) -> io::Result<Option<T>> {
    for _ in 0..header.record_count {
        let record = records::next(from)?;
        let time = header.base_timestamp.saturating_add(record.timestamp_delta);
        if let ControlFlow::Break(found) = visitor(record.offset_delta, time) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kafka_protocol::records::{Compression, Record};

    use super::*;
    use crate::record_batch::tests::{encode, plain_record};

    fn batch(compression: Compression) -> Vec<u8> {
        let record = |(offset, timestamp)| Record {
            timestamp,
            value: Some(Bytes::from(vec![b'v'; 3_000])),
            ..plain_record(offset)
        };
        let records: Vec<Record> = [100, 300, 200, 400]
            .into_iter()
            .enumerate()
            .map(|(at, time)| record((at as i64, time)))
            .collect();
        encode(&records, compression).to_vec()
    }

    #[test]
    fn the_first_record_at_or_after_a_timestamp_is_found_with_every_codec() {
        for compression in [
            Compression::None,
            Compression::Gzip,
            Compression::Snappy,
            Compression::Lz4,
            Compression::Zstd,
        ] {
            let batch = batch(compression);
            let at = |timestamp, delta| first_at(&batch, timestamp, delta);
            assert_eq!(at(0, 0), Some((0, 100)), "{compression:?}");
            assert_eq!(at(101, 0), Some((1, 300)), "{compression:?}");
            assert_eq!(at(301, 0), Some((3, 400)), "{compression:?}");
            assert_eq!(at(101, 2), Some((2, 200)), "{compression:?}");
            assert_eq!(at(401, 0), None, "{compression:?}");
        }
    }

    #[test]
    fn with_log_append_time_every_record_has_the_batch_timestamp() {
        let mut batch = batch(Compression::Gzip);
        batch[22] |= 1 << 3;
        assert_eq!(first_at(&batch, 350, 0), Some((0, 400)));
        assert_eq!(first_at(&batch, 350, 2), Some((2, 400)));
        assert_eq!(first_at(&batch, 401, 0), None);
    }

    #[test]
    fn timestamp_lookup_treats_a_batch_that_fails_to_decompress_as_a_single_record() {
        let mut batch = batch(Compression::Zstd);
        batch.truncate(70);
        assert_eq!(first_at(&batch, 350, 0), Some((0, 400)));
        assert_eq!(first_at(&batch, 401, 0), None);
    }
}
