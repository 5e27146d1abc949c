//! Builds a batch of records that the broker writes itself.

use bytes::Bytes;

use super::batch_layout::{
    BASE_SEQUENCE, BASE_TIMESTAMP, BATCH_LENGTH, CHECKED_FROM, CRC, HEADER_BYTES,
    LAST_OFFSET_DELTA, LENGTH_OVERHEAD, MAGIC, MAX_TIMESTAMP, PRODUCER_EPOCH, PRODUCER_ID,
    RECORD_COUNT,
};
use super::records::{Start, write_varint};

/// A record to be written.
#[derive(Clone, Copy, Debug)]
pub struct NewRecord<'a> {
    /// The key; `None` for a null key.
    pub key: Option<&'a [u8]>,
    /// The value; `None` for a null value.
    pub value: Option<&'a [u8]>,
    /// The headers, as pairs of name and value.
    pub headers: &'a [(&'a str, &'a [u8])],
}

/// An uncompressed batch under construction. All its records get the same timestamp.
#[derive(Debug)]
pub struct NewBatch {
    bytes: Vec<u8>,
    count: i32,
}

impl Default for NewBatch {
    fn default() -> NewBatch {
        NewBatch {
            bytes: vec![0; HEADER_BYTES],
            count: 0,
        }
    }
}

impl NewBatch {
    /// Number of records in the batch.
    pub fn count(&self) -> usize {
        self.count as usize
    }

    /// Adds a record, unless the batch would then be larger than `bytes_max`.
    pub fn push(&mut self, record: &NewRecord<'_>, bytes_max: usize) -> bool {
        let mut fields = Vec::new();
        write_varint(i64::from(self.count), &mut fields);
        for field in [record.key, record.value] {
            write_nullable(field, &mut fields);
        }
        write_varint(record.headers.len() as i64, &mut fields);
        for (name, value) in record.headers {
            write_nullable(Some(name.as_bytes()), &mut fields);
            write_nullable(Some(value), &mut fields);
        }
        let start = Start {
            attributes: 0,
            timestamp_delta: 0,
            bytes_left: fields.len() as u64,
        };
        let before = self.bytes.len();
        start.write(&mut self.bytes);
        if self.bytes.len() + fields.len() > bytes_max {
            self.bytes.truncate(before);
            return false;
        }
        self.bytes.extend_from_slice(&fields);
        self.count += 1;
        true
    }

    /// Completes the batch. All records get the timestamp `timestamp_ms`.
    ///
    /// # Panics
    /// When it has no records.
    pub fn finish(self, timestamp_ms: i64) -> Bytes {
        assert!(self.count > 0, "a batch must have at least one record");
        let mut batch = self.bytes;
        let length = batch.len() - LENGTH_OVERHEAD;
        BATCH_LENGTH.put(&mut batch, length as i32);
        MAGIC.put(&mut batch, 2);
        LAST_OFFSET_DELTA.put(&mut batch, self.count - 1);
        BASE_TIMESTAMP.put(&mut batch, timestamp_ms);
        MAX_TIMESTAMP.put(&mut batch, timestamp_ms);
        PRODUCER_ID.put(&mut batch, -1);
        PRODUCER_EPOCH.put(&mut batch, -1);
        BASE_SEQUENCE.put(&mut batch, -1);
        RECORD_COUNT.put(&mut batch, self.count);
        let crc = crc_fast::crc32_iscsi(&batch[CHECKED_FROM..]);
        CRC.put(&mut batch, crc);
        batch.into()
    }
}

pub(crate) fn write_nullable(bytes: Option<&[u8]>, into: &mut Vec<u8>) {
    write_varint(bytes.map_or(-1, |bytes| bytes.len() as i64), into);
    into.extend_from_slice(bytes.unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use kafka_protocol::records::RecordBatchDecoder;

    use super::super::record_batch;
    use super::*;

    #[test]
    fn a_new_batch_passes_validation_and_kafka_protocol_decodes_it() {
        let mut batch = NewBatch::default();
        let headers: [(&str, &[u8]); 2] = [("topic", b"orders"), ("empty", b"")];
        let value = vec![5; 300];
        let record = |key, value| NewRecord {
            key,
            value,
            headers: &headers,
        };
        assert!(batch.push(&record(Some(b"key"), Some(&value)), 500));
        assert!(!batch.push(&record(None, Some(&value)), 500));
        assert!(batch.push(&record(None, None), 500));
        assert_eq!(batch.count(), 2);
        let bytes = batch.finish(1_700_000_000_000);
        assert!(bytes.len() <= 500);
        let header = record_batch::validate(&bytes, 9, 500).expect("a valid batch");
        assert_eq!((header.record_count, header.producer_id), (2, -1));
        let set = RecordBatchDecoder::decode(&mut bytes.clone()).expect("a batch");
        let keys: Vec<_> = set.records.iter().map(|it| it.key.as_deref()).collect();
        assert_eq!(keys, [Some(&b"key"[..]), None]);
        let values: Vec<_> = set.records.iter().map(|it| it.value.as_deref()).collect();
        assert_eq!(values, [Some(&value[..]), None]);
        for (offset, record) in (0..).zip(&set.records) {
            assert_eq!(
                (record.offset, record.timestamp),
                (offset, 1_700_000_000_000)
            );
            let read = record.headers.iter();
            let read: Vec<_> = read
                .map(|(name, value)| (&name[..], value.as_deref()))
                .collect();
            assert_eq!(
                read,
                [("topic", Some(&b"orders"[..])), ("empty", Some(b""))]
            );
        }
    }
}
