//! [`Permit`]: what the leader allows the replicas of a partition to remove.

use serde::{Deserialize, Serialize};

use crate::state::log::position::Position;

/// Allows every replica to compact its log up to a position, at a time of its choice. A later
/// permit includes all earlier ones. Persisted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// The numbers ascend from 1, and continue those of the rounds.
    pub number: u64,
    /// Records before this position replace older ones. All their transactions have ended.
    pub end: Position,
    /// The time of the permit, in ms since 1970.
    pub now_ms: i64,
    /// The delete horizon for the tombstones and markers that do not have one yet.
    pub delete_horizon: i64,
    /// The tombstones and markers that no reader needs any more.
    pub expired: Expired,
}

/// The end and the delete horizon of a permit that all replicas completed at least
/// `delete.retention.ms` ago. Persisted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expired {
    /// Tombstones and markers from this offset on must stay.
    pub end_offset: i64,
    /// Markers with a later delete horizon must stay, because another replica may have served the
    /// records of their transactions more recently.
    pub delete_horizon: i64,
}

impl Permit {
    /// The offset of [`Permit::end`].
    pub fn end_offset(&self) -> i64 {
        self.end.base_offset.0
    }

    /// The topic's `delete.retention.ms` at the time of the permit.
    pub(crate) fn delete_retention_ms(&self) -> i64 {
        self.delete_horizon.saturating_sub(self.now_ms)
    }

    /// Returns the permit with the lower number.
    pub(crate) fn earlier(self, other: Permit) -> Permit {
        std::cmp::min_by_key(self, other, |it| it.number)
    }

    /// Returns the permit with the higher number.
    pub(crate) fn later(self, other: Permit) -> Permit {
        std::cmp::max_by_key(self, other, |it| it.number)
    }
}

impl Expired {
    /// Returns what has expired by either value.
    pub(crate) fn union(self, other: Expired) -> Expired {
        Expired {
            end_offset: self.end_offset.max(other.end_offset),
            delete_horizon: self.delete_horizon.max(other.delete_horizon),
        }
    }
}
