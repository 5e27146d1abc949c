//! Checks the availability bounds of a scenario. Only records with `acks=all` count, because a
//! leader can acknowledge other records without a majority.

use std::ops::Range;

use super::Checker;
use super::kinds::FindingKind;
use super::sample::{Sample, Subject};
use crate::history::{Bound, Outcome, System, Timing, Write};

impl Checker<'_> {
    /// Measures each bound, and reports those that were exceeded. Latency and throughput depend on
    /// the machine, so only an event that never occurs violates their bounds.
    pub(super) fn check_bounds(&mut self) -> Vec<Timing> {
        let mut timings = Vec::new();
        for bound in &self.history.bounds {
            let mut longest_gap = None;
            let (kind, timing) = match bound {
                Bound::Writable {
                    during_us,
                    limit_us,
                }
                | Bound::MaxOutage {
                    during_us,
                    limit_us,
                } => {
                    let (timing, gap) = self.outage(during_us, *limit_us);
                    longest_gap = gap;
                    (FindingKind::Unavailable, timing)
                }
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
                let is_promised = self.history.system == System::Drave
                    || matches!(bound, Bound::MaxOutage { .. });
                self.findings.add(kind, is_promised, || {
                    Sample::about(longest_gap, timing.to_string())
                });
            }
            timings.push(timing);
        }
        timings
    }

    /// The longest time within `during_us` in which a partition acknowledged no record, and that
    /// gap.
    fn outage(&self, during_us: &Range<u64>, limit_us: u64) -> (Timing, Option<Subject>) {
        let mut partitions = vec![Vec::new(); self.history.partitions as usize];
        for write in self.replicated_writes() {
            if matches!(write.outcome, Outcome::Acknowledged { .. })
                && during_us.contains(&write.answered_us)
                && let Some(times) = partitions.get_mut(write.partition as usize)
            {
                times.push(write.answered_us);
            }
        }
        let mut timing = Timing {
            name: "outage".to_owned(),
            took_us: 0,
            timed_out: false,
            limit_us,
        };
        let mut longest_gap = None;
        for (partition, mut times) in (0..).zip(partitions) {
            times.sort_unstable();
            let last_us = times.last().copied().unwrap_or(during_us.start);
            timing.timed_out |= during_us.end.saturating_sub(last_us) > limit_us;
            let mut from_us = during_us.start;
            for until_us in times.into_iter().chain([during_us.end]) {
                let gap_us = until_us.saturating_sub(from_us);
                if gap_us > timing.took_us {
                    timing.took_us = gap_us;
                    longest_gap = Some(Subject::Gap {
                        partition,
                        from_us,
                        until_us,
                    });
                }
                from_us = until_us;
            }
        }
        (timing, longest_gap)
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
