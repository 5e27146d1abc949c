//! Record values that identify their record and make corruption detectable.

/// Identifies a record by its producer and a sequence number, which begins at 0.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct RecordId {
    /// Unique within the scenario.
    pub producer: u32,
    /// Incremented with each record of the producer, across all partitions.
    pub sequence: u64,
}

impl RecordId {
    /// The id of a producer's record.
    pub fn new(producer: u32, sequence: u64) -> RecordId {
        RecordId { producer, sequence }
    }
}

/// Size of a value without filler: producer, sequence and checksum.
pub const VALUE_BYTES_MIN: usize = 4 + 8 + 4;

/// The increment of the state of SplitMix64.
pub(crate) const SPLITMIX_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The output of SplitMix64 (Steele, Lea, Flood 2014): a pseudo-random function of `state`.
pub(crate) fn splitmix(state: u64) -> u64 {
    let word = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

/// Encodes a value of `bytes` bytes: the id, filler that is derived from the id, and a CRC-32C
/// of both.
pub fn encode(id: RecordId, bytes: usize) -> Vec<u8> {
    let mut value = Vec::with_capacity(bytes.max(VALUE_BYTES_MIN));
    value.extend(id.producer.to_be_bytes());
    value.extend(id.sequence.to_be_bytes());
    let mut state = (u64::from(id.producer) << 40) ^ id.sequence;
    while value.len() + 4 < bytes {
        // Values of different ids differ throughout.
        state = state.wrapping_add(SPLITMIX_STEP);
        let word = splitmix(state).to_be_bytes();
        let left = (bytes - 4 - value.len()).min(word.len());
        value.extend(&word[..left]);
    }
    value.extend(crc_fast::crc32_iscsi(&value).to_be_bytes());
    value
}

/// Returns the id in a value, or why the value is invalid.
pub fn decode(value: &[u8]) -> Result<RecordId, String> {
    let too_short = || format!("a value of {} bytes", value.len());
    let (body, crc) = value.split_last_chunk::<4>().ok_or_else(too_short)?;
    let (producer, rest) = body.split_first_chunk::<4>().ok_or_else(too_short)?;
    let sequence = rest.first_chunk::<8>().ok_or_else(too_short)?;
    let id = RecordId::new(u32::from_be_bytes(*producer), u64::from_be_bytes(*sequence));
    if u32::from_be_bytes(*crc) != crc_fast::crc32_iscsi(body) || value != encode(id, value.len()) {
        return Err(format!(
            "a value of {} bytes whose checksum does not match",
            value.len()
        ));
    }
    Ok(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_round_trips_its_id_and_detects_any_bit_flip() {
        for bytes in [0, 16, 17, 24, 100] {
            let id = RecordId::new(7, 1 << 33);
            let value = encode(id, bytes);
            assert_eq!(value.len(), bytes.max(VALUE_BYTES_MIN));
            assert_eq!(decode(&value), Ok(id));
            for bit in 0..value.len() * 8 {
                let mut flipped = value.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(decode(&flipped).is_err(), "bit {bit}");
            }
            for length in 0..value.len() {
                assert!(decode(&value[..length]).is_err(), "{length} bytes");
            }
        }
    }
}
