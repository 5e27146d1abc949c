//! The record batch (magic 2): its header, the validation of a produced batch, and the few fields
//! that the broker sets before it appends a batch.

use bytes::{Bytes, BytesMut};
use kafka_protocol::error::ResponseError;

use super::batch_layout::{
    ATTRIBUTES, BASE_OFFSET, BASE_SEQUENCE, BASE_TIMESTAMP, BATCH_LENGTH, CHECKED_FROM, CRC,
    HEADER_BYTES, LAST_OFFSET_DELTA, LEADER_EPOCH, LENGTH_OVERHEAD, MAGIC, MAX_TIMESTAMP,
    PATCHED_BYTES, PRODUCER_EPOCH, PRODUCER_ID, RECORD_COUNT,
};
use crate::limits::BATCH_SCHEMAS_MAX;

/// The "no timestamp" timestamp.
pub const NO_TIMESTAMP: i64 = -1;

pub(crate) const COMPRESSION_MASK: i16 = 0b111;
pub(crate) const LOG_APPEND_TIME: i16 = 1 << 3;
pub(crate) const TRANSACTIONAL: i16 = 1 << 4;
pub(crate) const CONTROL: i16 = 1 << 5;
/// The flag for a base timestamp that is the delete horizon, after which tombstones and markers may
/// be removed.
pub(crate) const DELETE_HORIZON: i16 = 1 << 6;
const ZSTD: i16 = 4;

/// Header of a record batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record; 0 in a produced batch.
    pub base_offset: i64,
    /// Size of the rest of the batch after this field.
    pub batch_length: i32,
    /// Epoch of the leader that appended the batch; meaningless in a produced batch.
    pub partition_leader_epoch: i32,
    /// Version of the batch format: 2.
    pub magic: i8,
    /// CRC-32C of everything after this field.
    pub crc: u32,
    /// Compression, timestamp type, transactional, control.
    pub attributes: i16,
    /// Offset of the last record, relative to the base offset.
    pub last_offset_delta: i32,
    /// Timestamp of the first record, ms since 1970.
    pub base_timestamp: i64,
    /// Greatest timestamp of any record, ms since 1970.
    pub max_timestamp: i64,
    /// Id of the idempotent producer, -1 for none.
    pub producer_id: i64,
    /// Epoch of the idempotent producer.
    pub producer_epoch: i16,
    /// Sequence number of the first record.
    pub base_sequence: i32,
    /// Number of records.
    pub record_count: i32,
}

/// An invalid record, as Produce responses list it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordError {
    /// Position in the batch, from 0.
    pub index: i32,
    /// The error message for the producer.
    pub message: String,
}

/// Why a batch is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The bytes are corrupt, or are not a record batch.
    #[error("corrupt record batch: {0}")]
    Corrupt(&'static str),
    /// A batch with fields that a producer may not send.
    #[error("invalid record batch: {0}")]
    Invalid(&'static str),
    /// Larger than the topic's `max.message.bytes`.
    #[error("the record batch of {bytes} bytes exceeds max.message.bytes of {bytes_max}")]
    TooLarge {
        /// Size of the batch.
        bytes: usize,
        /// `max.message.bytes` of the topic.
        bytes_max: usize,
    },
    /// The batch would exceed `max.message.bytes` after recompression with the topic's codec.
    #[error(
        "the record batch exceeds max.message.bytes of {bytes_max} after recompression to the \
         topic's compression.type"
    )]
    RecompressedTooLarge {
        /// `max.message.bytes` of the topic.
        bytes_max: usize,
    },
    /// A compressed record that is larger than the topic's `max.decompressed.message.bytes`.
    #[error("a record of {bytes} bytes exceeds max.decompressed.message.bytes of {bytes_max}")]
    RecordTooLarge {
        /// The decompressed size of the record.
        bytes: u64,
        /// `max.decompressed.message.bytes` of the topic.
        bytes_max: u64,
    },
    /// The compressed data cannot be decompressed, or does not contain valid records.
    #[error("invalid record batch: the compressed records cannot be decoded")]
    Unreadable,
    /// Unknown compression type, or a type that this version of Produce doesn't allow.
    #[error("unsupported compression type {0}")]
    UnsupportedCompression(i16),
    /// Producers may not set the timestamp type LogAppendTime.
    #[error("producers must not set the timestamp type to LogAppendTime")]
    TimestampType,
    /// Records with timestamps that the topic doesn't accept.
    #[error("One or more records have been rejected due to invalid timestamp")]
    Timestamps(Vec<RecordError>),
    /// Records without a key, in a topic that is compacted by key.
    #[error("One or more records have been rejected due to a missing key")]
    WithoutKey(Vec<RecordError>),
    /// The batch exceeds the decompression limit for its size.
    #[error("the record batch decompresses to more than {bytes_max} bytes")]
    DecompressionLimit {
        /// Limit for a batch of this size.
        bytes_max: u64,
    },
    /// A header of a conditional append does not hold an offset.
    #[error("the header drave.expected.offset of record {index} is not an offset in decimal ASCII")]
    MalformedExpectedOffset {
        /// Position of the record in the batch.
        index: i32,
    },
    /// The headers of a conditional append cannot all hold.
    #[error(
        "the header drave.expected.offset of record {index} contradicts an earlier header: the \
         records of a batch get consecutive offsets"
    )]
    ConflictingExpectedOffsets {
        /// Position of the record in the batch.
        index: i32,
    },
    /// A record has a condition, and the topic neither checks nor ignores conditions.
    #[error(
        "a record has the header drave.expected.offset, but the topic does not set \
         conditional.append.enable: set it to true to check the offset, or to false to store the \
         header as data"
    )]
    UncheckedCondition,
    /// Records whose schemas the topic doesn't accept.
    #[error("One or more records have been rejected due to schema validation")]
    Schemas(Vec<RecordError>),
    /// The batch has too many distinct schema ids to validate.
    #[error(
        "the record batch has more than {} distinct schema ids",
        BATCH_SCHEMAS_MAX
    )]
    TooManySchemas,
}

impl BatchError {
    /// Kafka's error code.
    pub fn code(&self) -> i16 {
        match self {
            Self::Corrupt(_) => ResponseError::CorruptMessage,
            Self::Invalid(_)
            | Self::RecordTooLarge { .. }
            | Self::Unreadable
            | Self::WithoutKey(_)
            | Self::MalformedExpectedOffset { .. }
            | Self::ConflictingExpectedOffsets { .. }
            | Self::UncheckedCondition
            | Self::Schemas(_)
            | Self::TooManySchemas => ResponseError::InvalidRecord,
            // Java's producer splits the batch and sends the parts.
            Self::TooLarge { .. }
            | Self::RecompressedTooLarge { .. }
            | Self::DecompressionLimit { .. } => ResponseError::MessageTooLarge,
            Self::UnsupportedCompression(_) => ResponseError::UnsupportedCompressionType,
            Self::TimestampType | Self::Timestamps(_) => ResponseError::InvalidTimestamp,
        }
        .code()
    }
}

impl BatchHeader {
    /// Parses the header at the start of `bytes`; `None` if they are too short.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let head = bytes.get(..HEADER_BYTES)?;
        Some(Self {
            base_offset: BASE_OFFSET.of(head),
            batch_length: BATCH_LENGTH.of(head),
            partition_leader_epoch: LEADER_EPOCH.of(head),
            magic: MAGIC.of(head),
            crc: CRC.of(head),
            attributes: ATTRIBUTES.of(head),
            last_offset_delta: LAST_OFFSET_DELTA.of(head),
            base_timestamp: BASE_TIMESTAMP.of(head),
            max_timestamp: MAX_TIMESTAMP.of(head),
            producer_id: PRODUCER_ID.of(head),
            producer_epoch: PRODUCER_EPOCH.of(head),
            base_sequence: BASE_SEQUENCE.of(head),
            record_count: RECORD_COUNT.of(head),
        })
    }

    /// Writes the header.
    #[cfg(test)]
    pub(crate) fn write(&self, buffer: &mut BytesMut) {
        let mut head = [0; HEADER_BYTES];
        BASE_OFFSET.put(&mut head, self.base_offset);
        BATCH_LENGTH.put(&mut head, self.batch_length);
        LEADER_EPOCH.put(&mut head, self.partition_leader_epoch);
        MAGIC.put(&mut head, self.magic);
        CRC.put(&mut head, self.crc);
        ATTRIBUTES.put(&mut head, self.attributes);
        LAST_OFFSET_DELTA.put(&mut head, self.last_offset_delta);
        BASE_TIMESTAMP.put(&mut head, self.base_timestamp);
        MAX_TIMESTAMP.put(&mut head, self.max_timestamp);
        PRODUCER_ID.put(&mut head, self.producer_id);
        PRODUCER_EPOCH.put(&mut head, self.producer_epoch);
        BASE_SEQUENCE.put(&mut head, self.base_sequence);
        RECORD_COUNT.put(&mut head, self.record_count);
        buffer.extend_from_slice(&head);
    }

    /// Size of the whole batch; `None` if the length field is invalid.
    pub fn size(&self) -> Option<usize> {
        let size = usize::try_from(self.batch_length)
            .ok()?
            .checked_add(LENGTH_OVERHEAD)?;
        (size >= HEADER_BYTES).then_some(size)
    }

    /// Kafka's compression type: 0 for none.
    pub fn compression(&self) -> i16 {
        self.attributes & COMPRESSION_MASK
    }

    /// Whether the timestamp type is LogAppendTime, so that all records have `max_timestamp`.
    pub fn is_log_append_time(&self) -> bool {
        self.attributes & LOG_APPEND_TIME != 0
    }

    /// Whether the batch belongs to a transaction.
    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    /// Whether the batch is a control batch, which ends a transaction.
    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    /// Whether an idempotent producer sent the batch.
    pub fn is_idempotent(&self) -> bool {
        self.producer_id >= 0
    }
}

/// Checks the bytes that a producer sent for one partition: they must be exactly one complete
/// batch of magic 2 with a correct CRC and a valid header. [`inspect`](super::inspect) checks the
/// records.
pub fn validate(
    records: &[u8],
    produce_version: i16,
    max_message_bytes: usize,
) -> Result<BatchHeader, BatchError> {
    if records.is_empty() {
        return Err(BatchError::Invalid(
            "the request has no record batch for the partition",
        ));
    }
    if records.len() <= PATCHED_BYTES {
        return Err(BatchError::Invalid(
            "the data is shorter than a batch header",
        ));
    }
    // The magic byte follows, at the same position in all formats.
    match MAGIC.of(records) {
        2 => {}
        0 | 1 => return Err(BatchError::Invalid("magic 0 and 1 are not accepted")),
        _ => return Err(BatchError::Corrupt("unknown magic")),
    }
    let header = BatchHeader::parse(records).ok_or(BatchError::Invalid(
        "the data is shorter than a batch header",
    ))?;
    let size = header.size().ok_or(BatchError::Corrupt(
        "the batch length is less than the header size",
    ))?;
    if size > max_message_bytes {
        return Err(BatchError::TooLarge {
            bytes: size,
            bytes_max: max_message_bytes,
        });
    }
    if size > records.len() {
        return Err(BatchError::Invalid(
            "the batch length exceeds the bytes received",
        ));
    }
    if size < records.len() {
        let next = BatchHeader::parse(&records[size..]).is_some_and(|next| next.magic == 2);
        return Err(if next {
            BatchError::Invalid("more than one record batch for a partition")
        } else {
            BatchError::Corrupt("trailing bytes after the record batch")
        });
    }
    if crc_fast::crc32_iscsi(&records[CHECKED_FROM..]) != header.crc {
        return Err(BatchError::Corrupt("wrong CRC"));
    }
    check_header(&header, produce_version)?;
    Ok(header)
}

fn check_header(header: &BatchHeader, produce_version: i16) -> Result<(), BatchError> {
    let compression = header.compression();
    if compression > ZSTD || (compression == ZSTD && produce_version < 7) {
        return Err(BatchError::UnsupportedCompression(compression));
    }
    let invalid = |condition: bool, what| {
        if condition {
            Err(BatchError::Invalid(what))
        } else {
            Ok(())
        }
    };
    invalid(header.base_offset != 0, "the base offset must be 0")?;
    invalid(header.record_count <= 0, "no records")?;
    invalid(
        i64::from(header.last_offset_delta) != i64::from(header.record_count) - 1,
        "the last offset delta does not match the record count",
    )?;
    invalid(header.is_control(), "clients may not write control batches")?;
    invalid(
        header.is_idempotent() && header.base_sequence < 0,
        "the batch has a producer id but no sequence number",
    )?;
    invalid(
        header.is_idempotent() && header.producer_epoch < 0,
        "the batch has a producer id but no producer epoch",
    )?;
    invalid(
        header.is_transactional() && !header.is_idempotent(),
        "the batch is transactional but has no producer id",
    )?;
    if header.is_log_append_time() {
        Err(BatchError::TimestampType)
    } else {
        Ok(())
    }
}

/// Returns the batch with another base offset, which the CRC does not cover.
pub fn with_base_offset(batch: &[u8], base_offset: i64) -> Bytes {
    let mut patched = BytesMut::from(batch);
    BASE_OFFSET.put(&mut patched, base_offset);
    patched.freeze()
}

/// Returns the batch with LogAppendTime and this timestamp for all records, and a new CRC.
pub fn with_log_append_time(batch: &[u8], timestamp_ms: i64) -> Bytes {
    with_times(batch, ATTRIBUTES.of(batch) | LOG_APPEND_TIME, timestamp_ms)
}

/// Returns the batch with another `max_timestamp`, and a new CRC.
pub fn with_max_timestamp(batch: &[u8], timestamp_ms: i64) -> Bytes {
    with_times(batch, ATTRIBUTES.of(batch), timestamp_ms)
}

fn with_times(batch: &[u8], attributes: i16, timestamp_ms: i64) -> Bytes {
    let mut patched = BytesMut::from(batch);
    ATTRIBUTES.put(&mut patched, attributes);
    MAX_TIMESTAMP.put(&mut patched, timestamp_ms);
    let crc = crc_fast::crc32_iscsi(&patched[CHECKED_FROM..]);
    CRC.put(&mut patched, crc);
    patched.freeze()
}

#[cfg(test)]
pub(crate) mod tests;
