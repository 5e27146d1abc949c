//! Decodes responses without trusting their array lengths.
//!
//! kafka-protocol allocates an array before it reads the elements, and a failed allocation aborts
//! the process. The decoder's buffer therefore bounds lengths by the remaining bytes, and limits
//! the number of decoded integers.
//!
//! In a flexible version, every varint is a length or a tag. In older versions, a length is
//! indistinguishable from any other INT32, so a first decoding pass caps every INT32. An excessive
//! length still fails to decode when capped, and other values do not affect the structure.

use std::ops::Range;

use bytes::{Buf, Bytes, TryGetError};
use kafka_protocol::messages::ResponseHeader;
use kafka_protocol::protocol::buf::ByteBuf;
use kafka_protocol::protocol::{Decodable, HeaderVersion};

/// Varints up to this value are always accepted, because they may be tags.
const TAG_MAX: u64 = (1 << 20) + 1024;

/// Decodes a response with its header. Every array element has an integer or a length, so
/// `integers_max` limits the memory of the result.
pub(super) fn decode<R: Decodable + HeaderVersion>(
    bytes: &Bytes,
    version: i16,
    integers_max: usize,
) -> Result<R, String> {
    let header_version = R::header_version(version);
    let run = |caps_integers| {
        let mut guarded = GuardedBuf {
            bytes: bytes.clone(),
            caps_integers,
            integers_left: integers_max,
        };
        ResponseHeader::decode(&mut guarded, header_version)
            .and_then(|_| R::decode(&mut guarded, version))
            .map_err(|error| match guarded.integers_left {
                0 => "the decoded response would exceed the memory budget".to_owned(),
                _ => format!("{error:#}"),
            })
    };
    if header_version == 0 {
        run(true)?;
    }
    run(false)
}

struct GuardedBuf {
    bytes: Bytes,
    caps_integers: bool,
    integers_left: usize,
}

impl GuardedBuf {
    fn count_integer(&mut self) -> Result<(), TryGetError> {
        let exhausted = TryGetError {
            requested: 1,
            available: 0,
        };
        self.integers_left = self.integers_left.checked_sub(1).ok_or(exhausted)?;
        Ok(())
    }
}

impl Buf for GuardedBuf {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }

    /// Called for booleans, and for each byte of a varint.
    fn try_get_u8(&mut self) -> Result<u8, TryGetError> {
        self.count_integer()?;
        let mut varint = 0;
        for (index, byte) in self.bytes.iter().take(5).enumerate() {
            varint |= u64::from(byte & 0x7f) << (7 * index);
            if *byte < 0x80 {
                break;
            }
        }
        let available = self.remaining();
        if varint > TAG_MAX.max(available as u64) {
            return Err(TryGetError {
                requested: varint as usize,
                available,
            });
        }
        self.bytes.try_get_u8()
    }

    fn try_get_i16(&mut self) -> Result<i16, TryGetError> {
        self.count_integer()?;
        self.bytes.try_get_i16()
    }

    fn try_get_i32(&mut self) -> Result<i32, TryGetError> {
        self.count_integer()?;
        let value = self.bytes.try_get_i32()?;
        match i32::try_from(self.remaining() + 1) {
            Ok(cap) if self.caps_integers => Ok(value.min(cap)),
            _ => Ok(value),
        }
    }
}

impl ByteBuf for GuardedBuf {
    fn peek_bytes(&mut self, range: Range<usize>) -> Bytes {
        self.bytes.slice(range)
    }

    fn get_bytes(&mut self, size: usize) -> Bytes {
        self.bytes.split_to(size)
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::FetchResponse;
    use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
    use kafka_protocol::protocol::Encodable;

    use super::*;

    #[test]
    fn an_oversized_length_at_any_position_causes_no_allocation() {
        let partition = PartitionData::default().with_partition_index(i32::MAX);
        let topic = FetchableTopicResponse::default().with_partitions(vec![partition]);
        let response = FetchResponse::default().with_responses(vec![topic]);
        for (version, header, huge) in [
            (11, 4, &b"\x7f\xff\xff\xff"[..]),
            (12, 5, b"\xff\xff\xff\xff\x0f"),
        ] {
            let mut valid = vec![0; header];
            response.encode(&mut valid, version).unwrap();
            assert_eq!(
                decode(&valid.clone().into(), version, 99),
                Ok(response.clone())
            );
            assert!(
                decode::<FetchResponse>(&valid.clone().into(), version, 5)
                    .unwrap_err()
                    .contains("budget")
            );
            for at in 0..valid.len() - huge.len() {
                let garbage = [&valid[..at], huge].concat();
                assert!(decode::<FetchResponse>(&garbage.into(), version, 99).is_err());
            }
        }
    }
}
