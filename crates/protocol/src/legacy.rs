//! Converts messages of the formats v0 and v1, from before Kafka 0.11, into record batches.
//!
//! Each outer message becomes one batch with the same offsets, timestamps and codec. The result
//! therefore does not depend on where a response begins or ends.

use std::io::Read;

use bytes::Buf;

use crate::batch_layout::{
    ATTRIBUTES, BASE_OFFSET, BASE_SEQUENCE, BASE_TIMESTAMP, BATCH_LENGTH, CHECKED_FROM, CRC,
    HEADER_BYTES, LAST_OFFSET_DELTA, LEADER_EPOCH, LENGTH_OVERHEAD, MAGIC, MAX_TIMESTAMP,
    PATCHED_BYTES, PRODUCER_EPOCH, PRODUCER_ID, RECORD_COUNT,
};
use crate::compress::Compression;
use crate::decompress;
use crate::limits::LEGACY_DECOMPRESSED_BYTES_MAX;
use crate::new_batch::write_nullable;
use crate::records::{Start, write_varint};

const CODEC: u8 = 0b111;
const LOG_APPEND_TIME: u8 = 0b1000;
/// The codecs, indexed by their number in the attributes.
const CODECS: [Compression; 4] = [
    Compression::Uncompressed,
    Compression::Gzip(None),
    Compression::Snappy,
    Compression::Lz4(9),
];
/// The position of an LZ4 frame's header checksum, and its value for Kafka's default flags.
const LZ4_CHECKSUM: (usize, u8) = (6, 0x82);

struct Message<'a> {
    offset: i64,
    magic: u8,
    attributes: u8,
    timestamp: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
}

/// Consumes one complete message or batch. Length and magic have fixed positions in all formats.
fn take<'a>(records: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(BATCH_LENGTH.of(records.get(..PATCHED_BYTES)?)).ok()?;
    let size = Some(length + LENGTH_OVERHEAD).filter(|it| *it > PATCHED_BYTES)?;
    records.split_off(..size)
}

fn is_legacy(entry: &[u8]) -> bool {
    matches!(MAGIC.of(entry), 0 | 1)
}

/// Whether fetched records contain a whole message in an old format.
pub fn is_in(mut records: &[u8]) -> bool {
    std::iter::from_fn(|| take(&mut records)).any(is_legacy)
}

/// Converts the old messages of fetched records. The bytes from the first incomplete, corrupt or
/// oversized message on are left as they are.
pub fn convert(mut records: &[u8]) -> Vec<u8> {
    let mut converted = Vec::with_capacity(records.len());
    while let Some(entry) = take(&mut records) {
        let batch = is_legacy(entry).then(|| to_batch(entry));
        converted.extend_from_slice(batch.as_ref().and_then(Option::as_deref).unwrap_or(entry));
        if batch == Some(None) {
            break;
        }
    }
    converted.extend_from_slice(records);
    converted
}

fn checksum(bytes: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    crc.sum()
}

fn parse(entry: &[u8]) -> Option<Message<'_>> {
    let mut rest = &entry[LENGTH_OVERHEAD..];
    if rest.try_get_u32().ok()? != checksum(rest) {
        return None;
    }
    let (magic, attributes) = (rest.try_get_u8().ok()?, rest.try_get_u8().ok()?);
    let timestamp = if magic == 0 {
        -1
    } else {
        rest.try_get_i64().ok()?
    };
    let mut field = || match usize::try_from(rest.try_get_i32().ok()?) {
        Ok(length) => rest.split_off(..length).map(Some),
        Err(_) => Some(None),
    };
    let (offset, key, value) = (BASE_OFFSET.of(entry), field()?, field()?);
    (rest.is_empty() && offset >= 0).then_some(Message {
        offset,
        magic,
        attributes,
        timestamp,
        key,
        value,
    })
}

fn decompress(outer: &Message<'_>, codec: Compression) -> Option<Vec<u8>> {
    let mut packed = outer.value?.to_vec();
    if outer.magic == 0 && matches!(codec, Compression::Lz4(_)) {
        // Format v0 has a wrong header checksum (KIP-57). The message's CRC covers the header.
        let (at, usual) = LZ4_CHECKSUM;
        let header = packed.get_mut(..=at)?;
        (0..=u8::MAX).find(|step| {
            header[at] = usual.wrapping_add(*step);
            lz4::Decoder::new(&*header)
                .and_then(|mut it| it.read(&mut [0]))
                .is_ok()
        })?;
    }
    let bytes_max = decompress::bytes_max(packed.len()).min(LEGACY_DECOMPRESSED_BYTES_MAX);
    let mut decompressed = Vec::new();
    decompress::records(codec.number(), &packed, bytes_max)
        .ok()?
        .read_to_end(&mut decompressed)
        .ok()?;
    Some(decompressed)
}

fn to_batch(entry: &[u8]) -> Option<Vec<u8>> {
    let outer = parse(entry)?;
    let codec = *CODECS.get(usize::from(outer.attributes & CODEC))?;
    let decompressed = match codec {
        Compression::Uncompressed => None,
        _ => Some(decompress(&outer, codec)?),
    };
    let mut inner = decompressed.as_deref().unwrap_or(entry);
    let append_time = if outer.magic == 0 {
        0
    } else {
        outer.attributes & LOG_APPEND_TIME
    };
    let (mut records, mut fields) = (Vec::new(), Vec::new());
    let (mut first, mut last_delta, mut timestamp_max, mut count) = (None, -1, -1, 0);
    while !inner.is_empty() {
        let message = parse(take(&mut inner)?)?;
        let timestamp = if append_time == 0 {
            message.timestamp
        } else {
            outer.timestamp
        };
        let (first_offset, first_timestamp) = *first.get_or_insert((message.offset, timestamp));
        let delta = i32::try_from(message.offset - first_offset).ok()?;
        if delta <= last_delta || message.magic != outer.magic || message.attributes & CODEC != 0 {
            return None;
        }
        (last_delta, timestamp_max, count) = (delta, timestamp.max(timestamp_max), count + 1);
        fields.clear();
        write_varint(delta.into(), &mut fields);
        write_nullable(message.key, &mut fields);
        write_nullable(message.value, &mut fields);
        write_varint(0, &mut fields);
        let start = Start {
            attributes: 0,
            timestamp_delta: timestamp.checked_sub(first_timestamp)?,
            bytes_left: fields.len() as u64,
        };
        start.write(&mut records);
        records.extend_from_slice(&fields);
    }
    let mut batch = vec![0; HEADER_BYTES];
    codec
        .pack(&records[..], records.len() as u64, &mut batch)
        .ok()?;
    let length = i32::try_from(batch.len() - LENGTH_OVERHEAD).ok()?;
    // Inner offsets are absolute in v0 and relative in v1. The outer offset is the last record's.
    BASE_OFFSET.put(&mut batch, outer.offset.checked_sub(last_delta.into())?);
    BATCH_LENGTH.put(&mut batch, length);
    LEADER_EPOCH.put(&mut batch, -1);
    MAGIC.put(&mut batch, 2);
    ATTRIBUTES.put(&mut batch, codec.number() | i16::from(append_time));
    LAST_OFFSET_DELTA.put(&mut batch, last_delta);
    BASE_TIMESTAMP.put(&mut batch, first?.1);
    MAX_TIMESTAMP.put(&mut batch, timestamp_max);
    PRODUCER_ID.put(&mut batch, -1);
    PRODUCER_EPOCH.put(&mut batch, -1);
    BASE_SEQUENCE.put(&mut batch, -1);
    RECORD_COUNT.put(&mut batch, count);
    let crc = crc_fast::crc32_iscsi(&batch[CHECKED_FROM..]);
    CRC.put(&mut batch, crc);
    Some(batch)
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, Bytes};
    use kafka_protocol::records::RecordBatchDecoder;

    use super::*;

    fn seal(offset: i64, body: &[u8]) -> Vec<u8> {
        let mut entry = offset.to_be_bytes().to_vec();
        entry.put_i32(body.len() as i32 + 4);
        entry.put_u32(checksum(body));
        [&entry, body].concat()
    }

    fn message(offset: i64, magic: u8, attributes: u8, timestamp: i64, value: &[u8]) -> Vec<u8> {
        let mut body = vec![magic, attributes];
        if magic == 1 {
            body.put_i64(timestamp);
        }
        body.put_i32(-1);
        body.put_i32(value.len() as i32);
        seal(offset, &[&body, value].concat())
    }

    /// Builds a compressed message with records at offsets 101 and 105, as after compaction.
    fn compressed(magic: u8, attributes: u8) -> Vec<u8> {
        let base = if magic == 0 { 100 } else { 0 };
        let inner = [
            message(base + 1, magic, 0, 9, b"a"),
            message(base + 5, magic, 0, 7, b"b"),
        ]
        .concat();
        let mut packed = Vec::new();
        CODECS[usize::from(attributes & CODEC)]
            .pack(&inner[..], 0, &mut packed)
            .unwrap();
        if (magic, attributes) == (0, 3) {
            packed[LZ4_CHECKSUM.0] = 0x1a;
        }
        message(105, magic, attributes, 50, &packed)
    }

    fn decode(batch: &[u8]) -> Vec<(i64, i64, u8)> {
        let mut plain = batch.to_vec();
        if let codec @ 1.. = ATTRIBUTES.of(batch) & 7 {
            plain.truncate(HEADER_BYTES);
            decompress::records(codec, &batch[HEADER_BYTES..], 999)
                .unwrap()
                .read_to_end(&mut plain)
                .unwrap();
            ATTRIBUTES.put(&mut plain, 0);
            let (length, crc) = (
                plain.len() - LENGTH_OVERHEAD,
                crc_fast::crc32_iscsi(&plain[CHECKED_FROM..]),
            );
            BATCH_LENGTH.put(&mut plain, length as i32);
            CRC.put(&mut plain, crc);
        }
        let records = RecordBatchDecoder::decode(&mut Bytes::from(plain))
            .unwrap()
            .records;
        records
            .into_iter()
            .map(|it| (it.offset, it.timestamp, it.value.unwrap()[0]))
            .collect()
    }

    #[test]
    fn legacy_messages_keep_their_offsets_and_timestamps_with_every_codec() {
        assert_eq!(
            decode(&convert(&message(7, 0, 0, 0, b"a"))),
            [(7, -1, b'a')]
        );
        assert_eq!(decode(&convert(&message(7, 1, 0, 3, b"a"))), [(7, 3, b'a')]);
        for codec in 1..=3 {
            for (magic, time, [a, b]) in [
                (0, 0, [-1, -1]),
                (1, 0, [9, 7]),
                (1, LOG_APPEND_TIME, [50, 50]),
            ] {
                let batch = convert(&compressed(magic, codec | time));
                assert_eq!(decode(&batch), [(101, a, b'a'), (105, b, b'b')]);
                assert_eq!(
                    (ATTRIBUTES.of(&batch), MAX_TIMESTAMP.of(&batch)),
                    ((codec | time).into(), a)
                );
                assert_eq!(convert(&batch), batch);
            }
        }
    }

    #[test]
    fn a_corrupt_or_incomplete_message_is_not_converted() {
        for valid in [
            compressed(0, 3),
            compressed(1, 2),
            message(7, 1, 0, 3, b"a"),
        ] {
            for at in 8..valid.len() {
                let mut corrupt = valid.clone();
                corrupt[at] ^= 0x81;
                assert_eq!(convert(&corrupt), corrupt);
                assert_eq!(convert(&valid[..at]), &valid[..at]);
                // A valid checksum over invalid contents must not cause a panic.
                convert(&seal(i64::MAX, &corrupt[PATCHED_BYTES..]));
            }
        }
    }
}
