//! The in-memory state of a log: its bounds, its vote and the terms of its entries.

use std::ops::RangeInclusive;

use drave_storage::Entry;
use tokio::time::Instant;

use crate::log::term_history::TermHistory;
use crate::openraft::entry::{EntryId, LogEntry, entry_id};
use crate::openraft::storage::commit_times::CommitTimes;
use crate::replication::messages::RaftVote;
use crate::types::ReplicaId;

#[derive(Debug, Default)]
pub(super) struct Head {
    /// Index after the last entry that is known to be committed.
    pub(super) committed_end: u64,
    pub(super) commit_times: CommitTimes,
    /// Index after the last entry that openraft has observed as committed since this process
    /// started. Entries in the initial checkpoint count too.
    pub(super) applied_end: u64,
    /// Index and term of the last purged entry.
    pub(super) purged: Option<(u64, u64)>,
    /// Index and term of the last entry.
    pub(super) last: Option<(u64, u64)>,
    pub(super) vote: Option<RaftVote>,
    /// Whether a vote is written but not synced yet.
    pub(super) is_voting: bool,
    /// When the last vote became durable.
    pub(super) voted_at: Option<Instant>,
    /// Bytes that were appended since the log was opened.
    pub(super) appended_bytes: u64,
    pub(super) term_history: TermHistory,
    /// Membership entries after the newest checkpoint. `None` once the log is open, or if one of
    /// these entries is corrupt.
    pub(super) memberships: Option<Vec<Entry>>,
}

impl Head {
    /// Returns stub entries with only log ids and memberships, which suffice to open a group.
    pub(super) fn outline(&self, from: u64, to: u64) -> Option<Vec<LogEntry>> {
        let memberships = self.memberships.as_ref()?;
        let outline = |index| {
            let found = memberships.iter().find(|entry| entry.index == index);
            if let Some(found) = found {
                return Some(LogEntry::from(found.clone()));
            }
            let term = self.term_history.term_at(index)?;
            Some(LogEntry::blank(entry_id(term, index)))
        };
        (from..to).map(outline).collect()
    }

    /// Returns whether a truncation to `end` permanently loses committed entries. A truncation
    /// before a snapshot does not: openraft then truncates all unapplied entries, and the snapshot
    /// replaces them.
    pub(super) fn loses_committed(&self, end: u64) -> bool {
        end < self.committed_end && end != self.applied_end
    }

    /// Returns the log ids of the entries, if the stored vote shows that `replica` is the leader.
    pub(super) fn leader_outline(&self, replica: ReplicaId) -> Option<LeaderOutline> {
        let is_own = |vote: &RaftVote| vote.committed && vote.leader_id.voted_for == replica;
        let (vote, (last, term)) = (self.vote.filter(is_own)?, self.last?);
        let first = self.purged.map_or(0, |(index, _)| index);
        // A new leader has not sent its first entry yet.
        let is_new =
            term == vote.leader_id.term && self.term_history.term_start(last) == Some(last);
        Some(LeaderOutline {
            vote,
            indexes: first..=last - u64::from(is_new && first < last),
            purged: self.purged,
            terms: self.term_history.clone(),
        })
    }
}

/// The log ids of a leader's entries.
pub(crate) struct LeaderOutline {
    pub(crate) vote: RaftVote,
    /// From the last purged entry to the last entry that a follower may have.
    pub(crate) indexes: RangeInclusive<u64>,
    purged: Option<(u64, u64)>,
    terms: TermHistory,
}

impl LeaderOutline {
    pub(crate) fn id_at(&self, index: u64) -> Option<EntryId> {
        let term = match self.purged {
            Some((purged, term)) if purged == index => term,
            _ => self.terms.term_at(index)?,
        };
        Some(entry_id(term, index))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::entry::RaftEntry;

    use super::*;
    use crate::openraft::entry::membership_entry;

    #[test]
    fn only_a_snapshot_may_replace_committed_entries() {
        let head = Head {
            committed_end: 100,
            applied_end: 50,
            purged: None,
            last: Some((120, 3)),
            vote: None,
            term_history: TermHistory::default(),
            ..Head::default()
        };
        assert!(!head.loses_committed(100), "later entries are uncommitted");
        assert!(!head.loses_committed(50), "a snapshot covers the entries");
        assert!(head.loses_committed(99) && head.loses_committed(10));
    }

    #[test]
    fn opening_a_group_needs_only_entry_ids_and_memberships() {
        let mut term_history = TermHistory::default();
        term_history.append([(0, 1), (1, 1), (2, 3), (3, 3)]);
        let voter = ReplicaId {
            broker: 1,
            directory: 1,
        };
        let membership = membership_entry(2, 3, BTreeSet::from([voter])).expect("a membership");
        let mut head = Head {
            committed_end: 0,
            applied_end: 0,
            purged: None,
            last: Some((3, 3)),
            vote: None,
            term_history,
            memberships: Some(vec![membership]),
            ..Head::default()
        };
        let outline = head.outline(1, 4).expect("all terms are known");
        let ids: Vec<_> = outline.iter().map(RaftEntry::log_id).collect();
        assert_eq!(ids, [entry_id(1, 1), entry_id(3, 2), entry_id(3, 3)]);
        let memberships = outline.iter().map(RaftEntry::get_membership);
        let has_one: Vec<bool> = memberships.map(|it| it.is_some()).collect();
        assert_eq!(has_one, [false, true, false]);
        head.memberships = None;
        assert!(head.outline(1, 4).is_none(), "entries are read from now on");
    }
}
