//! Tests of the expected offsets and schema ids that a scan finds.

use std::io::BufReader;

use bytes::Bytes;
use uuid::Uuid;

use super::{Scan, ScanOptions, Scanned};
use crate::batch_layout::HEADER_BYTES;
use crate::compress::Compression;
use crate::conditional_append::EXPECTED_OFFSET_HEADER;
use crate::inspect::{self, TimeRange};
use crate::limits::{BATCH_SCHEMAS_MAX, RECORD_ERRORS_MAX};
use crate::new_batch::{NewBatch, NewRecord};
use crate::recompress::Recompression;
use crate::record_batch::{BatchError, BatchHeader};
use crate::records;
use crate::schema_ids::{RecordPart, WireId};

const OFFSETS: ScanOptions = ScanOptions {
    expected_offset: true,
    key_schemas: false,
    value_schemas: false,
};
const VALUES: ScanOptions = ScanOptions {
    expected_offset: false,
    key_schemas: false,
    value_schemas: true,
};
const KEYS_AND_VALUES: ScanOptions = ScanOptions {
    key_schemas: true,
    ..VALUES
};

fn push(batch: &mut NewBatch, key: Option<&[u8]>, value: Option<&[u8]>, headers: &[(&str, &[u8])]) {
    let record = NewRecord {
        key,
        value,
        headers,
    };
    assert!(batch.push(&record, usize::MAX));
}

fn scan(batch: &[u8], wanted: ScanOptions) -> Result<Scanned, BatchError> {
    let header = BatchHeader::parse(batch).expect("a header");
    let mut scan = Scan::of(wanted).expect("something is wanted");
    inspect::scan_records(batch, &header, TimeRange::ANY, u64::MAX, Some(&mut scan))?;
    scan.finish()
}

/// A batch with one record for each list of header values.
fn expecting(records: &[&[&str]]) -> Bytes {
    let mut batch = NewBatch::default();
    for values in records {
        let mut headers: Vec<(&str, &[u8])> = vec![("drave.expected.offsets", "x".as_bytes())];
        headers.extend((values.iter()).map(|it| (EXPECTED_OFFSET_HEADER, it.as_bytes())));
        push(&mut batch, None, None, &headers);
    }
    batch.finish(5)
}

fn expected_offset(records: &[&[&str]]) -> Result<Option<i64>, BatchError> {
    scan(&expecting(records), OFFSETS).map(|it| it.expected_offset)
}

fn with_id(id: u32) -> Vec<u8> {
    let mut bytes = vec![0];
    bytes.extend(id.to_be_bytes());
    bytes.extend([7; 100]);
    bytes
}

fn refused_records<T>(result: Result<T, BatchError>) -> Vec<i32> {
    let Err(BatchError::Schemas(errors)) = result else {
        panic!("no record was refused for its schema");
    };
    errors.iter().map(|it| it.index).collect()
}

#[test]
fn a_topic_without_record_validation_needs_no_scan() {
    assert!(Scan::of(ScanOptions::default()).is_none());
}

#[test]
fn each_header_specifies_the_offset_of_its_own_record() {
    assert_eq!(expected_offset(&[&[], &[]]), Ok(None));
    assert_eq!(expected_offset(&[&["7"], &["8"], &["9"]]), Ok(Some(7)));
    assert_eq!(expected_offset(&[&[], &["8"], &[]]), Ok(Some(7)));
    assert_eq!(expected_offset(&[&["7", "007"]]), Ok(Some(7)));
    assert_eq!(expected_offset(&[&[], &["0"]]), Ok(Some(-1)));
    let last = i64::MAX.to_string();
    assert_eq!(expected_offset(&[&[last.as_str()]]), Ok(Some(i64::MAX)));
}

#[test]
fn headers_that_imply_different_base_offsets_are_refused() {
    let conflict = |index| Err(BatchError::ConflictingExpectedOffsets { index });
    assert_eq!(expected_offset(&[&["7"], &["7"]]), conflict(1));
    assert_eq!(expected_offset(&[&["7", "8"]]), conflict(0));
}

#[test]
fn a_malformed_expected_offset_header_is_refused_only_with_conditional_append() {
    let padded = format!("{:040}", 7);
    let too_large = "9223372036854775808";
    for value in ["", "-1", "+7", " 7", "7\n", "0x7", too_large, &padded] {
        assert_eq!(
            expected_offset(&[&[], &[value]]),
            Err(BatchError::MalformedExpectedOffset { index: 1 }),
            "{value:?}"
        );
        assert_eq!(
            scan(&expecting(&[&[value]]), VALUES),
            Ok(Scanned::default())
        );
    }
}

#[test]
fn fields_that_span_the_chunks_of_a_compressed_batch_are_read() {
    let (mut batch, value) = (NewBatch::default(), with_id(3));
    for offset in 1_000..9_000 {
        let offset = offset.to_string();
        let headers = [(EXPECTED_OFFSET_HEADER, offset.as_bytes())];
        push(&mut batch, None, Some(&value), &headers);
    }
    let batch = batch.finish(5);
    let wanted = ScanOptions {
        expected_offset: true,
        ..VALUES
    };
    for to in [Compression::Snappy, Compression::Zstd(1)] {
        let recompression = Recompression {
            to,
            decompressed_bytes: (batch.len() - HEADER_BYTES) as u64,
            batch_bytes_max: usize::MAX,
        };
        let compressed = recompression.of(&batch).expect("compressed");
        let scanned = scan(&compressed, wanted).expect("valid");
        assert_eq!(scanned.expected_offset, Some(1_000));
        let ids: Vec<_> = scanned.schema_ids.iter().collect();
        assert_eq!(ids, [(RecordPart::Value, WireId::Id(3))]);
    }
}

#[test]
fn a_condition_is_noticed_without_a_scan_wherever_a_chunk_ends() {
    for (name, is_condition) in [
        (EXPECTED_OFFSET_HEADER, true),
        ("drave.expected.offsex", false),
        ("Drave.expected.offset", false),
        ("drave.expected.offse", false),
        ("drave.expected.offsets", false),
    ] {
        let mut batch = NewBatch::default();
        push(
            &mut batch,
            None,
            None,
            &[(name, "7".as_bytes()), ("other", "".as_bytes())],
        );
        let batch = batch.finish(5);
        for chunk_bytes in 1..batch.len() {
            let mut from = BufReader::with_capacity(chunk_bytes, &batch[HEADER_BYTES..]);
            let record = records::next(&mut from).expect("valid");
            assert_eq!(record.has_condition, is_condition, "{name}");
        }
    }
}

#[test]
fn a_schema_id_header_takes_precedence_over_the_payload() {
    let (mut batch, guid) = (NewBatch::default(), [1u8; 18]);
    push(&mut batch, Some(&with_id(1)), Some(&with_id(2)), &[]);
    let headers = [("__value_schema_id", &guid[..])];
    push(&mut batch, None, Some(&with_id(9)), &headers);
    push(&mut batch, None, None, &[]);
    let scanned = scan(&batch.finish(5), KEYS_AND_VALUES).expect("valid");
    let ids: Vec<_> = scanned.schema_ids.iter().collect();
    let expected = [
        (RecordPart::Key, WireId::Id(1)),
        (RecordPart::Value, WireId::Id(2)),
        (RecordPart::Value, WireId::Guid(Uuid::from_bytes([1; 16]))),
    ];
    assert_eq!(ids, expected);
}

#[test]
fn each_record_without_a_schema_id_has_one_error() {
    let (mut batch, valid, text) = (NewBatch::default(), with_id(1), "text".as_bytes());
    push(&mut batch, None, Some(&valid), &[]);
    push(&mut batch, None, Some(&valid[..4]), &[]);
    push(&mut batch, Some(text), Some(&valid), &[]);
    push(&mut batch, Some(text), Some(&valid[..0]), &[]);
    push(
        &mut batch,
        None,
        Some(&valid),
        &[("__value_schema_id", text)],
    );
    let batch = batch.finish(5);
    assert_eq!(refused_records(scan(&batch, VALUES)), [1, 3, 4]);
    assert_eq!(refused_records(scan(&batch, KEYS_AND_VALUES)), [1, 2, 3, 4]);
}

#[test]
fn the_numbers_of_schemas_and_record_errors_are_limited() {
    let distinct = |count: usize| {
        let mut batch = NewBatch::default();
        for id in (0..count as u32).rev() {
            push(&mut batch, None, Some(&with_id(id)), &[]);
        }
        scan(&batch.finish(5), VALUES)
    };
    let ids = distinct(BATCH_SCHEMAS_MAX).expect("valid").schema_ids;
    let first: Vec<i32> = (0..RECORD_ERRORS_MAX as i32).collect();
    let refused = ids.refuse(|_, _| Some("unknown".to_owned()));
    assert_eq!(refused_records(refused), first);
    let refused = distinct(BATCH_SCHEMAS_MAX + 1);
    assert_eq!(refused, Err(BatchError::TooManySchemas));
}
