//! [`Estimator`]: derives the trend of one lagging follower from the samples of this leader. It has
//! no clock and does no I/O.
//!
//! The trend compares the rates of copying and writing, not two sizes of the backlog. Retention, a
//! leader change or a further reassignment changes the backlog, but says nothing about its trend.

use std::collections::VecDeque;
use std::time::Duration;

use drave_raft::{Backlog, Bottleneck, GroupId};

use super::estimate::Estimate;
use crate::broker::stalls::NAMES_MAX;

/// Rates are averaged over this time.
const PERIOD: Duration = Duration::from_secs(30);
/// A shorter lag is a burst, and gets no estimate.
const LASTING: Duration = Duration::from_secs(10);
/// A broker starts to gain when it copies this many times what producers write, and stops at the
/// lower factor. The verdict therefore does not flap at a load near the broker's capacity.
const STARTS_GAINING: f64 = 1.05;
const STOPS_GAINING: f64 = 1.01;

/// One measurement of the out-of-sync replicas on one broker.
pub(super) struct Sample {
    /// The time since the previous measurement.
    pub(super) elapsed: Duration,
    /// The groups of the replicas.
    pub(super) groups: Vec<GroupId>,
    /// The sum over the replicas.
    pub(super) backlog: Backlog,
    /// The longest time for which one of the replicas has not caught up.
    pub(super) behind_for: Duration,
    /// Whether retention has deleted records before a replica copied them.
    pub(super) is_overtaken: bool,
    pub(super) bottleneck: Bottleneck,
}

/// The part of a sample that the history keeps.
struct Step {
    duration: Duration,
    copied_bytes: u64,
    written_bytes: u64,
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

/// Lives for as long as the follower's broker has an out-of-sync replica.
#[derive(Default)]
pub(super) struct Estimator {
    /// The steps of the last [`PERIOD`], the oldest first.
    history: VecDeque<Step>,
    /// Whether one replica has stayed behind. Replicas that each lag briefly do not count.
    is_lasting: bool,
    trend: Option<Trend>,
}

impl Estimator {
    /// Adds a sample to the history. Returns the estimate, if the history shows a trend.
    pub(super) fn update(&mut self, sample: &Sample) -> Option<Estimate> {
        self.is_lasting |= sample.behind_for >= LASTING || sample.is_overtaken;
        self.record_step(sample);
        self.trend = self.next_trend();
        self.trend?.estimate(sample)
    }

    fn record_step(&mut self, sample: &Sample) {
        self.history.push_back(Step {
            duration: sample.elapsed,
            copied_bytes: sample.backlog.copied_bytes,
            written_bytes: sample.backlog.written_bytes,
            bottleneck: sample.bottleneck,
        });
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
        let copied_bytes: f64 = self.history.iter().map(|it| it.copied_bytes as f64).sum();
        let written_bytes: f64 = self.history.iter().map(|it| it.written_bytes as f64).sum();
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
}

impl Trend {
    fn estimate(self, latest: &Sample) -> Option<Estimate> {
        // Replicas that copy nothing are stalled, which is reported separately.
        if self.copy_rate < 1.0 && !latest.is_overtaken {
            return None;
        }
        let seconds = latest.backlog.bytes as f64 / (self.copy_rate - self.write_rate);
        let remaining = Duration::try_from_secs_f64(seconds).ok();
        Some(Estimate {
            remaining: remaining.filter(|_| self.is_gaining),
            bottleneck: self.bottleneck,
            replicas: latest.groups.len(),
            groups: latest.groups.iter().take(NAMES_MAX).copied().collect(),
            backlog_bytes: latest.backlog.bytes,
            copy_rate: self.copy_rate as u64,
            write_rate: self.write_rate as u64,
            is_overtaken: latest.is_overtaken,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn sample(bytes: u64, copied_bytes: u64, written_bytes: u64) -> Sample {
        Sample {
            elapsed: SECOND,
            groups: vec![GroupId(1_000)],
            backlog: Backlog {
                bytes,
                copied_bytes,
                written_bytes,
            },
            behind_for: LASTING,
            is_overtaken: false,
            bottleneck: Bottleneck::Link,
        }
    }

    /// Adds the sample once for each second, and returns the last estimate.
    fn run(estimator: &mut Estimator, seconds: u32, sample: &Sample) -> Option<Estimate> {
        for _ in 1..seconds {
            estimator.update(sample);
        }
        estimator.update(sample)
    }

    /// Like `run`, but returns the remaining seconds of the estimate.
    fn remaining(estimator: &mut Estimator, seconds: u32, sample: &Sample) -> Option<u64> {
        let estimate = run(estimator, seconds, sample).expect("an estimate");
        estimate.remaining.map(|it| it.as_secs())
    }

    #[test]
    fn bursts_get_no_estimate() {
        assert_eq!(
            run(&mut Estimator::default(), 9, &sample(900, 100, 200)),
            None
        );
        // Some replica is always out of sync, but none stays behind.
        let changing = Sample {
            behind_for: 3 * SECOND,
            ..sample(900, 100, 100)
        };
        assert_eq!(run(&mut Estimator::default(), 100, &changing), None);
    }

    #[test]
    fn a_backlog_that_retention_shortens_is_no_progress() {
        let estimator = &mut Estimator::default();
        for bytes in [9_000, 6_000, 3_000, 300] {
            assert_eq!(remaining(estimator, 10, &sample(bytes, 100, 400)), None);
        }
    }

    #[test]
    fn noise_changes_no_verdict() {
        for (first_rate, is_gaining) in [(1_000, false), (1_100, true)] {
            let estimator = &mut Estimator::default();
            run(estimator, 40, &sample(9_000, first_rate, 1_000));
            for second in 0..200 {
                let (copy_rate, bottleneck) = match second / 7 % 2 {
                    0 => (970, Bottleneck::Disk),
                    _ => (1_090, Bottleneck::Link),
                };
                let noisy = Sample {
                    bottleneck,
                    ..sample(9_000, copy_rate, 1_000)
                };
                let estimate = estimator.update(&noisy).expect("an estimate");
                assert_eq!(estimate.remaining.is_some(), is_gaining, "at {second} s");
                assert_eq!(estimate.bottleneck, Bottleneck::Link, "at {second} s");
            }
        }
    }

    #[test]
    fn the_verdicts_follow_a_lasting_change() {
        let estimator = &mut Estimator::default();
        assert_eq!(remaining(estimator, 99, &sample(900, 100, 800)), None);
        let limited = Sample {
            bottleneck: Bottleneck::Disk,
            ..sample(900, 100, 50)
        };
        let estimate = run(estimator, 30, &limited).expect("an estimate");
        assert_eq!(estimate.remaining, Some(18 * SECOND));
        assert_eq!(estimate.bottleneck, Bottleneck::Disk);
    }

    #[test]
    fn replicas_that_copy_nothing_get_an_estimate_only_if_retention_overtakes_them() {
        let estimator = &mut Estimator::default();
        assert_eq!(run(estimator, 20, &sample(900, 0, 100)), None);
        let overtaken = Sample {
            is_overtaken: true,
            ..sample(900, 0, 100)
        };
        assert_eq!(remaining(estimator, 1, &overtaken), None);
    }
}
