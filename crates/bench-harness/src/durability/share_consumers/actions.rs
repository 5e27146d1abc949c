//! Seeded random choices of how share consumers acknowledge records, and how they are interrupted.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::history::{DeliveryAction, Seen};

/// How long a member runs normally before it is interrupted.
const LIFE_MS: Range<u64> = 2_000..6_000;
/// How long a member processes the records of one response.
const WORK_MS: Range<u64> = 0..20;
/// How long a member stays paused after its acquisition locks have expired.
const BEYOND_LOCK_MS: Range<u64> = 100..2_000;
/// The percentages of records that are released and rejected.
const RELEASED: u32 = 8;
const REJECTED: u32 = 2;
/// One record in N from each producer is always released, until it reaches the delivery count
/// limit.
const NEVER_ACCEPTED_ONE_IN: u64 = 1_024;

/// The next action of a member that has acquired records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// The member acknowledges the records after this time.
    Works(Duration),
    /// The member drops its connections and reconnects.
    Crashes,
    /// The member pauses, and resumes this long after its locks have expired.
    Pauses(Duration),
    /// The member leaves the group without acknowledging the records, and another member joins.
    Leaves,
}

/// Makes the random choices for one member and its replacements.
pub(super) struct ActionPicker {
    rng: StdRng,
    /// Number of interruptions so far.
    interrupted: u32,
    /// When the next interruption is due.
    until: Instant,
}

impl ActionPicker {
    pub(super) fn new(number: u32) -> ActionPicker {
        let mut chance = ActionPicker {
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

    /// Chooses the member's next action. There are no interruptions once the producers have
    /// stopped.
    pub(super) fn next(&mut self, has_stopped: bool) -> Action {
        let mut after = |range| Duration::from_millis(self.rng.random_range(range));
        if has_stopped {
            return Action::Works(Duration::ZERO);
        }
        if Instant::now() < self.until {
            return Action::Works(after(WORK_MS));
        }
        let beyond_lock = after(BEYOND_LOCK_MS);
        self.begin();
        self.interrupted += 1;
        match self.interrupted % 3 {
            1 => Action::Pauses(beyond_lock),
            2 => Action::Crashes,
            _ => Action::Leaves,
        }
    }

    /// Chooses the acknowledgement type of a record.
    pub(super) fn treatment(&mut self, seen: &Seen, has_stopped: bool) -> DeliveryAction {
        let is_never_accepted = (seen.record.as_ref())
            .is_ok_and(|id| id.sequence % NEVER_ACCEPTED_ONE_IN == NEVER_ACCEPTED_ONE_IN - 1);
        if is_never_accepted {
            return DeliveryAction::Released;
        }
        match self.rng.random_range(0..100) {
            _ if has_stopped => DeliveryAction::Accepted,
            choice if choice < RELEASED => DeliveryAction::Released,
            choice if choice < RELEASED + REJECTED => DeliveryAction::Rejected,
            _ => DeliveryAction::Accepted,
        }
    }
}
