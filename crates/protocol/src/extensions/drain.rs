//! Requests the reassignment of all of a broker's replicas to other brokers, for
//! `drave cluster drain`.
//!
//! Sent as a tagged field of AlterPartitionReassignmentsRequest, which other broker implementations
//! ignore. Format: one byte [`FORMAT`], then the broker id as a big-endian u32.

use bytes::Bytes;

/// The tag of this field.
pub const TAG: i32 = super::DRAIN;
const FORMAT: u8 = 1;

/// Encodes the field's content.
pub fn encode(broker: u32) -> Bytes {
    [&[FORMAT][..], &broker.to_be_bytes()].concat().into()
}

/// Decodes the field's content; `None` for an unknown format.
pub fn decode(bytes: &[u8]) -> Option<u32> {
    let broker = bytes.strip_prefix(&[FORMAT])?;
    broker.try_into().ok().map(u32::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        assert_eq!(encode(258)[..], [1, 0, 0, 1, 2]);
        assert_eq!(decode(&encode(258)), Some(258));
        assert_eq!(decode(&[2, 0, 0, 1, 2]), None);
        assert_eq!(decode(&[1, 0]), None);
    }
}
