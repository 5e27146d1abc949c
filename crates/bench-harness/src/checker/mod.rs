//! The checker: finds violated guarantees in a [`History`], using no other information.
//!
//! The guarantees for a record depend on its producer:
//!
//! - A record acknowledged with `acks=-1` is in the log after the last fault, at the acknowledged
//!   offset. With `acks=1`, a loss or a different offset is tolerated: it is reported, but is not a
//!   violation.
//! - The records of an idempotent producer are in the log at most once, whether acknowledged or
//!   not. Within a partition, they are in the order in which they were sent. Without idempotence,
//!   duplicates and reordering are tolerated.
//! - For all producers, a record that a consumer has read stays at its offset. Offsets ascend, and
//!   consumers skip no record. The log contains only records that were sent to it, with their bytes
//!   unchanged. After the last fault, all replicas are readable and have the same log.
//! - For transactions, all consumers are assumed to use `read_committed`. The records of a
//!   committed transaction have the same guarantees as other records. If a commit was requested but
//!   not confirmed, the log has either all or none of the transaction's acknowledged records. No
//!   consumer reads a record unless its commit has been requested. Records that are missing from a
//!   committed transaction count as lost. If other records of that transaction exist, it also
//!   counts as a partial transaction.
//!
//! For a consumer group that runs consume-transform-produce in transactions:
//!
//! - A partition has one owner in each generation. The owner starts where the group's last
//!   committed transaction ended, so it neither skips nor repeats records. Offset commits from an
//!   earlier generation are rejected.
//! - Each record before the group's committed offset has exactly one derived record. No other
//!   record has one.
//! - There is no cycle of transactions that read each other's records.
//! - Once a producer is initialised, the previous producer with the same transactional id is
//!   fenced.
//!
//! For a share group that reads the topic with `share.isolation.level=read_committed`:
//!
//! - Each record is delivered until it is accepted, is rejected or reaches the delivery count
//!   limit. After the last fault, no record is left undelivered.
//! - No two members hold a record at the same time. A member holds a record from the fetch response
//!   until it acknowledges the record, or until the lock duration has passed since its request. A
//!   leader change releases the partition's locks.
//! - An accepted or rejected record is not delivered to a fetch that was sent after the response to
//!   the acknowledgement.
//! - Each delivery increments the delivery count by 1. An unacknowledged delivery may be forgotten
//!   in a leader change, and a fetch without a response may count as a delivery. Other counts are
//!   tolerated for Kafka, which redelivers an expired record even if it can't store the count.
//!
//! For a job queue, the rules of [`drave_queue_checker`] hold, and every record is settled.
//!
//! For a compacted topic:
//!
//! - The newest record of each key is in the log, unless it is a tombstone. Older records may be
//!   missing.
//! - A deleted key does not reappear.
//! - A consumer receives every tombstone whose offset it passes within `delete.retention.ms`.
//! - After the last fault, the replicas agree on the newest record of every key. They may differ in
//!   the other records that they retain.
//!
//! Consumers can read an acknowledged record within [`READABLE_US_MAX`], measured again from the
//! end of each fault. The availability bounds of the scenario, [`History::bounds`], hold. Kafka
//! promises no such times, so only a limit that the user has set applies to it.
//!
//! Operations are checked separately for each topic name and each committed offset:
//!
//! - CreateTopics, DeleteTopics, OffsetCommit and OffsetFetch are linearizable. Their results match
//!   some sequential order in which an operation that ended before another began comes first. An
//!   operation without a result may take effect once, at any later time, or never.
//! - Metadata responses may be stale. They are tolerated if they are the only obstacle to such an
//!   order. For Kafka, the same holds for all reads during a fault.
//! - The search for an order is bounded. An undecided search is inconclusive, because it may hide a
//!   violation.
//!
//! If the cluster was restored from backups, these guarantees cover what was acknowledged before
//! the first backup was taken or after the restored cluster started. Records that were acknowledged
//! in between may or may not exist.
//!
//! A record is lost if no replica has it. If only some replicas lack it, the finding is that the
//! replicas disagree. If the acknowledged offset holds corrupt bytes, the record counts as
//! corrupted, and not also as lost. If no replica of a partition is readable, only that finding is
//! reported.
//!
//! Time and memory are linear in the number of writes and reads, with about 20 bytes per write. For
//! operations they are bounded, and linear as long as few operations overlap.

mod bounds;
mod compaction;
mod cycles;
mod describe;
mod final_reads;
mod index;
mod kinds;
mod live_reads;
mod log;
mod models;
mod operations;
mod ownership;
mod polls;
mod proof;
mod queues;
mod sample;
mod shares;
mod transactions;
mod transforms;
mod verdict;
mod visibility;

use std::collections::{HashMap, HashSet};

use crate::history::{Ending, Explains, History, Outcome, Write};
use crate::operation::OperationResult;
use crate::record::RecordId;
use index::{Index, SentRecord, describe_record};
use log::{Log, describe_all};
use sample::Sample;
use transactions::{Presence, Transactions};

pub use kinds::FindingKind;
pub(crate) use verdict::Findings;
pub use verdict::{Counts, Event, Finding, Proof, SAMPLES_MAX, Verdict};
pub use visibility::READABLE_US_MAX;

/// Checks a history for violated guarantees.
pub fn check_history(history: &History) -> Verdict {
    let binding = history.without_lost_time();
    let history = binding.as_ref().unwrap_or(history);
    let mut findings = Findings::default();
    let index = Index::new(history, &mut findings);
    let transactions = Transactions::new(history, &mut findings);
    let mut case = Checker {
        history,
        index,
        transactions,
        findings,
        write_states: vec![WriteState::default(); history.writes.len()],
        logs: (0..history.partitions).map(|_| Vec::new()).collect(),
        corrupted: HashMap::new(),
        misplaced: HashSet::new(),
        dirty: HashSet::new(),
    };
    case.sort_final_reads();
    case.check_final_reads();
    match history.compaction {
        Some(_) => case.compare_keys(),
        None => case.compare_replicas(),
    }
    case.check_live_reads();
    case.check_deletions();
    case.check_shares();
    case.check_queues();
    case.check_polls();
    case.check_ownership();
    case.check_cycles();
    case.check_acknowledged_writes();
    case.check_transactions();
    case.check_transforms();
    case.check_visibility();
    case.report_corrupted();
    case.check_operations();
    let counts = case.counts();
    let bounds = case.check_bounds();
    for doubt in &history.doubts {
        if doubt.explains != Explains::Nothing {
            case.findings.excuse(FindingKind::ReadableTooLate);
        }
        if doubt.explains == Explains::FailedReads {
            case.findings.excuse(FindingKind::Unreadable);
        }
    }
    let proofs = case
        .findings
        .proofs(|subjects| proof::events(history, subjects));
    let mut verdict = Verdict {
        bounds,
        proofs,
        ..case.findings.verdict(counts)
    };
    let undecided = verdict
        .violations
        .extract_if(.., |it| it.kind == FindingKind::Undecided);
    verdict.inconclusive.extend(
        undecided.map(|it| format!("linearizability is undecided: {}", it.samples.join(", "))),
    );
    let doubts = history.doubts.iter().map(|it| it.reason.clone());
    verdict.inconclusive.extend(doubts);
    if history.compaction.is_some() && counts.absent_cleaned == 0 {
        let reason = "no record was compacted";
        verdict.inconclusive.push(reason.to_owned());
    }
    verdict
}

/// The checker's state for one history.
struct Checker<'a> {
    history: &'a History,
    index: Index<'a>,
    transactions: Transactions,
    findings: Findings,
    /// One entry for each write of the history.
    write_states: Vec<WriteState>,
    /// Successful final reads of each partition.
    logs: Vec<Vec<Log<'a>>>,
    /// Corrupted records by partition and offset.
    corrupted: HashMap<(u32, i64), Corrupted>,
    /// Records that were read from a partition to which they were not sent.
    misplaced: HashSet<(u32, RecordId)>,
    /// Partition, offset and id of each dirty read, which several consumers may have made.
    dirty: HashSet<(u32, i64, RecordId)>,
}

/// The checker's observations of one write.
#[derive(Clone, Copy, Default)]
struct WriteState {
    /// Number of the last final read that contained the record, counted from 1, or 0 if no final
    /// read contained it.
    read: u32,
    /// Whether a final read contained the record at its acknowledged offset.
    at_acknowledged_offset: bool,
    /// Whether a final read contained the record more than once.
    duplicated: bool,
    /// Whether a final read contained the record after a record that was sent later.
    reordered: bool,
    /// Whether a consumer read the record during the faults.
    seen_live: bool,
    /// Whether the record was read before its transaction was committed.
    read_uncommitted: bool,
}

/// A record value that no producer sent.
struct Corrupted {
    /// The consumer or final read that received the value.
    reader: String,
    /// The reason why the value is invalid.
    why: String,
    /// Whether a final read contained the value.
    in_final_read: bool,
    /// Record that was acknowledged at this offset.
    expected: Option<RecordId>,
}

impl Checker<'_> {
    /// Finds the write of a record. If no write exists, reports the record and returns `None`.
    fn identify(
        &mut self,
        partition: u32,
        offset: i64,
        record: &Result<RecordId, String>,
        in_final_read: bool,
        reader: impl FnOnce() -> String,
    ) -> Option<SentRecord> {
        let id = match record {
            Ok(id) => *id,
            Err(why) => {
                // The final reads are checked first, so an existing entry takes precedence.
                let at = (partition, offset);
                self.corrupted.entry(at).or_insert_with(|| Corrupted {
                    reader: reader(),
                    why: why.clone(),
                    in_final_read,
                    expected: None,
                });
                return None;
            }
        };
        let found = self.index.find(id);
        let sent_to = found.map(|it| self.history.writes[it.position].partition);
        if sent_to == Some(partition) {
            return found;
        }
        if self.misplaced.insert((partition, id)) {
            self.findings.violation(FindingKind::FromNowhere, || {
                let sent = match sent_to {
                    Some(sent_to) => format!("to partition {sent_to}"),
                    None => "by no producer".to_owned(),
                };
                let text = format!(
                    "{} is in partition {partition} at offset {offset} according to {}, but was \
                     sent {sent}",
                    describe_record(id),
                    reader(),
                );
                Sample::of_record(id, text)
            });
        }
        None
    }

    /// Checks for every acknowledged record whether it is in the log.
    fn check_acknowledged_writes(&mut self) {
        for (position, write) in self.history.writes.iter().enumerate() {
            let Some(logs) = self.logs.get(write.partition as usize) else {
                self.findings.violation(FindingKind::BrokenHistory, || {
                    format!(
                        "{} was sent to partition {}",
                        describe_record(write.id),
                        write.partition
                    )
                });
                continue;
            };
            let Outcome::Acknowledged { offset } = write.outcome else {
                continue;
            };
            let Some(known) = self
                .index
                .find(write.id)
                .filter(|it| it.position == position)
            else {
                // The history lists this record twice, which has already been reported.
                continue;
            };
            let state = self.write_states[position];
            let at = offset.map(|offset| (write.partition, offset));
            let mut corrupted = at.and_then(|at| self.corrupted.get_mut(&at));
            if let Some(corrupted) = &mut corrupted
                && state.read == 0
            {
                corrupted.expected = Some(write.id);
            }
            if logs.is_empty() {
                continue;
            }
            let promised = self.index.kind(known.slot).acks == -1;
            let presence = self.transactions.presence(write);
            if state.read == 0 {
                if presence == Presence::There
                    && !corrupted.is_some_and(|it| it.in_final_read)
                    && !self.may_be_cleaned(write.id)
                {
                    let kind = FindingKind::AcknowledgedAndLost;
                    self.findings.add(kind, promised, || {
                        Sample::of_record(write.id, describe_lost(write, offset, logs))
                    });
                }
            } else if presence != Presence::NotThere
                && let Some(offset) = offset
                && !state.at_acknowledged_offset
            {
                let kind = FindingKind::AcknowledgedAtAnotherOffset;
                self.findings.add(kind, promised, || {
                    Sample::of_record(write.id, describe_moved(write, offset, logs))
                });
            }
        }
    }

    /// Reports all corrupted records, ordered by partition and offset.
    fn report_corrupted(&mut self) {
        let mut corrupted: Vec<_> = self.corrupted.drain().collect();
        corrupted.sort_unstable_by_key(|(at, _)| *at);
        for ((partition, offset), it) in corrupted {
            self.findings.violation(FindingKind::Corrupted, || {
                let expected = match it.expected {
                    Some(id) => format!("where {} was acknowledged", describe_record(id)),
                    None => "where no missing record was acknowledged".to_owned(),
                };
                let Corrupted { reader, why, .. } = it;
                let text = format!(
                    "partition {partition} offset {offset}: {reader} received {why}, {expected}"
                );
                Sample::of_offset(partition, offset, text)
            });
        }
    }

    fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        let deliveries = self.history.shares.deliveries.iter();
        for delivery in deliveries {
            let all = delivery.records.len() as u64;
            let first = delivery.records.iter().filter(|it| it.delivery_count <= 1);
            let first = first.count() as u64;
            counts.shared += first;
            counts.shared_again += all - first;
        }
        let jobs = self.history.queues.iter().flat_map(|it| &it.jobs);
        for attempt in jobs.flat_map(|it| &it.attempts) {
            counts.shared += u64::from(attempt.count <= 1);
            counts.shared_again += u64::from(attempt.count > 1);
        }
        for (write, state) in self.history.writes.iter().zip(&self.write_states) {
            counts.sent += 1;
            match write.outcome {
                Outcome::Acknowledged { .. } => counts.acknowledged += 1,
                Outcome::GivenUp { .. } => counts.given_up += 1,
            }
            if state.read == 0 && matches!(write.outcome, Outcome::Acknowledged { .. }) {
                if self.transactions.presence(write) != Presence::There {
                    counts.absent_uncommitted += 1;
                } else if self.may_be_cleaned(write.id) {
                    counts.absent_cleaned += 1;
                } else {
                    counts.absent_unexplained += 1;
                }
            }
            counts.read_back += u64::from(state.read > 0);
            counts.seen_live += u64::from(state.seen_live);
        }
        for transaction in &self.history.transactions {
            match transaction.ending {
                Ending::Committed { .. } => counts.transactions_committed += 1,
                Ending::Aborted => counts.transactions_aborted += 1,
                Ending::Unknown { .. } => counts.transactions_unknown += 1,
            }
        }
        for operation in &self.history.operations {
            counts.operations += 1;
            counts.operations_unknown +=
                u64::from(matches!(operation.answer, OperationResult::Unknown(_)));
        }
        counts
    }
}

fn describe_lost(write: &Write, offset: Option<i64>, logs: &[Log<'_>]) -> String {
    let (record, partition) = (describe_record(write.id), write.partition);
    match offset {
        Some(offset) => format!(
            "{record} was acknowledged in partition {partition} at offset {offset} at {} µs and \
             is missing: {}",
            write.answered_us,
            describe_all(logs, offset),
        ),
        None => format!(
            "{record} was acknowledged in partition {partition} at {} µs and is missing",
            write.answered_us
        ),
    }
}

fn describe_moved(write: &Write, offset: i64, logs: &[Log<'_>]) -> String {
    let mut found = logs.iter().flat_map(|log| log.seen.iter());
    let found = found.find(|it| it.record == Ok(write.id));
    let found = found.map_or("elsewhere".to_owned(), |it| format!("at {}", it.offset));
    format!(
        "{} was acknowledged in partition {} at offset {offset} and is {found}; {}",
        describe_record(write.id),
        write.partition,
        describe_all(logs, offset),
    )
}
