//! Availability bounds that a scenario sets, with the observations that the checker needs for them.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// A limit on the effect of a fault while the fault persists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Bound {
    /// Every partition keeps acknowledging records with `acks=all`.
    Writable {
        /// When the fault was in effect.
        during_us: Range<u64>,
        /// Longest permitted time without an acknowledgement.
        limit_us: u64,
    },
    /// Like [`Bound::Writable`], but the user has set the limit, so it applies to every system.
    MaxOutage {
        /// When the load ran.
        during_us: Range<u64>,
        /// Longest permitted time without an acknowledgement.
        limit_us: u64,
    },
    /// Records are answered. Their p99 latency is reported beside a multiple of its baseline.
    Latency {
        /// When the records of the baseline were sent.
        baseline_us: Range<u64>,
        /// When the fault was in effect.
        during_us: Range<u64>,
        /// The target, as a multiple of the baseline.
        factor: u64,
    },
    /// A recovery that the scenario timed, such as a reconnection.
    Recovery(Timing),
    /// A transfer of data that must finish. Its time is reported beside the target.
    Transfer(Timing),
}

/// A measured time and its limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// The name of the measurement, such as `reconnection`.
    pub name: String,
    /// The measured time.
    pub took_us: u64,
    /// Whether the awaited event never occurred, so that `took_us` is only the time of the wait.
    pub timed_out: bool,
    /// Longest permitted time, or the target for a latency or a transfer.
    pub limit_us: u64,
}

impl Timing {
    /// Whether the awaited event occurred within the limit.
    pub fn is_within_limit(&self) -> bool {
        !self.timed_out && self.took_us <= self.limit_us
    }
}

impl std::fmt::Display for Timing {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let over = if self.timed_out { "over " } else { "" };
        let [took, limit] = [self.took_us, self.limit_us].map(crate::units::duration);
        write!(formatter, "{} {over}{took} (limit {limit})", self.name)
    }
}
