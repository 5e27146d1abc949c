//! Copies the records out of a batch. Memory is limited to one record, however far the batch
//! expands.

use std::cell::Cell;
use std::io::{self, BufRead, ErrorKind};
use std::mem::take;
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::batch_layout::HEADER_BYTES;
use super::decompress;
use super::record_batch::BatchHeader;
use super::records::{self, HeaderPiece};

/// The weight of a record or a header, besides its content.
const OVERHEAD_BYTES: usize = 128;

/// A decompressed record. Sent between brokers.
#[derive(Debug, Serialize, Deserialize)]
pub struct Record {
    /// The position in the partition.
    pub offset: i64,
    /// In milliseconds since 1970.
    pub timestamp: i64,
    /// `None` for a null key.
    pub key: Option<Bytes>,
    /// `None` for a tombstone.
    pub value: Option<Bytes>,
    /// Names and values.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// About the bytes that the complete record takes in memory.
    pub weight: usize,
}

/// Passes each record to `visitor`, until it breaks. A record whose weight exceeds `weight_max` is
/// incomplete.
pub fn visit<T>(
    batch: &[u8],
    weight_max: usize,
    mut visitor: impl FnMut(Record) -> ControlFlow<T>,
) -> io::Result<Option<T>> {
    let header = BatchHeader::parse(batch).ok_or(ErrorKind::InvalidData)?;
    let body = &batch[HEADER_BYTES..];
    let mut from: Box<dyn BufRead> = match header.compression() {
        codec if codec != 0 && header.record_count > 0 => {
            let bytes_max = decompress::stored_bytes_max(body.len());
            Box::new(decompress::records(codec, body, bytes_max)?)
        }
        _ => Box::new(body),
    };
    for _ in 0..header.record_count {
        if let ControlFlow::Break(found) = visitor(next(&mut from, &header, weight_max)?) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

fn next(from: &mut impl BufRead, batch: &BatchHeader, weight_max: usize) -> io::Result<Record> {
    let weight = Cell::new(OVERHEAD_BYTES);
    let fits = |bytes: usize| {
        weight.set(weight.get() + bytes);
        weight.get() <= weight_max
    };
    let append = |field: &mut Vec<u8>, chunk: &[u8]| {
        if fits(chunk.len()) {
            field.extend_from_slice(chunk);
        }
    };
    let [mut key, mut value, mut name, mut content] = [const { Vec::new() }; 4];
    let mut headers = Vec::new();
    let head = records::next_with_headers(
        from,
        |chunk| append(&mut key, chunk),
        |chunk| append(&mut value, chunk),
        |piece| match piece {
            HeaderPiece::Name(chunk) => append(&mut name, chunk),
            HeaderPiece::Value(chunk) => append(&mut content, chunk),
            HeaderPiece::End { has_value } => headers.extend(fits(OVERHEAD_BYTES).then(|| {
                let content = has_value.then(|| take(&mut content).into());
                (take(&mut name).into(), content)
            })),
        },
    )?;
    Ok(Record {
        offset: batch.base_offset.saturating_add(head.offset_delta),
        timestamp: if batch.is_log_append_time() {
            batch.max_timestamp
        } else {
            batch.base_timestamp.saturating_add(head.timestamp_delta)
        },
        key: head.has_key.then(|| key.into()),
        value: head.has_value.then(|| value.into()),
        headers,
        weight: weight.get(),
    })
}
