//! Tracks which brokers reject produce requests for lack of disk space, and which voters may take
//! over their leaderships.
//!
//! A follower writes as much as a leader, so a leadership transfer frees no space. It helps only
//! because the leader alone decides whether to accept produce requests, and only if a majority can
//! still store the records.

use std::collections::BTreeMap;
use std::sync::Mutex;

use drave_storage::Unpoisoned;
use tokio::sync::Notify;

use crate::types::ReplicaId;

/// Whether a broker has disk space for producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    /// The broker accepts producers.
    Available,
    /// The broker accepts produce requests, but rejected them recently. It keeps its leaderships,
    /// but receives no new ones.
    Recovering,
    /// The broker refuses producers.
    Full,
}

/// The last reported disk state of each broker.
#[derive(Default)]
pub(crate) struct DiskStates {
    states: Mutex<BTreeMap<u32, DiskState>>,
    /// Notified whenever this node is reported full.
    pub(crate) full_here: Notify,
}

impl DiskStates {
    pub(crate) fn set(&self, here: u32, states: BTreeMap<u32, DiskState>) {
        let is_full = states.get(&here) == Some(&DiskState::Full);
        *self.states.lock().unpoisoned() = states;
        if is_full {
            self.full_here.notify_waiters();
        }
    }

    pub(crate) fn of(&self, broker: u32) -> Option<DiskState> {
        self.states.lock().unpoisoned().get(&broker).copied()
    }

    /// Whether a broker is known to refuse producers, or to have done so recently.
    pub(crate) fn lacks_space(&self, broker: u32) -> bool {
        self.of(broker).is_some_and(|it| it != DiskState::Available)
    }

    /// Returns the voters that may succeed a leader with a full disk, if a majority has disk space.
    /// A broker with no reported state may have a full disk too.
    pub(crate) fn successors(&self, voters: &[ReplicaId]) -> Vec<ReplicaId> {
        let mut with_space = voters.to_vec();
        with_space.retain(|voter| self.of(voter.broker) == Some(DiskState::Available));
        if with_space.len() <= voters.len() / 2 {
            with_space.clear();
        }
        with_space
    }
}

#[cfg(test)]
mod tests {
    use super::DiskState::*;
    use super::*;

    fn successors(states: &[DiskState]) -> Vec<u32> {
        let disks = DiskStates::default();
        disks.set(1, (1..).zip(states.iter().copied()).collect());
        let directory = 1;
        let voters = [1, 2, 3].map(|broker| ReplicaId { broker, directory });
        let successors = disks.successors(&voters).into_iter();
        successors.map(|it| it.broker).collect()
    }

    #[test]
    fn a_leader_with_a_full_disk_has_successors_only_if_a_majority_has_space() {
        assert_eq!(successors(&[Full, Available, Available]), [2, 3]);
        assert!(successors(&[Full, Full, Full]).is_empty());
        assert!(successors(&[Full, Full, Available]).is_empty());
        assert!(successors(&[Full, Recovering, Available]).is_empty());
        assert!(successors(&[Full, Available]).is_empty(), "no state");
    }
}
