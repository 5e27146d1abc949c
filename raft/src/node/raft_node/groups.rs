//! Opens, finds and closes the replicas of a node.

use std::any::TypeId;
use std::time::Duration;

use drave_storage::{GroupId, StorageError, Unpoisoned};

use super::RaftNode;
use crate::blocking;
use crate::log::activity::Selection;
use crate::log::owner::{self, StoredLog};
use crate::machine::side_data::SideData;
use crate::machine::state_machine::{Erased, StateMachine};
use crate::node::errors::OpenError;
use crate::node::lifecycle::{self, DataAfterClose, GroupSpec, OpenWith};
use crate::node::parking::ParkingPolicy;
use crate::replica::group::Group;
use crate::replica::handle::Replica;
use crate::types::ReplicaId;

impl RaftNode {
    /// Returns which replica owns this node's log of the group. An unreadable log counts as the
    /// given replica's, so that opening it reports the error.
    pub async fn stored_log(&self, group: GroupId, replica: ReplicaId) -> StoredLog {
        let store = self.inner.store.clone();
        let found = blocking::run(store.never_blocks(), move || {
            let log = store.log(group)?;
            owner::find(&log, replica)
        });
        match found.await {
            Ok(Ok(found)) => found,
            Ok(Err(_)) | Err(_) => StoredLog::Own,
        }
    }

    /// Opens and starts a replica, or returns the replica if it is already open.
    pub async fn open_group<M: StateMachine>(
        &self,
        spec: GroupSpec,
        machine: M,
    ) -> Result<Group<M>, OpenError> {
        let machine_type = TypeId::of::<M>();
        let machine = Box::new(Erased(machine));
        let with = OpenWith::Any;
        let opened = lifecycle::open_group(&self.inner, spec, with, machine_type, machine);
        let opened = opened
            .await?
            .expect("`OpenWith::Any` always opens the group");
        Ok(Group::of(opened))
    }

    /// Like [`RaftNode::open_group`], but returns `None` unless the replica owns the local log.
    pub async fn open_own_group<M: StateMachine>(
        &self,
        spec: GroupSpec,
        machine: M,
    ) -> Result<Option<Group<M>>, OpenError> {
        let machine_type = TypeId::of::<M>();
        let machine = Box::new(Erased(machine));
        let with = OpenWith::Own;
        let opened = lifecycle::open_group(&self.inner, spec, with, machine_type, machine);
        Ok(opened.await?.map(Group::of))
    }

    /// Takes the groups for which a peer's request was dropped because they were not open.
    pub fn take_requested_groups(&self) -> Vec<GroupId> {
        Vec::from_iter(std::mem::take(
            &mut *self.inner.requested.lock().unpoisoned(),
        ))
    }

    /// Stops a replica, if it is open, and keeps or deletes its data according to `data`.
    pub async fn close_group(&self, group: GroupId, data: DataAfterClose) {
        lifecycle::close_group(&self.inner, group, data).await;
    }

    /// Returns the replica of a group, if it is open here.
    pub fn group(&self, group: GroupId) -> Option<Replica> {
        self.inner.group(group).map(|inner| Replica { inner })
    }

    /// Like [`RaftNode::group`], but for a group whose state machine is an `M`. Panics if the state
    /// machine has another type.
    pub fn group_of<M: StateMachine>(&self, group: GroupId) -> Option<Group<M>> {
        self.group(group).map(Group::of)
    }

    /// Starts to repair the entry in a [`StorageError::Corrupt`] from another replica. Does nothing
    /// for other errors, for a closed group, or while the group's previous repair runs.
    pub fn repair(&self, corrupt: &StorageError) {
        self.inner.repairs.start(corrupt);
    }

    /// Groups whose log or commit index has advanced on this node in the last few seconds.
    pub fn active_groups(&self) -> Selection {
        self.inner.activity.groups()
    }

    /// The interval at which a periodic task should also check the groups that are not active.
    pub fn sweep_interval(&self) -> Duration {
        self.inner.sweep_interval()
    }

    /// Sets when idle replicas are parked. Call this before opening any group.
    pub fn set_parking(&self, policy: ParkingPolicy) {
        self.inner.parking.set_policy(policy);
    }

    /// Estimated memory of the Raft instances that can be parked.
    pub fn running_replica_bytes(&self) -> usize {
        self.inner.parking.bytes()
    }

    /// Sets the provider of the groups' side data. Call this before opening any group.
    pub fn set_side_data(&self, side_data: impl SideData) {
        let set = self.inner.side_data.set(Box::new(side_data));
        assert!(set.is_ok(), "the side data of a node is set twice");
    }
}
