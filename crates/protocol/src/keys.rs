//! Checks that the records of a batch have keys, which compacted topics need, and reads a key.

use std::hash::Hasher;

use super::batches::Batch;
use super::filter;
use super::record_batch::{BatchError, RecordError};
use crate::limits::RECORD_ERRORS_MAX;

/// A hasher that keeps the start of its input, up to a number of bytes.
#[derive(Clone)]
struct Prefix(Vec<u8>, usize);

impl Hasher for Prefix {
    fn finish(&self) -> u64 {
        0
    }

    fn write(&mut self, bytes: &[u8]) {
        let length = bytes.len().min(self.1 - self.0.len());
        self.0.extend_from_slice(&bytes[..length]);
    }
}

/// Returns the first `bytes_max` bytes of the key at `offset`; `None` if the batch has no such key.
pub fn prefix(batch: Batch<'_>, offset: i64, bytes_max: usize) -> Option<Vec<u8>> {
    let (delta, mut found) = (offset.checked_sub(batch.base_offset())?, None);
    let read = filter::visit(
        batch.bytes,
        &Prefix(Vec::new(), bytes_max),
        |record, key| {
            if record.has_key && record.offset_delta == delta {
                found = Some(key.0);
            }
        },
    );
    read.ok().and(found)
}

/// A hasher that discards its input.
#[derive(Clone)]
struct Ignored;

impl Hasher for Ignored {
    fn write(&mut self, _: &[u8]) {}

    fn finish(&self) -> u64 {
        0
    }
}

/// Refuses a batch that has records without a key.
pub fn require(batch: &[u8]) -> Result<(), BatchError> {
    let (mut index, mut errors) = (0, Vec::new());
    let read = filter::visit(batch, &Ignored, |record, _| {
        if !record.has_key && errors.len() < RECORD_ERRORS_MAX {
            errors.push(RecordError {
                index,
                message: "Compacted topic cannot accept message without key".to_owned(),
            });
        }
        index += 1;
    });
    match read {
        Err(_) => Err(BatchError::Invalid("the records cannot be decoded")),
        Ok(()) if errors.is_empty() => Ok(()),
        Ok(()) => Err(BatchError::WithoutKey(errors)),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kafka_protocol::records::{Compression, Record};

    use super::*;
    use crate::record_batch::tests::{encode, plain_record};

    fn batch(keys: &[Option<&'static str>]) -> Bytes {
        let record = |(at, key): (usize, &Option<&'static str>)| Record {
            key: key.map(Bytes::from),
            ..plain_record(at as i64)
        };
        let records: Vec<Record> = keys.iter().enumerate().map(record).collect();
        encode(&records, Compression::Lz4)
    }

    #[test]
    fn the_error_lists_each_record_without_a_key() {
        assert_eq!(require(&batch(&[Some("a"), Some("")])), Ok(()));
        let Err(BatchError::WithoutKey(errors)) = require(&batch(&[None, Some("a"), None])) else {
            panic!("two records have no key");
        };
        let places: Vec<i32> = errors.iter().map(|error| error.index).collect();
        assert_eq!(places, [0, 2]);
    }
}
