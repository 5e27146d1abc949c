//! Checks that a group processed each record exactly once: the log must contain exactly one record
//! derived from it.

use std::collections::HashMap;

use super::index::describe_record;
use super::kinds::FindingKind;
use super::sample::{Sample, Subject};
use super::transactions::Presence;
use super::{Checker, WriteState};
use crate::history::{Derived, Seen, is_transformed};

/// The records that were derived from one input record.
#[derive(Default)]
struct Copies<'a> {
    /// The derived records that are in the log.
    there: Vec<&'a Derived>,
    /// Whether a derived record may be in an unreadable partition, or is already reported as lost.
    explained: bool,
}

impl<'a> Checker<'a> {
    /// Checks all records that the group has processed according to its committed offsets.
    pub(super) fn check_transforms(&mut self) {
        let history = self.history;
        let Some(committed) = &history.transforms.committed else {
            return;
        };
        let copies = self.copies();
        let logs = std::mem::take(&mut self.logs);
        for (partition, logs) in (0..).zip(&logs) {
            let end = committed.get(&partition).copied().unwrap_or(0);
            for seen in logs.first().iter().flat_map(|log| log.seen.iter()) {
                let copies = copies.get(&(partition, seen.offset));
                self.check_processed(partition, seen, copies, seen.offset < end);
            }
        }
        self.logs = logs;
    }

    /// `processed` is whether the group's committed offset is past the record.
    fn check_processed(
        &mut self,
        partition: u32,
        seen: &Seen,
        copies: Option<&Copies<'_>>,
        processed: bool,
    ) {
        let Some(id) = seen.record.as_ref().ok().filter(|id| is_transformed(**id)) else {
            return;
        };
        let there = copies.map_or(&[][..], |copies| &copies.there);
        let explained = copies.is_some_and(|copies| copies.explained);
        let (kind, why) = match there {
            [] if processed && !explained => (FindingKind::NeverProcessed, "no record was derived"),
            [_] if !processed => (
                FindingKind::TornTransaction,
                "a record was derived, but the offset was not committed",
            ),
            [_, _, ..] => (FindingKind::ProcessedTwice, "several records were derived"),
            _ => return,
        };
        self.findings.violation(kind, || {
            let record = describe_record(*id);
            let derived = there.iter().map(|it| describe_record(it.id));
            let derived = derived.collect::<Vec<_>>().join(", ");
            let offset = seen.offset;
            let text =
                format!("{record} in partition {partition} at offset {offset}: {why}: {derived}");
            let ids = there.iter().map(|it| it.id).chain([*id]);
            Sample::about(ids.map(Subject::Record), text)
        });
    }

    /// Derived records by partition and offset of their input record.
    fn copies(&self) -> HashMap<(u32, i64), Copies<'a>> {
        let mut all: HashMap<(u32, i64), Copies<'a>> = HashMap::new();
        for derived in &self.history.transforms.derived {
            let Some(sent) = self.index.find(derived.id) else {
                continue;
            };
            let write = &self.history.writes[sent.position];
            let copies = all.entry((derived.partition, derived.offset)).or_default();
            let WriteState { read, .. } = self.write_states[sent.position];
            let readable = self.logs.get(write.partition as usize);
            let readable = readable.is_some_and(|logs| !logs.is_empty());
            match read {
                0 => {
                    let lost = self.transactions.presence(write) == Presence::There;
                    copies.explained |= lost || !readable;
                }
                _ => copies.there.push(derived),
            }
        }
        all
    }
}
