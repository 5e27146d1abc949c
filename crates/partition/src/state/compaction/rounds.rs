//! [`Rounds`]: the state of compaction rounds in a partition's state machine.
//!
//! The leader starts a round with a command in the log. Every replica then compacts its own log in
//! the background. When a majority has finished with the same digest, the leader confirms the
//! round. The next round can't start before that. A majority therefore always has all records of a
//! confirmed round, and the Raft entries that contained them can be purged.

use serde::{Deserialize, Serialize};

use super::round::Order;
use crate::state::log::position::Position;

/// Rounds of a partition. Persisted in its checkpoints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rounds {
    /// Number of the last round, or 0 if no round has run.
    last: u64,
    /// The end of the last round.
    end: Position,
    /// The digest of the last round, once a majority has finished it.
    confirmed: Option<u64>,
    /// The digest of the round before the last, unless the state is from a checkpoint.
    #[serde(skip)]
    previous: Option<u64>,
}

impl Rounds {
    /// Whether no round was ever ordered.
    pub fn is_empty(&self) -> bool {
        self.last == 0
    }

    /// Returns the number of the last round, or 0 if no round has run.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// The last round, if a majority has not finished it yet.
    pub fn unconfirmed(&self) -> Option<u64> {
        (self.last > 0 && self.confirmed.is_none()).then_some(self.last)
    }

    /// Returns the number of the last confirmed round, or 0.
    pub(crate) fn last_confirmed(&self) -> u64 {
        self.last - u64::from(self.unconfirmed().is_some())
    }

    /// The end of the last round.
    pub(crate) fn end(&self) -> Position {
        self.end
    }

    /// Returns the confirmed digest of a round, if it is known.
    pub(crate) fn digest(&self, round: u64) -> Option<u64> {
        match self.last.checked_sub(round)? {
            0 => self.confirmed,
            1 => self.previous,
            _ => None,
        }
    }

    /// Begins the next round, unless the order is outdated or goes beyond `stable_offset`.
    pub(crate) fn order(&mut self, order: &Order, stable_offset: i64) -> bool {
        let follows = order.round == self.last + 1 && self.unconfirmed().is_none();
        let end = order.end.base_offset;
        let keys_end = order.keys_end.map_or(end, |it| it.base_offset);
        if !follows || end <= self.end.base_offset || keys_end < end || keys_end.0 > stable_offset {
            return false;
        }
        *self = Rounds {
            last: order.round,
            end: order.end,
            confirmed: None,
            previous: self.confirmed,
        };
        true
    }

    /// Records that a majority has finished the last round. Returns `false` for any other round.
    pub fn confirm(&mut self, round: u64, digest: u64) -> bool {
        let is_open = self.unconfirmed() == Some(round);
        if is_open {
            self.confirmed = Some(digest);
        }
        is_open
    }
}
