//! Fuzz tests: validation accepts or rejects random and mutated record batches without a panic, and
//! every accepted batch can be read.

use bytes::{Bytes, BytesMut};
use drave_corpus::{config, edited, edits, noise};
use proptest::prelude::*;

use super::compress::Compression;
use super::header;
use super::inspect::{self, Inspected, TimeRange};
use super::recompress::Recompression;
use super::record_batch::{BatchHeader, validate, with_log_append_time};
use crate::batch_layout::{BATCH_LENGTH, CHECKED_FROM, CRC, HEADER_BYTES, LENGTH_OVERHEAD};
use crate::batches::Batches;

const MESSAGE_BYTES_MAX: usize = 1 << 20;
const DECOMPRESSED_BYTES_MAX: u64 = 1 << 20;

/// A valid batch of three records without keys.
fn good() -> Vec<u8> {
    // Length, attributes, timestamp and offset deltas, null key, value, no headers.
    let record = |offset: u8| [14, 0, 2, offset * 2, 1, 2, b'v', 0];
    let records: Vec<u8> = (0..3).flat_map(record).collect();
    let header = BatchHeader {
        base_offset: 0,
        batch_length: (HEADER_BYTES - LENGTH_OVERHEAD + records.len()) as i32,
        partition_leader_epoch: -1,
        magic: 2,
        crc: 0,
        attributes: 0,
        last_offset_delta: 2,
        base_timestamp: 1_700_000_000_000,
        max_timestamp: 1_700_000_000_001,
        producer_id: 7,
        producer_epoch: 1,
        base_sequence: 5,
        record_count: 3,
    };
    let mut batch = BytesMut::new();
    header.write(&mut batch);
    batch.extend_from_slice(&records);
    sealed(batch.to_vec())
}

/// Recomputes the length and the CRC, so that validation reaches the later checks.
fn sealed(mut batch: Vec<u8>) -> Vec<u8> {
    if batch.len() >= HEADER_BYTES {
        let length = (batch.len() - LENGTH_OVERHEAD) as i32;
        BATCH_LENGTH.put(&mut batch, length);
        let crc = crc_fast::crc32_iscsi(&batch[CHECKED_FROM..]);
        CRC.put(&mut batch, crc);
    }
    batch
}

/// Validates a batch and, if it is accepted, processes it as the broker does.
fn is_accepted(records: &[u8]) -> bool {
    walk(records);
    let Ok(header) = validate(records, 9, MESSAGE_BYTES_MAX) else {
        return false;
    };
    assert!(header.last_offset_delta >= 0 && header.record_count > 0);
    let times = TimeRange::around(1_700_000_000_000, i64::MAX, 3_600_000);
    times.check_header(&header).ok();
    let checked = inspect::scan_records(
        records,
        &header,
        TimeRange::ANY,
        DECOMPRESSED_BYTES_MAX,
        None,
    );
    let Ok(Inspected {
        decompressed_bytes, ..
    }) = checked
    else {
        return false;
    };
    let recompression = Recompression {
        to: Compression::Snappy,
        decompressed_bytes,
        batch_bytes_max: MESSAGE_BYTES_MAX,
    };
    let packed = recompression
        .of(records)
        .expect("validation has decompressed the batch");
    let header = BatchHeader::parse(&packed).expect("a batch");
    let again = inspect::scan_records(&packed, &header, TimeRange::ANY, decompressed_bytes, None);
    assert_eq!(again, checked);
    let stamped = with_log_append_time(records, i64::MAX);
    assert_eq!(stamped.len(), records.len());
    let walked: i64 = Batches::of(records).map(|batch| batch.offset_count()).sum();
    assert_eq!(walked, i64::from(header.record_count));
    true
}

/// Reads all batches of a log entry, as the partition's state machine and fetches do.
fn walk(payload: &[u8]) {
    for batch in Batches::of(payload) {
        assert!(batch.offset_count() > 0);
        batch.sequence_last();
        batch.timestamp_max();
    }
}

#[test]
fn the_unmodified_seed_batch_is_valid() {
    assert!(is_accepted(&good()));
}

#[test]
fn counts_and_lengths_beyond_the_batch_are_refused() {
    let good = good();
    for at in [8, 23, 57] {
        for claim in [i32::MAX, i32::MIN, -1, 0] {
            let mut batch = good.clone();
            batch[at..at + 4].copy_from_slice(&claim.to_be_bytes());
            let crc = crc_fast::crc32_iscsi(&batch[CHECKED_FROM..]);
            CRC.put(&mut batch, crc);
            assert!(!is_accepted(&batch), "{claim} at {at}");
        }
    }
}

proptest! {
    #![proptest_config(config(5_000))]

    #[test]
    fn random_batches_never_panic(bytes in noise(200)) {
        is_accepted(&bytes);
        is_accepted(&sealed([&good()[..HEADER_BYTES], &bytes].concat()));
    }

    #[test]
    fn mutated_batches_never_panic(edits in edits()) {
        let batch = edited(&good(), &edits);
        is_accepted(&batch);
        is_accepted(&sealed(batch));
    }

    #[test]
    fn random_compressed_records_never_panic(compression in 1..=4u8, bytes in noise(200), edits in edits()) {
        let good = good();
        let packed = zstd::encode_all(&good[HEADER_BYTES..], 1).unwrap();
        for records in [bytes, edited(&packed, &edits)] {
            let mut batch = [&good[..HEADER_BYTES], &records].concat();
            batch[22] = compression;
            is_accepted(&sealed(batch));
        }
    }

    #[test]
    fn random_headers_never_panic(bytes in noise(60)) {
        header::decode(&Bytes::from(bytes)).ok();
    }
}
