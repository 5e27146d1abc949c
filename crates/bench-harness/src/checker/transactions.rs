//! Checks transactions: consumers must read no uncommitted records, and all records of a
//! transaction or none.

use std::collections::HashMap;

use super::Checker;
use super::index::describe_record;
use super::kinds::FindingKind;
use super::sample::{Sample, Subject};
use super::verdict::Findings;
use crate::history::{Ending, History, Outcome, Transaction, Write};

/// Finds the transactions of a history by number.
pub(super) struct Transactions {
    pub(super) listed: Vec<Transaction>,
    /// Position in `listed` by transaction number.
    positions: HashMap<u32, usize>,
}

impl Transactions {
    /// Indexes a history. Reports contradictions in it.
    pub(super) fn new(history: &History, findings: &mut Findings) -> Self {
        let fenced = fenced(history);
        let mut transactions = Self {
            listed: (history.transactions.iter())
                .map(|it| settle(*it, &fenced))
                .collect(),
            positions: HashMap::new(),
        };
        for (position, transaction) in history.transactions.iter().enumerate() {
            let number = transaction.number;
            if transactions.positions.insert(number, position).is_some() {
                findings.violation(FindingKind::BrokenHistory, || {
                    format!("transaction {number} is listed twice")
                });
            }
        }
        for write in &history.writes {
            let Some(number) = write.transaction else {
                continue;
            };
            let given_up = matches!(write.outcome, Outcome::GivenUp { .. });
            let contradiction = match transactions.of(write) {
                None => "is not listed",
                Some(it) if it.producer != write.id.producer => "belongs to another producer",
                Some(it) if given_up && it.ending != Ending::Aborted => {
                    "was not aborted, although the record failed"
                }
                Some(_) => continue,
            };
            findings.violation(FindingKind::BrokenHistory, || {
                let record = describe_record(write.id);
                format!("{record} is in transaction {number}, which {contradiction}")
            });
        }
        transactions
    }

    /// Returns the transaction to which a write belongs.
    pub(super) fn of(&self, write: &Write) -> Option<Transaction> {
        self.position(write).map(|position| self.listed[position])
    }

    pub(super) fn numbered(&self, number: u32) -> Option<Transaction> {
        let position = self.positions.get(&number)?;
        Some(self.listed[*position])
    }

    fn position(&self, write: &Write) -> Option<usize> {
        self.positions.get(&write.transaction?).copied()
    }

    /// Whether an acknowledged record has to be in the log after the last fault.
    pub(super) fn presence(&self, write: &Write) -> Presence {
        match self.of(write).map(|it| it.ending) {
            None | Some(Ending::Committed { .. }) => Presence::There,
            Some(Ending::Unknown { .. }) => Presence::Either,
            Some(Ending::Aborted) => Presence::NotThere,
        }
    }
}

/// Returns the time at which each replaced producer was fenced.
pub(super) fn fenced(history: &History) -> HashMap<u32, u64> {
    let fenced = history.transforms.fenced.iter();
    fenced.map(|it| (it.producer, it.at_us)).collect()
}

/// A commit cannot have taken effect if the producer first requested it after being fenced.
fn settle(transaction: Transaction, fenced: &HashMap<u32, u64>) -> Transaction {
    let fenced_us = fenced.get(&transaction.producer);
    let ending = match (transaction.ending, fenced_us) {
        (Ending::Unknown { asked_us }, Some(fenced_us)) if asked_us > *fenced_us => Ending::Aborted,
        (ending, _) => ending,
    };
    Transaction {
        ending,
        ..transaction
    }
}

/// Whether an acknowledged record has to be in the log after the last fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// The record is committed or non-transactional.
    There,
    /// The commit was requested, but not confirmed.
    Either,
    /// The transaction was aborted.
    NotThere,
}

/// How many records of a transaction are in the log.
#[derive(Clone, Copy, Default)]
struct RecordCounts {
    there: u64,
    missing: u64,
    /// Positions in the history's `writes` of the first present and the first missing record.
    first_there: Option<usize>,
    first_missing: Option<usize>,
}

impl RecordCounts {
    fn count(&mut self, position: usize, there: bool) {
        let (count, first) = if there {
            (&mut self.there, &mut self.first_there)
        } else {
            (&mut self.missing, &mut self.first_missing)
        };
        *count += 1;
        first.get_or_insert(position);
    }
}

impl Checker<'_> {
    /// Reports a record that was read before its transaction's commit was requested, and returns
    /// whether it reported the record. `at_us` is the time of the read, or `None` for a final read.
    pub(super) fn is_uncommitted_read(
        &mut self,
        position: usize,
        at_us: Option<u64>,
        reader: impl FnOnce() -> String,
    ) -> bool {
        let write = &self.history.writes[position];
        let Some(transaction) = self.transactions.of(write) else {
            return false;
        };
        let asked_us = transaction.ending.asked_us();
        // Final reads come after all commits.
        let late_enough = asked_us.is_some_and(|asked| at_us.is_none_or(|at| at >= asked));
        if late_enough {
            return false;
        }
        let state = &mut self.write_states[position];
        if !std::mem::replace(&mut state.read_uncommitted, true) {
            let kind = match asked_us {
                Some(_) => FindingKind::IntermediateRead,
                None => FindingKind::AbortedRead,
            };
            self.findings.violation(kind, || {
                let when = at_us.map_or("in the final read".to_owned(), |at| format!("at {at} µs"));
                let ending = match asked_us {
                    Some(asked) => format!("whose commit was first requested at {asked} µs"),
                    None => "which was never committed".to_owned(),
                };
                let text = format!(
                    "partition {}: {} received {} {when}, from transaction {}, {ending}",
                    write.partition,
                    reader(),
                    describe_record(write.id),
                    transaction.number,
                );
                Sample::of_record(write.id, text)
            });
        }
        true
    }

    /// Reports transactions with records in the log and records missing from it.
    pub(super) fn check_transactions(&mut self) {
        let mut all = vec![RecordCounts::default(); self.transactions.listed.len()];
        for (position, write) in self.history.writes.iter().enumerate() {
            if let Some(transaction) = self.transactions.position(write)
                && let Some(there) = self.is_in_log(position, write)
            {
                all[transaction].count(position, there);
            }
        }
        for (transaction, found) in self.transactions.listed.iter().zip(all) {
            let ending = match transaction.ending {
                Ending::Committed { .. } => "which was committed",
                Ending::Unknown { .. } => "whose commit result is unknown",
                // Any of the transaction's records in the log is reported as an aborted read.
                Ending::Aborted => continue,
            };
            if let (Some(there), Some(missing)) = (found.first_there, found.first_missing) {
                self.findings.violation(FindingKind::TornTransaction, || {
                    let record = |position: usize| {
                        let write = &self.history.writes[position];
                        format!(
                            "{} in partition {}",
                            describe_record(write.id),
                            write.partition
                        )
                    };
                    let text = format!(
                        "transaction {}, {ending}: records present: {} (first: {}); records \
                         missing: {} (first: {})",
                        transaction.number,
                        found.there,
                        record(there),
                        found.missing,
                        record(missing),
                    );
                    let ids = [there, missing].map(|position| self.history.writes[position].id);
                    Sample::about(ids.map(Subject::Record), text)
                });
            }
        }
    }

    /// Whether an acknowledged record is in the log. Returns `None` if the record was not
    /// acknowledged, or if its presence can't be determined.
    fn is_in_log(&self, position: usize, write: &Write) -> Option<bool> {
        let Outcome::Acknowledged { offset } = write.outcome else {
            return None;
        };
        let readable = self.logs.get(write.partition as usize);
        let readable = readable.is_some_and(|logs| !logs.is_empty());
        // `indexed` is false if this write is a duplicate entry in the history.
        let indexed = self
            .index
            .find(write.id)
            .is_some_and(|it| it.position == position);
        let hidden = offset.is_some_and(|offset| {
            let corrupted = self.corrupted.get(&(write.partition, offset));
            corrupted.is_some_and(|it| it.in_final_read)
        });
        let there = self.write_states[position].read > 0;
        (readable && indexed && (there || !hidden)).then_some(there)
    }
}
