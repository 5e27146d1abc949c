//! Copies keys and values of single records out of a batch.

use std::io::{self, BufRead, ErrorKind};

use super::batch_layout::HEADER_BYTES;
use super::record_batch::BatchHeader;
use super::{decompress, records};

/// Key and value of a record; `None` for null.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copy {
    /// The record's key.
    pub key: Option<Vec<u8>>,
    /// The record's value.
    pub value: Option<Vec<u8>>,
}

/// Calls `visitor` with the offset and a copy of each record whose offset is `wanted`. Skips
/// records whose key and value exceed `bytes_max`.
pub fn copy(
    batch: &[u8],
    bytes_max: usize,
    wanted: impl Fn(i64) -> bool,
    visitor: impl FnMut(i64, Copy),
) -> io::Result<()> {
    let header = BatchHeader::parse(batch).ok_or(ErrorKind::InvalidData)?;
    let mut body = &batch[HEADER_BYTES..];
    match header.compression() {
        0 => walk(&mut body, &header, bytes_max, wanted, visitor),
        compression => {
            let decompressed_max = decompress::stored_bytes_max(body.len());
            let mut decompressed = decompress::records(compression, body, decompressed_max)?;
            walk(&mut decompressed, &header, bytes_max, wanted, visitor)
        }
    }
}

fn walk(
    from: &mut impl BufRead,
    header: &BatchHeader,
    bytes_max: usize,
    wanted: impl Fn(i64) -> bool,
    mut visitor: impl FnMut(i64, Copy),
) -> io::Result<()> {
    let (mut key, mut value) = (Vec::new(), Vec::new());
    for _ in 0..header.record_count {
        key.clear();
        value.clear();
        // Keep one extra byte to detect that the limit is exceeded.
        let keep = |kept: &mut Vec<u8>, part: &[u8]| {
            let room = (bytes_max + 1).saturating_sub(kept.len());
            kept.extend_from_slice(&part[..part.len().min(room)]);
        };
        let record =
            records::next_with_fields(from, |it| keep(&mut key, it), |it| keep(&mut value, it))?;
        let offset = header.base_offset + record.offset_delta;
        if wanted(offset) && key.len() + value.len() <= bytes_max {
            let copy = Copy {
                key: record.has_key.then(|| key.clone()),
                value: record.has_value.then(|| value.clone()),
            };
            visitor(offset, copy);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kafka_protocol::records::{Compression, Record};

    use super::*;
    use crate::record_batch::tests::{encode, plain_record};

    fn batch(compression: Compression) -> Bytes {
        let record = |at: i64| Record {
            offset: 70 + at,
            key: (at != 1).then(|| Bytes::from(vec![7; at as usize])),
            value: (at != 2).then(|| Bytes::from(vec![8; 10 * at as usize])),
            ..plain_record(at)
        };
        let records: Vec<Record> = (0..5).map(record).collect();
        encode(&records, compression)
    }

    #[test]
    fn selected_records_are_copied_without_oversized_keys_and_values() {
        for compression in [Compression::None, Compression::Zstd] {
            let (batch, mut copies) = (batch(compression), Vec::new());
            let taken = copy(&batch, 33, |at| at > 70, |at, copy| copies.push((at, copy)));
            taken.expect("records");
            let expected = |key: Option<usize>, value: Option<usize>| Copy {
                key: key.map(|bytes| vec![7; bytes]),
                value: value.map(|bytes| vec![8; bytes]),
            };
            let expected = [
                (71, expected(None, Some(10))),
                (72, expected(Some(2), None)),
                (73, expected(Some(3), Some(30))),
            ];
            assert_eq!(copies, expected);
            let cut = &batch[..batch.len() - 1];
            assert!(copy(cut, 100, |_| true, |_, _| ()).is_err());
        }
    }
}
