//! [`TermHistory`]: the term history of a log, used to compare two logs without reading their
//! entries.
//!
//! By Raft's Log Matching Property, two logs with the same term at an index are identical up to
//! that index. A purge removes the terms of the purged entries from the log. They are therefore
//! stored separately, for comparisons with replicas that return after a long absence.

use bytes::Bytes;
use drave_storage::{GroupState, SharedLog, StorageError};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::limits::TERMS_REMEMBERED_MAX;

/// Key of the purged terms, in the key space that the log shares with its state machine.
const KEY: &[u8] = b"raft/terms";
const VERSION: u8 = 1;

/// The terms of a log's entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermHistory {
    /// First index whose term is known.
    first: u64,
    /// Index after the last entry.
    end: u64,
    /// Each term with its first known index. Both are ascending.
    terms: Vec<(u64, u64)>,
}

impl TermHistory {
    /// Builds the history of a log from its state and the terms of its `purged` entries.
    fn of(state: &GroupState, purged: TermHistory) -> TermHistory {
        let mut term_history = purged;
        for start in &state.term_starts {
            term_history.add(start.term, start.index);
        }
        term_history.end = state.next_index();
        term_history
    }

    /// Reads the term history of a log. Blocks.
    pub(crate) fn read(log: &SharedLog, state: &GroupState) -> Result<TermHistory, StorageError> {
        let stored = log.get(KEY)?;
        let stored = stored.and_then(|bytes| codec::decode::<TermHistory>(VERSION, &bytes).ok());
        let purged = match (state.purged, stored) {
            (None, _) => TermHistory::default(),
            // Older versions purge without updating the stored terms.
            (Some((index, term)), stored) => stored
                .filter(|stored| stored.end == index + 1 && stored.term_at(index) == Some(term))
                .unwrap_or_else(|| TermHistory::from_purged(index, term)),
        };
        Ok(TermHistory::of(state, purged))
    }

    /// A history in which only the last purged entry is known.
    pub(crate) fn from_purged(index: u64, term: u64) -> TermHistory {
        TermHistory {
            first: index,
            end: index + 1,
            terms: vec![(term, index)],
        }
    }

    fn add(&mut self, term: u64, index: u64) {
        if self.terms.last().is_none_or(|(last, _)| *last < term) {
            self.terms.push((term, index));
        }
    }

    /// Adds the entries of an append.
    pub(crate) fn append(&mut self, entries: impl IntoIterator<Item = (u64, u64)>) {
        for (index, term) in entries {
            self.add(term, index);
            self.end = index + 1;
        }
    }

    /// Removes the entries from `end` on.
    pub(crate) fn truncate(&mut self, end: u64) {
        self.end = self.end.min(end);
        let end = self.end;
        self.terms.retain(|(_, index)| *index < end);
    }

    /// Records a purge up to an entry, which the log may not contain. Returns the key-value pair
    /// that stores the terms up to that entry.
    pub(crate) fn purge(&mut self, index: u64, term: u64) -> (Bytes, Option<Bytes>) {
        if self.term_at(index) != Some(term) {
            *self = TermHistory::from_purged(index, term);
        }
        // The terms of retained entries are always kept, regardless of the limit.
        let purged_terms = self.terms.partition_point(|(_, first)| *first <= index);
        let surplus = purged_terms.saturating_sub(TERMS_REMEMBERED_MAX);
        if surplus > 0 {
            self.terms.drain(..surplus);
            self.first = self.terms[0].1;
        }
        let mut purged = self.clone();
        purged.truncate(index + 1);
        let value = codec::encode(VERSION, &purged);
        (Bytes::from_static(KEY), Some(value))
    }

    /// Term of an entry, if it is known.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index < self.first || index >= self.end {
            return None;
        }
        let after = self.terms.partition_point(|(_, first)| *first <= index);
        Some(self.terms[after.checked_sub(1)?].0)
    }

    /// The first known index of the term that an entry belongs to.
    pub(crate) fn term_start(&self, index: u64) -> Option<u64> {
        let term = self.term_at(index)?;
        let mut terms = self.terms.iter();
        terms.find(|(known, _)| *known == term).map(|it| it.1)
    }

    /// Index after the last entry.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Index and term of the last entry.
    pub fn last(&self) -> Option<(u64, u64)> {
        let last = self.end.checked_sub(1)?;
        Some((last, self.term_at(last)?))
    }

    /// Each term with its first known index.
    pub fn terms(&self) -> &[(u64, u64)] {
        &self.terms
    }

    /// Returns the index after the last entry that both logs share, or the first index known in
    /// both if they already differ there. Returns `None` if their known ranges do not overlap.
    pub fn fork(&self, other: &TermHistory) -> Option<u64> {
        let (from, end) = (self.first.max(other.first), self.end.min(other.end));
        if end == 0 {
            return Some(0);
        }
        if from >= end {
            return None;
        }
        // Restored brokers reuse terms, so the terms can be equal again after a difference.
        let starts = self.terms.iter().chain(&other.terms);
        let starts = starts.map(|(_, start)| from.max(*start));
        let differing = starts.filter(|index| self.term_at(*index) != other.term_at(*index));
        Some(differing.fold(end, u64::min))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the history of a log whose entries, starting at index `first`, have these terms.
    fn log(first: u64, terms: &[u64]) -> TermHistory {
        let mut log = TermHistory {
            first,
            end: first,
            terms: Vec::new(),
        };
        log.append((first..).zip(terms.iter().copied()));
        log
    }

    #[test]
    fn logs_diverge_at_the_first_index_with_different_terms() {
        let old = log(0, &[1, 1, 1, 2, 2]);
        for (other, fork) in [
            (log(0, &[1, 1, 1, 2, 2]), Some(5)),
            (log(0, &[1, 1]), Some(2)),
            (log(0, &[1, 1, 3, 3, 3, 3]), Some(2)),
            (log(0, &[1, 1, 1, 2, 2, 2, 4]), Some(5)),
            (log(0, &[]), Some(0)),
            (log(3, &[2, 2, 2]), Some(5)),
            (log(3, &[3, 3]), Some(3)),
            (log(5, &[3, 3]), None),
        ] {
            assert_eq!(old.fork(&other), fork, "{other:?}");
            assert_eq!(other.fork(&old), fork, "{other:?}");
        }
    }

    #[test]
    fn a_reused_term_does_not_hide_an_earlier_difference() {
        let (one, other) = (log(0, &[1, 1, 3, 3, 3, 3]), log(0, &[1, 2, 3, 3, 3, 3]));
        assert_eq!((one.fork(&other), other.fork(&one)), (Some(1), Some(1)));
    }

    #[test]
    fn purged_terms_are_kept_unless_a_snapshot_has_replaced_the_log() {
        let mut log = log(0, &[1, 1, 2, 2, 3]);
        let whole = log.clone();
        let (_, stored) = log.purge(3, 2);
        assert_eq!(log, whole);
        let stored: TermHistory =
            codec::decode(VERSION, &stored.expect("a value")).expect("decodes");
        assert_eq!((stored.last(), stored.term_at(1)), (Some((3, 2)), Some(1)));

        log.purge(9, 4);
        assert_eq!((log.last(), log.term_at(8)), (Some((9, 4)), None));
    }

    #[test]
    fn a_purge_keeps_the_terms_of_all_retained_entries() {
        let terms: Vec<u64> = (0..3 * TERMS_REMEMBERED_MAX as u64).collect();
        let (whole, mut log) = (log(0, &terms), log(0, &terms));
        for index in [10, 20, TERMS_REMEMBERED_MAX as u64, 500, 501] {
            log.purge(index, index);
            assert_eq!(log.term_at(index), Some(index));
            assert_eq!(log.fork(&whole), Some(whole.end()), "purged up to {index}");
        }
    }

    #[test]
    fn the_oldest_purged_terms_are_dropped_beyond_the_limit() {
        let terms: Vec<u64> = (0..2 * TERMS_REMEMBERED_MAX as u64).collect();
        let mut log = log(0, &terms);
        let last = log.last().expect("an entry");
        log.purge(last.0, last.1);
        assert_eq!(log.terms().len(), TERMS_REMEMBERED_MAX);
        let first = TERMS_REMEMBERED_MAX as u64;
        assert_eq!(
            (log.term_at(first - 1), log.term_at(first)),
            (None, Some(first))
        );
    }
}
