//! Announces this node's leaderships to the other nodes, and notifies the groups of peers that come
//! back up.
//!
//! A new leadership is announced immediately to every live peer. A peer that may have missed
//! announcements receives all leaderships again. This applies to a peer with a new connection, and
//! to a peer that cannot reach a leader that this node reaches. Shortly afterwards, the commit
//! index is also sent to that peer's replicas again (`crate::openraft::commit_resends`).

use std::sync::Arc;
use std::time::Duration;

use drave_storage::GroupId;
use tokio::task::JoinSet;

use crate::codec;
use crate::limits::LEADERSHIPS_PER_MESSAGE_MAX;
use crate::node::state::{NodeInner, WakeTurns};
use crate::replica::leadership::{Action, Event};
use crate::replication::messages::{self, kind};
use crate::transport::Message;
use crate::transport::handshake::Identity;
use crate::types::ReplicaId;

/// Sends all leaderships to brokers that may have missed some, and resumes the groups when a broker
/// comes up. Runs for as long as the node does.
pub(crate) async fn run_resyncs(node: Arc<NodeInner>) {
    // Thousands of quorum checks must not delay the announcements to the next broker.
    let (mut confirmations, turns) = (JoinSet::new(), WakeTurns::default());
    loop {
        let (broker, came) = node.resyncs.next().await;
        while confirmations.try_join_next().is_some() {}
        node.send_all_leaderships(broker).await;
        node.resyncs.resynced().insert(broker);
        if came.is_some() {
            node.resume(&mut confirmations, &turns);
        }
    }
}

/// Announces the leaderships that this node wins, for as long as the node runs.
pub(crate) async fn run_announcements(node: Arc<NodeInner>) {
    let process = node.transport.identity();
    loop {
        let groups = node.leaders.unannounced().await;
        for peer in node.transport.peers() {
            if peer.alive && peer.broker != node.replica.broker {
                node.send_leaderships(peer.broker, process, &groups).await;
            }
        }
        // Elections are won in bursts, so wait briefly to announce several at once.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

impl NodeInner {
    /// Sends a broker all leaderships of this process, and the leaderships of the processes that
    /// the broker can't reach.
    async fn send_all_leaderships(&self, broker: u32) {
        let apart = self.transport.disconnected_pairs().into_iter();
        let unreached = apart.filter(|(peer, _)| *peer == broker);
        let leaders = unreached.map(|(_, leader)| leader);
        for leader in std::iter::once(self.transport.identity()).chain(leaders) {
            let groups = self.leaders.led_by(leader);
            self.send_leaderships(broker, leader, &groups).await;
        }
    }

    async fn send_leaderships(&self, broker: u32, leader: Identity, groups: &[(u64, u64)]) {
        for part in groups.chunks(LEADERSHIPS_PER_MESSAGE_MAX) {
            let leaderships = messages::Leaderships {
                leader: leader.replica,
                incarnation: leader.incarnation,
                groups: part.to_vec(),
            };
            let message = Message {
                kind: kind::LEADERSHIPS,
                header: codec::encode_message(&leaderships),
                ..Message::default()
            };
            // Either the queue drains, or the connection closes and all leaderships are sent again.
            while !self.transport.notify(broker, message.clone()) && self.transport.is_alive(broker)
            {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    /// Records the leaderships of a process, received from that process or from a peer that reaches
    /// it.
    pub(crate) fn learn_leaderships(&self, from: ReplicaId, leaderships: &messages::Leaderships) {
        let leader = Identity {
            replica: leaderships.leader,
            incarnation: leaderships.incarnation,
        };
        self.leaders.learn(leader, &leaderships.groups);
        // openraft reports no change while it is parked, cannot store the new term, or does not
        // reach the new leader.
        let is_stalled = self.flow.disk_health(self.replica.broker).is_stalled();
        for (id, term) in &leaderships.groups {
            let Some(group) = self.group(GroupId(*id)) else {
                continue;
            };
            if is_stalled || group.raft.leading_term().is_some_and(|own| own < *term) {
                group.step(Event::Changed);
            }
        }
        if from == leaderships.leader {
            // Forward the leaderships to the brokers that the process can't reach.
            let apart = self.transport.disconnected_pairs().into_iter();
            for (broker, _) in apart.filter(|(_, other)| *other == leader) {
                self.resyncs.request(broker);
            }
        }
    }

    /// After a peer has come up, makes leaderless groups check for a leader, and reconfirms the
    /// leaderships that had lost their quorum.
    fn resume(&self, confirmations: &mut JoinSet<()>, turns: &WakeTurns) {
        for group in self.groups_running_first() {
            if group.step(Event::PeerUp).contains(&Action::CheckQuorum) {
                let turn = turns.of(&group);
                confirmations.spawn(async move {
                    let _turn = turn.await;
                    group.reconfirm_quorum().await;
                });
            }
        }
    }
}
