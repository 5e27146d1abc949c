//! [`Rounds`]: the state of compaction below feature level 16.
//!
//! The leader starts a round with a command in the log, and confirms it with the digest of its
//! result. The next round can't start before that.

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
    /// The digest of the last round, once it is confirmed.
    confirmed: Option<u64>,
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

    /// The last round, if it is not confirmed yet.
    pub fn unconfirmed(&self) -> Option<u64> {
        (self.last > 0 && self.confirmed.is_none()).then_some(self.last)
    }

    /// The end of the last round.
    pub(crate) fn end(&self) -> Position {
        self.end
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
        };
        true
    }

    /// Confirms the last round. Returns `false` for any other round.
    pub fn confirm(&mut self, round: u64, digest: u64) -> bool {
        let is_open = self.unconfirmed() == Some(round);
        if is_open {
            self.confirmed = Some(digest);
        }
        is_open
    }
}
