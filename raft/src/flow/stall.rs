//! [`StallDetector`]: decides whether this broker's disk is *stalled*: hung, or for several seconds
//! far slower than the disks of most other brokers. Flow control keeps the syncs of a throttled
//! disk short, so the detector compares transfer rates as well as sync latencies.
//!
//! Only the broker itself decides, and its heartbeats carry the result. Disks that are equally slow
//! are not stalled, because no other broker would serve better.
//!
//! Both measures also depend on the load. Among equal disks, the least loaded one has the lowest
//! rate, and the most loaded one has the longest syncs. Neither is stalled.

use std::time::Duration;

use super::disk::{BACKLOG_LATENCY, DiskTimes};
use super::health::DiskHealth;
use crate::planted_bugs;

/// A shorter sync is never an outlier.
const SLOW_SYNC: Duration = Duration::from_millis(500);
/// A disk is much faster than another if its sync latency or its rate is better by this factor.
const FASTER_FACTOR: u32 = 4;
/// Outliers with a shorter gap between them count as one period.
pub(super) const GAP_MAX: Duration = Duration::from_millis(1_500);
/// A disk is stalled after a period of outliers this long. A single sync of 5 s is not enough.
const STALLED_AFTER: Duration = Duration::from_millis(5_000);
/// A stalled disk has recovered after this time without an outlier.
const RECOVERED_AFTER: Duration = Duration::from_secs(10);
/// A low rate shows only under load, so it is remembered across the pauses between bursts.
const RATE_RECOVERED_AFTER: Duration = Duration::from_secs(60);
/// A disk is hung if one sync takes this long, whatever the other disks do.
const HUNG_AFTER: Duration = Duration::from_secs(8);

impl DiskTimes {
    pub(super) fn is_hung(&self) -> bool {
        self.waiting >= HUNG_AFTER
    }

    pub(super) fn is_in_slow_sync(&self) -> bool {
        self.waiting >= SLOW_SYNC
    }

    /// Whether `other` is slow, and this disk is much faster.
    pub(crate) fn is_much_faster_than(&self, other: &DiskTimes) -> bool {
        other.sync >= SLOW_SYNC && self.sync < other.sync / FASTER_FACTOR
    }

    /// Whether this disk writes much more than `other` in the same busy time.
    pub(crate) fn has_much_higher_rate_than(&self, other: &DiskTimes) -> bool {
        (1..self.bytes_per_second / u64::from(FASTER_FACTOR)).contains(&other.bytes_per_second)
    }

    /// Whether the load explains this disk's long syncs: it completes small writes quickly, and the
    /// disks with much shorter syncs write less than half as much.
    fn is_busiest(&self, peers: &[Option<DiskTimes>]) -> bool {
        let mut faster = (peers.iter().flatten()).filter(|peer| peer.is_much_faster_than(self));
        self.unloaded < SLOW_SYNC / FASTER_FACTOR
            && faster.all(|peer| (1..self.bytes_per_second / 2).contains(&peer.bytes_per_second))
    }
}

/// The load on this broker's disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    /// Whether proposals wait for the disk.
    pub(crate) producers_wait: bool,
    /// See [`super::disk::DiskMeter::is_saturated`].
    pub(crate) is_saturated: bool,
    /// The time that the queued writes should take. It delays the first outlier by up to a second.
    pub(crate) queued_time: Duration,
}

/// Turns samples of one measure into a verdict that does not flap.
#[derive(Debug, Default)]
struct Outliers {
    /// Length of the current period of outliers.
    slow_for: Option<Duration>,
    /// Time since the last outlier.
    healthy_for: Duration,
    is_stalled: bool,
}

impl Outliers {
    fn step(&mut self, step: Duration, is_outlier: bool, recovered_after: Duration) {
        self.slow_for = self.slow_for.map(|slow_for| slow_for + step);
        if is_outlier {
            self.healthy_for = Duration::ZERO;
            self.is_stalled |= *self.slow_for.get_or_insert_default() >= STALLED_AFTER;
        } else {
            self.healthy_for += step;
            self.slow_for.take_if(|_| self.healthy_for > GAP_MAX);
            self.is_stalled &= self.healthy_for < recovered_after;
        }
    }
}

/// Advances time in explicit steps, so that a process pause is not mistaken for a slow disk.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    syncs: Outliers,
    rate: Outliers,
    /// The duration of the current sync at the last step, if most peers were much faster.
    slow_sync: Option<Duration>,
    /// For this long, slow syncs are no outliers, because the load has explained the last one.
    excused_for: Duration,
}

impl StallDetector {
    /// `peers` holds the disk measurements of each live peer, or `None` if a peer reports none.
    pub(crate) fn step(
        &mut self,
        step: Duration,
        own: &DiskTimes,
        peers: &[Option<DiskTimes>],
        load: Load,
    ) {
        let most_peers = |is_better: &dyn Fn(&DiskTimes, &DiskTimes) -> bool| {
            let better = peers.iter().flatten().filter(|peer| is_better(peer, own));
            better.count() * 2 > peers.len() + 1
        };
        self.excused_for = self.excused_for.saturating_sub(step);
        // The rate includes a sync only when that sync has ended.
        if self.slow_sync.is_some_and(|before| own.waiting < before) && own.is_busiest(peers) {
            self.excused_for = STALLED_AFTER;
            self.syncs.slow_for = None;
        }
        let is_slow = own.is_in_slow_sync() && most_peers(&DiskTimes::is_much_faster_than);
        self.slow_sync = is_slow.then_some(own.waiting);
        let may_be_busy = !self.is_outlier() && own.unloaded < SLOW_SYNC;
        let is_overdue = !may_be_busy || own.waiting > load.queued_time.min(3 * SLOW_SYNC);
        let is_outlier = is_slow && is_overdue && self.excused_for.is_zero();
        self.syncs.step(step, is_outlier, RECOVERED_AFTER);
        if own.is_hung() && self.syncs.is_stalled {
            self.syncs.healthy_for = Duration::ZERO;
        }
        // After the leaderships have moved, the load of a follower keeps the verdict. A disk with
        // long syncs has a low rate too, but recovers as soon as its syncs do.
        let is_loaded = (load.producers_wait || self.rate.is_stalled)
            && own.latency >= BACKLOG_LATENCY
            && !self.is_outlier();
        // A high latency limits the rate even without a backlog.
        let has_more_capacity = |peer: &DiskTimes, own: &DiskTimes| {
            peer.has_much_higher_rate_than(own)
                && (load.is_saturated || peer.sync < own.unloaded / FASTER_FACTOR)
        };
        let is_slow = is_loaded
            && most_peers(&has_more_capacity)
            && !planted_bugs::IGNORE_SLOW_DISKS.is_planted();
        self.rate.step(step, is_slow, RATE_RECOVERED_AFTER);
    }

    /// Whether the disk currently syncs far more slowly than most other disks. This precedes the
    /// verdict of [`StallDetector::health`] by several seconds.
    pub(super) fn is_outlier(&self) -> bool {
        self.syncs.slow_for.is_some()
    }

    /// The verdict on this broker's disk, whose current measurements are `own`.
    pub(super) fn health(&self, own: &DiskTimes) -> DiskHealth {
        if own.is_hung() {
            DiskHealth::Hung
        } else if self.syncs.is_stalled {
            DiskHealth::SlowSyncs
        } else if self.rate.is_stalled {
            DiskHealth::LowRate
        } else {
            DiskHealth::Healthy
        }
    }
}
