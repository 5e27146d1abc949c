//! The fixed limits of mirrors.

use drave_base::limits::{KIB, MIB, scaled};
use drave_config::limits::FETCH_BYTES_MAX;

/// Maximum number of mirrors in a cluster.
pub(crate) const MIRRORS_MAX: usize = 16;
/// Maximum record bytes in one Fetch response from a mirror's source, if the memory budget allows.
pub(crate) const MIRROR_FETCH_BYTES_MAX: usize = scaled!(8 * MIB, 16 * KIB);
/// Minimum memory budget for responses from mirror sources, so that the largest batch fits.
pub(crate) const MIRROR_RESPONSES_BYTES_MIN: usize = FETCH_BYTES_MAX + 8 * MIB;
/// The bytes that a comparison with the source reads from each side at a time.
pub(crate) const MIRROR_COMPARED_BYTES: usize = 2 * MIB;
/// Maximum number of partitions whose keys a broker compares at the same time.
pub(crate) const MIRROR_KEY_COMPARISONS_MAX: usize = 2;
/// Maximum number of records that a comparison of keys remembers, at about 30 bytes each. More
/// records take further passes.
pub(crate) const MIRROR_SUSPECTS_MAX: usize = 1_000_000;
