//! Checks a [`History`] for broken promises, without any other information.
//!
//! What a cluster promises for a record depends on its producer:
//!
//! - A record acknowledged with `acks=-1` is in the log after the last fault, at the acknowledged
//!   offset. With `acks=1`, a loss or another offset is tolerated: reported, but no violation.
//! - Records of an idempotent producer are in the log at most once, acknowledged or not, and in
//!   each partition in the order in which they were sent. Without idempotence, duplicates and
//!   reordering are tolerated.
//! - For all producers: a record that a consumer has read stays at its offset. Offsets ascend, and
//!   consumers skip no record. The log contains no records that were not sent to it, and no changed
//!   bytes. After the last fault, all replicas can be read and have the same log.
//! - For transactions, given that all consumers use `read_committed`: the records of a committed
//!   transaction are like any others. If a commit was requested but not confirmed, the log has all
//!   of the transaction's acknowledged records or none. No consumer reads a record before its
//!   commit was requested, and never if it was not. Records missing from a committed transaction
//!   are lost; if others of it exist, it is also a partial transaction.
//!
//! For a consumer group whose members poll records and send derived ones, with their offsets, in transactions:
//!
//! - A partition has one owner in each generation, which begins where the group's last committed transaction ended: it
//!   skips nothing and polls nothing again. Offsets of an earlier generation are refused.
//! - Of each record before the group's committed offset there is one derived record, and of no other one.
//! - Transactions don't read each other's records in a circle.
//! - Once a producer with the same transactional id is initialised, nothing of the previous one is accepted.
//!
//! For a share group that reads the topic with `share.isolation.level=read_committed`:
//!
//! - Each record is delivered until it is accepted, rejected or out of deliveries. After the last fault nothing is left.
//! - No two members have a record at the same time. A member has it from the response on until the lock's duration after
//!   its request, or until it acknowledges it. Locks go with the partition's leader.
//! - What was accepted or rejected is not delivered to a request that is sent after the acknowledgement was answered.
//! - The delivery count grows by one with each delivery. One that was not acknowledged may be forgotten with the leader, and
//!   a fetch without a response may have been one more.
//!
//! For a compacted topic:
//!
//! - The newest record of each key is in the log, unless it deletes the key. Older ones may be missing.
//! - A deleted key does not come back.
//! - A consumer is given every deletion that it passes within `delete.retention.ms`.
//! - After the last fault, replicas agree on the newest records of all keys, if not on what else is left.
//!
//! Consumers can read an acknowledged record within [`READABLE_US_MAX`], not counting faults.
//!
//! For operations, checked separately for each topic name and each committed offset:
//!
//! - CreateTopics, DeleteTopics, OffsetCommit and OffsetFetch are linearizable: the results are
//!   those of some sequential order, in which an operation that ended before another began comes
//!   first. An operation without a result may take effect once, at any later time, or never.
//! - Metadata responses may be stale: if only they prevent such an order, they are tolerated.
//! - The search for an order is limited. If it is not decided within the limit, that is a violation
//!   too, since there may be one.
//!
//! After a cluster was restored from copies of its disks, all this holds for what was acknowledged before the first copy
//! was made, and after the restored cluster ran. What was acknowledged in between may be there or not.
//!
//! A record is lost when no replica has it; if only some lack it, the replicas disagree. If the
//! acknowledged offset holds corrupted bytes, the record counts as corrupted, not also as lost. If
//! no replica of a partition can be read, only that is reported.
//!
//! Time and memory are linear in the number of writes and reads, with about 20 bytes for each
//! write. For operations they are limited, and linear as long as few operations overlap.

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
mod shares;
mod transactions;
mod transforms;
mod verdict;
mod visibility;

use std::collections::{HashMap, HashSet};

use crate::history::{Ending, History, Outcome, Write};
use crate::operation::Answer;
use crate::record::RecordId;
use index::{Index, SentRecord, describe_record};
use log::{Log, describe_all};
use transactions::{Presence, Transactions};

pub use kinds::FindingKind;
pub(crate) use verdict::Findings;
pub use verdict::{Counts, Finding, SAMPLES_MAX, Verdict};
pub use visibility::READABLE_US_MAX;

/// Checks a history for broken promises.
pub fn judge(history: &History) -> Verdict {
    let binding = history.without_lost_time();
    let history = binding.as_ref().unwrap_or(history);
    let mut findings = Findings::default();
    let index = Index::new(history, &mut findings);
    let transactions = Transactions::new(history, &mut findings);
    let mut case = Case {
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
    case.findings.verdict(counts)
}

/// State of a judgement.
struct Case<'a> {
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
    /// Partition, offset and id of the dirty reads: several consumers may have read the same record.
    dirty: HashSet<(u32, i64, RecordId)>,
}

/// What is known about a write.
#[derive(Clone, Copy, Default)]
struct WriteState {
    /// Number of the last final read that contained it, counted from 1; 0: none.
    read: u32,
    /// Whether a final read contained it at its acknowledged offset.
    at_acknowledged_offset: bool,
    /// Whether a final read contained it more than once.
    duplicated: bool,
    /// Whether a final read contained it after a record that was sent later.
    reordered: bool,
    /// Whether a consumer read it during the faults.
    seen_live: bool,
    /// Whether it was read before its transaction was committed.
    read_uncommitted: bool,
}

/// A record value that no producer sent.
struct Corrupted {
    /// Who read it.
    reader: String,
    /// What is wrong with the value.
    why: String,
    /// Whether a final read contained it.
    in_final_read: bool,
    /// Record that was acknowledged at this offset.
    expected: Option<RecordId>,
}

impl Case<'_> {
    /// Finds the write that belongs to a record. Otherwise reports the record and returns
    /// `None`.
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
                // The final reads come first, so an existing entry is kept.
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
                    None => "by nobody".to_owned(),
                };
                format!(
                    "{} is in partition {partition} at offset {offset} as {} saw it, but was sent {sent}",
                    describe_record(id),
                    reader(),
                )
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
                // A duplicate in the history, which is reported already.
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
                    (self.findings).add(kind, promised, || describe_lost(write, offset, logs));
                }
            } else if presence != Presence::NotThere
                && let Some(offset) = offset
                && !state.at_acknowledged_offset
            {
                let kind = FindingKind::AcknowledgedAtAnotherOffset;
                (self.findings).add(kind, promised, || describe_moved(write, offset, logs));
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
                format!(
                    "partition {partition} offset {offset}: {reader} was given {why}, {expected}"
                )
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
        for (write, state) in self.history.writes.iter().zip(&self.write_states) {
            counts.sent += 1;
            match write.outcome {
                Outcome::Acknowledged { .. } => counts.acknowledged += 1,
                Outcome::GivenUp { .. } => counts.given_up += 1,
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
            counts.operations_unknown += u64::from(matches!(operation.answer, Answer::Unknown(_)));
        }
        counts
    }
}

fn describe_lost(write: &Write, offset: Option<i64>, logs: &[Log<'_>]) -> String {
    let (record, partition) = (describe_record(write.id), write.partition);
    match offset {
        Some(offset) => format!(
            "{record} was acknowledged in partition {partition} at offset {offset} at {} µs and is not there: {}",
            write.answered_us,
            describe_all(logs, offset),
        ),
        None => format!(
            "{record} was acknowledged in partition {partition} at {} µs and is not there",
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
