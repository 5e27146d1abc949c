//! Implements openraft's log and vote storage for one group, on the node's shared store.
//!
//! `append` only submits the write. The entries are readable from the tail cache when it returns,
//! and the store's committer thread notifies openraft when they are durable.

mod commit_times;
mod head;
mod reader;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use drave_storage::{Entry, GroupId, GroupState, SharedLog, StorageError, Unpoisoned, Write};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::error;

use crate::blocking;
use crate::flow::Flow;
use crate::log::activity::{Activity, ActivityReporter};
use crate::log::commit_index::{self, CommitIndexWriter, PendingCommitIndex};
use crate::log::error::LogError;
use crate::log::repairs::{Lifecycle, Repairs};
use crate::log::term_history::TermHistory;
use crate::openraft::config::Types;
use crate::openraft::entry::{EntryId, LogEntry, TAG_MEMBERSHIP, entry_id};
use crate::openraft::storage::head::{Head, LeaderOutline};
use crate::planted_bugs;
use crate::replication::messages::{self, RaftVote};
use crate::types::{Leadership, ReplicaId};

/// The node's components that all its logs share.
pub(crate) struct LogServices {
    pub(crate) repairs: Arc<Repairs>,
    pub(crate) commit_index_writer: Arc<CommitIndexWriter>,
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
    pending_commit: Arc<PendingCommitIndex>,
    commit_index_writer: Arc<CommitIndexWriter>,
    activity_reporter: Arc<ActivityReporter>,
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
        let pending_commit = PendingCommitIndex::new(group, log.clone());
        let noted = commit_index::read(&log)?;
        // A checkpoint covers only committed entries.
        let checkpointed = state.checkpoints.last().copied();
        // This replica may have lost its last entries in a power failure. The other replicas have
        // them.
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
            term_history: TermHistory::read(&log, state)?,
            memberships: memberships_after(&log, checkpointed).ok(),
            ..Head::default()
        };
        Ok(LogStorage {
            group,
            log,
            repairs: services.repairs,
            lifecycle,
            pending_commit,
            commit_index_writer: services.commit_index_writer,
            activity_reporter: Arc::new(ActivityReporter::new(group, services.activity)),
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

    /// Whether `vote` is the stored vote, and no other vote is being stored. If no vote is stored,
    /// any vote in term 0 matches.
    pub(crate) fn has_vote(&self, vote: &RaftVote) -> bool {
        let head = self.head();
        !head.is_voting && head.vote.map_or(vote.leader_id.term == 0, |it| it == *vote)
    }

    /// Index after the last entry that is known to be committed, and the terms of the log.
    pub(crate) fn committed(&self) -> (u64, TermHistory) {
        let head = self.head();
        (head.committed_end, head.term_history.clone())
    }

    /// How long ago the entry at `index` was committed; zero if it is not committed.
    pub(crate) fn lag(&self, index: u64) -> Duration {
        let head = self.head();
        let age = (index < head.committed_end).then(|| head.commit_times.age(index));
        age.unwrap_or_default()
    }

    /// Frees the memory that only an active log needs.
    pub(crate) fn parked(&self) {
        self.head().commit_times = Default::default();
    }

    /// Runs a blocking read of the log in the store.
    pub(crate) async fn read_stored<T: Send + 'static>(
        &self,
        read: impl FnOnce(&SharedLog) -> T + Send + 'static,
    ) -> io::Result<T> {
        self.flow.read(&self.log, read).await
    }

    /// Returns the leader and term in the stored vote.
    pub(crate) fn stored_leadership(&self) -> Option<Leadership> {
        let vote = self.head().vote.filter(|vote| vote.committed)?;
        Some(Leadership {
            term: vote.leader_id.term,
            leader: vote.leader_id.voted_for,
        })
    }

    /// Returns when this replica last voted, or the current time if the vote is not durable yet.
    pub(crate) fn voted_at(&self) -> Option<Instant> {
        let head = self.head();
        head.is_voting.then(Instant::now).or(head.voted_at)
    }

    /// Returns the log ids of the entries, if the stored vote shows that `replica` is the leader.
    pub(crate) fn leader_outline(&self, replica: ReplicaId) -> Option<LeaderOutline> {
        self.head().leader_outline(replica)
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
            // The term and candidate are already durable; only the election result is new. Raft
            // does not need it after a crash, and the store writes it before that leader's entries.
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
        // A committed vote means that the election is over.
        head.voted_at = (!vote.committed).then(Instant::now);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<EntryId>) -> io::Result<()> {
        let Some(index) = committed.map(|id| id.index()) else {
            return Ok(());
        };
        let mut head = self.head();
        if head.committed_end <= index {
            let first = std::mem::replace(&mut head.committed_end, index + 1);
            head.commit_times.record(first);
        }
        head.applied_end = head.applied_end.max(index + 1);
        drop(head);
        self.commit_index_writer.add(&self.pending_commit, index);
        self.activity_reporter.beat();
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
            (head.term_history).append(entries.iter().map(|entry| (entry.index, entry.term)));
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
        self.activity_reporter.beat();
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
            head.term_history.truncate(end);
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
            head.term_history.purge(index, term)
        };
        // Write the terms first: they are ignored unless the purge follows.
        blocking::submit(&self.log, Write::Keys(vec![terms]), None).await?;
        let write = Write::Purge { index, term };
        blocking::submit(&self.log, write, None).await
    }
}
