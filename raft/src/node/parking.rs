//! [`Parking`]: the state that a node's replicas share with the task that parks them
//! (`crate::node::parker`).

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use drave_storage::{GroupId, Unpoisoned};

use crate::limits::INSTANCE_BYTES_MIN;

/// When the replicas of groups with records are parked. Other groups never are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParkingPolicy {
    /// A replica that was not used for this long is parked.
    pub idle: Duration,
    /// While the running replicas take more memory, the least recently used are parked earlier.
    /// Replicas in use are never parked, so they can exceed it.
    pub budget_bytes: usize,
}

impl Default for ParkingPolicy {
    fn default() -> ParkingPolicy {
        ParkingPolicy {
            idle: Duration::from_secs(30),
            budget_bytes: 256 << 20,
        }
    }
}

#[derive(Default)]
struct State {
    policy: ParkingPolicy,
    /// Estimated memory of the running instances.
    bytes: usize,
    /// Groups that have started an instance since the parker's last round.
    started: Vec<GroupId>,
    /// Parked leaders that have to contact a follower.
    wanted: BTreeSet<GroupId>,
}

/// The parking state of a node.
#[derive(Default)]
pub(crate) struct Parking(Mutex<State>);

impl Parking {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unpoisoned()
    }

    pub(crate) fn policy(&self) -> ParkingPolicy {
        self.lock().policy
    }

    pub(crate) fn set_policy(&self, policy: ParkingPolicy) {
        self.lock().policy = policy;
    }

    /// Estimated memory of the running instances.
    pub(crate) fn bytes(&self) -> usize {
        self.lock().bytes
    }

    pub(crate) fn is_over_budget(&self) -> bool {
        let state = self.lock();
        state.bytes >= state.policy.budget_bytes
    }

    /// Notes that a replica has started an instance.
    pub(crate) fn started(&self, group: GroupId) {
        let mut state = self.lock();
        state.bytes += INSTANCE_BYTES_MIN;
        state.started.push(group);
    }

    /// Takes the groups that have started an instance since the last call.
    pub(crate) fn take_started(&self) -> Vec<GroupId> {
        std::mem::take(&mut self.lock().started)
    }

    /// Sets the memory of all instances but those that [`Parking::take_started`] has yet to return.
    pub(crate) fn set_bytes(&self, bytes: usize) {
        let mut state = self.lock();
        state.bytes = bytes + state.started.len() * INSTANCE_BYTES_MIN;
    }

    /// Has the parker wake a replica that no client waits for.
    pub(crate) fn wake_later(&self, group: GroupId) {
        self.lock().wanted.insert(group);
    }

    /// Takes the next group of [`Parking::wake_later`].
    pub(crate) fn take_wanted(&self) -> Option<GroupId> {
        self.lock().wanted.pop_first()
    }
}
