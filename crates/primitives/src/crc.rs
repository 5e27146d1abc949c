//! Extends a CRC-32C. [`crc_fast::crc32_iscsi`] computes the checksum of a single slice.

use crc_fast::{CrcAlgorithm, Digest};

/// Extends the CRC-32C `crc` with `bytes`. The checksum of an empty input is 0.
///
/// This is cheap even for small inputs: a [`Digest`] copies constants, and builds no table.
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    // A checksum is the inverted state of its digest.
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The definition of CRC-32C, bit by bit.
    fn bitwise(crc: u32, bytes: &[u8]) -> u32 {
        let shift = |state: u32, _| (state >> 1) ^ (0x82f6_3b78 * (state & 1));
        let add = |state: u32, byte: &u8| (0..8_u8).fold(state ^ u32::from(*byte), shift);
        !bytes.iter().fold(!crc, add)
    }

    #[test]
    fn checksums_match_published_test_vectors() {
        // The check value of the algorithm, and two examples of RFC 3720.
        assert_eq!(crc_fast::crc32_iscsi(b"123456789"), 0xe306_9283);
        assert_eq!(crc32c_append(0, &[0; 32]), 0x8a91_36aa);
        assert_eq!(crc32c_append(0, &[0xff; 32]), 0x62a8_ab43);
        assert_eq!(
            crc32c_append(crc32c_append(0, b"1234"), b"56789"),
            0xe306_9283
        );
    }

    /// crc-fast selects its algorithm by length and alignment.
    #[test]
    fn every_length_alignment_and_seed_matches_the_definition() {
        let bytes: Vec<u8> = (0..70_000_u32).map(|it| (it % 251) as u8).collect();
        for length in (0..1_100_usize).chain([4_096, 65_537]) {
            let bytes = &bytes[length % 67..][..length];
            assert_eq!(crc_fast::crc32_iscsi(bytes), bitwise(0, bytes), "{length}");
            for seed in [0, 0x1234_5678, u32::MAX] {
                assert_eq!(crc32c_append(seed, bytes), bitwise(seed, bytes), "{length}");
            }
        }
    }
}
