//! Seeded random choices of how share consumers acknowledge records, and how they are interrupted.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::history::{Seen, Treatment};

/// How long a member acknowledges everything before it is interrupted.
const LIFE_MS: Range<u64> = 2_000..6_000;
/// How long it works on the records of one response.
const WORK_MS: Range<u64> = 0..20;
/// How long a member stands still beyond the end of its locks.
const BEYOND_LOCK_MS: Range<u64> = 100..2_000;
/// Of a hundred records, how many are released and rejected.
const RELEASED: u32 = 8;
const REJECTED: u32 = 2;
/// One in so many records of each producer is released every time, until it is out of deliveries.
const NEVER_ACCEPTED_ONE_IN: u64 = 1_024;

/// What happens to a member that has records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It acknowledges them after this time.
    Works(Duration),
    /// Its connections end, and it comes back with new ones.
    Crashes,
    /// It goes on as if nothing had happened, this long after its locks have ended.
    StandsStill(Duration),
    /// It leaves the group with them, and another member joins.
    Leaves,
}

/// Decides for one member and those that take its place.
pub(super) struct Chance {
    rng: StdRng,
    /// Number of interruptions so far.
    interrupted: u32,
    /// When the next one is due.
    until: Instant,
}

impl Chance {
    pub(super) fn new(number: u32) -> Chance {
        let mut chance = Chance {
            rng: StdRng::seed_from_u64(u64::from(number)),
            interrupted: number,
            until: Instant::now(),
        };
        chance.begin();
        chance
    }

    fn begin(&mut self) {
        let life_ms = self.rng.random_range(LIFE_MS);
        self.until = Instant::now() + Duration::from_millis(life_ms);
    }

    /// Chooses what happens next. Nobody is interrupted once the producers have stopped.
    pub(super) fn next(&mut self, has_stopped: bool) -> Fate {
        let mut after = |range| Duration::from_millis(self.rng.random_range(range));
        if has_stopped || Instant::now() < self.until {
            return Fate::Works(after(WORK_MS));
        }
        let beyond_lock = after(BEYOND_LOCK_MS);
        self.begin();
        self.interrupted += 1;
        match self.interrupted % 3 {
            1 => Fate::StandsStill(beyond_lock),
            2 => Fate::Crashes,
            _ => Fate::Leaves,
        }
    }

    /// Chooses what the member does with a record.
    pub(super) fn treatment(&mut self, seen: &Seen, has_stopped: bool) -> Treatment {
        let is_never_accepted = (seen.record.as_ref())
            .is_ok_and(|id| id.sequence % NEVER_ACCEPTED_ONE_IN == NEVER_ACCEPTED_ONE_IN - 1);
        if is_never_accepted {
            return Treatment::Released;
        }
        match self.rng.random_range(0..100) {
            _ if has_stopped => Treatment::Accepted,
            choice if choice < RELEASED => Treatment::Released,
            choice if choice < RELEASED + REJECTED => Treatment::Rejected,
            _ => Treatment::Accepted,
        }
    }
}
