//! Dead batches: batches that the state machine rejected or recognised as duplicates. Their bytes
//! remain in the Raft log, but they have no offsets and are never served.

use std::sync::Arc;

use bytes::Bytes;
use drave_raft::{FormatError, codec};

const VALUE_VERSION: u8 = 1;

/// Dead batches of one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeadBatches {
    bits: Arc<[u8]>,
}

impl DeadBatches {
    /// Marks the batches at these indexes within their entry as dead.
    pub(crate) fn of(places: &[usize]) -> DeadBatches {
        let last = places.iter().max().map_or(0, |last| last / 8 + 1);
        let mut bits = vec![0u8; last];
        for place in places {
            bits[place / 8] |= 1 << (place % 8);
        }
        DeadBatches { bits: bits.into() }
    }

    /// Whether the batch at index `place` within its entry is dead.
    pub(crate) fn contains(&self, place: usize) -> bool {
        self.bits
            .get(place / 8)
            .is_some_and(|byte| byte & (1 << (place % 8)) != 0)
    }

    pub(super) fn encode(&self) -> Bytes {
        [&[VALUE_VERSION], &self.bits[..]].concat().into()
    }

    pub(super) fn decode(value: &[u8]) -> Result<DeadBatches, FormatError> {
        match codec::version_of(value)? {
            VALUE_VERSION => Ok(DeadBatches {
                bits: value[1..].into(),
            }),
            version => Err(FormatError::Version(version)),
        }
    }
}
