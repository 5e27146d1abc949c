//! Seeded random choices of what a member does in each transaction: commit, abort, crash, pause, or
//! commit and leave the group.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::durability::transactions::ABORTED_ONE_IN;

/// Longest time for which a member stands still in the middle of a transaction: longer than the session timeout.
const STILL_MS_MAX: u64 = 8_000;
/// How long a member processes records before it ends.
const LIFE_MS: Range<u64> = 1_000..5_000;
/// Fewest transactions before that.
const TRANSACTIONS_MIN: u32 = 3;

/// What happens to a member in a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Commits,
    Aborts,
    /// It ends without another request.
    Crashes,
    /// It goes on after this time.
    StandsStill(Duration),
    /// It commits, and leaves the group.
    Leaves,
}

/// Decides the fates of all members with the same transactional id.
pub(super) struct Chance {
    rng: StdRng,
    /// Number of members so far that did not end with the scenario.
    ended: u32,
    /// When the current one is to end.
    until: Instant,
    /// Number of its transactions.
    transactions: u32,
}

impl Chance {
    pub(super) fn new(number: u32) -> Chance {
        Chance {
            rng: StdRng::seed_from_u64(u64::from(number)),
            ended: number,
            until: Instant::now(),
            transactions: 0,
        }
    }

    /// Begins the life of another member, when it has joined.
    pub(super) fn begin(&mut self) {
        let life_ms = self.rng.random_range(LIFE_MS);
        self.until = Instant::now() + Duration::from_millis(life_ms);
        self.transactions = 0;
    }

    /// Chooses what happens in the next transaction.
    pub(super) fn next(&mut self) -> Fate {
        self.transactions += 1;
        // On a slow machine too, each member commits, aborts, and goes on from there.
        if Instant::now() < self.until || self.transactions <= TRANSACTIONS_MIN {
            return match self.transactions % ABORTED_ONE_IN {
                2 => Fate::Aborts,
                _ => Fate::Commits,
            };
        }
        self.ended += 1;
        match self.ended % 3 {
            1 => Fate::Crashes,
            2 => {
                let still_ms = self.rng.random_range(0..STILL_MS_MAX);
                Fate::StandsStill(Duration::from_millis(still_ms))
            }
            _ => Fate::Leaves,
        }
    }
}
