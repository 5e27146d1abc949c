//! Checks the records that consumers read during the faults.

use super::Checker;
use super::index::describe_record;
use super::kinds::FindingKind;
use super::log::{Log, describe_all, is_same};
use super::sample::{Sample, Subject};
use super::verdict::Findings;
use crate::history::{LiveRead, Seen};

impl<'a> Checker<'a> {
    pub(super) fn check_live_reads(&mut self) {
        let logs = std::mem::take(&mut self.logs);
        for live in &self.history.live {
            match logs.get(live.partition as usize) {
                Some(logs) => self.check_live_read(live, logs),
                None => self.findings.violation(FindingKind::BrokenHistory, || {
                    format!(
                        "consumer {} read partition {}",
                        live.consumer, live.partition
                    )
                }),
            }
        }
        self.logs = logs;
    }

    fn check_live_read(&mut self, live: &'a LiveRead, logs: &[Log<'_>]) {
        let mut cursor = Cursor::default();
        for (read, (seen_us, seen)) in live.seen.iter().enumerate() {
            cursor.step(live, read, logs, &mut self.findings);
            let reader = || format!("consumer {}", live.consumer);
            let held = cursor.is_in_log(logs, seen);
            self.check_seen(live.partition, *seen_us, seen, reader, (logs, held));
        }
    }

    /// Checks a record that was read during the faults. `in_the_end` holds the partition's final
    /// logs, and whether one of them has the record at its offset.
    pub(super) fn check_seen(
        &mut self,
        partition: u32,
        seen_us: u64,
        seen: &Seen,
        reader: impl Fn() -> String,
        in_the_end: (&[Log<'_>], bool),
    ) {
        let known = self.identify(partition, seen.offset, &seen.record, false, &reader);
        let (Some(known), Ok(id)) = (known, &seen.record) else {
            return;
        };
        self.write_states[known.position].seen_live = true;
        if self.is_uncommitted_read(known.position, Some(seen_us), &reader) {
            return;
        }
        let (logs, held) = in_the_end;
        if !held && !self.may_be_cleaned(*id) && self.dirty.insert((partition, seen.offset, *id)) {
            self.findings.violation(FindingKind::DirtyRead, || {
                let text = format!(
                    "partition {partition} offset {}: {} received {} at {seen_us} µs; in the \
                     final read, {}",
                    seen.offset,
                    reader(),
                    describe_record(*id),
                    describe_all(logs, seen.offset),
                );
                Sample::of_record(*id, text)
            });
        }
    }
}

/// Position of a consumer in a partition.
#[derive(Default)]
struct Cursor {
    /// Offset of the previous record.
    last: Option<i64>,
    /// Highest offset so far.
    highest: Option<i64>,
    /// Position in the first replica's log.
    position: usize,
}

impl Cursor {
    /// Checks the offset of the next read: it must not go backwards nor skip records.
    fn step(&mut self, live: &LiveRead, read: usize, logs: &[Log<'_>], findings: &mut Findings) {
        let consumer = live.consumer;
        let partition = live.partition;
        let offset = live.seen[read].1.offset;
        let position = Subject::Position {
            consumer,
            partition,
            read,
        };
        if let Some(last) = self.last.filter(|last| offset <= *last) {
            findings.violation(FindingKind::OffsetsBackwards, || {
                let text = format!(
                    "partition {partition}: consumer {consumer} received offset {offset} after \
                     {last}"
                );
                Sample::about([position.clone()], text)
            });
        }
        if let (Some(highest), Some((first, others))) = (self.highest, logs.split_first())
            && offset.checked_sub(1).is_some_and(|before| before > highest)
        {
            // Only records that all replicas have count as skipped; other differences are
            // reported as disagreeing replicas.
            let from = match first.position(highest, self.position) {
                Ok(position) => position + 1,
                Err(position) => position,
            };
            for missed in first.seen[from..]
                .iter()
                .take_while(|it| it.offset < offset)
            {
                if others.iter().all(|log| log.at(missed.offset).is_some()) {
                    findings.violation(FindingKind::RecordsSkipped, || {
                        let text = format!(
                            "partition {partition} offset {}: consumer {consumer} went from \
                             {highest} to {offset}; {}",
                            missed.offset,
                            first.describe(missed.offset),
                        );
                        let offset = missed.offset;
                        Sample::about(
                            [position.clone(), Subject::Offset { partition, offset }],
                            text,
                        )
                    });
                }
            }
        }
        self.last = Some(offset);
        self.highest = self.highest.max(Some(offset));
        if let Some(first) = logs.first() {
            self.position = first
                .position(offset, self.position)
                .unwrap_or_else(|position| position);
        }
    }

    /// Whether any replica has the record at its offset. Also true if the bytes at that offset are
    /// corrupted, or if no replica is readable.
    fn is_in_log(&self, logs: &[Log<'_>], seen: &Seen) -> bool {
        let Some((first, others)) = logs.split_first() else {
            return true;
        };
        (first.seen.get(self.position)).is_some_and(|it| is_same(it, seen))
            || others.iter().any(|log| log.has(seen))
    }
}
