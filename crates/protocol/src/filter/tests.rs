//! Tests the filter with batches that kafka-protocol encodes, and decodes again after filtering.

use std::collections::hash_map::DefaultHasher;

use bytes::{Bytes, BytesMut};
use kafka_protocol::records::{Compression, Record, RecordEncodeOptions, TimestampType};
use proptest::prelude::*;

use super::*;
use crate::batches::Batches;
use crate::record_batch::with_log_append_time;

const NOW: i64 = 1_700_000_000_000;
const BASE_OFFSET: i64 = 40;

/// Key, value, and timestamp relative to [`NOW`].
type Content = (Option<Vec<u8>>, Option<Vec<u8>>, i64);

fn batch(compression: Compression, contents: &[Content]) -> Bytes {
    let record = |(index, (key, value, time)): (usize, &Content)| Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: 3,
        producer_id: 9,
        producer_epoch: 1,
        timestamp_type: TimestampType::Creation,
        offset: BASE_OFFSET + index as i64,
        sequence: index as i32,
        timestamp: NOW + time,
        key: key.clone().map(Bytes::from),
        value: value.clone().map(Bytes::from),
        headers: Default::default(),
    };
    let records: Vec<Record> = contents.iter().enumerate().map(record).collect();
    let options = RecordEncodeOptions {
        version: 2,
        compression,
    };
    let mut encoded = BytesMut::new();
    drave_test_batches::encode(&mut encoded, &records, &options).unwrap();
    encoded.freeze()
}

fn decoded(batch: &[u8]) -> Vec<Record> {
    let mut bytes = Bytes::copy_from_slice(batch);
    drave_test_batches::decode(&mut bytes).unwrap().records
}

/// The hash of the records with an even offset.
fn hash_of_even(batch: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    let selection = Selection::of(batch, 0, &hasher, |it, _| it.offset_delta % 2 == 0);
    selection.unwrap().hash(batch, &mut hasher).unwrap();
    hasher.finish()
}

fn contents() -> impl Strategy<Value = Vec<Content>> {
    let bytes = || prop::option::of(prop::collection::vec(any::<u8>(), 0..200));
    prop::collection::vec((bytes(), bytes(), -90_000..90_000i64), 1..40)
}

fn compressions() -> impl Strategy<Value = Compression> {
    prop::sample::select(vec![
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ])
}

proptest! {
    #[test]
    fn retained_records_keep_their_content_and_offsets(
        contents in contents(),
        compression in compressions(),
        stays: u64,
        horizon in prop::option::of(0..i64::MAX),
        append_time: bool,
    ) {
        let mut original = batch(compression, &contents);
        if append_time {
            original = with_log_append_time(&original, NOW + 7);
        }
        let stays = |record: &RecordHead| stays >> (record.offset_delta % 64) & 1 == 1;
        let hasher = DefaultHasher::new();
        let selection = Selection::of(&original, horizon.unwrap_or(5), &hasher, |it, _| stays(it));
        let selection = selection.unwrap();
        let expected: Vec<Record> = decoded(&original)
            .into_iter()
            .filter(|record| {
                let offset_delta = record.offset - BASE_OFFSET;
                stays(&RecordHead { offset_delta, ..RecordHead::default() })
            })
            // kafka-protocol does not apply the batch's log append time to the records.
            .map(|record| if append_time { Record { timestamp: NOW + 7, ..record } } else { record })
            .collect();
        prop_assert_eq!(selection.is_empty(), expected.is_empty());
        prop_assert_eq!(selection.is_whole(), expected.len() == contents.len());
        let has_tombstone = expected.iter().any(|record| record.value.is_none());
        prop_assert_eq!(selection.has_tombstone(), has_tombstone);
        if expected.is_empty() {
            return Ok(());
        }

        let written = selection.write(&original, horizon.is_some()).unwrap();
        let batches: Vec<_> = Batches::of(&written).collect();
        prop_assert_eq!(batches.len(), 1);
        prop_assert_eq!(batches[0].bytes.len(), written.len());
        prop_assert_eq!(batches[0].delete_horizon(), horizon);
        prop_assert_eq!(batches[0].offset_count(), contents.len() as i64);
        prop_assert_eq!(batches[0].sequence_last(), contents.len() as i32 - 1);
        let latest = expected.iter().map(|record| record.timestamp).max();
        prop_assert_eq!(Some(batches[0].timestamp_max()), latest);
        let found = decoded(&written);
        prop_assert_eq!(found.len(), expected.len());
        for (found, expected) in found.iter().zip(&expected) {
            prop_assert_eq!(found.offset, expected.offset);
            prop_assert_eq!(found.timestamp, expected.timestamp);
            prop_assert_eq!((&found.key, &found.value), (&expected.key, &expected.value));
        }
    }

    #[test]
    fn the_hash_depends_only_on_the_retained_records(
        contents in contents(),
        compression in compressions(),
        horizon in prop::option::of(0..i64::MAX),
    ) {
        let expected = hash_of_even(&batch(Compression::None, &contents));
        let original = batch(compression, &contents);
        prop_assert_eq!(hash_of_even(&original), expected);
        let stays = |record: &RecordHead, _| record.offset_delta % 4 != 1;
        let hasher = DefaultHasher::new();
        let selection = Selection::of(&original, horizon.unwrap_or(5), &hasher, stays);
        let written = selection.unwrap().write(&original, horizon.is_some()).unwrap();
        prop_assert_eq!(hash_of_even(&written), expected);

        let changes: [fn(&mut Content); 3] = [
            |(key, _, _)| key.get_or_insert_default().push(1),
            |(_, value, _)| value.get_or_insert_default().push(1),
            |(_, _, time)| *time += 1,
        ];
        for change in changes {
            let mut changed = contents.clone();
            change(&mut changed[0]);
            prop_assert_ne!(hash_of_even(&batch(compression, &changed)), expected);
        }
    }

    #[test]
    fn the_hasher_receives_the_whole_key(
        contents in contents(),
        compression in compressions(),
    ) {
        let mut hashes = Vec::new();
        let original = batch(compression, &contents);
        visit(&original, &DefaultHasher::new(), |record, hash| {
            hashes.push((record.has_key, hash.finish()));
        }).unwrap();
        let expected = contents.iter().map(|(key, _, _)| {
            let mut hasher = DefaultHasher::new();
            hasher.write(key.as_deref().unwrap_or_default());
            (key.is_some(), hasher.finish())
        });
        prop_assert_eq!(hashes, expected.collect::<Vec<_>>());
    }
}

#[test]
fn a_batch_without_records_still_has_offsets_and_sequence() {
    let original = batch(Compression::Zstd, &[(None, None, 0), (None, None, 5)]);
    let written = without_records(&original);
    assert_eq!(written.len(), HEADER_BYTES);
    let header = BatchHeader::parse(&written).unwrap();
    assert_eq!((header.record_count, header.attributes), (0, 0));
    assert_eq!(
        (header.base_offset, header.last_offset_delta),
        (BASE_OFFSET, 1)
    );
    assert_eq!((header.producer_id, header.base_sequence), (9, 0));
    assert_eq!(
        (header.base_timestamp, header.max_timestamp),
        (NO_TIMESTAMP, NOW + 5)
    );
    assert_eq!(crc_fast::crc32_iscsi(&written[CHECKED_FROM..]), header.crc);
    assert!(decoded(&written).is_empty());
}

#[test]
fn descending_or_out_of_range_offsets_are_rejected() {
    let content = (Some(b"k".to_vec()), Some(b"v".to_vec()), 0);
    let original = batch(Compression::None, &[content.clone(), content]);
    let read = |batch: &[u8]| visit(batch, &DefaultHasher::new(), |_, _| {});
    assert!(read(&original).is_ok());
    // The offset delta follows the length, attributes and timestamp delta. A record has 9 bytes.
    let (first, second) = (HEADER_BYTES + 3, HEADER_BYTES + 12);
    assert_eq!((original[first], original[second]), (0, 2));
    for delta in [0, 4] {
        let mut edited = original.to_vec();
        edited[second] = delta;
        assert!(read(&edited).is_err(), "delta {delta}");
    }
}
