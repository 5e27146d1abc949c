//! [`Marker`]: the control batch that ends a transaction in one partition.
//!
//! The format is that of Kafka's `ControlRecordType` and `EndTransactionMarker`. The batch has one
//! record. Its key holds a version and the marker type, and its value holds a version and the
//! coordinator epoch.

use bytes::{BufMut, Bytes, BytesMut};

use super::batch_layout::{
    ATTRIBUTES, BASE_SEQUENCE, BASE_TIMESTAMP, BATCH_LENGTH, CHECKED_FROM, CRC, HEADER_BYTES,
    LAST_OFFSET_DELTA, LENGTH_OVERHEAD, MAGIC, MAX_TIMESTAMP, PRODUCER_EPOCH, PRODUCER_ID,
    RECORD_COUNT,
};
use super::batches::Batch;

/// Attributes: transactional and control.
const MARKER_ATTRIBUTES: i16 = 0x30;
const ABORT: i16 = 0;
const COMMIT: i16 = 1;
/// Size of the record: length, attributes, two deltas, a 4-byte key, a 6-byte value, no headers.
const RECORD_BYTES: usize = 17;

/// The end of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// Producer of the transaction.
    pub producer_id: i64,
    /// The producer's epoch after the marker.
    pub producer_epoch: i16,
    /// Increases with each new leader of the transaction coordinator.
    pub coordinator_epoch: i32,
    /// `true` for a commit, `false` for an abort.
    pub committed: bool,
}

impl Marker {
    /// Encodes the batch, whose record has the time `timestamp_ms`.
    pub fn encode(&self, timestamp_ms: i64) -> Bytes {
        let mut batch = BytesMut::zeroed(HEADER_BYTES);
        let bytes = HEADER_BYTES + RECORD_BYTES;
        BATCH_LENGTH.put(&mut batch, (bytes - LENGTH_OVERHEAD) as i32);
        MAGIC.put(&mut batch, 2);
        ATTRIBUTES.put(&mut batch, MARKER_ATTRIBUTES);
        LAST_OFFSET_DELTA.put(&mut batch, 0);
        BASE_TIMESTAMP.put(&mut batch, timestamp_ms);
        MAX_TIMESTAMP.put(&mut batch, timestamp_ms);
        PRODUCER_ID.put(&mut batch, self.producer_id);
        PRODUCER_EPOCH.put(&mut batch, self.producer_epoch);
        BASE_SEQUENCE.put(&mut batch, -1);
        RECORD_COUNT.put(&mut batch, 1);
        // Lengths are zigzag varints, which encode a positive number as twice its value.
        batch.put_u8(2 * (RECORD_BYTES as u8 - 1));
        batch.put_slice(&[0, 0, 0, 2 * 4]);
        batch.put_i16(0);
        batch.put_i16(if self.committed { COMMIT } else { ABORT });
        batch.put_u8(2 * 6);
        batch.put_i16(0);
        batch.put_i32(self.coordinator_epoch);
        batch.put_u8(0);
        let crc = crc_fast::crc32_iscsi(&batch[CHECKED_FROM..]);
        CRC.put(&mut batch, crc);
        batch.freeze()
    }

    /// Decodes a marker, even if a log cleaner has rewritten it; `None` for any other batch.
    pub fn decode(batch: &Batch<'_>) -> Option<Marker> {
        let mut record = batch.bytes.get(HEADER_BYTES..)?;
        if ATTRIBUTES.of(batch.bytes) & MARKER_ATTRIBUTES != MARKER_ATTRIBUTES {
            return None;
        }
        let (mut key, mut value) = (Vec::new(), Vec::new());
        let on_key = |part: &[u8]| key.extend_from_slice(part);
        crate::records::next_with_fields(&mut record, on_key, |part| value.extend_from_slice(part))
            .ok()?;
        // The key and the value both begin with a version.
        let (kind, coordinator_epoch) = (
            *key.get(2..)?.first_chunk()?,
            *value.get(2..)?.first_chunk()?,
        );
        Some(Marker {
            producer_id: batch.producer_id(),
            producer_epoch: batch.producer_epoch(),
            coordinator_epoch: i32::from_be_bytes(coordinator_epoch),
            committed: match i16::from_be_bytes(kind) {
                ABORT => false,
                COMMIT => true,
                _ => return None,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::records::RecordBatchDecoder;

    use super::super::batches::Batches;
    use super::*;

    #[test]
    fn a_marker_is_readable_by_kafka_protocol_and_by_drave() {
        for committed in [false, true] {
            let marker = Marker {
                producer_id: 7,
                producer_epoch: 3,
                coordinator_epoch: 9,
                committed,
            };
            let bytes = marker.encode(1_700_000_000_000);
            let batches: Vec<_> = Batches::of(&bytes).collect();
            assert_eq!(batches.len(), 1);
            assert_eq!(Marker::decode(&batches[0]), Some(marker));
            let set = RecordBatchDecoder::decode(&mut bytes.clone()).expect("a batch");
            let record = &set.records[0];
            assert!(record.control && record.transactional);
            assert_eq!((record.producer_id, record.producer_epoch), (7, 3));
            assert_eq!(record.timestamp, 1_700_000_000_000);
            assert_eq!(
                record.key.as_deref(),
                Some(&[0, 0, 0, u8::from(committed)][..])
            );
            assert_eq!(record.value.as_deref(), Some(&[0, 0, 0, 0, 0, 9][..]));
        }
    }
}
