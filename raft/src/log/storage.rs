//! Implements openraft's log and vote storage for one group, on the node's shared store.
//!
//! `append` only submits the write. The entries are readable from the tail cache when it returns,
//! and the store's committer thread notifies openraft when they are durable.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::{Arc, Mutex, MutexGuard};

use drave_storage::{Entry, GroupId, GroupState, SharedLog, StorageError, Unpoisoned, Write};
use futures_util::Stream;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::error;

use crate::blocking;
use crate::config::Types;
use crate::flow::Flow;
use crate::flow::gate::{Gate, Read};
use crate::limits::{APPEND_BYTES_MAX, APPLY_READ_BYTES_MAX};
use crate::log::activity::{Activity, Pulse};
use crate::log::commit_notes::{self, CommitNote, CommitNotes};
use crate::log::entry::{EntryId, LogEntry, TAG_MEMBERSHIP, entry_id};
use crate::log::error::LogError;
use crate::log::lineage::TermHistory;
use crate::log::repairs::{Lifecycle, Repairs};
use crate::planted_bugs;
use crate::replication::messages::{self, RaftVote};
use crate::types::{Leadership, ReplicaId};

/// The state of a log that is cached in memory.
#[derive(Debug, Default)]
struct Head {
    /// Index after the last entry that is known to be committed.
    committed_end: u64,
    /// Index after the last entry that openraft knows to be committed since this process began,
    /// which includes its checkpoint.
    applied_end: u64,
    /// Index and term of the last purged entry.
    purged: Option<(u64, u64)>,
    /// Index and term of the last entry.
    last: Option<(u64, u64)>,
    vote: Option<RaftVote>,
    /// Whether a vote waits for its sync.
    is_voting: bool,
    /// When the last vote became durable.
    voted_at: Option<Instant>,
    /// Bytes that were appended since the log was opened.
    appended_bytes: u64,
    lineage: TermHistory,
    /// Until the group is open, the memberships after its newest checkpoint, unless one is corrupt.
    memberships: Option<Vec<Entry>>,
}

impl Head {
    /// Returns entries with only their ids and memberships. openraft needs no more to open a group.
    fn outline(&self, from: u64, to: u64) -> Option<Vec<LogEntry>> {
        let memberships = self.memberships.as_ref()?;
        let outline = |index| {
            let found = memberships.iter().find(|entry| entry.index == index);
            if let Some(found) = found {
                return Some(LogEntry::from(found.clone()));
            }
            let term = self.lineage.term_at(index)?;
            Some(LogEntry::blank(entry_id(term, index)))
        };
        (from..to).map(outline).collect()
    }

    /// Returns whether a truncation to `end` permanently loses committed entries. A truncation
    /// before a snapshot does not: openraft then truncates all unapplied entries, and the snapshot
    /// replaces them.
    fn loses_committed(&self, end: u64) -> bool {
        end < self.committed_end && end != self.applied_end
    }
}

/// The ids of a leader's entries.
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

/// The parts of a node that all its logs use.
pub(crate) struct LogServices {
    pub(crate) repairs: Arc<Repairs>,
    pub(crate) notes: Arc<CommitNotes>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) flow: Arc<Flow>,
}

/// The log of one group; clones share it.
#[derive(Clone)]
pub(crate) struct LogStorage {
    group: GroupId,
    log: SharedLog,
    repairs: Arc<Repairs>,
    lifecycle: Lifecycle,
    note: Arc<CommitNote>,
    notes: Arc<CommitNotes>,
    pulse: Arc<Pulse>,
    flow: Arc<Flow>,
    head: Arc<Mutex<Head>>,
    unsynced: Arc<Unsynced>,
}

/// Each append holds a clone of the inner value until it is synced.
#[derive(Default)]
struct Unsynced(Arc<()>);

impl LogStorage {
    /// Wraps a log that the store has opened. Blocks on the store.
    pub(crate) fn new(
        group: GroupId,
        log: SharedLog,
        services: LogServices,
        lifecycle: Lifecycle,
        state: &GroupState,
    ) -> Result<Self, LogError> {
        let vote = state
            .vote
            .as_deref()
            .map(messages::decode_vote)
            .transpose()?;
        let vote = vote.filter(|_| !planted_bugs::FORGET_VOTE.is_planted());
        let note = CommitNote::new(group, log.clone());
        let noted = commit_notes::read(&log)?;
        // A checkpoint covers only committed entries.
        let checkpointed = state.checkpoints.last().copied();
        // A power cut may have lost the last entries here; the other replicas have them.
        let end = state.next_index();
        let head = Head {
            committed_end: noted
                .max(checkpointed)
                .map_or(0, |index| index + 1)
                .min(end),
            applied_end: checkpointed.map_or(0, |index| index + 1),
            purged: state.purged,
            last: state.last,
            vote,
            lineage: TermHistory::read(&log, state)?,
            memberships: memberships_after(&log, checkpointed).ok(),
            ..Head::default()
        };
        Ok(LogStorage {
            group,
            log,
            repairs: services.repairs,
            lifecycle,
            note,
            notes: services.notes,
            pulse: Arc::new(Pulse::new(group, services.activity)),
            flow: services.flow,
            head: Arc::new(Mutex::new(head)),
            unsynced: Arc::default(),
        })
    }

    /// Records that openraft has opened the group. Reads return complete entries from now on.
    pub(crate) fn opened(&self) {
        self.head().memberships = None;
    }

    fn head(&self) -> MutexGuard<'_, Head> {
        self.head.lock().unpoisoned()
    }

    pub(crate) fn has_unsynced_appends(&self) -> bool {
        Arc::strong_count(&self.unsynced.0) > 1
    }

    /// Whether `vote` is the stored vote, and no other one is being stored. Without a stored vote,
    /// openraft's is in term 0.
    pub(crate) fn has_vote(&self, vote: &RaftVote) -> bool {
        let head = self.head();
        !head.is_voting && head.vote.map_or(vote.leader_id.term == 0, |it| it == *vote)
    }

    /// Index after the last entry that is known to be committed, and the terms of the log.
    pub(crate) fn committed(&self) -> (u64, TermHistory) {
        let head = self.head();
        (head.committed_end, head.lineage.clone())
    }

    /// Runs a blocking read of the log in the store.
    pub(crate) async fn read_stored<T: Send + 'static>(
        &self,
        read: impl FnOnce(&SharedLog) -> T + Send + 'static,
    ) -> io::Result<T> {
        self.flow.read(&self.log, read).await
    }

    /// The leadership in the stored vote.
    pub(crate) fn stored_leadership(&self) -> Option<Leadership> {
        let vote = self.head().vote.filter(|vote| vote.committed)?;
        Some(Leadership {
            term: vote.leader_id.term,
            leader: vote.leader_id.voted_for,
        })
    }

    /// When this replica last took part in an election: now, if its vote is not durable yet.
    pub(crate) fn voted_at(&self) -> Option<Instant> {
        let head = self.head();
        head.is_voting.then(Instant::now).or(head.voted_at)
    }

    /// The ids of the entries, if the vote names `replica` as the leader.
    pub(crate) fn leader_outline(&self, replica: ReplicaId) -> Option<LeaderOutline> {
        let head = self.head();
        let is_own = |vote: &RaftVote| vote.committed && vote.leader_id.voted_for == replica;
        let (vote, (last, term)) = (head.vote.filter(is_own)?, head.last?);
        let first = head.purged.map_or(0, |(index, _)| index);
        // A new leader has not sent its first entry yet.
        let is_new = term == vote.leader_id.term && head.lineage.term_start(last) == Some(last);
        Some(LeaderOutline {
            vote,
            indexes: first..=last - u64::from(is_new && first < last),
            purged: head.purged,
            terms: head.lineage.clone(),
        })
    }

    /// Reads entries of `from..to`, at most `bytes_max` but at least one.
    async fn try_read(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> io::Result<Result<Vec<LogEntry>, StorageError>> {
        let read = if from >= to {
            Ok(Vec::new())
        } else if let Some(entries) = self.log.read_tail(from, to, bytes_max) {
            Ok(entries)
        } else {
            self.read_stored(move |log| log.read(from, to, bytes_max))
                .await?
        };
        Ok(read.map(|entries| entries.into_iter().map(LogEntry::from).collect()))
    }

    /// Waits until a read that has failed may be repeated.
    async fn recover(&self, error: StorageError) -> io::Result<()> {
        match error {
            StorageError::Corrupt { .. } => {
                self.repairs.wait_repaired(&error, &self.lifecycle).await
            }
            error if error.is_unreadable_table() => self.lifecycle.wait_to_reread(error).await,
            error => Err(io::Error::other(error)),
        }
    }

    /// As [`LogStorage::try_read`], but waits until a corrupt entry is repaired.
    async fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        loop {
            match self.try_read(from, to, bytes_max).await? {
                Ok(entries) => return Ok(entries),
                Err(error) => self.recover(error).await?,
            }
        }
    }

    /// As [`LogStorage::read`], with credit from the follower behind `gate`.
    async fn read_through(&self, gate: &Gate, from: u64, to: u64) -> io::Result<Vec<LogEntry>> {
        loop {
            let read = {
                let head = self.head();
                Read {
                    log: &self.log,
                    from,
                    to,
                    is_committed: from < head.committed_end,
                    appended_bytes: head.appended_bytes,
                }
            };
            let admitted = gate.admit(read).await;
            let read = self.try_read(from, to, admitted.bytes_max).await?;
            let bytes = read.iter().flatten().map(LogEntry::weight).sum();
            gate.charge(admitted, bytes).await;
            match read {
                Ok(entries) => return Ok(entries),
                Err(error) => self.recover(error).await?,
            }
        }
    }
}

/// Reads the memberships after a checkpoint. Blocks.
fn memberships_after(log: &SharedLog, checkpoint: Option<u64>) -> Result<Vec<Entry>, StorageError> {
    let from = checkpoint.map_or(0, |index| index + 1);
    let indexes = log.tagged(from, TAG_MEMBERSHIP)?.into_iter();
    let entries = indexes.map(|index| log.read(index, index + 1, 0));
    Ok(entries
        .collect::<Result<Vec<_>, _>>()?
        .into_iter()
        .flatten()
        .collect())
}

/// Converts a range to `from..to`, where `to` is at most `end`.
fn bounds(range: &impl RangeBounds<u64>, end: u64) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(to) => *to,
        Bound::Unbounded => end,
    };
    (from, to.min(end))
}

impl RaftLogReader<Types> for LogStorage {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<LogEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (mut from, to, outline) = {
            let head = self.head();
            let end = head.last.map_or(0, |(index, _)| index + 1);
            let (from, to) = bounds(&range, end);
            (from, to, head.outline(from, to))
        };
        if let Some(outline) = outline {
            return Ok(outline);
        }
        let mut entries = Vec::new();
        while from < to {
            let more = self.read(from, to, APPLY_READ_BYTES_MAX).await?;
            let Some(last) = more.last() else { break };
            from = last.stored().index + 1;
            entries.extend(more);
        }
        Ok(entries)
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<LogEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let end = self.head().last.map_or(0, |(index, _)| index + 1);
        let (from, to) = bounds(&range, end);
        let state = (&*self, from, to, Vec::new().into_iter());
        Box::pin(futures_util::stream::try_unfold(
            state,
            |(log, mut from, to, mut entries)| async move {
                if entries.len() == 0 {
                    let more = log.read(from, to, APPLY_READ_BYTES_MAX).await?;
                    if let Some(last) = more.last() {
                        from = last.stored().index + 1;
                    }
                    entries = more.into_iter();
                }
                Ok(entries
                    .next()
                    .map(|entry| (entry, (log, from, to, entries))))
            },
        ))
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.head().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        match Gate::current() {
            Some(gate) => self.read_through(&gate, start, end).await,
            None => self.read(start, end, APPEND_BYTES_MAX).await,
        }
    }

    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<EntryId>,
    ) -> io::Result<Vec<EntryId>> {
        // A term's last entry is the one before the next term starts.
        let (first, last) = (range.start().index(), range.end().index());
        let head = self.head();
        let next_unpurged = head.purged.map_or(0, |(purged, _)| purged + 1);
        let mut ids: Vec<EntryId> = head
            .lineage
            .terms()
            .windows(2)
            .filter(|pair| pair[1].1 > next_unpurged)
            .map(|pair| entry_id(pair[0].0, pair[1].1.saturating_sub(1)))
            .filter(|id| id.index() >= first && id.index() < last)
            .collect();
        ids.push(*range.end());
        Ok(ids)
    }
}

impl RaftLogStorage<Types> for LogStorage {
    type LogReader = LogStorage;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let head = self.head();
        let id = |(index, term)| entry_id(term, index);
        Ok(LogState {
            last_purged_log_id: head.purged.map(id),
            last_log_id: head.last.map(id),
        })
    }

    async fn get_log_reader(&mut self) -> LogStorage {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        let stored = self.head().vote.map(|stored| stored.leader_id);
        let is_older = stored.is_some_and(|stored| stored.term > vote.leader_id.term);
        assert!(!is_older, "{}: the vote's term decreased", self.group);
        let write = Write::Vote(messages::encode_vote(vote));
        if stored == Some(vote.leader_id) {
            // The term and the candidate are durable, and only the outcome is new. Raft does not
            // need it after a crash, and the store writes it before any entry of that leader.
            blocking::submit(&self.log, write, None).await?;
        } else {
            self.head().is_voting = true;
            let (metered, (done, synced)) = (self.flow.disk.begin(0), oneshot::channel());
            let done = Box::new(move |result| drop((metered, done.send(result))));
            blocking::submit(&self.log, write, Some(done)).await?;
            synced.await.map_err(io::Error::other)??;
        }
        let mut head = self.head();
        (head.vote, head.is_voting) = (Some(*vote), false);
        // The election is over once it has a winner.
        head.voted_at = (!vote.committed).then(Instant::now);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<EntryId>) -> io::Result<()> {
        let Some(index) = committed.map(|id| id.index()) else {
            return Ok(());
        };
        let mut head = self.head();
        head.committed_end = head.committed_end.max(index + 1);
        head.applied_end = head.applied_end.max(index + 1);
        drop(head);
        self.notes.add(&self.note, index);
        self.pulse.beat();
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (mut credits, mut bytes) = (Vec::new(), 0);
        let entries = entries.into_iter().map(|mut entry| {
            credits.extend(entry.take_credit());
            bytes += entry.weight();
            entry.into_stored()
        });
        let entries: Vec<_> = entries.collect();
        let Some(first) = entries.first().map(|entry| entry.index) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let last = entries.last().map(|entry| (entry.index, entry.term));
        {
            let mut head = self.head();
            let next = head.last.map_or(0, |(index, _)| index + 1);
            assert_eq!(
                first, next,
                "{}: an append leaves a hole or overwrites an entry",
                self.group
            );
            let is_older = head.last.map(|(_, term)| term) > last.map(|(_, term)| term);
            assert!(
                !is_older,
                "{}: an append has a lower term than the last entry",
                self.group
            );
            (head.lineage).append(entries.iter().map(|entry| (entry.index, entry.term)));
            head.appended_bytes += bytes as u64;
        }
        let (metered, unsynced) = (self.flow.disk.begin(bytes), self.unsynced.0.clone());
        let done = Box::new(move |result| {
            drop(unsynced);
            callback.io_completed(result);
            (credits.into_iter()).for_each(|credit| credit.complete(metered.began.elapsed()));
            drop(metered);
        });
        let write = Write::Append(entries);
        blocking::submit(&self.log, write, Some(done)).await?;
        self.head().last = last;
        self.pulse.beat();
        Ok(())
    }

    /// Refuses to truncate committed entries. A leader that lacks them was elected by a replica
    /// that had lost them, and this log may hold the last copy.
    async fn truncate_after(&mut self, last: Option<EntryId>) -> io::Result<()> {
        let keep = last.as_ref().map(EntryId::index);
        {
            let mut head = self.head();
            let end = keep.map_or(0, |index| index + 1);
            if head.loses_committed(end) && !planted_bugs::FORGET_VOTE.is_planted() {
                let (group, committed_end) = (self.group, head.committed_end);
                error!(
                    %group, from = end, to = committed_end,
                    "the leader lacks entries that this replica has committed, because another \
                     broker runs on an outdated copy of its disk; this broker keeps its data and \
                     exits"
                );
                return Err(io::Error::other("the leader lacks committed entries"));
            }
            head.last = last.map(|id| (id.index(), id.committed_leader_id().term));
            head.lineage.truncate(end);
        }
        let write = Write::Truncate { last: keep };
        blocking::submit(&self.log, write, None).await
    }

    async fn purge(&mut self, id: EntryId) -> io::Result<()> {
        let (index, term) = (id.index(), id.committed_leader_id().term);
        let terms = {
            let mut head = self.head();
            let goes_back = head.purged.is_some_and(|(purged, _)| purged > index);
            assert!(!goes_back, "{}: the purge index decreased", self.group);
            head.purged = Some((index, term));
            if head.last.is_none_or(|(last, _)| last <= index) {
                head.last = Some((index, term));
            }
            head.lineage.purge(index, term)
        };
        // Write the terms first: they are ignored unless the purge follows.
        blocking::submit(&self.log, Write::Keys(vec![terms]), None).await?;
        let write = Write::Purge { index, term };
        blocking::submit(&self.log, write, None).await
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::entry::RaftEntry;

    use super::*;
    use crate::log::entry::membership_entry;

    #[test]
    fn only_a_snapshot_may_replace_committed_entries() {
        let head = Head {
            committed_end: 100,
            applied_end: 50,
            purged: None,
            last: Some((120, 3)),
            vote: None,
            lineage: TermHistory::default(),
            ..Head::default()
        };
        assert!(!head.loses_committed(100), "what follows was not committed");
        assert!(!head.loses_committed(50), "a snapshot has them");
        assert!(head.loses_committed(99) && head.loses_committed(10));
    }

    #[test]
    fn opening_a_group_needs_only_entry_ids_and_memberships() {
        let mut lineage = TermHistory::default();
        lineage.append([(0, 1), (1, 1), (2, 3), (3, 3)]);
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
            lineage,
            memberships: Some(vec![membership]),
            ..Head::default()
        };
        let outline = head.outline(1, 4).expect("all are known");
        let ids: Vec<_> = outline.iter().map(RaftEntry::log_id).collect();
        assert_eq!(ids, [entry_id(1, 1), entry_id(3, 2), entry_id(3, 3)]);
        let memberships = outline.iter().map(RaftEntry::get_membership);
        let has_one: Vec<bool> = memberships.map(|it| it.is_some()).collect();
        assert_eq!(has_one, [false, true, false]);
        head.memberships = None;
        assert!(head.outline(1, 4).is_none(), "entries are read from now on");
    }
}
