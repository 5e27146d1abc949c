//! Checks the availability bounds of a scenario. Only records with `acks=all` count, because a
//! leader can acknowledge other records without a majority.

use std::ops::Range;

use super::Checker;
use super::kinds::FindingKind;
use crate::history::{Bound, Outcome, Timing, Write};

impl Checker<'_> {
    /// Measures each bound, and reports those that were exceeded. Latency and throughput depend on
    /// the machine, so only an event that never occurs violates their bounds.
    pub(super) fn check_bounds(&mut self) -> Vec<Timing> {
        let mut timings = Vec::new();
        for bound in &self.history.bounds {
            let (kind, timing) = match bound {
                Bound::Writable {
                    during_us,
                    limit_us,
                } => (FindingKind::Unavailable, self.outage(during_us, *limit_us)),
                Bound::Latency {
                    baseline_us,
                    during_us,
                    factor,
                } => (
                    FindingKind::HighLatency,
                    self.latency(baseline_us, during_us, *factor),
                ),
                Bound::Recovery(timing) | Bound::Transfer(timing) => {
                    (FindingKind::SlowRecovery, timing.clone())
                }
            };
            let is_target = matches!(bound, Bound::Latency { .. } | Bound::Transfer(_));
            if timing.timed_out || !(is_target || timing.is_within_limit()) {
                self.findings.violation(kind, || timing.to_string());
            }
            timings.push(timing);
        }
        timings
    }

    /// The longest time within `during_us` in which a partition acknowledged no record.
    fn outage(&self, during_us: &Range<u64>, limit_us: u64) -> Timing {
        let mut partitions = vec![Vec::new(); self.history.partitions as usize];
        for write in self.replicated_writes() {
            if matches!(write.outcome, Outcome::Acknowledged { .. })
                && during_us.contains(&write.answered_us)
                && let Some(times) = partitions.get_mut(write.partition as usize)
            {
                times.push(write.answered_us);
            }
        }
        let (mut took_us, mut timed_out) = (0, false);
        for mut times in partitions {
            times.sort_unstable();
            let mut last_us = during_us.start;
            for time_us in times {
                took_us = took_us.max(time_us - last_us);
                last_us = time_us;
            }
            let open_us = during_us.end.saturating_sub(last_us);
            took_us = took_us.max(open_us);
            timed_out |= open_us > limit_us;
        }
        Timing {
            name: "outage".to_owned(),
            took_us,
            timed_out,
            limit_us,
        }
    }

    fn latency(&self, baseline_us: &Range<u64>, during_us: &Range<u64>, factor: u64) -> Timing {
        let p99_us = self.p99_us(during_us);
        Timing {
            name: "p99 produce latency".to_owned(),
            took_us: p99_us.unwrap_or(during_us.end.saturating_sub(during_us.start)),
            timed_out: p99_us.is_none(),
            limit_us: self.p99_us(baseline_us).unwrap_or(0).saturating_mul(factor),
        }
    }

    /// The p99 latency of the records sent within `sent_us`, including failed records.
    fn p99_us(&self, sent_us: &Range<u64>) -> Option<u64> {
        let mut latencies: Vec<u64> = (self.replicated_writes())
            .filter(|write| sent_us.contains(&write.sent_us))
            .map(|write| write.answered_us.saturating_sub(write.sent_us))
            .collect();
        let rank = (latencies.len() * 99).div_ceil(100).checked_sub(1)?;
        Some(*latencies.select_nth_unstable(rank).1)
    }

    fn replicated_writes(&self) -> impl Iterator<Item = &Write> {
        self.history.writes.iter().filter(|write| {
            let known = self.index.find(write.id);
            known.is_some_and(|known| self.index.kind(known.slot).acks == -1)
        })
    }
}
