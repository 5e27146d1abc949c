//! Encodes and decodes the batches of the tests with kafka-protocol, which shares no code with the
//! cleaner.

use bytes::{Bytes, BytesMut};
use drave_protocol::batches::{Batch, Batches};
use drave_protocol::marker::Marker;
use kafka_protocol::records::{Compression, Record, RecordEncodeOptions, TimestampType};

/// Key and value.
pub(crate) type Pair = (Option<u16>, Option<u8>);

/// The fields of a batch's first record. Later records increment the sequence and the timestamp.
#[derive(Clone, Copy, Debug)]
pub(crate) struct First {
    /// -1 if the batch is not idempotent.
    pub producer: i64,
    pub transactional: bool,
    pub sequence: i32,
    pub timestamp: i64,
    pub value_bytes: usize,
    pub compression: Compression,
}

pub(crate) const PLAIN: First = First {
    producer: -1,
    transactional: false,
    sequence: -1,
    timestamp: 1_000,
    value_bytes: 40,
    compression: Compression::None,
};

pub(crate) fn transactional(producer: i64, sequence: i32) -> First {
    First {
        producer,
        transactional: true,
        sequence,
        ..PLAIN
    }
}

pub(crate) fn marker(producer_id: i64, committed: bool) -> Marker {
    Marker {
        producer_id,
        producer_epoch: 0,
        coordinator_epoch: 1,
        committed,
    }
}

pub(crate) fn value(key: u16, value: u8) -> Pair {
    (Some(key), Some(value))
}

pub(crate) fn tombstone(key: u16) -> Pair {
    (Some(key), None)
}

/// Encodes a batch as a producer sends it.
pub(crate) fn encoded(first: First, pairs: &[Pair]) -> Bytes {
    let records = (0..).zip(pairs).map(|(delta, (key, value))| Record {
        transactional: first.transactional,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: first.producer,
        producer_epoch: if first.producer < 0 { -1 } else { 0 },
        timestamp_type: TimestampType::Creation,
        offset: delta,
        sequence: first.sequence + delta as i32,
        timestamp: first.timestamp + delta,
        key: key.map(|key| Bytes::copy_from_slice(&key.to_be_bytes())),
        value: value.map(|value| Bytes::from(vec![value; first.value_bytes])),
        headers: Default::default(),
    });
    let options = RecordEncodeOptions {
        version: 2,
        compression: first.compression,
    };
    let mut bytes = BytesMut::new();
    drave_test_batches::encode(&mut bytes, &Vec::from_iter(records), &options).expect("encoded");
    bytes.freeze()
}

/// Like [`encoded`], but the records cannot be decompressed.
pub(crate) fn malformed(pairs: &[Pair]) -> Bytes {
    let first = First {
        compression: Compression::Zstd,
        ..PLAIN
    };
    let mut bytes = encoded(first, pairs).to_vec();
    let last = bytes.len() - 8;
    bytes[last..].fill(0xff);
    bytes.into()
}

pub(crate) fn batch_in(bytes: &[u8]) -> Batch<'_> {
    Batches::of(bytes).next().expect("a batch")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Decoded {
    pub offset: i64,
    pub timestamp: i64,
    pub pair: Pair,
}

pub(crate) fn decoded(batch: &[u8]) -> Vec<Decoded> {
    let set = drave_test_batches::decode(&mut Bytes::copy_from_slice(batch)).expect("decoded");
    let records = set.records.into_iter().map(|it| {
        let key = it.key.map(|key| u16::from_be_bytes([key[0], key[1]]));
        Decoded {
            offset: it.offset,
            timestamp: it.timestamp,
            pair: (key, it.value.map(|value| value[0])),
        }
    });
    records.collect()
}

/// The records of a batch with their offsets.
pub(crate) fn records(batch: &[u8]) -> Vec<(i64, Pair)> {
    Vec::from_iter(decoded(batch).iter().map(|it| (it.offset, it.pair)))
}
