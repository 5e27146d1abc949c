//! The brokers to which all leaderships must be announced again. There is at most one entry per
//! broker, so a burst of events cannot overflow the set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

use drave_storage::{GroupId, Unpoisoned};
use tokio::sync::Notify;

use crate::types::ReplicaId;

/// Brokers that may have missed announcements.
#[derive(Default)]
pub(crate) struct Resyncs {
    /// Brokers that need all leaderships, each with its replica id if it has just come up.
    due: Mutex<BTreeMap<u32, Option<ReplicaId>>>,
    /// Brokers that were sent all leaderships, but not yet the commit indexes.
    resynced: Mutex<BTreeSet<u32>>,
    /// Groups and brokers for which a resent commit index is not acknowledged yet.
    unacknowledged: Mutex<BTreeSet<(GroupId, u32)>>,
    wake: Notify,
}

impl Resyncs {
    /// Schedules a resync for a broker that may have missed announcements.
    pub(crate) fn request(&self, broker: u32) {
        self.add(broker, None);
    }

    /// Schedules a resync for a peer that has come up.
    pub(crate) fn peer_up(&self, peer: ReplicaId) {
        self.add(peer.broker, Some(peer));
    }

    fn add(&self, broker: u32, came: Option<ReplicaId>) {
        let mut due = self.due.lock().unpoisoned();
        let before = due.entry(broker).or_default();
        *before = came.or(*before);
        drop(due);
        self.wake.notify_one();
    }

    /// Brokers that still need the commit indexes. The caller removes them from the set.
    pub(crate) fn resynced(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.resynced.lock().unpoisoned()
    }

    /// Groups and brokers for which the commit index must be sent again.
    pub(crate) fn unacknowledged(&self) -> MutexGuard<'_, BTreeSet<(GroupId, u32)>> {
        self.unacknowledged.lock().unpoisoned()
    }

    /// Waits for the next broker that is due. Also returns its replica if it has just come up.
    pub(crate) async fn next(&self) -> (u32, Option<ReplicaId>) {
        loop {
            let next = self.due.lock().unpoisoned().pop_first();
            if let Some(next) = next {
                return next;
            }
            self.wake.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_resync_request_does_not_overwrite_a_pending_peer_up_event() {
        let resyncs = Resyncs::default();
        let peer = ReplicaId {
            broker: 2,
            directory: 5,
        };
        resyncs.peer_up(peer);
        resyncs.request(3);
        resyncs.request(2);
        assert_eq!(resyncs.next().await, (2, Some(peer)));
        assert_eq!(resyncs.next().await, (3, None));
        let nothing = tokio::time::timeout(Duration::from_millis(10), resyncs.next());
        assert!(nothing.await.is_err());
    }
}
