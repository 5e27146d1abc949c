//! The field offsets of a record batch (magic 2). No other module of the broker defines them.
//!
//! ```text
//!  0 base offset        8 batch length     12 leader epoch   16 magic
//! 17 crc               21 attributes       23 last offset delta
//! 27 base timestamp    35 max timestamp    43 producer id    51 producer epoch
//! 53 base sequence     57 record count     61 records
//! ```
//!
//! Invariant: the CRC covers the bytes from 21 to the end. The base offset and the leader epoch can
//! therefore be set when a batch is served, without changing any other byte.

use std::marker::PhantomData;

/// Bytes before the first record.
pub const HEADER_BYTES: usize = 61;
/// Bytes that the batch length excludes: the base offset and the length field itself.
pub const LENGTH_OVERHEAD: usize = 12;
/// The length of the prefix with the fields that the broker patches: base offset and leader epoch.
pub const PATCHED_BYTES: usize = 16;
/// Position of the first byte that the CRC covers.
pub const CHECKED_FROM: usize = 21;

/// Offset of the first record; 0 in a produced batch.
pub const BASE_OFFSET: Field<i64> = Field::at(0);
/// Size of the rest of the batch after this field.
pub const BATCH_LENGTH: Field<i32> = Field::at(8);
/// Epoch of the leader that appended the batch; meaningless in a produced batch.
pub const LEADER_EPOCH: Field<i32> = Field::at(12);
/// The format version: 2. All formats have it at the same position.
pub const MAGIC: Field<i8> = Field::at(16);
/// CRC-32C of everything after this field.
pub const CRC: Field<u32> = Field::at(17);
/// Compression, timestamp type, transactional, control.
pub const ATTRIBUTES: Field<i16> = Field::at(21);
/// Offset of the last record, relative to the base offset.
pub const LAST_OFFSET_DELTA: Field<i32> = Field::at(23);
/// Timestamp of the first record, in ms since 1970.
pub const BASE_TIMESTAMP: Field<i64> = Field::at(27);
/// Maximum record timestamp, in ms since 1970; -1 if the records have no timestamps.
pub const MAX_TIMESTAMP: Field<i64> = Field::at(35);
/// The producer id; -1 if the producer is not idempotent.
pub const PRODUCER_ID: Field<i64> = Field::at(43);
/// The producer's epoch.
pub const PRODUCER_EPOCH: Field<i16> = Field::at(51);
/// The sequence number of the first record.
pub const BASE_SEQUENCE: Field<i32> = Field::at(53);
/// The number of records.
pub const RECORD_COUNT: Field<i32> = Field::at(57);

/// A big-endian number in the header.
#[derive(Clone, Copy, Debug)]
pub struct Field<T> {
    at: usize,
    number: PhantomData<T>,
}

impl<T> Field<T> {
    const fn at(at: usize) -> Field<T> {
        Field {
            at,
            number: PhantomData,
        }
    }
}

macro_rules! numbers {
    ($($number:ty),+) => {
        $(impl Field<$number> {
            /// Reads the field.
            ///
            /// # Panics
            ///
            /// If `batch` is too short.
            #[inline]
            pub fn of(self, batch: &[u8]) -> $number {
                <$number>::from_be_bytes(*batch[self.at..].first_chunk().expect("a whole field"))
            }

            /// Writes the field.
            ///
            /// # Panics
            ///
            /// If `batch` is too short.
            #[inline]
            pub fn put(self, batch: &mut [u8], value: $number) {
                *batch[self.at..].first_chunk_mut().expect("a whole field") = value.to_be_bytes();
            }
        })+
    };
}

numbers!(i8, i16, i32, u32, i64);
