//! Tracks the leader of every group in the cluster, from the announcements that nodes exchange.
//!
//! A leadership is announced once its leader may serve requests. The highest term wins. A
//! leadership belongs to one process and is valid only while that process is alive. No ordered
//! cleanup is therefore needed when a broker fails or restarts.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use drave_storage::{GroupId, Unpoisoned};
use tokio::sync::{Notify, broadcast, watch};

use crate::limits::GROUPS_WON_QUEUED_MAX;
use crate::transport::handshake::Identity;
use crate::types::Leadership;

/// A leadership as announced by the leader's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Announced {
    pub(crate) term: u64,
    pub(crate) leader: Identity,
}

impl Announced {
    pub(crate) fn leadership(&self) -> Leadership {
        Leadership {
            term: self.term,
            leader: self.leader.replica,
        }
    }
}

/// The leaders of all groups, and the leaderships to announce.
pub(crate) struct Leaders {
    table: RwLock<HashMap<GroupId, Announced>>,
    /// Groups and terms that were won and not announced yet.
    unannounced: Mutex<Vec<(u64, u64)>>,
    wake: Notify,
    /// Number of leaderships that this node has won.
    won: AtomicU64,
    /// Broadcasts each group that this node wins.
    groups_won: broadcast::Sender<GroupId>,
    /// See [`crate::RaftNode::leaderships_lost`].
    pub(crate) lost: Arc<AtomicU64>,
    /// Changes whenever a leadership is learned.
    learned: watch::Sender<()>,
}

impl Default for Leaders {
    fn default() -> Leaders {
        Leaders {
            table: RwLock::default(),
            unannounced: Mutex::default(),
            wake: Notify::new(),
            won: AtomicU64::new(0),
            groups_won: broadcast::Sender::new(GROUPS_WON_QUEUED_MAX),
            lost: Arc::default(),
            learned: watch::Sender::default(),
        }
    }
}

impl Leaders {
    /// Last known leader of a group, whose process may have exited.
    pub(crate) fn get(&self, group: GroupId) -> Option<Announced> {
        self.table.read().unpoisoned().get(&group).copied()
    }

    /// Records the leaderships of one process, as groups and terms. Older terms are ignored.
    pub(crate) fn learn(&self, leader: Identity, groups: &[(u64, u64)]) {
        let mut table = self.table.write().unpoisoned();
        for &(group, term) in groups {
            let announced = Announced { term, leader };
            let known = table.entry(GroupId(group)).or_insert(announced);
            if known.term <= term {
                *known = announced;
            }
        }
        drop(table);
        self.learned.send_replace(());
    }

    /// Records a leadership of this process that is ready to serve, and queues its announcement.
    pub(crate) fn announce(&self, process: Identity, group: GroupId, term: u64) {
        self.learn(process, &[(group.0, term)]);
        self.unannounced.lock().unpoisoned().push((group.0, term));
        self.wake.notify_one();
        self.won.fetch_add(1, Ordering::Relaxed);
        // An error means that there is no subscriber.
        self.groups_won.send(group).ok();
    }

    /// Number of leaderships that this node has won.
    pub(crate) fn won(&self) -> u64 {
        self.won.load(Ordering::Relaxed)
    }

    /// Receives the groups whose leadership this node wins from now on.
    pub(crate) fn groups_won(&self) -> broadcast::Receiver<GroupId> {
        self.groups_won.subscribe()
    }

    /// Changes whenever a leadership is learned, this node's own included.
    pub(crate) fn watch_learned(&self) -> watch::Receiver<()> {
        self.learned.subscribe()
    }

    /// Waits for leaderships to announce: groups and terms. Bounded by the number of groups.
    pub(crate) async fn unannounced(&self) -> Vec<(u64, u64)> {
        loop {
            let taken = std::mem::take(&mut *self.unannounced.lock().unpoisoned());
            if !taken.is_empty() {
                return taken;
            }
            self.wake.notified().await;
        }
    }

    /// Groups and terms that a process leads.
    pub(crate) fn led_by(&self, leader: Identity) -> Vec<(u64, u64)> {
        let table = self.table.read().unpoisoned();
        let led = table.iter().filter(|(_, known)| known.leader == leader);
        led.map(|(group, known)| (group.0, known.term)).collect()
    }

    /// Forgets a group that is erased.
    pub(crate) fn forget_group(&self, group: GroupId) {
        self.table.write().unpoisoned().remove(&group);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::broadcast::error::TryRecvError;

    use super::*;
    use crate::types::ReplicaId;

    fn process(incarnation: u64) -> Identity {
        let replica = ReplicaId {
            broker: 1,
            directory: 1,
        };
        Identity {
            replica,
            incarnation,
        }
    }

    #[test]
    fn a_subscriber_receives_every_election_win_or_a_lag_error() {
        let leaders = Leaders::default();
        let mut won = leaders.groups_won();
        leaders.announce(process(7), GroupId(3), 1);
        assert_eq!(won.try_recv(), Ok(GroupId(3)));
        assert!(won.try_recv().is_err());
        for group in 0..=GROUPS_WON_QUEUED_MAX as u64 {
            leaders.announce(process(7), GroupId(group), 2);
        }
        assert!(matches!(won.try_recv(), Err(TryRecvError::Lagged(_))));
        assert_eq!(leaders.won(), GROUPS_WON_QUEUED_MAX as u64 + 2);
    }

    #[test]
    fn the_highest_term_wins_and_leaderships_are_tracked_per_process() {
        let leaders = Leaders::default();
        leaders.learn(process(7), &[(1, 4), (2, 4)]);
        leaders.learn(process(8), &[(1, 5), (2, 3)]);
        assert_eq!(leaders.led_by(process(7)), [(2, 4)]);
        assert_eq!(leaders.led_by(process(8)), [(1, 5)]);
        let known = leaders.get(GroupId(1)).map(|known| known.term);
        assert_eq!(known, Some(5));
    }
}
