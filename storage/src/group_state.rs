//! Applies a write to the state of a group. The code is pure, and shared by every
//! [`crate::LogStore`].
//!
//! A gap in the log, a decreasing term or an index that is written twice is a bug in the caller. It
//! causes a panic here, before anything reaches the disk.

use std::sync::Arc;

use crate::group_id::GroupId;
use crate::log::{GroupState, TermStart, Write};

/// The additional records that a write changes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Effects {
    /// Term starts to write to the database.
    pub(crate) term_starts: Vec<TermStart>,
    /// Terms whose start is deleted.
    pub(crate) terms_removed: Vec<u64>,
    /// Indexes of the checkpoints that are deleted.
    pub(crate) checkpoints_removed: Vec<u64>,
    /// The deleted entries, `from..to`.
    pub(crate) entries_removed: Option<(u64, u64)>,
}

impl GroupState {
    /// Index of the next entry.
    pub fn next_index(&self) -> u64 {
        self.last.map_or(0, |(index, _)| index + 1)
    }

    /// Index of the first entry that is not purged.
    pub fn first_index(&self) -> u64 {
        self.purged.map_or(0, |(index, _)| index + 1)
    }

    /// Term of an entry in the log, or of the last purged one.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if let Some((purged, term)) = self.purged
            && index == purged
        {
            return Some(term);
        }
        if index < self.first_index() || index >= self.next_index() {
            return None;
        }
        let after = self
            .term_starts
            .partition_point(|start| start.index <= index);
        Some(self.term_starts[after.checked_sub(1)?].term)
    }

    /// Applies a write, and returns the other records that the write changes.
    pub(crate) fn apply(&mut self, group: GroupId, write: &Write) -> Effects {
        match write {
            Write::Append(entries) => self.append(group, entries),
            Write::Truncate { last } => self.truncate(group, *last),
            Write::Vote(vote) => {
                self.vote = Some(vote.clone());
                Effects::default()
            }
            Write::Purge { index, term } => self.purge(group, *index, *term),
            Write::Checkpoint {
                checkpoint, keep, ..
            } => self.add_checkpoint(checkpoint.index, keep),
            Write::Run { records, .. } => {
                let ascend = records.is_sorted_by(|a, b| a.position < b.position);
                assert!(ascend, "{group}: records of a run out of order");
                Effects::default()
            }
            Write::Keys(_)
            | Write::DeleteKeys { .. }
            | Write::TrimRun { .. }
            | Write::Repair(_) => Effects::default(),
            Write::Drop => {
                *self = GroupState::default();
                Effects::default()
            }
        }
    }

    fn append(&mut self, group: GroupId, entries: &[crate::Entry]) -> Effects {
        let mut effects = Effects::default();
        for entry in entries {
            assert_eq!(
                entry.index,
                self.next_index(),
                "{group}: append leaves a hole"
            );
            assert!(entry.index < u64::MAX - 1, "{group}: log is full");
            let last_term = self.last.map_or(0, |(_, term)| term);
            assert!(entry.term >= last_term, "{group}: append in an older term");
            if self.term_starts.last().map(|start| start.term) != Some(entry.term) {
                let start = TermStart {
                    term: entry.term,
                    index: entry.index,
                };
                self.term_starts.push(start);
                effects.term_starts.push(start);
            }
            self.last = Some((entry.index, entry.term));
        }
        effects
    }

    fn truncate(&mut self, group: GroupId, last: Option<u64>) -> Effects {
        let next = last.map_or(0, |index| index + 1).max(match last {
            // `None` removes all entries, but the purge point stays.
            None => self.first_index(),
            Some(_) => 0,
        });
        assert!(next >= self.first_index(), "{group}: truncate below purge");
        let end = self.next_index();
        if next >= end {
            return Effects::default();
        }
        self.last = match next {
            next if next == self.first_index() => self.purged,
            next => self.term_at(next - 1).map(|term| (next - 1, term)),
        };
        let kept = self.term_starts.partition_point(|start| start.index < next);
        let gone = self.term_starts.split_off(kept);
        Effects {
            terms_removed: gone.iter().map(|start| start.term).collect(),
            entries_removed: Some((next, end)),
            ..Effects::default()
        }
    }

    fn purge(&mut self, group: GroupId, index: u64, term: u64) -> Effects {
        let mut effects = Effects::default();
        let first = self.first_index();
        if index < first {
            return effects;
        }
        assert!(
            index < u64::MAX - 1,
            "{group}: purge index exceeds the maximum"
        );
        if let Some(own_term) = self.term_at(index) {
            assert_eq!(own_term, term, "{group}: purge of an entry of another term");
        }
        effects.entries_removed = Some((first, index + 1));
        let end = self.next_index();
        self.purged = Some((index, term));
        if index + 1 >= end {
            self.last = self.purged;
            effects.terms_removed = self.term_starts.drain(..).map(|start| start.term).collect();
        } else {
            let covering = self
                .term_starts
                .partition_point(|start| start.index <= index + 1)
                - 1;
            effects.terms_removed = self
                .term_starts
                .drain(..covering)
                .map(|start| start.term)
                .collect();
            let start = &mut self.term_starts[0];
            if start.index <= index {
                start.index = index + 1;
                effects.term_starts.push(*start);
            }
        }
        let kept = self.checkpoints.partition_point(|at| *at < index);
        effects.checkpoints_removed = Arc::make_mut(&mut self.checkpoints).drain(..kept).collect();
        effects
    }

    fn add_checkpoint(&mut self, index: u64, keep: &[u64]) -> Effects {
        let first = self.first_index();
        let checkpoints = Arc::make_mut(&mut self.checkpoints);
        let [from, to] =
            [first.min(index), index].map(|it| checkpoints.partition_point(|at| *at < it));
        // Both lists ascend, so one pass compares them.
        let mut keep = keep.to_vec();
        keep.sort_unstable();
        let mut keep = keep.into_iter().peekable();
        let is_removed = |at: &mut u64| {
            while keep.next_if(|kept| *kept < *at).is_some() {}
            keep.peek() != Some(&*at)
        };
        let removed = checkpoints.extract_if(from..to, is_removed).collect();
        if let Err(place) = checkpoints.binary_search(&index) {
            checkpoints.insert(place, index);
        }
        Effects {
            checkpoints_removed: removed,
            ..Effects::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::Entry;

    const G: GroupId = GroupId(1);

    fn append(state: &mut GroupState, index: u64, term: u64) -> Effects {
        let entry = Entry::of(index, term, Bytes::new());
        state.apply(G, &Write::Append(vec![entry]))
    }

    #[test]
    fn every_index_has_the_term_of_its_entry() {
        let mut state = GroupState::default();
        for (index, term) in [1, 1, 2, 5, 5].into_iter().enumerate() {
            append(&mut state, index as u64, term);
        }
        let terms = |state: &GroupState| (0..6).map(|at| state.term_at(at)).collect::<Vec<_>>();
        assert_eq!(
            terms(&state),
            [Some(1), Some(1), Some(2), Some(5), Some(5), None]
        );
        let effects = state.apply(G, &Write::Purge { index: 1, term: 1 });
        assert_eq!(effects.terms_removed, [1]);
        assert_eq!(effects.term_starts, [], "term 2 starts where it did");
        assert_eq!(
            terms(&state),
            [None, Some(1), Some(2), Some(5), Some(5), None]
        );
        let effects = state.apply(G, &Write::Purge { index: 3, term: 5 });
        assert_eq!(effects.terms_removed, [2]);
        assert_eq!(effects.term_starts, [TermStart { term: 5, index: 4 }]);
        assert_eq!(terms(&state), [None, None, None, Some(5), Some(5), None]);
    }

    #[test]
    #[should_panic(expected = "append leaves a hole")]
    fn a_gap_in_the_log_panics() {
        let mut state = GroupState::default();
        append(&mut state, 0, 1);
        append(&mut state, 2, 1);
    }

    #[test]
    #[should_panic(expected = "append leaves a hole")]
    fn overwriting_an_index_without_a_truncation_panics() {
        let mut state = GroupState::default();
        append(&mut state, 0, 1);
        append(&mut state, 0, 2);
    }

    #[test]
    #[should_panic(expected = "append in an older term")]
    fn a_decreasing_term_panics() {
        let mut state = GroupState::default();
        append(&mut state, 0, 2);
        append(&mut state, 1, 1);
    }

    #[test]
    #[should_panic(expected = "truncate below purge")]
    fn a_truncation_below_the_purge_point_panics() {
        let mut state = GroupState::default();
        append(&mut state, 0, 1);
        append(&mut state, 1, 1);
        state.apply(G, &Write::Purge { index: 1, term: 1 });
        state.apply(G, &Write::Truncate { last: Some(0) });
    }
}
