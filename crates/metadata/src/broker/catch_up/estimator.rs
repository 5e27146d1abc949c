//! [`Estimator`]: derives a lagging broker's trend from the samples of its leaders. It has no clock
//! and does no I/O.
//!
//! The trend compares the rates of copying and writing, not two sizes of the backlog. Retention, a
//! leader change or a further reassignment changes the backlog, but says nothing about its trend.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use drave_raft::{Bottleneck, GroupId};
use tokio::time::Instant;

use super::Sample;
use super::estimate::Estimate;

/// Rates are averaged over this time.
const PERIOD: Duration = Duration::from_secs(30);
/// A shorter lag is a burst, and gets no estimate.
const LASTING: Duration = Duration::from_secs(10);
/// A sample stays valid for this long after the next one is due. The history outlasts the last
/// sample by as much, which covers a leader change.
const GRACE: Duration = Duration::from_secs(5);
/// Bounds the interval that a peer reports.
const INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// A broker starts to gain when it copies this many times what producers write, and stops at the
/// lower factor. The verdict therefore does not flap at a load near the broker's capacity.
const STARTS_GAINING: f64 = 1.05;
const STOPS_GAINING: f64 = 1.01;

struct Received {
    sample: Sample,
    expires_at: Instant,
}

/// The sum of all leaders' samples during a short time.
struct Step {
    duration: Duration,
    copied_bytes: f64,
    written_bytes: f64,
    bottleneck: Bottleneck,
}

/// The averages over the history, and the verdicts from them.
#[derive(Clone, Copy)]
struct Trend {
    copy_rate: f64,
    write_rate: f64,
    is_gaining: bool,
    bottleneck: Bottleneck,
}

#[derive(Default)]
pub(super) struct Estimator {
    /// The latest sample of each leader that has out-of-sync replicas on this broker.
    leaders: BTreeMap<u32, Received>,
    received_at: Option<Instant>,
    /// The steps of the last [`PERIOD`], the oldest first.
    history: VecDeque<Step>,
    /// Whether one replica has stayed behind. Replicas that each lag briefly do not count.
    is_lasting: bool,
    trend: Option<Trend>,
}

impl Estimator {
    /// Forgets the samples of other leaders, whose successors report the same replicas.
    pub(super) fn retain_leaders(&mut self, is_alive: impl Fn(u32) -> bool) {
        self.leaders.retain(|leader, _| is_alive(*leader));
    }

    pub(super) fn receive(&mut self, leader: u32, sample: Sample, now: Instant) {
        self.leaders.retain(|_, it| now < it.expires_at);
        let elapsed = self.received_at.map_or(Duration::ZERO, |at| now - at);
        let was_behind = !self.leaders.is_empty();
        if !was_behind && elapsed > GRACE {
            *self = Estimator::default();
        }
        self.received_at = Some(now);
        if sample.replicas == 0 {
            self.leaders.remove(&leader);
            return;
        }
        self.is_lasting |= sample.behind_for >= LASTING || sample.is_overtaken;
        let expires_at = now + sample.interval.min(INTERVAL_MAX) + GRACE;
        self.leaders.insert(leader, Received { sample, expires_at });
        if was_behind {
            self.record_step(elapsed, now);
            self.trend = self.next_trend();
        }
    }

    fn samples(&self, now: Instant) -> impl Iterator<Item = &Sample> {
        let valid = self.leaders.values().filter(move |it| now < it.expires_at);
        valid.map(|it| &it.sample)
    }

    fn record_step(&mut self, duration: Duration, now: Instant) {
        let Some(largest) = self.samples(now).max_by_key(|it| it.backlog_bytes) else {
            return;
        };
        let copy_rate: f64 = self.samples(now).map(|it| it.copy_rate as f64).sum();
        let write_rate: f64 = self.samples(now).map(|it| it.write_rate as f64).sum();
        let step = Step {
            duration,
            copied_bytes: copy_rate * duration.as_secs_f64(),
            written_bytes: write_rate * duration.as_secs_f64(),
            bottleneck: largest.bottleneck,
        };
        self.history.push_back(step);
        let mut covered = self.covered();
        while let Some(oldest) = self
            .history
            .pop_front_if(|it| covered - it.duration >= PERIOD)
        {
            covered -= oldest.duration;
        }
    }

    /// The time that the history covers.
    fn covered(&self) -> Duration {
        self.history.iter().map(|it| it.duration).sum()
    }

    fn next_trend(&self) -> Option<Trend> {
        let covered = self.covered();
        if !self.is_lasting || covered < LASTING {
            return None;
        }
        let copied_bytes: f64 = self.history.iter().map(|it| it.copied_bytes).sum();
        let written_bytes: f64 = self.history.iter().map(|it| it.written_bytes).sum();
        let factor = if self.trend.is_some_and(|it| it.is_gaining) {
            STOPS_GAINING
        } else {
            STARTS_GAINING
        };
        let mut candidates = Bottleneck::ALL;
        candidates.sort_unstable_by_key(|it| self.evidence_for(*it));
        let [.., bottleneck] = candidates;
        Some(Trend {
            copy_rate: copied_bytes / covered.as_secs_f64(),
            write_rate: written_bytes / covered.as_secs_f64(),
            is_gaining: copied_bytes > written_bytes * factor,
            bottleneck,
        })
    }

    /// The time for which a bottleneck was observed. That of the current verdict counts double.
    fn evidence_for(&self, bottleneck: Bottleneck) -> Duration {
        let steps = self.history.iter().filter(|it| it.bottleneck == bottleneck);
        let observed: Duration = steps.map(|it| it.duration).sum();
        if self.trend.is_some_and(|it| it.bottleneck == bottleneck) {
            observed * 2
        } else {
            observed
        }
    }

    pub(super) fn backlog_bytes(&self, now: Instant) -> u64 {
        let backlogs = self.samples(now).map(|it| it.backlog_bytes);
        backlogs.fold(0, u64::saturating_add)
    }

    pub(super) fn estimate(&self, now: Instant) -> Option<Estimate> {
        let trend = self.trend?;
        let valid = self.leaders.iter().filter(|(_, it)| now < it.expires_at);
        let leaders: Vec<u32> = valid.map(|(leader, _)| *leader).collect();
        let is_overtaken = self.samples(now).any(|it| it.is_overtaken);
        // Replicas that copy nothing are stalled, which their leaders report.
        if leaders.is_empty() || trend.copy_rate < 1.0 && !is_overtaken {
            return None;
        }
        let backlog_bytes = self.backlog_bytes(now);
        let seconds = backlog_bytes as f64 / (trend.copy_rate - trend.write_rate);
        let remaining = Duration::try_from_secs_f64(seconds).ok();
        let groups = self.samples(now).flat_map(|it| &it.groups);
        Some(Estimate {
            remaining: remaining.filter(|_| trend.is_gaining),
            bottleneck: trend.bottleneck,
            replicas: self.samples(now).map(|it| it.replicas as usize).sum(),
            groups: groups.map(|group| GroupId(*group)).collect(),
            leaders,
            backlog_bytes,
            copy_rate: trend.copy_rate as u64,
            write_rate: trend.write_rate as u64,
            is_overtaken,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn sample(backlog_bytes: u64, copy_rate: u64, write_rate: u64) -> Sample {
        Sample {
            interval: SECOND,
            replicas: 1,
            groups: vec![1_000],
            backlog_bytes,
            copy_rate,
            write_rate,
            behind_for: LASTING,
            is_overtaken: false,
            bottleneck: Bottleneck::Link,
        }
    }

    fn withdrawal() -> Sample {
        Sample {
            replicas: 0,
            ..sample(0, 0, 0)
        }
    }

    struct Follower {
        estimator: Estimator,
        now: Instant,
    }

    impl Follower {
        fn new() -> Follower {
            Follower {
                estimator: Estimator::default(),
                now: Instant::now(),
            }
        }

        /// Receives one sample from each leader in each second, and returns the last estimate.
        fn run(&mut self, seconds: u32, samples: &[(u32, Sample)]) -> Option<Estimate> {
            for _ in 0..seconds {
                self.now += SECOND;
                for (leader, sample) in samples {
                    self.estimator.receive(*leader, sample.clone(), self.now);
                }
            }
            self.estimator.estimate(self.now)
        }

        /// Like `run`, but returns the remaining seconds of the estimate.
        fn remaining(&mut self, seconds: u32, samples: &[(u32, Sample)]) -> Option<u64> {
            let estimate = self.run(seconds, samples).expect("an estimate");
            estimate.remaining.map(|it| it.as_secs())
        }
    }

    #[test]
    fn the_leaders_of_a_broker_share_one_estimate() {
        let samples = [(1, sample(5_000, 300, 100)), (2, sample(1_000, 100, 200))];
        let estimate = Follower::new().run(40, &samples).expect("an estimate");
        assert_eq!(estimate.remaining, Some(60 * SECOND));
        assert_eq!((estimate.leaders, estimate.replicas), (vec![1, 2], 2));
    }

    #[test]
    fn bursts_get_no_estimate() {
        let mut follower = Follower::new();
        for _ in 0..5 {
            assert_eq!(follower.run(9, &[(1, sample(900, 100, 200))]), None);
            assert_eq!(follower.run(1, &[(1, withdrawal())]), None);
            assert_eq!(follower.run(6, &[]), None);
        }
        // Some replica is always out of sync, but none stays behind.
        let changing = Sample {
            behind_for: 3 * SECOND,
            ..sample(900, 100, 100)
        };
        assert_eq!(follower.run(100, &[(1, changing)]), None);
    }

    #[test]
    fn a_backlog_that_retention_shortens_is_no_progress() {
        let mut follower = Follower::new();
        follower.run(10, &[(1, sample(9_000, 100, 400))]);
        for backlog_bytes in [9_000, 6_000, 3_000, 300] {
            let samples = [(1, sample(backlog_bytes, 100, 400))];
            assert_eq!(follower.remaining(10, &samples), None);
        }
    }

    #[test]
    fn the_trend_outlasts_a_leader_change() {
        let mut follower = Follower::new();
        let steady = sample(6_000, 200, 100);
        assert_eq!(follower.remaining(40, &[(1, steady.clone())]), Some(60));
        follower.estimator.retain_leaders(|leader| leader != 1);
        assert_eq!(follower.run(2, &[]), None);
        // A leader's first sample has no rates.
        assert_eq!(follower.remaining(1, &[(2, sample(6_000, 0, 0))]), Some(60));
        assert_eq!(follower.remaining(1, &[(2, steady)]), Some(60));
    }

    #[test]
    fn noise_changes_no_verdict() {
        for (first_rate, is_gaining) in [(1_000, false), (1_100, true)] {
            let mut follower = Follower::new();
            follower.run(40, &[(1, sample(9_000, first_rate, 1_000))]);
            for second in 0..200 {
                let (copy_rate, bottleneck) = match second / 7 % 2 {
                    0 => (970, Bottleneck::Disk),
                    _ => (1_090, Bottleneck::Link),
                };
                let noisy = Sample {
                    bottleneck,
                    ..sample(9_000, copy_rate, 1_000)
                };
                let estimate = follower.run(1, &[(1, noisy)]).expect("an estimate");
                assert_eq!(estimate.remaining.is_some(), is_gaining, "at {second} s");
                assert_eq!(estimate.bottleneck, Bottleneck::Link, "at {second} s");
            }
        }
    }

    #[test]
    fn the_verdicts_follow_a_lasting_change() {
        let mut follower = Follower::new();
        assert_eq!(follower.remaining(99, &[(1, sample(900, 100, 800))]), None);
        let limited = Sample {
            bottleneck: Bottleneck::Disk,
            ..sample(900, 100, 50)
        };
        let estimate = follower.run(30, &[(1, limited)]).expect("an estimate");
        assert_eq!(estimate.remaining, Some(18 * SECOND));
        assert_eq!(estimate.bottleneck, Bottleneck::Disk);
    }

    #[test]
    fn an_estimate_ends_with_its_samples() {
        let mut follower = Follower::new();
        let samples = [(1, sample(900, 100, 800))];
        assert!(follower.run(20, &samples).is_some());
        assert_eq!(follower.run(1, &[(1, withdrawal())]), None);
        assert!(follower.run(20, &samples).is_some());
        assert_eq!(follower.run(6, &[]), None);
        assert_eq!(follower.estimator.backlog_bytes(follower.now), 0);
        assert_eq!(follower.run(5, &samples), None, "the history is new");
    }

    #[test]
    fn replicas_that_copy_nothing_get_an_estimate_only_if_retention_overtakes_them() {
        let mut follower = Follower::new();
        assert_eq!(follower.run(20, &[(1, sample(900, 0, 100))]), None);
        let overtaken = Sample {
            is_overtaken: true,
            ..sample(900, 0, 100)
        };
        assert_eq!(follower.remaining(1, &[(1, overtaken)]), None);
    }
}
