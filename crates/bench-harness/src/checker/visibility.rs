//! Checks that acknowledged records became readable in time.

use std::collections::HashMap;

use super::Checker;
use super::index::describe_record;
use super::kinds::FindingKind;
use super::sample::Sample;
use crate::history::{Outcome, System, Write};
use crate::visibility::visible;

/// How long after its acknowledgement a record may be unreadable, not counting faults. It exceeds
/// the clients' transaction timeout, because an abandoned transaction blocks all later records.
pub const READABLE_US_MAX: u64 = 20_000_000;

impl Checker<'_> {
    /// Reports records that no consumer read in time. Lost and skipped records are reported
    /// separately.
    pub(super) fn check_visibility(&mut self) {
        let history = self.history;
        let mut highest: HashMap<u32, i64> = HashMap::new();
        for live in &history.live {
            let offsets = live.seen.iter().map(|(_, seen)| seen.offset);
            let last = highest.entry(live.partition).or_insert(-1);
            *last = offsets.fold(*last, i64::max);
        }
        for it in visible(history) {
            let due_us = self.due_us(it.written_us);
            let known = self.index.find(it.write.id);
            let there = known.is_some_and(|known| self.write_states[known.position].read > 0);
            let late = match it.seen_us {
                Some(seen_us) => seen_us > due_us,
                None => {
                    there && history.read_until_us > due_us && self.is_behind(it.write, &highest)
                }
            };
            if late {
                let is_promised = history.system == System::Drave;
                self.findings
                    .add(FindingKind::ReadableTooLate, is_promised, || {
                        let (record, partition) =
                            (describe_record(it.write.id), it.write.partition);
                        let seen = it
                            .seen_us
                            .map_or("never read".to_owned(), |at| format!("read at {at} µs"));
                        let text = format!(
                            "{record} in partition {partition} was written at {} µs and {seen}",
                            it.written_us
                        );
                        Sample::of_record(it.write.id, text)
                    });
            }
        }
    }

    /// Whether the record is at an offset that no consumer reached.
    fn is_behind(&self, write: &Write, highest: &HashMap<u32, i64>) -> bool {
        let Outcome::Acknowledged {
            offset: Some(offset),
        } = write.outcome
        else {
            return false;
        };
        highest
            .get(&write.partition)
            .is_some_and(|last| *last < offset)
    }

    /// The deadline by which a record written at this time must be readable. The limit restarts
    /// after each fault.
    fn due_us(&self, written_us: u64) -> u64 {
        let mut due_us = written_us + READABLE_US_MAX;
        for fault in &self.history.faults {
            if fault.overlaps(written_us, due_us) {
                due_us = due_us.max(fault.until_us + READABLE_US_MAX);
            }
        }
        due_us
    }
}
