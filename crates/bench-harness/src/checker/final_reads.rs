//! Checks the final reads: each partition's log, and whether the replicas agree.

use super::Checker;
use super::index::{SentRecord, describe_record};
use super::kinds::FindingKind;
use super::log::{Log, describe_all};
use super::sample::{Sample, Subject};
use crate::history::Outcome;
use crate::record::RecordId;

impl<'a> Checker<'a> {
    /// Sorts the final reads by partition. Reports reads that failed or are missing.
    pub(super) fn sort_final_reads(&mut self) {
        let mut read = vec![false; self.logs.len()];
        for final_read in &self.history.finals {
            let (from, partition) = (final_read.from.as_str(), final_read.partition);
            let Some(logs) = self.logs.get_mut(partition as usize) else {
                self.findings.violation(FindingKind::BrokenHistory, || {
                    format!("the final read of {from} has the unknown partition {partition}")
                });
                continue;
            };
            read[partition as usize] = true;
            match &final_read.seen {
                Ok(seen) => logs.push(Log::new(from, partition, seen, &mut self.findings)),
                Err(why) => self.findings.violation(FindingKind::Unreadable, || {
                    format!("partition {partition} from {from}: {why}")
                }),
            }
        }
        for (partition, _) in read.iter().enumerate().filter(|(_, read)| !**read) {
            self.findings.violation(FindingKind::Unreadable, || {
                format!("partition {partition} has no final read")
            });
        }
    }

    /// Checks the records of every final read, and their order.
    pub(super) fn check_final_reads(&mut self) {
        let logs = std::mem::take(&mut self.logs);
        let mut read = 0;
        for (partition, logs) in (0..).zip(&logs) {
            for log in logs {
                read += 1;
                self.check_log(partition, log, read);
            }
        }
        self.logs = logs;
    }

    fn check_log(&mut self, partition: u32, log: &Log<'a>, read: u32) {
        // The sequence and offset of each producer's latest record so far.
        let mut latest: Vec<Option<(u64, i64)>> = vec![None; self.index.producers()];
        for seen in log.seen.iter() {
            let reader = || log.from.to_owned();
            let Some(SentRecord { position, slot }) =
                self.identify(partition, seen.offset, &seen.record, true, reader)
            else {
                continue;
            };
            self.is_uncommitted_read(position, None, reader);
            let (write, state) = (
                &self.history.writes[position],
                &mut self.write_states[position],
            );
            let kind = self.index.kind(slot);
            if let Outcome::Acknowledged { offset } = write.outcome {
                state.at_acknowledged_offset |= offset == Some(seen.offset);
            }
            if state.read == read {
                if !state.duplicated {
                    state.duplicated = true;
                    self.findings
                        .add(FindingKind::Duplicated, kind.idempotent, || {
                            Sample::of_record(
                                write.id,
                                describe_duplicate(write.id, partition, log),
                            )
                        });
                }
                continue;
            }
            state.read = read;
            match latest[slot] {
                Some((sequence, offset)) if write.id.sequence < sequence => {
                    if !state.reordered {
                        state.reordered = true;
                        self.findings
                            .add(FindingKind::Reordered, kind.idempotent, || {
                                let text = format!(
                                    "{} is in partition {partition} at offset {}, after sequence \
                                     {sequence} at offset {offset}, according to {}",
                                    describe_record(write.id),
                                    seen.offset,
                                    log.from,
                                );
                                let earlier = RecordId::new(write.id.producer, sequence);
                                Sample::about([write.id, earlier].map(Subject::Record), text)
                            });
                    }
                }
                _ => latest[slot] = Some((write.id.sequence, seen.offset)),
            }
        }
    }

    /// Compares the replicas of each partition, offset by offset.
    pub(super) fn compare_replicas(&mut self) {
        for (partition, logs) in self.logs.iter().enumerate() {
            if logs.len() < 2 {
                continue;
            }
            let mut positions = vec![0; logs.len()];
            loop {
                let next = logs
                    .iter()
                    .zip(&positions)
                    .map(|(log, it)| log.seen.get(*it));
                let Some(offset) = next.clone().flatten().map(|it| it.offset).min() else {
                    break;
                };
                // Corrupted records are reported separately.
                let mut sound = next
                    .map(|it| it.filter(|it| it.offset == offset).map(|it| &it.record))
                    .filter(|it| !matches!(it, Some(Err(_))));
                let first = sound.next();
                if sound.any(|it| Some(it) != first) {
                    self.findings.violation(FindingKind::ReplicasDisagree, || {
                        let all = describe_all(logs, offset);
                        let text = format!("partition {partition} offset {offset}: {all}");
                        Sample::of_offset(partition as u32, offset, text)
                    });
                }
                for (log, position) in logs.iter().zip(&mut positions) {
                    while log
                        .seen
                        .get(*position)
                        .is_some_and(|it| it.offset == offset)
                    {
                        *position += 1;
                    }
                }
            }
        }
    }
}

fn describe_duplicate(id: RecordId, partition: u32, log: &Log<'_>) -> String {
    let same = log.seen.iter().filter(|it| it.record == Ok(id));
    let offsets: Vec<_> = same.take(4).map(|it| it.offset.to_string()).collect();
    format!(
        "{} is in partition {partition} at offsets {}, according to {}",
        describe_record(id),
        offsets.join(", "),
        log.from,
    )
}
