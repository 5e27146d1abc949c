//! The state machine of one coordinator: groups as of their last rebalance, committed offsets, and
//! transactional ids.
//!
//! Pure and deterministic: it has no access to a clock, clients or brokers. The state machine is
//! the only writer of its state. Readers on the leader access the state through a [`StateView`].

use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use drave_base::planted_bugs;
use drave_raft::{Applied, FormatError, Parts, StateMachine};
use drave_storage::Unpoisoned;

use super::assigned::stored::StoredAssignedGroup;
use super::checkpoint::{self, Contents, Restored};
use super::classic::stored::StoredGroup;
use super::command::{
    ChangeMembers, CommitOffsets, CommitOptions, CommitPendingOffsets, DeleteOffsets, DropTopics,
    EndPendingOffsets, ExpireOffsets, ExpireUnsubscribed, GroupCommand, StoreGroup,
    StoreTransaction,
};
use super::offset_snapshot::OffsetSnapshot;
use super::open_transactions::OpenTransactions;
use super::stored_group::GroupState;
use super::tracked_map::TrackedMap;
use super::transactions::Producer;
use super::transactions::stored::StoredTransactions;

/// Estimated memory of a group besides its id, members and offsets.
const GROUP_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct State {
    /// Groups by id: those with members or offsets, and those whose last member has left recently.
    pub groups: TrackedMap<GroupState>,
    pub transactions: StoredTransactions,
    pub open_transactions: OpenTransactions,
    /// Set and cleared by a reader. It has no effect on the replicated state.
    pub snapshot: Option<OffsetSnapshot>,
    /// Estimated memory of `groups`.
    bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The command took effect, or there was nothing to do.
    Done,
    /// The group has completed another rebalance.
    StaleGeneration,
    /// The stored record is newer.
    StaleRecord,
    /// The group has members or open transactions.
    NotEmpty,
    UnknownGroup,
}

/// The state, shared by the machine with readers on this broker.
pub(crate) type StateView = Arc<RwLock<State>>;

#[derive(Default)]
pub(crate) struct CoordinatorMachine {
    state: StateView,
    /// Whether the last checkpoint is in parts, so that the next one needs only the changed parts.
    stores_parts: bool,
}

impl CoordinatorMachine {
    /// Creates a state machine without groups, and a view of its state.
    pub(crate) fn new() -> (CoordinatorMachine, StateView) {
        let machine = CoordinatorMachine::default();
        let view = machine.state.clone();
        (machine, view)
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unpoisoned()
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unpoisoned()
    }
}

impl StateMachine for CoordinatorMachine {
    type Command = GroupCommand;
    type Reply = Outcome;

    fn apply(&mut self, entry: Applied, command: GroupCommand) -> Outcome {
        cfg_select! {
            any(test, feature = "simulation") => self.write().apply_and_check(command, entry),
            _ => self.write().apply(command, entry.stamp),
        }
    }

    fn pass(&mut self, _entry: Applied) {}

    fn checkpoint(&self) -> Bytes {
        self.read().contents().encode()
    }

    fn restore(&mut self, _index: u64, bytes: &[u8]) -> Result<(), FormatError> {
        let restored = checkpoint::decode(bytes)?;
        self.write().restore(restored, false);
        Ok(())
    }

    fn take_parts(&mut self) -> Option<Parts> {
        let is_first = !self.stores_parts;
        self.stores_parts = true;
        let mut state = self.write();
        let changed = [
            state.groups.take_changed(),
            state.transactions.take_changed(),
            state.open_transactions.take_changed(),
        ];
        drop(state);
        if is_first {
            Some(self.read().contents().all_parts())
        } else {
            let changed = changed.each_ref().map(Vec::from_iter);
            Some(self.read().contents().parts(changed))
        }
    }

    fn restore_parts(
        &mut self,
        _index: u64,
        parts: Vec<(Bytes, Bytes)>,
    ) -> Result<(), FormatError> {
        let restored = checkpoint::decode_parts(&parts)?;
        self.stores_parts = true;
        self.write().restore(restored, true);
        Ok(())
    }
}

impl State {
    fn contents(&self) -> Contents<'_> {
        Contents {
            groups: &self.groups,
            transactions: self.transactions.records(),
            open_transactions: &self.open_transactions,
        }
    }

    fn restore(&mut self, restored: Restored, in_parts: bool) {
        self.groups.restore(restored.groups, in_parts);
        self.transactions.restore(restored.transactions, in_parts);
        (self.open_transactions).restore(restored.open_transactions, in_parts);
        self.snapshot = None;
        self.bytes = self.count_bytes();
        #[cfg(any(test, feature = "simulation"))]
        self.check_invariants();
    }

    /// The group, producer and revision of each transaction that has pending offsets.
    pub(crate) fn transactions_with_offsets(&self) -> Vec<(String, Producer, u64)> {
        let open = self.open_transactions.list();
        let pending = open.filter(|(group, producer, _)| {
            (self.groups.get(group)).is_some_and(|it| it.pending.has_producer(producer.id))
        });
        pending.collect()
    }

    /// Estimated memory of the groups, in bytes. Transactional ids have their own budget.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a commit fits in `bytes_max`. A commit always fits if it needs no more memory than
    /// the offsets that it replaces.
    pub(crate) fn has_capacity(&self, commit: &CommitOffsets, bytes_max: usize) -> bool {
        let known = self.groups.get(&commit.group);
        self.bytes() < bytes_max
            || known.is_some_and(|group| group.offsets.fits_in_place(&commit.topics))
    }

    /// Like [`State::has_capacity`], but for pending offsets. They coexist with the offsets that
    /// they will replace, so partitions with committed offsets may use twice the budget.
    pub(crate) fn can_store_pending(&self, commit: &CommitOffsets, bytes_max: usize) -> bool {
        self.bytes < bytes_max * 2 && self.has_capacity(commit, bytes_max)
    }

    pub(crate) fn count_bytes(&self) -> usize {
        let bytes = |(id, group): (&String, &GroupState)| GROUP_BYTES + id.len() + group.bytes();
        self.groups.iter().map(bytes).sum()
    }

    /// Changes one group, and removes it if `change` returns true. Returns `false` if the group
    /// does not exist.
    fn shrink(&mut self, id: &str, change: impl FnOnce(&mut GroupState) -> bool) -> bool {
        let Some(group) = self.groups.get_mut(id) else {
            return false;
        };
        let before = group.bytes();
        if change(group) {
            self.groups.remove(id);
            self.resize(0, GROUP_BYTES + id.len() + before);
        } else {
            let after = group.bytes();
            self.resize(after, before);
        }
        true
    }

    fn resize(&mut self, added: usize, removed: usize) {
        assert!(
            self.bytes + added >= removed,
            "a coordinator's byte count underflowed"
        );
        self.bytes = self.bytes + added - removed;
    }

    fn get_or_create(&mut self, id: String) -> &mut GroupState {
        if !self.groups.contains_key(&id) {
            self.bytes += GROUP_BYTES + id.len();
        }
        self.groups.get_or_default(id)
    }

    pub(crate) fn apply(&mut self, command: GroupCommand, stamp: i64) -> Outcome {
        self.snapshot.take_if(|it| it.expires_at_ms < stamp);
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.observe(&self.groups, &command);
        }
        match command {
            GroupCommand::CommitOffsets(commit) => {
                self.commit(commit, CommitOptions::default(), stamp)
            }
            GroupCommand::CommitWithOptions(commit, options) => self.commit(commit, options, stamp),
            GroupCommand::StoreGroup(store) => self.store(store, false, stamp),
            GroupCommand::ReplaceGroup(store) => self.store(store, true, stamp),
            GroupCommand::DeleteGroup(delete) => self.delete(&delete.group),
            GroupCommand::DeleteOffsets(delete) => self.delete_offsets(&delete),
            GroupCommand::ExpireOffsets(expire) => self.expire(&expire, stamp),
            GroupCommand::ExpireUnsubscribed(expire) => self.expire_unsubscribed(&expire, stamp),
            GroupCommand::DropTopics(drop) => self.drop_topics(&drop),
            GroupCommand::CommitPendingOffsets(commit)
                if planted_bugs::SHOW_PENDING_OFFSETS.is_planted() =>
            {
                self.commit(commit.commit, CommitOptions::default(), stamp)
            }
            GroupCommand::CommitPendingOffsets(commit) => {
                self.open_transactions.begin(&commit);
                self.commit_pending(commit)
            }
            GroupCommand::EndPendingOffsets(end) if !self.open_transactions.end(&end) => {
                Outcome::StaleRecord
            }
            GroupCommand::EndPendingOffsets(end) => self.end_pending(&end, stamp),
            GroupCommand::StoreTransaction(StoreTransaction {
                transactional_id,
                record,
            }) => {
                if self.transactions.store(transactional_id, record) {
                    Outcome::Done
                } else {
                    Outcome::StaleRecord
                }
            }
            GroupCommand::ChangeMembers(change) => self.change_members(change, stamp),
        }
    }

    fn commit(&mut self, commit: CommitOffsets, options: CommitOptions, stamp: i64) -> Outcome {
        let group = self.get_or_create(commit.group);
        if commit.generation >= 0 && commit.generation < group.generation() {
            return Outcome::StaleGeneration;
        }
        let (added, replaced) = group.commit(commit.topics, options, stamp);
        self.resize(added, replaced);
        Outcome::Done
    }

    fn commit_pending(&mut self, pending: CommitPendingOffsets) -> Outcome {
        let commit = pending.commit;
        let group = self.get_or_create(commit.group);
        if commit.generation >= 0 && commit.generation < group.generation() {
            return Outcome::StaleGeneration;
        }
        let before = group.pending.bytes();
        (group.pending).commit(pending.producer_id, pending.producer_epoch, commit.topics);
        let after = group.pending.bytes();
        self.resize(after, before);
        Outcome::Done
    }

    fn end_pending(&mut self, end: &EndPendingOffsets, stamp: i64) -> Outcome {
        // The transaction may have ended already, because markers are retried until acknowledged.
        if let Some(group) = self.groups.get_mut(&end.group) {
            let (added, removed) = group.end_transaction(end, stamp);
            self.resize(added, removed);
        }
        Outcome::Done
    }

    fn store(&mut self, store: StoreGroup, replaces: bool, stamp: i64) -> Outcome {
        let group = self.get_or_create(store.group);
        if replaces && store.record.revision <= group.members_revision() {
            return Outcome::StaleRecord;
        }
        if !replaces && !group.consumer.members.is_empty() {
            return Outcome::NotEmpty;
        }
        let before = group.members_bytes();
        if !group.classic.store(store.record, stamp) {
            return Outcome::StaleRecord;
        }
        // A group has one protocol at a time.
        group.consumer = StoredAssignedGroup::default();
        let after = group.members_bytes();
        self.resize(after, before);
        Outcome::Done
    }

    fn change_members(&mut self, change: ChangeMembers, stamp: i64) -> Outcome {
        let group = self.get_or_create(change.group);
        // Only a complete member list can replace classic members.
        if !group.classic.is_empty() && !change.changes.is_whole {
            return Outcome::NotEmpty;
        }
        let before = group.members_bytes();
        if !group.consumer.apply(change.changes, stamp) {
            return Outcome::StaleRecord;
        }
        group.classic = StoredGroup::default();
        let after = group.members_bytes();
        self.resize(after, before);
        Outcome::Done
    }

    fn delete(&mut self, id: &str) -> Outcome {
        match self.groups.get(id) {
            None => Outcome::UnknownGroup,
            Some(group) if !group.is_idle() => Outcome::NotEmpty,
            Some(_) => {
                self.shrink(id, |_| true);
                Outcome::Done
            }
        }
    }

    fn delete_offsets(&mut self, delete: &DeleteOffsets) -> Outcome {
        let exists = self.shrink(&delete.group, |group| {
            group.delete_offsets(&delete.topics);
            false
        });
        if exists {
            Outcome::Done
        } else {
            Outcome::UnknownGroup
        }
    }

    fn expire(&mut self, expire: &ExpireOffsets, now: i64) -> Outcome {
        let retention_ms = expire.retention_ms;
        for id in &expire.groups {
            self.shrink(id, |group| {
                if !group.is_idle() {
                    return false;
                }
                group.expire_offsets(now, retention_ms);
                group.is_expired(now, retention_ms)
            });
        }
        Outcome::Done
    }

    fn expire_unsubscribed(&mut self, expire: &ExpireUnsubscribed, now: i64) -> Outcome {
        for unsubscribed in &expire.groups {
            self.shrink(&unsubscribed.group, |group| {
                // Members that have changed since the leader's check may subscribe to the topics.
                if group.members_revision() == unsubscribed.revision {
                    group.expire_topics(&unsubscribed.topics, now, expire.retention_ms);
                }
                false
            });
        }
        Outcome::Done
    }

    fn drop_topics(&mut self, drop: &DropTopics) -> Outcome {
        let has_any = |group: &GroupState| {
            let mut topics = drop.topics.iter();
            topics.any(|topic| group.has_offsets_of(topic))
        };
        let affected = self.groups.iter();
        let affected = affected.filter(|(_, group)| has_any(group) || group.is_unused());
        let affected: Vec<String> = affected.map(|(id, _)| id.clone()).collect();
        for id in &affected {
            self.shrink(id, |group| {
                group.drop_topics(&drop.topics);
                group.is_unused()
            });
        }
        Outcome::Done
    }
}
