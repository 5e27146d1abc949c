//! openraft's state machine: applies entries to a [`crate::StateMachine`] and stores its
//! checkpoints.
//!
//! The state is held in memory. A retained checkpoint is stored after every `checkpoint_bytes` of
//! applied entries. Between two retained checkpoints, each restart checkpoint replaces the previous
//! one. The state machine does not wait for a checkpoint to be synced: a crash loses a checkpoint
//! only together with the entries written after it. A restart restores the newest checkpoint, and
//! reapplies the later entries as they become committed.
//!
//! The snapshot sent to another replica is the checkpoint *at the purge boundary*, not the newest
//! checkpoint. The receiver therefore still gets every entry that this replica has. A state that is
//! stored in parts exists only in its current version, so that version is sent instead.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use drave_storage::{Checkpoint, GroupId, SharedLog, Write};
use futures_util::{Stream, StreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::SnapshotMetaOf;
use openraft::{OptionalSend, RaftSnapshotBuilder};
use tokio::sync::{Notify, OwnedMutexGuard, mpsc, oneshot};
use tracing::{debug, error};

use crate::blocking;
use crate::codec::FormatError;
use crate::log::commit_index;
use crate::log::error::LogError;
use crate::machine::checkpoint::{self, GroupSnapshot, StoredMembership, snapshot_of};
use crate::machine::checkpoints::Checkpoints;
use crate::machine::state_machine::{AnyMachine, Parts};
use crate::openraft::config::Types;
use crate::openraft::entry::{EntryId, entry_id};

/// Progress of a state machine, readable without its task.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Index after the last applied entry.
    applied_next: AtomicU64,
    /// Term of the last applied entry.
    applied_term: AtomicU64,
    /// Notified when an internal Raft entry is applied, such as a new leader's first entry.
    raft_entry: Notify,
    pub(crate) checkpoints: Checkpoints,
    /// Whether openraft is loading the state of a parked replica.
    is_waking: AtomicBool,
}

impl Progress {
    /// Index of the last applied entry.
    pub(crate) fn applied(&self) -> Option<u64> {
        self.applied_next.load(Ordering::Acquire).checked_sub(1)
    }

    /// Term of the last applied entry.
    pub(crate) fn applied_term(&self) -> u64 {
        self.applied_term.load(Ordering::Acquire)
    }

    /// Waits until an internal Raft entry is applied, such as a new leader's first entry.
    pub(crate) async fn raft_entry_applied(&self) {
        self.raft_entry.notified().await;
    }

    pub(crate) fn set_waking(&self, is_waking: bool) {
        self.is_waking.store(is_waking, Ordering::Release);
    }

    /// Readers that `publish` wakes see the new index. The term follows, because a leader serves as
    /// soon as its term is applied.
    fn set(&self, id: &EntryId, publish: impl FnOnce()) {
        let next = id.index() + 1;
        let before = self.applied_next.swap(next, Ordering::Release);
        assert!(
            before <= next,
            "the applied index decreased from {before} to {next}"
        );
        publish();
        self.applied_term
            .store(id.committed_leader_id().term, Ordering::Release);
    }
}

/// The log of a group can be purged up to its checkpoint at `index`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PurgeDue {
    pub(crate) group: GroupId,
    pub(crate) index: u64,
}

/// When a group stores checkpoints and purges its log; see [`crate::GroupSpec`].
#[derive(Clone, Debug)]
pub(crate) struct CheckpointPolicy {
    pub(crate) bytes: u64,
    pub(crate) purge_behind: Option<u32>,
    /// Counts the open groups: each group holds one reference, and the node holds one more.
    pub(crate) open_groups: Arc<()>,
}

impl CheckpointPolicy {
    /// Returns the log bytes between restart checkpoints, given the size of one checkpoint.
    fn restart_bytes(&self, checkpoint_bytes: u64) -> u64 {
        let groups = Arc::strong_count(&self.open_groups) as u64;
        let share = (RESTART_BYTES_OF_ALL / groups).max(RESTART_BYTES_MIN);
        (self.bytes / RESTART_CHECKPOINTS)
            .min(share)
            .max(checkpoint_bytes * RESTART_BYTES_RATIO)
    }
}

/// Number of restart checkpoints between two retained checkpoints, if few groups are open.
const RESTART_CHECKPOINTS: u64 = 16;
/// Bytes of entries that a node with many groups reapplies after a crash, divided among the groups.
const RESTART_BYTES_OF_ALL: u64 = 512 << 20;
/// Lower bound on each group's share of `RESTART_BYTES_OF_ALL`.
const RESTART_BYTES_MIN: u64 = 64 << 10;
/// Minimum bytes of entries between two restart checkpoints, per byte of a checkpoint.
const RESTART_BYTES_RATIO: u64 = 16;

/// A stopping group stores a checkpoint if it has applied this many bytes since the last one. A new
/// leader's first entry alone is not enough.
const LAST_CHECKPOINT_BYTES_MIN: u64 = 2 * ENTRY_BYTES_MIN;

/// An entry counts as at least this many bytes towards a checkpoint.
const ENTRY_BYTES_MIN: u64 = 1024;

/// State machine of one group, and when its next checkpoint is due.
pub(crate) struct Driver {
    group: GroupId,
    log: SharedLog,
    machine: Box<dyn AnyMachine>,
    policy: CheckpointPolicy,
    progress: Arc<Progress>,
    purge_due: mpsc::Sender<PurgeDue>,
    applied: Option<EntryId>,
    membership: StoredMembership,
    /// Whether the newest checkpoint stores its state in parts.
    in_parts: bool,
    /// Bytes of entries applied since the last retained checkpoint.
    bytes_since_retained: u64,
    /// Bytes of entries applied since the last checkpoint of either kind.
    bytes_since_checkpoint: u64,
    /// Bytes of the last checkpoint that this process has stored.
    checkpoint_bytes: u64,
}

impl Driver {
    /// Restores `machine` from the newest checkpoint. Blocks on the store.
    pub(crate) fn open(
        group: GroupId,
        log: SharedLog,
        mut machine: Box<dyn AnyMachine>,
        policy: CheckpointPolicy,
        purge_due: mpsc::Sender<PurgeDue>,
        state: &drave_storage::GroupState,
    ) -> Result<Self, LogError> {
        let mut applied = None;
        let (mut membership, mut in_parts) = (StoredMembership::default(), false);
        if let Some(newest) = checkpoint::newest(&log, state)? {
            (membership, in_parts) = checkpoint::restore(&log, &newest, machine.as_mut())?;
            applied = Some(entry_id(newest.term, newest.index));
        }
        let progress = Arc::new(Progress::default());
        if let Some(id) = &applied {
            progress.set(id, || ());
        }
        let purged = state.purged.map(|(index, _)| index);
        progress.checkpoints.open(&state.checkpoints, purged);
        Ok(Driver {
            group,
            log,
            machine,
            policy,
            progress,
            purge_due,
            applied,
            membership,
            in_parts,
            bytes_since_retained: 0,
            bytes_since_checkpoint: 0,
            checkpoint_bytes: 0,
        })
    }

    /// Makes the applied entries visible.
    fn publish(&mut self) {
        if let Some(id) = &self.applied {
            self.progress.set(id, || self.machine.applied_batch());
        }
    }

    /// Reports an entry that only a newer version can decode. Skipping it would make this replica
    /// diverge silently, so the error stops the group's Raft instance and the process exits.
    fn unknown_command(&self, index: u64, reason: &FormatError) -> io::Error {
        error!(
            group = %self.group, index, %reason,
            "this version of drave cannot apply a log entry, stopping; run the version that the \
             cluster has been upgraded to"
        );
        io::Error::other(format!("entry {index}: {reason}"))
    }

    pub(crate) fn progress(&self) -> Arc<Progress> {
        self.progress.clone()
    }

    /// Builds a checkpoint of the applied entries, if any. `state` is `None` if it is stored in
    /// parts.
    fn checkpoint(&self, state: Option<&[u8]>) -> Option<Checkpoint> {
        let applied = self.applied.as_ref()?;
        Some(Checkpoint {
            index: applied.index(),
            term: applied.committed_leader_id().term,
            bytes: checkpoint::encode(&self.membership, state),
        })
    }

    /// Checkpoint that contains the whole state.
    fn whole_checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoint(Some(&self.machine.checkpoint()))
    }

    /// Takes the state's parts for the next checkpoint, with their keys in the store. Returns
    /// `None` if the state is stored as a whole.
    fn take_parts(&mut self) -> Option<Parts> {
        let parts = self.machine.take_parts();
        assert!(
            parts.is_some() || !self.in_parts,
            "{}: a state that is stored in parts switched to whole checkpoints, which would orphan \
             its parts",
            self.group
        );
        assert!(
            parts.is_none() || self.policy.purge_behind.is_some(),
            "{}: a state that is stored in parts requires `purge_behind`, because a replica that \
             starts from the current state would miss the earlier log",
            self.group
        );
        self.in_parts = parts.is_some();
        parts.map(checkpoint::stored_parts)
    }

    /// Stores a checkpoint if one is due.
    async fn store_due_checkpoint(&mut self) -> io::Result<()> {
        let retained = self.bytes_since_retained >= self.policy.bytes;
        let restart_bytes = self.policy.restart_bytes(self.checkpoint_bytes);
        if retained || self.bytes_since_checkpoint >= restart_bytes {
            self.store_checkpoint(retained).await?;
        }
        Ok(())
    }

    /// Stores a checkpoint before the process stops, unless the next start has little to reapply.
    pub(crate) async fn store_last_checkpoint(&mut self) -> io::Result<()> {
        if self.bytes_since_checkpoint >= LAST_CHECKPOINT_BYTES_MIN {
            self.store_checkpoint(false).await?;
        }
        Ok(())
    }

    async fn store_checkpoint(&mut self, retained: bool) -> io::Result<()> {
        let Some(index) = self.applied.as_ref().map(|applied| applied.index()) else {
            return Ok(());
        };
        self.bytes_since_checkpoint = 0;
        let purge_behind = self.policy.purge_behind;
        let shared = self.progress.clone();
        let checkpoints = &shared.checkpoints;
        let _writing = checkpoints.writing.lock().await;
        let keep = if retained {
            self.bytes_since_retained = 0;
            checkpoints.add(index, purge_behind)
        } else {
            checkpoints.add_for_restart(index)
        };
        let Some(keep) = keep else {
            return Ok(());
        };
        let parts = self.take_parts();
        let checkpoint = match &parts {
            Some(_) => self.checkpoint(None),
            None => self.whole_checkpoint(),
        };
        let checkpoint = checkpoint.expect("at least one entry has been applied");
        let keys = parts.unwrap_or_default();
        let values = keys.iter().filter_map(|(_, value)| value.as_ref());
        let bytes = checkpoint.bytes.len() + values.map(Bytes::len).sum::<usize>();
        self.checkpoint_bytes = bytes as u64;
        let progress = self.progress.clone();
        let done = Box::new(move |written: io::Result<()>| {
            if written.is_ok() {
                progress.checkpoints.mark_stored(index);
            }
        });
        let write = Write::Checkpoint {
            checkpoint,
            keep,
            keys,
        };
        blocking::submit(&self.log, write, Some(done)).await?;
        let boundary = self.progress.checkpoints.boundary();
        assert!(
            boundary <= Some(index),
            "{}: the purge boundary is beyond the applied index",
            self.group
        );
        if retained && let (Some(_), Some(index)) = (purge_behind, boundary) {
            let due = PurgeDue {
                group: self.group,
                index,
            };
            if self.purge_due.try_send(due).is_err() {
                debug!(group = %self.group, "purge queue is full, retrying at the next checkpoint");
            }
        }
        Ok(())
    }
}

/// Returns the checkpoint at the purge boundary, or the newest state if there is no boundary yet.
/// The checkpoint is read when the builder is created, between two applies, because the boundary
/// may later move and delete it. openraft uses only its last index, never its bytes, which may lack
/// a state that is stored in parts.
pub(crate) struct SnapshotBuilder {
    checkpoint: Option<io::Result<Checkpoint>>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<GroupSnapshot> {
        let checkpoint = self.checkpoint.take().unwrap_or_else(|| {
            Err(io::Error::other(
                "a group that has applied nothing has no snapshot",
            ))
        })?;
        snapshot_of(checkpoint).map_err(io::Error::other)
    }
}

async fn read_checkpoint(log: &SharedLog, index: u64) -> io::Result<Option<Checkpoint>> {
    let log = log.clone();
    let read = blocking::run(log.never_blocks(), move || log.checkpoint(index));
    read.await?.map_err(io::Error::other)
}

/// An instance borrows the driver, which outlives it when the replica is parked.
impl RaftStateMachine<Types> for OwnedMutexGuard<Driver> {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<EntryId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut replies = Vec::new();
        let mut raft_entry = false;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let id = entry.log_id();
            let next = self.applied.map_or(0, |applied| applied.index() + 1);
            assert_eq!(
                id.index(),
                next,
                "{}: an entry is applied out of order",
                self.group
            );
            if let Some(membership) = entry.get_membership() {
                self.membership = StoredMembership::new(Some(id), membership);
            }
            let command = entry.command();
            raft_entry |= command.is_none();
            let applied = self.machine.apply(entry.applied(), command);
            let reply = applied.map_err(|reason| self.unknown_command(id.index(), &reason))?;
            self.applied = Some(id);
            let bytes = ENTRY_BYTES_MIN.max(entry.weight() as u64);
            self.bytes_since_retained += bytes;
            self.bytes_since_checkpoint += bytes;
            if let Some(responder) = responder {
                replies.push((responder, reply));
            }
            // The Raft core may run in the same task, and must keep responding to its peers.
            crate::openraft::runtime::budget::consume().await;
        }
        let mut keys = self.machine.take_keys();
        if !keys.is_empty() {
            // Persist the commit index too, so that every stored key comes from an entry that is
            // known to be committed.
            keys.extend(
                self.applied
                    .map(|applied| commit_index::pair(applied.index())),
            );
            blocking::submit(&self.log, Write::Keys(keys), None).await?;
        }
        self.publish();
        if raft_entry {
            self.progress.raft_entry.notify_one();
        }
        // Reply last, so that a proposer that gets its reply finds its command applied.
        for (responder, reply) in replies {
            responder.send(reply);
        }
        self.store_due_checkpoint().await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let checkpoint = match self.progress.checkpoints.boundary() {
            None => self.whole_checkpoint().map(Ok),
            Some(index) => match read_checkpoint(&self.log, index).await {
                Ok(Some(stored)) => Some(Ok(stored)),
                // Without that checkpoint, use the current state, unless the log holds records.
                Ok(None) if self.policy.purge_behind.is_some() => self.whole_checkpoint().map(Ok),
                Ok(None) => Some(Err(io::Error::other(
                    "the checkpoint at the purge boundary is missing",
                ))),
                Err(error) => Some(Err(error)),
            },
        };
        SnapshotBuilder { checkpoint }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        snapshot: Bytes,
    ) -> io::Result<()> {
        let Some(last) = meta.last_log_id else {
            return Err(io::Error::other("the snapshot has no last log id"));
        };
        assert!(
            self.applied < Some(last),
            "{}: the snapshot is not newer than the applied state",
            self.group
        );
        let record = checkpoint::decode(&snapshot).map_err(io::Error::other)?;
        let state = record
            .state
            .ok_or_else(|| io::Error::other("the snapshot contains no state"))?;
        let index = last.index();
        let restored = self.machine.restore(index, state);
        restored.map_err(io::Error::other)?;
        self.membership = record.membership;
        self.applied = Some(last);
        self.publish();
        let parts = self.take_parts();
        let bytes = match &parts {
            Some(_) => checkpoint::encode(&self.membership, None),
            None => snapshot,
        };
        let (done, synced) = oneshot::channel();
        let write = Write::Checkpoint {
            checkpoint: Checkpoint {
                index,
                term: last.committed_leader_id().term,
                bytes,
            },
            keep: Vec::new(),
            keys: parts.unwrap_or_default(),
        };
        let done = Box::new(move |result| drop(done.send(result)));
        let writing = self.progress.checkpoints.writing.lock().await;
        blocking::submit(&self.log, write, Some(done)).await?;
        synced.await.map_err(io::Error::other)??;
        self.progress.checkpoints.reset(index);
        drop(writing);
        self.bytes_since_retained = 0;
        self.bytes_since_checkpoint = 0;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<GroupSnapshot>> {
        if self.progress.is_waking.load(Ordering::Acquire) {
            // A starting instance keeps only the id, so waking reads nothing from the disk.
            return Ok(self.log.state().purged.map(|(index, term)| GroupSnapshot {
                meta: SnapshotMetaOf::<Types> {
                    last_log_id: Some(entry_id(term, index)),
                    last_membership: StoredMembership::default(),
                },
                snapshot: Bytes::new(),
            }));
        }
        let Some(index) = self.progress.checkpoints.boundary() else {
            return Ok(None);
        };
        let checkpoint = if self.in_parts {
            self.whole_checkpoint()
        } else {
            read_checkpoint(&self.log, index).await?
        };
        let snapshot = checkpoint.map(snapshot_of).transpose();
        snapshot.map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_checkpoints_are_more_frequent_with_many_groups() {
        let open_groups = Arc::new(());
        let policy = CheckpointPolicy {
            bytes: 16 << 20,
            purge_behind: None,
            open_groups: open_groups.clone(),
        };
        assert_eq!(policy.restart_bytes(100), 1 << 20);
        let others = vec![open_groups; 10_000];
        assert_eq!(policy.restart_bytes(100), RESTART_BYTES_MIN);
        let large = policy.restart_bytes(1 << 20);
        assert_eq!(large, RESTART_BYTES_RATIO << 20, "not for each entry");
        drop(others);
        assert_eq!(policy.restart_bytes(100), 1 << 20);
    }
}
