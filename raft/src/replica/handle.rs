//! [`Replica`]: status and log of one replica, whatever its state machine.

use std::any::TypeId;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_storage::{Block, Entry, GroupId, SharedLog, StorageError, Unpoisoned};
use tokio::sync::watch;

use crate::blocking;
use crate::limits::APPLY_READ_BYTES_MAX;
use crate::machine::rebuild;
use crate::machine::state_machine::{Erased, StateMachine};
use crate::replica::inner::ReplicaInner;
use crate::replication::messages::TermCheck;
use crate::types::{Leadership, ProposeError, ReplicaId};

/// This replica's view of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// The leader, as known to this replica.
    pub leadership: Option<Leadership>,
    /// Whether this replica leads and has applied an entry of its own term. Only then may it serve
    /// reads and writes.
    pub ready: bool,
    /// Index of the last entry in the log, applied or not.
    pub last_index: Option<u64>,
    /// Index of the last applied entry.
    pub applied: Option<u64>,
    /// Voters of the effective membership; during a change of voters, both the old and the new
    /// voters.
    pub voters: Vec<ReplicaId>,
    /// The new voters during a change that is not finished.
    pub next_voters: Option<Vec<ReplicaId>>,
    /// Whether this replica has applied the effective membership. If so, no later leader can revert
    /// to an earlier membership.
    pub members_committed: bool,
    /// Learners of the effective membership.
    pub learners: Vec<ReplicaId>,
    /// Last index known to be stored by each replica. Set only on the leader.
    pub matched: Vec<(ReplicaId, Option<u64>)>,
    /// The leader, and the replicas that could take part in a commit within about a second if their
    /// brokers are up. Set only on the leader.
    pub caught_up: Vec<ReplicaId>,
}

/// A handle to a replica, cheap to clone. [`crate::Group`] can also propose.
#[derive(Clone)]
pub struct Replica {
    pub(crate) inner: Arc<ReplicaInner>,
}

impl Replica {
    /// Id of the group.
    pub fn id(&self) -> GroupId {
        self.inner.id
    }

    /// Id of this replica in the group.
    pub fn replica(&self) -> ReplicaId {
        self.inner.replica
    }

    /// Returns the current status without waiting.
    pub fn status(&self) -> GroupStatus {
        let mut members_index = None;
        let mut status = self.inner.raft.instance.metrics(|metrics| {
            let membership = metrics.membership_config.membership();
            let matched = metrics.replication.iter().flatten();
            let next_voters = match membership.get_joint_config().as_slice() {
                [_, .., next] => Some(next.iter().copied().collect()),
                _ => None,
            };
            let applied = self.inner.progress.applied();
            let members_at = metrics.membership_config.log_id().as_ref();
            members_index = members_at.map(|id| id.index());
            GroupStatus {
                leadership: self.inner.leadership.published(),
                ready: self.inner.leadership.ready_term().is_some(),
                last_index: metrics.last_log_index,
                applied,
                voters: membership.voter_ids().collect(),
                next_voters,
                members_committed: members_index <= applied,
                learners: membership.non_write_voter_ids().collect(),
                matched: matched
                    .map(|(replica, id)| (*replica, id.as_ref().map(|id| id.index())))
                    .collect(),
                caught_up: Vec::new(),
            }
        });
        for &(replica, last) in &status.matched {
            // A learner's rate is unproven until it has copied the entries from before it was added.
            let last = last.filter(|_| last >= members_index || status.voters.contains(&replica));
            if replica == self.replica() || last.is_some_and(|it| self.inner.is_recent_end(it + 1))
            {
                status.caught_up.push(replica);
            }
        }
        status
    }

    /// Whether this replica is the only voter on its broker. A voter on a lost disk counts towards
    /// the quorum size until it is replaced. Like the next two methods, this is cheap enough to
    /// call for all groups.
    pub fn is_full_voter(&self) -> bool {
        self.inner.is_sole_voter_here.load(Ordering::Relaxed)
    }

    /// Same as [`GroupStatus::voters`].
    pub fn voters(&self) -> Vec<ReplicaId> {
        self.inner
            .raft
            .instance
            .metrics(|metrics| metrics.membership_config.membership().voter_ids().collect())
    }

    /// Whether the replica has closed its Raft instance until it is needed again.
    pub fn is_parked(&self) -> bool {
        self.inner.raft.instance.is_parked()
    }

    /// Returns whether a majority confirms that this replica still leads. It has then applied every
    /// command that was acknowledged before the call. Unlike a read barrier, this does not wait for
    /// commands in progress, and does not keep any replica from being parked.
    pub async fn is_still_leader(&self, timeout: Duration) -> bool {
        let Some(term) = self.ready_term() else {
            return false;
        };
        let check = self.inner.check_term(term, timeout).await;
        if check == TermCheck::Superseded {
            // openraft steps down if it has been replaced.
            let inner = self.inner.clone();
            tokio::spawn(async move { inner.reconfirm_quorum().await });
        }
        check == TermCheck::Confirmed
    }

    /// Records that a client waits for followers to catch up. A parked leader is then woken ahead
    /// of other parked replicas.
    pub fn prioritize(&self) {
        self.inner.prioritize();
    }

    /// Waits until a background job may propose a command. Background jobs can affect all replicas
    /// at once, so they wake parked replicas at a limited rate.
    pub async fn background_turn(&self) {
        self.inner.raft.instance.background_turn().await;
    }

    /// Same as [`GroupStatus::applied`].
    pub fn applied(&self) -> Option<u64> {
        self.inner.progress.applied()
    }

    /// Entries in the log that are not applied yet.
    pub fn pending_entries(&self) -> u64 {
        let last_index = self.inner.raft.instance.metrics(|it| it.last_log_index);
        let end = |last: Option<u64>| last.map_or(0, |index| index + 1);
        // The two indexes are not read atomically, so the applied index can be ahead.
        end(last_index).saturating_sub(end(self.inner.progress.applied()))
    }

    /// Returns the term in which this replica leads, or `None` unless it may serve requests. Cheap
    /// enough to call for every request.
    pub fn ready_term(&self) -> Option<u64> {
        self.inner.leadership.ready_term()
    }

    /// Watches the leadership of the group.
    pub fn watch_leadership(&self) -> watch::Receiver<Option<Leadership>> {
        self.inner.leadership.watch()
    }

    /// Returns when a quorum has confirmed that this replica still leads, and everything that was
    /// committed before the call is applied.
    pub async fn read_barrier(&self, timeout: Duration) -> Result<(), ProposeError> {
        let timeout = self.inner.transport.extended(timeout);
        let confirmed = tokio::time::timeout(timeout, self.inner.confirm_quorum()).await;
        confirmed.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Whether `replica` confirms now that it has this leader's log up to `index`. Unlike
    /// [`GroupStatus::matched`], this excludes a follower that has lost acknowledged entries.
    pub async fn is_stored_on(&self, replica: ReplicaId, index: u64, timeout: Duration) -> bool {
        replica == self.inner.replica || self.inner.check_log(replica, index, timeout).await
    }

    /// Returns the live followers that fell behind this leader's purge and have not caught up yet.
    pub fn overtaken_followers(&self) -> Vec<ReplicaId> {
        self.inner.overtaken.lock().unpoisoned().clone()
    }

    /// The log in the store. Read entries on disk with [`Replica::read_blocking`], which triggers
    /// the repair of corrupt entries.
    pub fn log(&self) -> &SharedLog {
        &self.inner.log
    }

    /// Reads entries of `from..to` from memory; see `Log::read_tail`. Only applied entries may be
    /// served.
    pub fn read_tail(&self, from: u64, to: u64, bytes_max: usize) -> Option<Vec<Entry>> {
        self.inner.log.read_tail(from, to, bytes_max)
    }

    /// Reads entries of `from..to` from memory or disk; see `Log::read_aligned`. Blocks. Fails
    /// while a corrupt entry of the group is being repaired.
    pub fn read_blocking(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        self.read_log(|log| log.read_aligned(from, to, bytes_max))
    }

    /// Like [`Replica::read_blocking`]; see `Log::read_block`.
    pub fn read_block(&self, from: u64, to: u64, bytes_max: usize) -> Result<Block, StorageError> {
        self.read_log(|log| log.read_block(from, to, bytes_max))
    }

    /// Payload bytes from `index` on; see `Log::bytes_from`. Blocks.
    pub fn bytes_from_blocking(&self, index: u64) -> Result<u64, StorageError> {
        self.read_log(|log| log.bytes_from(index))
    }

    /// Reads the log unless a corrupt entry is being repaired. Newly found corruption starts a
    /// repair.
    fn read_log<T>(
        &self,
        read: impl FnOnce(&SharedLog) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let inner = &self.inner;
        if let Some(refusal) = inner.repairs.refusal(inner.id) {
            return Err(refusal);
        }
        let read = read(&inner.log);
        if let Err(error) = &read {
            inner.repairs.start(error);
        }
        read
    }

    /// Starts to purge this replica's log up to the newest checkpoint before the entry at `index`.
    /// Returns whether there is anything to purge. Entries before `index` must not be needed any
    /// more.
    pub async fn purge_before(&self, index: u64) -> bool {
        let inner = &self.inner;
        let moved = inner.progress.checkpoints.advance_boundary(index);
        // openraft ignores the request while it builds the snapshot for an earlier boundary.
        let is_pending = |boundary| boundary < index && inner.log.state().first_index() <= boundary;
        let pending = self.purge_boundary().filter(|it| is_pending(*it));
        if let Some(boundary) = pending {
            inner.raft.resume_purge(boundary).await;
        }
        (moved || pending.is_some()) && inner.raft.purge().await
    }

    /// Whether this replica refuses its leader's entries for lack of disk space. Returns `true`
    /// only after the divergence check has shown that the leader has all locally committed entries.
    pub fn refuses_entries(&self) -> bool {
        self.inner.lacks_space.load(Ordering::Relaxed) && self.inner.history.is_compared()
    }

    /// Index of the last entry that is purged or about to be purged.
    pub fn purge_boundary(&self) -> Option<u64> {
        self.inner.progress.checkpoints.boundary()
    }

    /// Stores a checkpoint of the state after the applied entry at `index`, so that
    /// [`Replica::purge_before`] can purge up to that entry. `machine` is an empty state machine of
    /// the group's type. All entries since the checkpoint before are read and applied to it.
    /// Fails with [`io::ErrorKind::NotFound`] if they are purged meanwhile.
    pub async fn rebuild_checkpoint<M: StateMachine>(
        &self,
        index: u64,
        machine: M,
    ) -> io::Result<()> {
        let (inner, group) = (&self.inner, self.id());
        assert!(
            inner.purged_by_owner && inner.machine == TypeId::of::<M>(),
            "{group}: a checkpoint is rebuilt for another kind of group"
        );
        let checkpoints = &inner.progress.checkpoints;
        let base = checkpoints.newest_before(index + 1);
        let is_applied = Some(index) <= inner.progress.applied();
        if !is_applied || base.max(checkpoints.boundary()) >= Some(index) {
            return Ok(());
        }
        let replica = self.clone();
        let rebuilt = blocking::run(inner.log.never_blocks(), move || {
            let read = |from| replica.read_blocking(from, index + 1, APPLY_READ_BYTES_MAX);
            rebuild::replay(replica.log(), base, index, &mut Erased(machine), read)
        });
        let checkpoint = rebuilt.await??;
        if inner.is_closed() {
            return Ok(());
        }
        rebuild::store(&inner.log, checkpoints, checkpoint).await
    }

    /// Sets the brokers whose followers serve reads. They get commit notices without delay.
    pub fn set_serving_followers(&self, brokers: impl Iterator<Item = u32>) {
        self.inner.network.serving_followers.set(brokers);
    }

    /// Makes a leader send its commit index to the followers now, instead of after a delay.
    pub async fn announce_commit(&self) {
        if self.ready_term().is_some() {
            self.inner.raft.resend_commit().await;
        }
    }

    /// Sets the placement of the group, the preferred leader first: the order in which replicas
    /// stand for election. It does not change the voters.
    pub fn set_placement(&self, replicas: Vec<ReplicaId>) {
        self.inner.set_placement(replicas);
    }
}
