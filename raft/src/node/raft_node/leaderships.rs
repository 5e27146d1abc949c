//! The leaders of all groups as this node knows them, and the transfer of its own leaderships.

use std::time::Duration;

use drave_storage::GroupId;
use futures_util::future::BoxFuture;
use tokio::sync::broadcast;

use super::RaftNode;
use crate::log::activity::Selection;
use crate::node::leadership_transfer::{
    is_avoided, stepped_down, successor, transfer_all, transfer_leadership,
};
use crate::types::{Leadership, ReplicaId};

impl RaftNode {
    /// Groups that this node leads and serves.
    pub fn groups_led(&self) -> Vec<GroupId> {
        let led = self.inner.led_groups(&Selection::All).into_iter();
        led.map(|group| group.id).collect()
    }

    /// Number of leaderships that this node has won since it started.
    pub fn leaderships_won(&self) -> u64 {
        self.inner.leaders.won()
    }

    /// A counter that increases whenever [`crate::Replica::ready_term`] of any replica stops
    /// returning a term. Fetch sessions check the counter instead of each of their partitions.
    pub fn leaderships_lost(&self) -> u64 {
        let lost = &self.inner.leaders.lost;
        lost.load(std::sync::atomic::Ordering::Acquire)
    }

    /// Receives each group whose leadership this node wins from now on, once it may serve it. A
    /// receiver that falls too far behind gets `Lagged`.
    pub fn groups_won(&self) -> broadcast::Receiver<GroupId> {
        self.inner.leaders.groups_won()
    }

    /// Leader of a group, which need not have a replica here: nodes announce their leaderships to
    /// each other, and the highest term wins.
    pub fn leadership(&self, group: GroupId) -> Option<Leadership> {
        self.inner.leadership(group)
    }

    /// The last leader that has served a group. It may have stepped down or exited since.
    pub fn last_leadership(&self, group: GroupId) -> Option<Leadership> {
        self.inner.leaders.get(group).map(|it| it.leadership())
    }

    /// Like [`RaftNode::leadership`], for a caller that cannot continue without the leader. A group
    /// without a leader then holds its election ahead of the idle groups.
    pub fn need_leader(&self, group: GroupId) -> Option<Leadership> {
        let known = self.leadership(group);
        if known.is_none() {
            self.inner.wanted_leaders.add(group);
        }
        known
    }

    /// Waits until a leader of the group is known.
    pub async fn wait_for_leader(&self, group: GroupId) {
        self.wait_for_leadership(group, |_| true).await;
    }

    /// Waits until this replica leads the group.
    pub async fn wait_for_leadership_of(&self, group: GroupId, replica: ReplicaId) {
        self.wait_for_leadership(group, |known| replica.is_on(known.leader))
            .await;
    }

    async fn wait_for_leadership(&self, group: GroupId, is_wanted: impl Fn(&Leadership) -> bool) {
        let mut learned = self.inner.leaders.watch_learned();
        let mut peers = self.watch_peers();
        loop {
            if self
                .need_leader(group)
                .is_some_and(|known| is_wanted(&known))
            {
                return;
            }
            // Each sender lives as long as the node.
            drop(tokio::select! {
                news = learned.changed() => news,
                news = peers.changed() => news,
            });
        }
    }

    /// Whether a broker is kept from leading a group by its disk or its links.
    pub fn avoids_leadership_on(&self, group: GroupId, broker: u32) -> bool {
        match self.inner.group(group) {
            Some(group) => is_avoided(&self.inner, &group, broker),
            None => {
                self.inner.disk_states.lacks_space(broker) || self.disk_health(broker).is_stalled()
            }
        }
    }

    /// Transfers the leadership of a group to a live voter, `to` if possible. Returns whether this
    /// node no longer leads it.
    pub async fn transfer_group_leadership(
        &self,
        group: GroupId,
        to: Option<ReplicaId>,
        within: Duration,
    ) -> bool {
        let Some(group) = self.inner.group(group) else {
            return true;
        };
        if let Some(to) = to.or_else(|| successor(&self.inner, &group)) {
            // The task continues after `within`: a started transfer must end with another leader.
            tokio::spawn(transfer_leadership(self.inner.clone(), group.clone(), to));
            drop(tokio::time::timeout(within, stepped_down(&group)).await);
        }
        group.raft.leading_term().is_none()
    }

    /// Transfers all leaderships of this node to live voters, and waits up to a few seconds for the
    /// new leaders.
    pub fn transfer_leaderships(&self) -> BoxFuture<'_, ()> {
        Box::pin(transfer_all(&self.inner))
    }
}
