//! Distinct types for offsets and Raft indexes.

use std::fmt;
use std::ops::{Add, AddAssign, Sub};

use serde::{Deserialize, Serialize};

/// The Kafka offset of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Offset(pub i64);

impl Add<i64> for Offset {
    type Output = Offset;

    fn add(self, count: i64) -> Offset {
        Offset(self.0 + count)
    }
}

impl AddAssign<i64> for Offset {
    fn add_assign(&mut self, count: i64) {
        self.0 += count;
    }
}

impl Sub for Offset {
    type Output = i64;

    fn sub(self, other: Offset) -> i64 {
        self.0 - other.0
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Index of an entry in the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RaftIndex(pub u64);

impl RaftIndex {
    pub fn next(self) -> RaftIndex {
        RaftIndex(self.0 + 1)
    }

    pub(crate) fn previous(self) -> Option<RaftIndex> {
        self.0.checked_sub(1).map(RaftIndex)
    }
}

/// An entry and the offset at which it starts. Both ascend along the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub index: RaftIndex,
    /// Offset of the entry's first live batch.
    pub base_offset: Offset,
}

impl Position {
    pub(crate) fn new(index: u64, base_offset: Offset) -> Position {
        Position {
            index: RaftIndex(index),
            base_offset,
        }
    }
}
