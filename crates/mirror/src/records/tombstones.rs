//! Decides when a copy may have missed a tombstone, so that its [keys](crate::keys) must be
//! compared with the source's. Pure.
//!
//! A log cleaner keeps a tombstone for `delete.retention.ms` after it has removed the key's values.
//! Gaps are therefore harmless for that long after the copy has begun, or has last caught up.
//!
//! That time is known only in memory, and the records that prompt a comparison are imported only
//! after it. A new leader therefore meets the same gap, and compares the keys again. A first copy
//! can have gaps everywhere, so it is compared once, before its last records are imported.

use drave_protocol::batches::{Batch, Batches};

use super::cursor::Step;
use crate::keys::TombstoneBatches;

/// The circumstances of a [`Step`].
#[derive(Clone, Copy)]
pub(super) struct Facts {
    /// When the step was requested from the source, in ms since 1970.
    pub requested_ms: i64,
    pub now_ms: i64,
    /// The topic's `delete.retention.ms`, or `i64::MAX` if it is not compacted.
    pub retention_ms: i64,
    /// Whether the copy has never caught up.
    pub is_first: bool,
    /// Whether the copy has gaps before the step.
    pub has_gaps: bool,
    /// The offset after the step.
    pub end: i64,
    /// The source's high watermark.
    pub source_end: i64,
}

/// The tombstones that a copy needs, as far as one leader and one source replica know them.
#[derive(Default)]
pub(super) struct Tombstones {
    safe: Option<SafePeriod>,
    /// Tombstones that the source had cleaned before the period, and can remove at any time.
    awaited: TombstoneBatches,
}

/// A period in which the source keeps the tombstones that the copy needs.
struct SafePeriod {
    since_ms: i64,
    /// The lowest retention since then, because a tombstone keeps its delete horizon.
    retention_ms: i64,
    /// Whether the period began with an empty copy.
    is_from_start: bool,
}

impl Tombstones {
    /// Returns whether a step may be imported without a comparison of the keys.
    pub(super) fn admit(&mut self, step: &Step, facts: Facts) -> bool {
        let is_last = facts.end >= facts.source_end;
        if step.begin.is_some() {
            self.begin_period(facts, true);
        } else {
            let is_safe = self.is_safe(facts);
            let needs_comparison = if facts.is_first {
                !is_safe && is_last && (facts.has_gaps || has_gaps(step))
            } else {
                (!is_safe && has_gaps(step)) || self.lacks_awaited(step, facts.end)
            };
            if needs_comparison {
                return false;
            }
        }
        self.awaited = self.awaited.split_off(&facts.end);
        if is_last {
            self.begin_period(facts, false);
        }
        true
    }

    /// Records that a comparison has found equal keys, and that its step is imported.
    pub(super) fn confirm(&mut self, facts: Facts, mut awaited: TombstoneBatches) {
        self.begin_period(facts, false);
        self.awaited = awaited.split_off(&facts.end);
    }

    /// Records an error, after which an admitted step may not be imported.
    pub(super) fn interrupt(&mut self) {
        self.safe.take_if(|it| !it.is_from_start);
        self.awaited.clear();
    }

    fn begin_period(&mut self, facts: Facts, is_from_start: bool) {
        self.safe = Some(SafePeriod {
            since_ms: facts.requested_ms,
            retention_ms: facts.retention_ms,
            is_from_start,
        });
    }

    /// Uses half of the retention, because the delete horizon is set when a cleaning begins.
    fn is_safe(&mut self, facts: Facts) -> bool {
        let Some(period) = &mut self.safe else {
            return false;
        };
        period.retention_ms = period.retention_ms.min(facts.retention_ms);
        (0..period.retention_ms / 2).contains(&(facts.now_ms - period.since_ms))
    }

    fn lacks_awaited(&self, step: &Step, end: i64) -> bool {
        let awaited = self.awaited.range(..end).count();
        let received = batches(step)
            .filter(|it| self.awaited.get(&it.base_offset()) == Some(&it.record_count()));
        awaited > 0 && received.count() < awaited
    }
}

fn batches(step: &Step) -> impl Iterator<Item = Batch<'_>> {
    step.entries.iter().flat_map(|entry| Batches::of(entry))
}

fn has_gaps(step: &Step) -> bool {
    batches(step).any(|it| i64::from(it.record_count()) < it.offset_count())
}

#[cfg(test)]
mod tests {
    use drave_protocol::gap;

    use super::*;

    const RETENTION_MS: i64 = 1_000;

    /// The facts of a step that ends at offset 20, and leaves a lag.
    fn at(now_ms: i64) -> Facts {
        Facts {
            requested_ms: now_ms,
            now_ms,
            retention_ms: RETENTION_MS,
            is_first: false,
            has_gaps: true,
            end: 20,
            source_end: 30,
        }
    }

    fn caught_up(now_ms: i64) -> Facts {
        Facts {
            source_end: 20,
            ..at(now_ms)
        }
    }

    fn gap() -> Step {
        let mut entry = Vec::new();
        gap::fill(10..20, &mut entry);
        Step {
            entries: vec![entry.into()],
            ..Step::default()
        }
    }

    #[test]
    fn a_gap_needs_a_comparison_unless_the_copy_has_recently_caught_up() {
        let mut tombstones = Tombstones::default();
        assert!(!tombstones.admit(&gap(), at(0)));
        assert!(tombstones.admit(&Step::default(), caught_up(0)));
        assert!(tombstones.admit(&gap(), at(1)));
        assert!(!tombstones.admit(&gap(), at(RETENTION_MS)));
        assert!(tombstones.admit(&Step::default(), caught_up(RETENTION_MS)));
        tombstones.interrupt();
        assert!(!tombstones.admit(&gap(), at(RETENTION_MS)));
    }

    #[test]
    fn a_first_copy_is_compared_only_at_its_end_and_only_if_it_was_slow() {
        let first = |facts| Facts {
            is_first: true,
            ..facts
        };
        for (finished_ms, is_admitted) in [(1, true), (RETENTION_MS, false)] {
            let mut tombstones = Tombstones::default();
            let begin = Step {
                begin: Some(0),
                ..gap()
            };
            assert!(tombstones.admit(&begin, first(at(0))));
            tombstones.interrupt();
            assert!(tombstones.admit(&gap(), first(at(finished_ms))));
            let last = first(caught_up(finished_ms));
            assert_eq!(tombstones.admit(&Step::default(), last), is_admitted);
        }
    }

    #[test]
    fn a_comparison_is_repeated_if_a_tombstone_that_it_has_seen_does_not_arrive() {
        for (base_offset, is_admitted) in [(5, true), (15, false), (25, true)] {
            let mut tombstones = Tombstones::default();
            let compared = Facts { end: 10, ..at(0) };
            tombstones.confirm(compared, [(base_offset, 1)].into());
            assert_eq!(tombstones.admit(&gap(), at(1)), is_admitted);
        }
    }
}
