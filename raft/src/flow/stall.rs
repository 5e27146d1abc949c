//! [`StallDetector`]: decides whether this broker's disk is *stalled*: hung, or for several seconds
//! far slower than the disks of most other brokers.
//!
//! Only the broker itself decides, and its heartbeats carry the result. Disks that are equally slow
//! are not stalled, because no other broker would serve better.

use std::time::Duration;

use super::disk::DiskTimes;

/// A shorter sync is never an outlier.
const SLOW_SYNC: Duration = Duration::from_millis(500);
/// A disk is much faster than another if its sync latency is below the other's divided by this
/// value.
const FASTER_DIVISOR: u32 = 4;
/// Outliers with a shorter gap between them count as one period.
const GAP_MAX: Duration = Duration::from_millis(1_500);
/// A disk is stalled after a period of outliers this long. A single sync of 5 s is not enough.
const STALLED_AFTER: Duration = Duration::from_millis(5_000);
/// A stalled disk has recovered after this time without an outlier.
const RECOVERED_AFTER: Duration = Duration::from_secs(10);
/// A disk is hung if one sync takes this long, whatever the other disks do.
const HUNG_AFTER: Duration = Duration::from_secs(8);

impl DiskTimes {
    pub(crate) fn is_hung(&self) -> bool {
        self.waiting >= HUNG_AFTER
    }

    /// Whether `other` is slow, and this disk is much faster.
    pub(crate) fn is_much_faster_than(&self, other: &DiskTimes) -> bool {
        other.sync >= SLOW_SYNC && self.sync < other.sync / FASTER_DIVISOR
    }
}

/// Advances time in explicit steps, so that a process pause is not mistaken for a slow disk.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    /// Length of the current period of outliers.
    slow_for: Option<Duration>,
    /// Time since the last outlier.
    healthy_for: Duration,
    is_stalled: bool,
}

impl StallDetector {
    /// `peers` holds the disk latencies of each live peer, or `None` if a peer reports none.
    pub(crate) fn step(&mut self, step: Duration, own: &DiskTimes, peers: &[Option<DiskTimes>]) {
        let reported = peers.iter().flatten();
        let faster = reported.filter(|peer| peer.is_much_faster_than(own));
        self.slow_for = self.slow_for.map(|slow_for| slow_for + step);
        if own.waiting >= SLOW_SYNC && faster.count() * 2 > peers.len() + 1 {
            self.healthy_for = Duration::ZERO;
            self.is_stalled |= *self.slow_for.get_or_insert_default() >= STALLED_AFTER;
        } else {
            self.healthy_for += step;
            self.slow_for.take_if(|_| self.healthy_for > GAP_MAX);
            self.is_stalled &= self.healthy_for < RECOVERED_AFTER;
        }
        if own.is_hung() && self.is_stalled {
            self.healthy_for = Duration::ZERO;
        }
    }

    /// Whether the disk is currently far slower than most other disks.
    pub(crate) fn is_outlier(&self) -> bool {
        self.slow_for.is_some()
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled
    }
}
