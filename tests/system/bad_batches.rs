//! An invalid record batch is rejected as a whole with Kafka's error code, and nothing is appended.
//!
//! The codes come from running this test against Kafka (`DRAVE_TEST_BOOTSTRAP`). [`KAFKA_DIFFERS`]
//! lists the exceptions.

use std::io::Write;

use bytes::BufMut;
use kafka_protocol::messages::ProduceRequest;

use crate::cluster;
use crate::cluster::batch::{self, Batch, seal};
use crate::cluster::kafka::{self, code};
use crate::steps::ProduceOk;

/// Name, expected error code, and how to corrupt a batch of three records.
type Case = (&'static str, i16, fn(Vec<u8>) -> Vec<u8>);

/// Offsets of fields in a batch.
mod at {
    pub(super) const BASE_OFFSET: usize = 0;
    pub(super) const LENGTH: usize = 8;
    pub(super) const MAGIC: usize = 16;
    pub(super) const CHECKSUM: usize = 17;
    pub(super) const ATTRIBUTES: usize = 21;
    pub(super) const LAST_OFFSET_DELTA: usize = 23;
    pub(super) const BASE_TIMESTAMP: usize = 27;
    pub(super) const PRODUCER_ID: usize = 43;
    pub(super) const COUNT: usize = 57;
    /// Position of the first record. Each record takes 9 bytes: length, attributes, timestamp,
    /// offset, key, value and header count.
    pub(super) const FIRST_RECORD: usize = 61;
    pub(super) const SECOND_RECORD: usize = FIRST_RECORD + 9;
    pub(super) const OFFSET_IN_RECORD: usize = 3;
}

/// Overwrites bytes and updates the checksum.
fn patched(mut batch: Vec<u8>, position: usize, bytes: &[u8]) -> Vec<u8> {
    batch[position..position + bytes.len()].copy_from_slice(bytes);
    seal(&mut batch);
    batch
}

const CASES: &[Case] = &[
    ("wrong checksum", code::CORRUPT_MESSAGE, |mut batch| {
        batch[at::CHECKSUM] ^= 1;
        batch
    }),
    (
        "a bit flipped in a value",
        code::CORRUPT_MESSAGE,
        |mut batch| {
            let last = batch.len() - 2;
            batch[last] ^= 0x10;
            batch
        },
    ),
    (
        "length longer than the bytes",
        code::INVALID_RECORD,
        |batch| {
            let length = batch.len() as i32;
            patched(batch, at::LENGTH, &length.to_be_bytes())
        },
    ),
    ("length of 2 GiB", code::MESSAGE_TOO_LARGE, |batch| {
        patched(batch, at::LENGTH, &i32::MAX.to_be_bytes())
    }),
    (
        "length shorter than the bytes",
        code::CORRUPT_MESSAGE,
        |batch| {
            let length = batch.len() as i32 - 13;
            patched(batch, at::LENGTH, &length.to_be_bytes())
        },
    ),
    (
        "length shorter than a header",
        code::CORRUPT_MESSAGE,
        |batch| patched(batch, at::LENGTH, &10i32.to_be_bytes()),
    ),
    ("negative length", code::CORRUPT_MESSAGE, |batch| {
        patched(batch, at::LENGTH, &(-1i32).to_be_bytes())
    }),
    (
        "a base offset other than 0",
        code::INVALID_RECORD,
        |batch| patched(batch, at::BASE_OFFSET, &777i64.to_be_bytes()),
    ),
    ("magic 0", code::INVALID_RECORD, |batch| {
        patched(batch, at::MAGIC, &[0])
    }),
    ("magic 1", code::INVALID_RECORD, |batch| {
        patched(batch, at::MAGIC, &[1])
    }),
    ("magic 3", code::CORRUPT_MESSAGE, |batch| {
        patched(batch, at::MAGIC, &[3])
    }),
    (
        "last offset delta too small",
        code::INVALID_RECORD,
        |batch| patched(batch, at::LAST_OFFSET_DELTA, &1i32.to_be_bytes()),
    ),
    (
        "last offset delta too large",
        code::INVALID_RECORD,
        |batch| patched(batch, at::LAST_OFFSET_DELTA, &1_000_000i32.to_be_bytes()),
    ),
    (
        "last offset delta negative",
        code::INVALID_RECORD,
        |batch| patched(batch, at::LAST_OFFSET_DELTA, &(-5i32).to_be_bytes()),
    ),
    (
        "a hole in the records' offset deltas",
        code::INVALID_RECORD,
        |batch| patched(batch, at::SECOND_RECORD + at::OFFSET_IN_RECORD, &[2 * 2]),
    ),
    (
        "more records announced than there are",
        code::INVALID_RECORD,
        |batch| {
            let batch = patched(batch, at::LAST_OFFSET_DELTA, &4i32.to_be_bytes());
            patched(batch, at::COUNT, &5i32.to_be_bytes())
        },
    ),
    (
        "fewer records announced than there are",
        code::INVALID_RECORD,
        |batch| {
            let batch = patched(batch, at::LAST_OFFSET_DELTA, &1i32.to_be_bytes());
            patched(batch, at::COUNT, &2i32.to_be_bytes())
        },
    ),
    ("no record", code::INVALID_RECORD, |batch| {
        patched(batch, at::COUNT, &0i32.to_be_bytes())
    }),
    (
        "a negative number of records",
        code::INVALID_RECORD,
        |batch| patched(batch, at::COUNT, &(-1i32).to_be_bytes()),
    ),
    (
        "a record longer than the batch",
        code::INVALID_RECORD,
        |batch| patched(batch, at::FIRST_RECORD, &[126]),
    ),
    (
        "a control batch from a client",
        code::INVALID_RECORD,
        |batch| patched(batch, at::ATTRIBUTES, &[0, 0x20]),
    ),
    (
        "an unknown compression kind",
        code::UNSUPPORTED_COMPRESSION_TYPE,
        |batch| patched(batch, at::ATTRIBUTES, &[0, 7]),
    ),
    (
        "a producer id without a sequence number",
        code::INVALID_RECORD,
        |batch| patched(batch, at::PRODUCER_ID, &[0, 0, 0, 0, 0, 0, 0, 5, 0, 0]),
    ),
    (
        "a timestamp in two hours",
        code::INVALID_TIMESTAMP,
        |batch| {
            let later = batch::now_ms() + 2 * 3_600_000;
            let batch = patched(batch, at::BASE_TIMESTAMP, &later.to_be_bytes());
            patched(batch, at::BASE_TIMESTAMP + 8, &(later + 2).to_be_bytes())
        },
    ),
    ("two batches", code::INVALID_RECORD, |batch| {
        [batch.clone(), batch].concat()
    }),
    (
        "bytes after the batch",
        code::CORRUPT_MESSAGE,
        |mut batch| {
            batch.put_slice(&[0; 7]);
            batch
        },
    ),
    ("half a batch", code::INVALID_RECORD, |mut batch| {
        batch.truncate(batch.len() / 2);
        batch
    }),
    ("less than a header", code::INVALID_RECORD, |mut batch| {
        batch.truncate(20);
        batch
    }),
    ("nothing", code::INVALID_RECORD, |_| Vec::new()),
];

/// Cases in which Kafka, unlike drave, returns an internal error (-1) or accepts the batch (0).
const KAFKA_DIFFERS: &[(&str, i16)] = &[
    ("length of 2 GiB", -1),
    ("an unknown compression kind", -1),
    ("a hole in the records' offset deltas", 0),
    ("bytes after the batch", 0),
];

/// A codec's name, its id in the batch attributes, and its compression function.
type Codec = (&'static str, u8, fn(&[u8]) -> Vec<u8>);

const PACKINGS: &[Codec] = &[
    ("gzip", 1, |bytes| {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        gzip.write_all(bytes).expect("packed");
        gzip.finish().expect("packed")
    }),
    ("snappy", 2, snappy),
    ("snappy as Java frames it", 2, |bytes| {
        let mut framed = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
        for block in bytes.chunks(16) {
            let block = snappy(block);
            framed.put_u32(block.len() as u32);
            framed.put_slice(&block);
        }
        framed
    }),
    ("lz4", 3, |bytes| {
        let mut lz4 = lz4::EncoderBuilder::new()
            .block_mode(lz4::BlockMode::Independent)
            .build(Vec::new())
            .expect("an encoder");
        lz4.write_all(bytes).expect("packed");
        let (packed, ended) = lz4.finish();
        ended.expect("packed");
        packed
    }),
    ("zstd", 4, |bytes| {
        zstd::encode_all(bytes, 3).expect("packed")
    }),
];

fn snappy(bytes: &[u8]) -> Vec<u8> {
    let mut snappy = snap::raw::Encoder::new();
    snappy.compress_vec(bytes).expect("packed")
}

/// A batch whose header has this record count, with arbitrary bytes as its records.
fn announcing(count: i32, compression: u8, records: &[u8]) -> Vec<u8> {
    let mut batch = good();
    batch.truncate(batch::HEADER_BYTES);
    batch.put_slice(records);
    let length = batch.len() as i32 - 12;
    batch[at::LENGTH..][..4].copy_from_slice(&length.to_be_bytes());
    batch[at::ATTRIBUTES + 1] = compression;
    batch[at::LAST_OFFSET_DELTA..][..4].copy_from_slice(&(count - 1).to_be_bytes());
    patched(batch, at::COUNT, &count.to_be_bytes())
}

/// Name, expected error code, and a function that builds a corrupt batch from 3 records and a
/// codec.
type CompressedCase = (&'static str, i16, fn(&[u8], &Codec) -> Vec<u8>);

const PACKED_CASES: &[CompressedCase] = &[
    ("nothing wrong", code::NONE, |records, (_, id, pack)| {
        announcing(3, *id, &pack(records))
    }),
    ("nonsense", code::INVALID_RECORD, |_, (_, id, _)| {
        announcing(3, *id, b"forty bytes that no compression has made")
    }),
    ("no bytes at all", code::INVALID_RECORD, |_, (_, id, _)| {
        announcing(3, *id, b"")
    }),
    (
        "another compression than it says",
        code::INVALID_RECORD,
        |records, (_, id, _)| {
            let (_, _, other) = PACKINGS[if *id == 1 { 4 } else { 0 }];
            announcing(3, *id, &other(records))
        },
    ),
    (
        "half of it",
        code::INVALID_RECORD,
        |records, (_, id, pack)| {
            let packed = pack(records);
            announcing(3, *id, &packed[..packed.len() / 2])
        },
    ),
    (
        "more records announced than there are",
        code::INVALID_RECORD,
        |records, (_, id, pack)| announcing(5, *id, &pack(records)),
    ),
    (
        "fewer records announced than there are",
        code::INVALID_RECORD,
        |records, (_, id, pack)| announcing(2, *id, &pack(records)),
    ),
    (
        "a hole in the records' offset deltas",
        code::INVALID_RECORD,
        |records, (_, id, pack)| {
            let mut records = records.to_vec();
            records[9 + at::OFFSET_IN_RECORD] = 2 * 2;
            announcing(3, *id, &pack(&records))
        },
    ),
    (
        "a record longer than what is left",
        code::INVALID_RECORD,
        |records, (_, id, pack)| {
            let mut records = records.to_vec();
            records[18] = 126;
            announcing(3, *id, &pack(&records))
        },
    ),
    (
        "a value longer than its record",
        code::INVALID_RECORD,
        |records, (_, id, pack)| {
            let mut records = records.to_vec();
            records[6] = 60;
            announcing(3, *id, &pack(&records))
        },
    ),
    (
        "a record in two hours that the header doesn't tell of",
        code::INVALID_TIMESTAMP,
        |records, (_, id, pack)| announcing(3, *id, &pack(&later(records))),
    ),
];

/// Moves the timestamp of the third record 2 hours ahead.
fn later(records: &[u8]) -> Vec<u8> {
    let mut later = records[..18].to_vec();
    // 7,200,000 ms in zigzag encoding, which makes the record 3 bytes longer.
    later.put_slice(&[(8 + 3) * 2, 0, 0x80, 0xf4, 0xee, 0x06]);
    later.put_slice(&records[18 + 3..]);
    later
}

fn good() -> Vec<u8> {
    Batch::of(&[("a", "1"), ("b", "2"), ("c", "3")]).encode()
}

#[test]
fn invalid_batches_are_rejected_entirely_with_kafkas_error_code() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let topic = format!("wrong-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    assert_eq!(kafka.produce(&topic, 0, good()).base_offset, 0);
    assert_eq!(
        good().len(),
        at::FIRST_RECORD + 3 * 9,
        "the positions in `at` hold"
    );

    let mut wrong = Vec::new();
    for (what, expected, corrupt) in CASES {
        if target.is_external() && KAFKA_DIFFERS.iter().any(|(case, _)| case == what) {
            continue;
        }
        match kafka.try_produce(&topic, 0, &corrupt(good())) {
            Ok(response) if response.error_code == *expected => {
                assert_eq!(response.base_offset, -1, "{what}")
            }
            Ok(response) => wrong.push(format!(
                "{what}: error {} where {expected} is due",
                response.error_code
            )),
            Err(error) => wrong.push(format!("{what}: {error}")),
        }
        let end = kafka.end(&topic, 0);
        if end != 3 {
            wrong.push(format!("{what}: the partition ends at {end}"));
            break;
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
    assert_eq!(kafka.produce(&topic, 0, good()).base_offset, 3);
    assert_eq!(kafka.read_all(&topic, 0).len(), 6);
}

#[test]
fn undecodable_records_are_rejected_with_every_codec() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let topic = format!("packed-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    let records = good().split_off(at::FIRST_RECORD);
    let (mut wrong, mut end) = (Vec::new(), 0);
    for packing in PACKINGS {
        for (what, expected, make) in PACKED_CASES {
            // Kafka returns UNKNOWN_SERVER_ERROR for most of these cases, and accepts one batch.
            let kafkas = target.is_external() && *expected == code::INVALID_RECORD;
            if kafkas && *what == "a record longer than what is left" {
                continue;
            }
            let name = packing.0;
            match kafka.try_produce(&topic, 0, &make(&records, packing)) {
                Ok(response) if response.error_code == *expected => {}
                Ok(response) if kafkas && response.error_code == code::UNKNOWN_SERVER_ERROR => {}
                Ok(response) => wrong.push(format!(
                    "{name}, {what}: error {} where {expected} is due",
                    response.error_code
                )),
                Err(error) => wrong.push(format!("{name}, {what}: {error}")),
            }
            end += if *expected == code::NONE { 3 } else { 0 };
            let now = kafka.end(&topic, 0);
            if now != end {
                wrong.push(format!("{name}, {what}: the partition ends at {now}"));
                end = now;
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn record_timestamps_are_validated_and_a_wrong_max_timestamp_is_corrected() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let topic = format!("times-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    let records = good().split_off(at::FIRST_RECORD);
    let hidden = kafka.produce(&topic, 0, announcing(3, 0, &later(&records)));
    assert_eq!(hidden.error_code, code::INVALID_TIMESTAMP);
    let blamed: Vec<i32> = hidden
        .record_errors
        .iter()
        .map(|error| error.batch_index)
        .collect();
    assert_eq!(blamed, [2], "{hidden:?}");

    // The third record is 2 ms after the first, but the header's max timestamp is a day earlier.
    let first = batch::now_ms();
    let batch = patched(good(), at::BASE_TIMESTAMP, &first.to_be_bytes());
    let lies = patched(
        batch,
        at::BASE_TIMESTAMP + 8,
        &(first - 86_400_000).to_be_bytes(),
    );
    kafka.produce_ok(&topic, 0, lies);
    let latest = kafka.offset(&topic, 0, -3);
    assert_eq!((latest.offset, latest.timestamp), (2, first + 2));
}

#[test]
fn max_message_bytes_is_an_inclusive_limit() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let topic = format!("large-{}", batch::now_ms());
    kafka.create(&topic, 1, &[("max.message.bytes", "2000")]);
    let sized = |bytes: usize| {
        let overhead = Batch::of(&[("k", &"x".repeat(1_800))]).encode().len() - 1_800;
        let batch = Batch::of(&[("k", &"x".repeat(bytes - overhead))]).encode();
        assert_eq!(batch.len(), bytes);
        batch
    };
    assert_eq!(
        kafka.produce(&topic, 0, sized(2_001)).error_code,
        code::MESSAGE_TOO_LARGE
    );
    assert_eq!(kafka.end(&topic, 0), 0);
    kafka.produce_ok(&topic, 0, sized(2_000));
    assert_eq!(kafka.end(&topic, 0), 1);

    // Kafka's default limit applies if the topic sets none.
    let topic = format!("default-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    let huge = Batch::of(&[("k", &"x".repeat(1_048_588))]).encode();
    assert_eq!(
        kafka.produce(&topic, 0, huge).error_code,
        code::MESSAGE_TOO_LARGE
    );
    let fits = Batch::of(&[("k", &"x".repeat(1_048_000))]).encode();
    kafka.produce_ok(&topic, 0, fits);
    assert_eq!(kafka.end(&topic, 0), 1);
}

#[test]
fn an_invalid_batch_does_not_fail_the_other_partitions_of_a_request() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let topic = format!("mixed-{}", batch::now_ms());
    kafka.create(&topic, 6, &[]);
    let leaders = kafka.leaders(&topic).expect("leaders");
    leaders
        .keys()
        .for_each(|partition| assert_eq!(kafka.end(&topic, *partition), 0));
    let leader = leaders[&0];
    let led: Vec<_> = leaders
        .iter()
        .filter(|(_, broker)| **broker == leader)
        .map(|(partition, _)| *partition)
        .collect();
    assert!(
        led.len() >= 2,
        "six partitions over three brokers: {leaders:?}"
    );

    let mut request: ProduceRequest = kafka::produce_request(&topic, led[0], -1, good());
    let mut second = request.topic_data[0].partition_data[0]
        .clone()
        .with_index(led[1]);
    let mut spoiled = good();
    spoiled[at::CHECKSUM] ^= 1;
    second.records = Some(spoiled.into());
    let third = request.topic_data[0].partition_data[0]
        .clone()
        .with_index(99);
    request.topic_data[0].partition_data.extend([second, third]);
    let response = kafka
        .leader(&topic, led[0])
        .expect("a leader")
        .call(9, &request)
        .expect("Produce");
    let responses = &response.responses[0].partition_responses;
    let found: Vec<_> = responses
        .iter()
        .map(|reply| (reply.index, reply.error_code, reply.base_offset))
        .collect();
    let expected = [
        (led[0], 0, 0),
        (led[1], code::CORRUPT_MESSAGE, -1),
        (99, code::UNKNOWN_TOPIC_OR_PARTITION, -1),
    ];
    assert!(
        expected.iter().all(|reply| found.contains(reply)),
        "{found:?}, expected {expected:?}"
    );
    assert_eq!(
        (kafka.end(&topic, led[0]), kafka.end(&topic, led[1])),
        (3, 0)
    );
}

#[test]
fn a_sequence_gap_is_rejected_and_a_duplicate_gets_its_original_offset() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let topic = format!("sequence-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    let (id, epoch) = kafka.producer_id().expect("a producer id");
    let batch = |epoch: i16, sequence: i32| {
        Batch::of(&[("a", "1"), ("b", "2"), ("c", "3")])
            .by(id, epoch, sequence)
            .encode()
    };
    let response = |epoch: i16, sequence: i32| {
        let response = kafka.produce(&topic, 0, batch(epoch, sequence));
        (response.error_code, response.base_offset)
    };
    assert_eq!(response(epoch, 0), (code::NONE, 0));
    assert_eq!(response(epoch, 3), (code::NONE, 3));
    assert_eq!(response(epoch, 7), (code::OUT_OF_ORDER_SEQUENCE_NUMBER, -1));
    assert_eq!(response(epoch, 0), (code::NONE, 0), "a repeat");
    assert_eq!(response(epoch, 3), (code::NONE, 3), "a repeat");
    assert_eq!(
        response(epoch + 1, 0),
        (code::NONE, 6),
        "a new epoch starts at 0"
    );
    assert_eq!(
        response(epoch + 1, 6),
        (code::OUT_OF_ORDER_SEQUENCE_NUMBER, -1)
    );
    assert_eq!(
        response(epoch, 6),
        (code::INVALID_PRODUCER_EPOCH, -1),
        "an older epoch is fenced"
    );
    assert_eq!(kafka.end(&topic, 0), 9);
}

#[test]
fn acks_other_than_minus_one_zero_and_one_are_refused() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let topic = format!("acks-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    let request = kafka::produce_request(&topic, 0, 5, good());
    let response = kafka
        .leader(&topic, 0)
        .expect("a leader")
        .call(9, &request)
        .expect("Produce");
    assert_eq!(
        response.responses[0].partition_responses[0].error_code,
        code::INVALID_REQUIRED_ACKS
    );
    assert_eq!(kafka.end(&topic, 0), 0);
}
