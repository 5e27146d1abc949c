//! Which consecutive requests of a connection are in flight together.
//!
//! These requests wait for a round trip to other brokers, and clients send many of them in a row.
//! Their handlers begin that round trip when they are dispatched. The connection completes the
//! requests in order, so their results are those of serial execution.

use std::sync::Arc;

use kafka_protocol::messages::ApiKey;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The broker's limit on commits that start early. Their timeouts run while they wait for each other.
pub(crate) const EARLY_COMMITS_MAX: usize = 512;
/// The same limit for lookups, which write nothing.
const EARLY_LOOKUPS_MAX: usize = 4_096;
/// The memory of a handler that waits for other brokers, apart from its partitions.
const HANDLER_BYTES: usize = 4 << 10;
/// A partition takes at least 8 bytes in a request, and about 1 KiB while its leader is confirmed.
const HANDLER_BYTES_PER_REQUEST_BYTE: usize = 128;

/// A request overlaps only with requests of the same kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overlap {
    Produce,
    OffsetCommit,
    /// Reads offsets after a majority has confirmed the leader.
    OffsetLookup,
}

impl Overlap {
    /// `None` if a request starts only after all earlier requests have completed.
    pub(crate) fn of(api_key: i16) -> Option<Overlap> {
        match ApiKey::try_from(api_key).ok()? {
            ApiKey::Produce => Some(Overlap::Produce),
            ApiKey::OffsetCommit => Some(Overlap::OffsetCommit),
            ApiKey::ListOffsets | ApiKey::OffsetForLeaderEpoch | ApiKey::OffsetFetch => {
                Some(Overlap::OffsetLookup)
            }
            _ => None,
        }
    }
}

/// Limits the commits and lookups of all connections that start before their predecessors are
/// complete. Beyond a limit, a request waits for its predecessor.
#[derive(Clone, Debug)]
pub(crate) struct EarlyStarts {
    commits: Arc<Semaphore>,
    lookups: Arc<Semaphore>,
}

impl EarlyStarts {
    pub(crate) fn new() -> EarlyStarts {
        EarlyStarts {
            commits: Arc::new(Semaphore::new(EARLY_COMMITS_MAX)),
            lookups: Arc::new(Semaphore::new(EARLY_LOOKUPS_MAX)),
        }
    }

    pub(crate) fn try_admit(&self, kind: Overlap) -> Option<OwnedSemaphorePermit> {
        let free = if kind == Overlap::OffsetCommit {
            &self.commits
        } else {
            &self.lookups
        };
        Arc::clone(free).try_acquire_owned().ok()
    }
}

/// The additional charge of a commit or lookup that starts early.
pub(crate) fn handler_bytes(request_bytes: usize) -> usize {
    HANDLER_BYTES + HANDLER_BYTES_PER_REQUEST_BYTE * request_bytes
}
