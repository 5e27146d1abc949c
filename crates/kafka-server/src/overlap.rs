//! Which consecutive requests of a connection are in flight together.
//!
//! These requests wait for a round trip to other brokers, and clients send many of them in a row.
//! Their handlers begin that round trip when they are dispatched. The connection completes the
//! requests in order, so their results are those of serial execution.

use kafka_protocol::messages::ApiKey;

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

/// The additional charge of a commit or lookup that starts before its predecessor is complete.
pub(crate) fn handler_bytes(request_bytes: usize) -> usize {
    HANDLER_BYTES + HANDLER_BYTES_PER_REQUEST_BYTE * request_bytes
}
