//! Keys and values of the records. Both are functions of a record's position in its writer's
//! output, so the ledger stores one entry per batch and can still check every byte.

use std::sync::LazyLock;

use crate::record::{SPLITMIX_STEP, splitmix};

/// Largest value; it fits into a batch of Kafka's default `max.message.bytes`.
pub(super) const VALUE_BYTES_MAX: u32 = 900_000;
/// Maximum bits in a key; the minimum is 1. Low keys are overwritten frequently, high keys rarely.
const KEY_BITS_MAX: u64 = 12;
/// On average, 1 in N records is a tombstone.
const TOMBSTONE_ONE_IN: u64 = 32;
/// Number of positions in [`NOISE`] at which a value can begin.
const NOISE_STARTS: u64 = 1 << 20;

/// Incompressible bytes of which every value is a slice.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let words = (NOISE_STARTS + u64::from(VALUE_BYTES_MAX)).div_ceil(8);
    (0..words)
        .flat_map(|word| mix(word).to_le_bytes())
        .collect()
});

#[derive(Clone, Copy, Debug)]
pub(super) struct Content {
    pub(super) key: [u8; 2],
    /// The record's value, or `None` for a tombstone.
    pub(super) value: Option<&'static [u8]>,
}

/// Content of the record with this `sequence` in the partition with the seed `stream`.
pub(super) fn content(stream: u64, sequence: u64, value_bytes: u32) -> Content {
    let hash = mix(stream.wrapping_add(sequence));
    let key_bits = 1 + (hash >> 16 & 0xff) % KEY_BITS_MAX;
    let is_tombstone = (hash >> 24).is_multiple_of(TOMBSTONE_ONE_IN);
    let start = ((hash >> 32) % NOISE_STARTS) as usize;
    Content {
        key: (hash as u16 & ((1 << key_bits) - 1)).to_be_bytes(),
        value: (!is_tombstone).then(|| &NOISE[start..start + value_bytes as usize]),
    }
}

/// The output of SplitMix64 at this index.
fn mix(number: u64) -> u64 {
    splitmix(number.wrapping_add(1).wrapping_mul(SPLITMIX_STEP))
}
