//! Seeded random choices of what a member does in each transaction: commit, abort, crash, pause, or
//! commit and leave the group.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::durability::transactions::ABORTED_ONE_IN;

/// Longest pause of a member in the middle of a transaction. It exceeds the session timeout.
const PAUSE_MS_MAX: u64 = 8_000;
/// How long a member processes records before it is replaced.
const LIFE_MS: Range<u64> = 1_000..5_000;
/// Minimum number of transactions before a member is replaced.
const TRANSACTIONS_MIN: u32 = 3;

/// The action of a member in a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Commits,
    Aborts,
    /// The member stops without sending another request.
    Crashes,
    /// The member pauses, and resumes after this time.
    Pauses(Duration),
    /// The member commits, and leaves the group.
    Leaves,
}

/// Makes the random choices for all members with the same transactional id.
pub(super) struct ActionPicker {
    rng: StdRng,
    /// Number of members that were replaced so far.
    ended: u32,
    /// When the current member is due to be replaced.
    until: Instant,
    /// Number of transactions of the current member.
    transactions: u32,
}

impl ActionPicker {
    pub(super) fn new(number: u32) -> ActionPicker {
        ActionPicker {
            rng: StdRng::seed_from_u64(u64::from(number)),
            ended: number,
            until: Instant::now(),
            transactions: 0,
        }
    }

    /// Starts the lifetime of a new member that has joined the group.
    pub(super) fn begin(&mut self) {
        let life_ms = self.rng.random_range(LIFE_MS);
        self.until = Instant::now() + Duration::from_millis(life_ms);
        self.transactions = 0;
    }

    /// Chooses the action for the next transaction.
    pub(super) fn next(&mut self) -> Action {
        self.transactions += 1;
        // Even on a slow machine, each member commits, aborts, and continues after the abort.
        if Instant::now() < self.until || self.transactions <= TRANSACTIONS_MIN {
            return match self.transactions % ABORTED_ONE_IN {
                2 => Action::Aborts,
                _ => Action::Commits,
            };
        }
        self.ended += 1;
        match self.ended % 3 {
            1 => Action::Crashes,
            2 => {
                let pause_ms = self.rng.random_range(0..PAUSE_MS_MAX);
                Action::Pauses(Duration::from_millis(pause_ms))
            }
            _ => Action::Leaves,
        }
    }
}
