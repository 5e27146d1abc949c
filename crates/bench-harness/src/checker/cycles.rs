//! Finds cycles of transactions that read each other's records (G1c).

use std::collections::{BTreeMap, BTreeSet};

use drave_primitives::CollectTree;

use super::Checker;
use super::kinds::FindingKind;
use super::sample::{Sample, Subject};
use crate::history::Ending;

/// Maximum number of transactions in a sample.
const LISTED_MAX: usize = 10;

/// For each transaction, the transactions that read its records.
type Readers = BTreeMap<u32, BTreeSet<u32>>;

impl Checker<'_> {
    /// Reports each group of transactions that depend on each other.
    pub(super) fn check_cycles(&mut self) {
        for component in components(&self.readers()) {
            self.findings.violation(FindingKind::CircularRead, || {
                let listed = component.iter().take(LISTED_MAX).map(u32::to_string);
                let listed = listed.collect::<Vec<_>>().join(", ");
                let text = format!("{} transactions, among them {listed}", component.len());
                let numbers = component.iter().take(LISTED_MAX).copied();
                Sample::about(numbers.map(Subject::Transaction), text)
            });
        }
    }

    /// Returns the edges from writers to readers. Aborted transactions are omitted, because they
    /// have no effect.
    fn readers(&self) -> Readers {
        let counts = |number: u32| {
            let transaction = self.transactions.numbered(number);
            transaction.is_some_and(|it| it.ending != Ending::Aborted)
        };
        let mut readers = Readers::new();
        for poll in &self.history.transforms.polls {
            if !counts(poll.transaction) {
                continue;
            }
            for id in poll.seen.iter().filter_map(|it| it.record.as_ref().ok()) {
                let sent = self.index.find(*id);
                let writer = sent.and_then(|it| self.history.writes[it.position].transaction);
                if let Some(writer) = writer.filter(|it| *it != poll.transaction && counts(*it)) {
                    readers.entry(writer).or_default().insert(poll.transaction);
                }
            }
        }
        readers
    }
}

/// Finds the strongly connected components.
fn components(readers: &Readers) -> Vec<BTreeSet<u32>> {
    // Each remaining transaction is in a cycle, or on a path between two cycles.
    let left = reversed(&peeled(&reversed(&peeled(readers))));
    let mut components: Vec<BTreeSet<u32>> = Vec::new();
    for start in left.keys() {
        if components.iter().any(|component| component.contains(start)) {
            continue;
        }
        let mut component = reached(&left, *start);
        component.retain(|other| reached(&left, *other).contains(start));
        if !component.is_empty() {
            components.push(component);
        }
    }
    components
}

/// Repeatedly removes the transactions that read no records of a remaining transaction.
fn peeled(readers: &Readers) -> Readers {
    let mut writers: BTreeMap<u32, usize> =
        readers.keys().map(|writer| (*writer, 0)).collect_tree();
    for reader in readers.values().flatten() {
        *writers.entry(*reader).or_default() += 1;
    }
    let first = writers.iter().filter(|(_, count)| **count == 0);
    let mut next: Vec<u32> = first.map(|(number, _)| *number).collect();
    let mut left = readers.clone();
    while let Some(removed) = next.pop() {
        for reader in left.remove(&removed).into_iter().flatten() {
            let count = writers.entry(reader).or_default();
            *count -= 1;
            if *count == 0 {
                next.push(reader);
            }
        }
    }
    left
}

fn reversed(readers: &Readers) -> Readers {
    let mut writers = Readers::new();
    for (writer, readers) in readers {
        for reader in readers {
            writers.entry(*reader).or_default().insert(*writer);
        }
    }
    writers
}

/// Returns the transactions that depend on `start`, directly or indirectly.
fn reached(readers: &Readers, start: u32) -> BTreeSet<u32> {
    let mut reached = BTreeSet::new();
    let mut next = vec![start];
    while let Some(writer) = next.pop() {
        let readers = readers.get(&writer).into_iter().flatten();
        next.extend(readers.filter(|reader| reached.insert(**reader)));
    }
    reached
}
