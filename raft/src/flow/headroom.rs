//! [`Headroom`]: lets a follower catch up although producers saturate brokers of its own speed.
//!
//! A follower that is exactly as fast as the majority never shortens its backlog while producers
//! use all of that speed. Its leader therefore pauses the large writes of new entries to
//! saturated disks and links, for a fixed share of the time. That share bounds the cost for
//! producers, whatever the follower does.
//!
//! There is no pause unless it lets the follower catch up: a slower follower stays behind, and a
//! faster one needs no help. Nothing pauses while producers leave capacity.
//!
//! Leaders share disks and links, so all leaders of the follower pause, and at the same time.
//! Otherwise each would use the capacity that another one leaves.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use tracing::debug;

use crate::limits::CAUGHT_UP_LAG;

/// Each period begins with a decision, and then with the pause.
const PERIOD: Duration = Duration::from_secs(2);
/// A pause is several times as long as the queues that are written at its start.
const PAUSE: Duration = Duration::from_millis(500);
/// Producers keep at most this share of their rate with the pauses.
const PAUSED_RATE: f64 = 0.85;
/// The pauses help a follower whose rate is in this range, relative to the paused producers. The
/// range includes 1, the rate of a follower that is behind only for other leaders.
const HELPED_RATES: Range<f64> = 0.95..1.5;
/// Help begins at this lag, before the follower has to leave the ISR.
pub(super) const HEADROOM_LAG: Duration = CAUGHT_UP_LAG.checked_div(2).expect("a divisor");

/// The appends to the voters of one broker.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) sent_bytes: usize,
    /// The bytes that producers have added to the same logs.
    pub(super) proposed_bytes: usize,
    /// Whether an append exceeded [`HEADROOM_LAG`].
    pub(super) is_behind: bool,
    /// Whether the broker reports that a leader leaves headroom for it.
    pub(super) gets_headroom: bool,
}

/// One step of the window for new records to a healthy broker. This node is such a broker too.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) broker: u32,
    /// Whether writes wait for the window.
    pub(super) is_full: bool,
    pub(super) traffic: Traffic,
}

/// The recent samples of one broker. Each period weighs half as much as the next one.
#[derive(Debug, Default)]
struct History {
    full_steps: f64,
    steps: f64,
    sent_bytes: f64,
    /// The bytes that producers have added, or would have added with the pauses.
    paused_proposed_bytes: f64,
    /// Whether the broker was behind in the current period.
    is_behind: bool,
    gets_headroom: bool,
}

impl History {
    fn add(&mut self, sample: &Sample, has_pause: bool) {
        let share = if has_pause { 1.0 } else { PAUSED_RATE };
        self.steps += 1.0;
        self.full_steps += f64::from(sample.is_full);
        self.sent_bytes += sample.traffic.sent_bytes as f64;
        self.paused_proposed_bytes += sample.traffic.proposed_bytes as f64 * share;
        self.is_behind |= sample.traffic.is_behind;
        self.gets_headroom = sample.traffic.gets_headroom;
    }

    fn end_period(&mut self) {
        self.full_steps /= 2.0;
        self.steps /= 2.0;
        self.sent_bytes /= 2.0;
        self.paused_proposed_bytes /= 2.0;
        self.is_behind = false;
    }

    fn is_saturated(&self) -> bool {
        2.0 * self.full_steps > self.steps
    }

    fn needs_headroom(&self) -> bool {
        let rate = self.sent_bytes / self.paused_proposed_bytes;
        (self.is_behind || self.gets_headroom) && HELPED_RATES.contains(&rate)
    }
}

/// Decides which windows for new records are paused. Time advances in explicit steps.
#[derive(Debug, Default)]
pub(super) struct Headroom {
    histories: BTreeMap<u32, History>,
    /// The number of the current period, on the shared clock.
    period: u128,
    /// The brokers whose windows have a pause in the current period.
    yielding: Vec<u32>,
    /// The brokers that are behind this node, and for which it pauses in the current period.
    helped: Vec<u32>,
    is_pause: bool,
}

impl Headroom {
    /// `clock` is the same on all brokers. A broker without a sample is forgotten.
    pub(super) fn step(&mut self, step: Duration, clock: Duration, samples: &[Sample]) {
        self.histories
            .retain(|broker, _| samples.iter().any(|it| it.broker == *broker));
        for sample in samples {
            let history = self.histories.entry(sample.broker).or_default();
            history.add(sample, !self.yielding.is_empty());
        }
        let period = clock.as_millis() / PERIOD.as_millis();
        if period != self.period {
            self.period = period;
            self.decide();
            self.histories.values_mut().for_each(History::end_period);
        }
        let is_due = clock.as_millis() % PERIOD.as_millis() < PAUSE.as_millis();
        // A pause lasts for whole steps, so long steps would exceed its share of the time.
        self.is_pause = is_due && step <= PAUSE && !samples.is_empty() && !self.yielding.is_empty();
    }

    /// Chooses the pauses of the next period.
    fn decide(&mut self) {
        let saturated = self.histories.iter().filter(|(_, it)| it.is_saturated());
        let saturated = Vec::from_iter(saturated.map(|(broker, _)| *broker));
        self.helped.clear();
        self.yielding.clear();
        for (broker, history) in &self.histories {
            // A follower's own saturation is no reason, because producers do not wait for it.
            if history.needs_headroom() && saturated.iter().any(|other| other != broker) {
                self.yielding.clone_from(&saturated);
                // A leader that only joins must not keep the other leaders' pauses going.
                self.helped.extend(history.is_behind.then_some(*broker));
            }
        }
        debug!(yielding = ?self.yielding, histories = ?self.histories, "chose the next pauses");
    }

    /// Whether the broker is behind this node, and the current period has a pause for it.
    pub(super) fn helps(&self, broker: u32) -> bool {
        self.helped.contains(&broker)
    }

    /// Whether any window is paused.
    pub(super) fn is_pause(&self) -> bool {
        self.is_pause
    }

    /// Whether the window for new records to this broker is paused.
    pub(super) fn pauses(&self, broker: u32) -> bool {
        self.is_pause && self.yielding.contains(&broker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(100);
    const LEADER: u32 = 1;
    const LAGGING: u32 = 3;

    /// Runs a minute in which the follower is far behind. Producers offer `load`, the majority can
    /// write 100, and the follower `follower_rate`. Returns the paused seconds.
    fn paused_seconds(load: usize, follower_rate: usize, step: Duration) -> u64 {
        let mut headroom = Headroom::default();
        let mut paused_for = Duration::ZERO;
        let mut total = Duration::ZERO;
        for number in 0..Duration::from_secs(60).div_duration_f64(step) as u32 {
            // The first step of a pause writes the queue.
            let proposed_bytes = if paused_for > STEP { 0 } else { load.min(100) };
            let leader = Sample {
                broker: LEADER,
                is_full: load >= 100,
                traffic: Traffic::default(),
            };
            let lagging = Sample {
                broker: LAGGING,
                is_full: true,
                traffic: Traffic {
                    sent_bytes: follower_rate,
                    proposed_bytes,
                    is_behind: true,
                    gets_headroom: false,
                },
            };
            headroom.step(step, step * number, &[leader, lagging]);
            paused_for = (paused_for + step) * u32::from(headroom.pauses(LEADER));
            total += step * u32::from(headroom.pauses(LEADER));
        }
        total.as_secs()
    }

    #[test]
    fn saturating_producers_pause_a_quarter_of_the_time_for_a_follower_of_the_same_speed() {
        for follower_rate in [90, 100, 110] {
            assert_eq!(paused_seconds(200, follower_rate, STEP), 14);
        }
    }

    #[test]
    fn nothing_pauses_for_a_follower_that_is_too_slow_or_needs_no_help() {
        for follower_rate in [0, 10, 75, 140, 1_000] {
            assert_eq!(paused_seconds(200, follower_rate, STEP), 0);
        }
    }

    #[test]
    fn producers_that_leave_capacity_never_pause() {
        for follower_rate in [40, 50, 60] {
            assert_eq!(paused_seconds(50, follower_rate, STEP), 0);
        }
    }

    #[test]
    fn a_leader_whose_follower_is_in_time_only_joins_the_pauses_of_other_leaders() {
        for gets_headroom in [false, true] {
            let leader = Sample {
                broker: LEADER,
                is_full: true,
                traffic: Traffic::default(),
            };
            let follower = Sample {
                broker: LAGGING,
                is_full: false,
                traffic: Traffic {
                    sent_bytes: 100,
                    proposed_bytes: 100,
                    is_behind: false,
                    gets_headroom,
                },
            };
            let mut headroom = Headroom::default();
            headroom.step(STEP, PERIOD, &[leader, follower]);
            assert_eq!(headroom.pauses(LEADER), gets_headroom);
            assert!(!headroom.helps(LAGGING));
        }
    }

    #[test]
    fn steps_that_are_longer_than_a_pause_cause_no_pause() {
        assert_eq!(paused_seconds(200, 100, PERIOD), 0);
    }
}
