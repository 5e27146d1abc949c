//! Validates the records of a batch, so that consumers can read every accepted batch. Compressed
//! records are decompressed as a stream.
//!
//! An accepted batch can be decompressed, and has the record count that its header states. Its
//! offset deltas are consecutive from 0, and its timestamps are valid for the topic.

use std::io::{self, BufRead, ErrorKind};

use super::batch_layout::HEADER_BYTES;
use super::decompress::{self, LIMIT_EXCEEDED};
use super::record_batch::{BatchError, BatchHeader, NO_TIMESTAMP, RecordError};
use super::records;
use super::scan::Scan;
use crate::limits::RECORD_ERRORS_MAX;

const LZ4: i16 = 3;
/// The position of the flags in an lz4 frame, which include block independence.
const LZ4_FLAGS_AT: usize = 4;
const LZ4_INDEPENDENT: u8 = 1 << 5;

/// Timestamps that a topic accepts, in ms since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeRange {
    earliest: i64,
    latest: i64,
}

impl TimeRange {
    /// Accepts every timestamp.
    pub const ANY: TimeRange = TimeRange {
        earliest: i64::MIN,
        latest: i64::MAX,
    };

    /// Accepts timestamps from `now_ms - before_ms_max` to `now_ms + after_ms_max`.
    pub fn around(now_ms: i64, before_ms_max: i64, after_ms_max: i64) -> TimeRange {
        TimeRange {
            earliest: now_ms.saturating_sub(before_ms_max),
            latest: now_ms.saturating_add(after_ms_max),
        }
    }

    /// Checks only the header's base timestamp and maximum timestamp.
    pub fn check_header(&self, header: &BatchHeader) -> Result<(), BatchError> {
        let last = header.record_count.saturating_sub(1);
        let of = [(0, header.base_timestamp), (last, header.max_timestamp)];
        let errors = of
            .iter()
            .filter_map(|(index, time)| self.error(*index, *time));
        let errors: Vec<RecordError> = errors.collect();
        if errors.is_empty() {
            Ok(())
        } else {
            Err(BatchError::Timestamps(errors))
        }
    }

    fn error(&self, index: i32, timestamp: i64) -> Option<RecordError> {
        let Self { earliest, latest } = *self;
        let accepted = timestamp == NO_TIMESTAMP || (earliest..=latest).contains(&timestamp);
        (!accepted).then(|| RecordError {
            index,
            message: format!(
                "Timestamp {timestamp} of message with offset {index} is out of range. \
                 The timestamp should be within [{earliest}, {latest}]"
            ),
        })
    }
}

/// Summary of the records of a valid batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Inspected {
    /// Greatest timestamp of any record.
    pub timestamp_max: i64,
    /// Total decompressed size of the records.
    pub decompressed_bytes: u64,
    /// Decompressed size of the largest record.
    pub record_bytes_max: u64,
    /// Whether a record has the header of a conditional append.
    pub has_condition: bool,
}

/// Checks all records of a batch, and passes each record to `scan`. Decompresses up to
/// `decompressed_bytes_max`, then fails with [`BatchError::DecompressionLimit`].
pub fn scan_records(
    batch: &[u8],
    header: &BatchHeader,
    times: TimeRange,
    decompressed_bytes_max: u64,
    scan: Option<&mut Scan>,
) -> Result<Inspected, BatchError> {
    let mut records = &batch[HEADER_BYTES..];
    if header.compression() == 0 {
        let walked = walk(&mut records, header, times, scan).map_err(|_| {
            BatchError::Invalid("the records are malformed or do not match the batch length")
        })??;
        return Ok(Inspected {
            timestamp_max: walked.timestamp_max,
            decompressed_bytes: (batch.len() - HEADER_BYTES) as u64,
            record_bytes_max: walked.record_bytes_max,
            has_condition: walked.has_condition,
        });
    }
    // Java clients can't read such frames, and Kafka refuses them.
    let flags = records.get(LZ4_FLAGS_AT);
    if header.compression() == LZ4 && flags.is_some_and(|flags| flags & LZ4_INDEPENDENT == 0) {
        return Err(BatchError::Invalid(
            "LZ4 frames with dependent blocks are not supported",
        ));
    }
    let refused = |error: io::Error| match error.kind() {
        LIMIT_EXCEEDED => BatchError::DecompressionLimit {
            bytes_max: decompressed_bytes_max,
        },
        _ => BatchError::Unreadable,
    };
    let mut records = decompress::records(header.compression(), records, decompressed_bytes_max)
        .map_err(refused)?;
    let walked = walk(&mut records, header, times, scan).map_err(refused)??;
    Ok(Inspected {
        timestamp_max: walked.timestamp_max,
        decompressed_bytes: decompressed_bytes_max - records.get_ref().left(),
        record_bytes_max: walked.record_bytes_max,
        has_condition: walked.has_condition,
    })
}

struct Walked {
    timestamp_max: i64,
    record_bytes_max: u64,
    has_condition: bool,
}

/// The outer error is a failure to read the stream. The inner error is an invalid record.
fn walk(
    from: &mut impl BufRead,
    header: &BatchHeader,
    times: TimeRange,
    mut scan: Option<&mut Scan>,
) -> io::Result<Result<Walked, BatchError>> {
    let mut walked = Walked {
        timestamp_max: NO_TIMESTAMP,
        record_bytes_max: 0,
        has_condition: false,
    };
    let mut errors = Vec::new();
    for index in 0..header.record_count {
        let record = match &mut scan {
            None => records::next(from)?,
            Some(scan) => scan.next(from, index)?,
        };
        if record.offset_delta != i64::from(index) {
            let message = "offset deltas are not consecutive from 0";
            return Ok(Err(BatchError::Invalid(message)));
        }
        let timestamp = header.base_timestamp.saturating_add(record.timestamp_delta);
        walked.timestamp_max = walked.timestamp_max.max(timestamp);
        let bytes = records::record_bytes(record.timestamp_delta, record.bytes_left);
        walked.record_bytes_max = walked.record_bytes_max.max(bytes);
        walked.has_condition |= record.has_condition;
        if errors.len() < RECORD_ERRORS_MAX {
            errors.extend(times.error(index, timestamp));
        }
    }
    // Read to the end of the stream, as some consumers do. They fail on incomplete data.
    if !from.fill_buf()?.is_empty() {
        return Err(ErrorKind::InvalidData.into());
    }
    Ok(if errors.is_empty() {
        Ok(walked)
    } else {
        Err(BatchError::Timestamps(errors))
    })
}

#[cfg(test)]
mod tests;
