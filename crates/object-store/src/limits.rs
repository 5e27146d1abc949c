//! The limits of this crate.

use crate::threads::THREADS_MAX;

/// Maximum size of a listing page or of a token service's response.
pub(crate) const PAGE_BYTES_MAX: usize = 16 << 20;
/// Large enough for uploads and deletions to run alongside all of a broker's downloads.
const CONNECTIONS_MAX: usize = 96;

/// Maximum number of connections or files that stores keep open, given the process's file
/// descriptor `limit`.
pub fn descriptors_max(limit: usize) -> usize {
    (limit / 12).clamp(THREADS_MAX, CONNECTIONS_MAX)
}
