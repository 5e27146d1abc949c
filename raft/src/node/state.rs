//! State shared by the tasks of a node, and the reaction of its groups to peers that fail or
//! return. [`crate::RaftNode`] is the handle to it.

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use bytes::Bytes;
use drave_storage::{GroupId, SharedStore, Unpoisoned};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::flow::Flow;
use crate::limits::BACKGROUND_WAKES_MAX;
use crate::log::activity::{Activity, Selection, sweep_interval};
use crate::log::commit_index::CommitIndexWriter;
use crate::log::repairs::Repairs;
use crate::machine::side_data::SideDataSlot;
use crate::node::disk_states::DiskStates;
use crate::node::election_schedule::Elections;
use crate::node::leaders::Leaders;
use crate::node::parking::Parking;
use crate::node::resyncs::Resyncs;
use crate::node::wanted_groups::WantedLeaders;
use crate::openraft::apply::PurgeDue;
use crate::replica::inner::ReplicaInner;
use crate::replica::leadership::{Action, Event};
use crate::replication::divergence::NodeHistories;
use crate::transport::{PeerEvent, Transport};
use crate::types::{Leadership, ReplicaId};

/// Handler of a service: takes the caller and its request, and returns the response.
pub type Service =
    Arc<dyn Fn(ReplicaId, Bytes) -> Pin<Box<dyn Future<Output = Bytes> + Send>> + Send + Sync>;

pub(crate) struct NodeInner {
    pub(crate) replica: ReplicaId,
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) elections: Arc<Elections>,
    pub(crate) store: SharedStore,
    pub(crate) repairs: Arc<Repairs>,
    pub(crate) commit_index_writer: Arc<CommitIndexWriter>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) histories: Arc<NodeHistories>,
    pub(crate) disk_states: DiskStates,
    pub(crate) flow: Arc<Flow>,
    pub(crate) groups: RwLock<HashMap<GroupId, Arc<ReplicaInner>>>,
    /// Counts the open groups; see [`crate::openraft::apply::CheckpointPolicy`].
    pub(crate) open_groups_held: Arc<()>,
    /// Locks that serialise the opening and closing of a group. All groups share 64 locks.
    pub(crate) opening: Vec<tokio::sync::Mutex<()>>,
    /// See [`crate::RaftNode::take_requested_groups`].
    pub(crate) requested: Mutex<BTreeSet<GroupId>>,
    pub(crate) services: RwLock<HashMap<u8, Service>>,
    pub(crate) side_data: SideDataSlot,
    pub(crate) purge_due: mpsc::Sender<PurgeDue>,
    pub(crate) resyncs: Arc<Resyncs>,
    /// The time at which each node's current process came up.
    pub(crate) up_since: Mutex<HashMap<ReplicaId, Instant>>,
    pub(crate) parking: Arc<Parking>,
    pub(crate) wanted_leaders: WantedLeaders,
}

impl NodeInner {
    pub(crate) fn group(&self, group: GroupId) -> Option<Arc<ReplicaInner>> {
        self.groups.read().unpoisoned().get(&group).cloned()
    }

    pub(crate) fn open_groups(&self) -> Vec<Arc<ReplicaInner>> {
        self.groups.read().unpoisoned().values().cloned().collect()
    }

    /// Returns the open groups, with parked replicas last because clients rarely wait for them.
    pub(crate) fn groups_running_first(&self) -> Vec<Arc<ReplicaInner>> {
        let mut groups = self.open_groups();
        groups.sort_by_cached_key(|group| (group.raft.instance.is_parked(), group.id));
        groups
    }

    /// The selected groups that this node leads and serves.
    pub(crate) fn led_groups(&self, groups: &Selection) -> Vec<Arc<ReplicaInner>> {
        let open = self.groups.read().unpoisoned();
        let mut led: Vec<_> = match groups {
            Selection::All => open.values().collect(),
            Selection::Only(groups) => groups.iter().filter_map(|id| open.get(id)).collect(),
        };
        led.retain(|group| group.leadership.ready_term().is_some());
        led.into_iter().cloned().collect()
    }

    pub(crate) fn sweep_interval(&self) -> Duration {
        sweep_interval(self.groups.read().unpoisoned().len())
    }

    /// Returns the replicas that won an election and are waiting for a corrupt entry that no peer
    /// can supply.
    pub(crate) fn blocked_leaders(&self) -> Vec<Arc<ReplicaInner>> {
        let open = self.groups.read().unpoisoned();
        let blocked = open.values().filter(|group| group.lifecycle.is_blocked());
        let leaders = blocked.filter(|group| group.raft.leading_term().is_some());
        leaders.cloned().collect()
    }

    /// Returns the group's leader as reported to clients. Clients may be able to reach a leader
    /// that this node cannot reach.
    pub(crate) fn leadership(&self, group: GroupId) -> Option<Leadership> {
        let open = self.group(group);
        let published = open.as_ref().map(|open| open.leadership.lock().published());
        let here = published.and_then(|(known, is_suspect)| {
            let known = known?;
            let is_sure = !is_suspect && self.is_replica_alive(known.leader);
            Some((known.term, is_sure, known))
        });
        let announced = self.leaders.get(group).map(|announced| {
            let is_present = if announced.leader.replica == self.replica {
                open.as_ref().and_then(|open| open.leadership.ready_term()) == Some(announced.term)
            } else {
                self.transport.is_present(announced.leader)
            };
            (announced.term, is_present, announced.leadership())
        });
        let known = [here, announced].into_iter().flatten();
        let newest = known.max_by_key(|(term, is_present, _)| (*term, *is_present))?;
        newest.1.then_some(newest.2)
    }

    /// Calls the handler of a service. Returns `None` if the service has no handler.
    pub(crate) async fn dispatch(
        &self,
        from: ReplicaId,
        service: u8,
        request: Bytes,
    ) -> Option<Bytes> {
        let service = self.services.read().unpoisoned().get(&service).cloned()?;
        Some(service(from, request).await)
    }

    /// Returns whether the replica's broker is alive and runs on the replica's data directory.
    pub(crate) fn is_replica_alive(&self, replica: ReplicaId) -> bool {
        self.transport.is_replica_alive(replica)
    }

    /// Returns whether the replica's process has been alive for at least `uptime_min`.
    pub(crate) fn has_been_up_for(&self, replica: ReplicaId, uptime_min: Duration) -> bool {
        let node = self.transport.replica_of(replica.broker);
        let up_since = self.up_since.lock().unpoisoned();
        let up = node.and_then(|node| up_since.get(&node));
        up.is_some_and(|since| since.elapsed() >= uptime_min) && self.is_replica_alive(replica)
    }

    /// Called by the transport; must not block.
    pub(crate) fn on_peer(&self, event: PeerEvent) {
        if let PeerEvent::Up { peer, incarnation } | PeerEvent::Restarted { peer, incarnation } =
            &event
        {
            self.flow.on_peer(peer.broker, Some(*incarnation));
            self.histories.peer_up(*peer, *incarnation);
            let mut up_since = self.up_since.lock().unpoisoned();
            up_since.insert(*peer, Instant::now());
        }
        match &event {
            PeerEvent::Down { broker, .. } => {
                self.flow.on_peer(*broker, None);
                self.on_broker_down(*broker, false);
            }
            PeerEvent::Restarted { peer, .. } => {
                self.on_broker_down(peer.broker, true);
                self.resyncs.peer_up(*peer);
            }
            PeerEvent::Up { peer, .. } => self.resyncs.peer_up(*peer),
        }
    }

    /// Notifies every group that a broker is down or has restarted.
    fn on_broker_down(&self, broker: u32, restarted: bool) {
        let (mut orphans, mut without_quorum) = (0u32, 0u32);
        for group in self.groups_running_first() {
            let actions = group.step(Event::NodeDown {
                broker,
                restarted,
                orphans,
            });
            let checks = |action: &Action| matches!(action, Action::CheckAt(_));
            orphans += u32::from(actions.iter().any(checks));
            let has_ended = actions.contains(&Action::EndCommitWaits);
            without_quorum += u32::from(has_ended && group.raft.leading_term().is_some());
        }
        info!(
            broker,
            leaderless_groups = orphans,
            "broker is down or has restarted"
        );
        if without_quorum > 0 {
            warn!(
                broker,
                groups = without_quorum,
                "groups led by this broker have lost their quorum"
            );
        }
    }
}

/// Limits the parked replicas that one job wakes at a time.
pub(crate) struct WakeTurns(Arc<Semaphore>);

impl Default for WakeTurns {
    fn default() -> WakeTurns {
        WakeTurns(Arc::new(Semaphore::new(BACKGROUND_WAKES_MAX)))
    }
}

impl WakeTurns {
    /// Resolves immediately for a running replica. For a parked replica, waits for a permit, which
    /// the caller holds while it uses the replica.
    pub(crate) fn of(
        &self,
        group: &ReplicaInner,
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        let turns = group.raft.instance.is_parked().then(|| self.0.clone());
        async move { turns?.acquire_owned().await.ok() }
    }
}

/// Runs the scheduled leader checks one at a time, and starts an election where one is needed.
pub(crate) async fn run_elections(node: Arc<NodeInner>) {
    loop {
        let id = node.elections.next().await;
        let Some(group) = node.group(id) else {
            continue;
        };
        let actions = group.step(Event::CheckDue {
            is_campaigning: node.elections.is_campaigning(id),
            jitter: group.distance().jitter(),
        });
        let campaigns = |action: &Action| matches!(action, Action::Campaign { .. });
        if actions.iter().any(campaigns) && group.reaches_floor() {
            if group.raft.instance.is_parked() {
                tokio::spawn(async move { group.raft.campaign().await });
            } else {
                group.raft.campaign().await;
            }
        }
    }
}

/// Makes the checkpoints at the purge boundary the snapshots of their groups; openraft then purges
/// up to them.
pub(crate) async fn run_purges(node: Arc<NodeInner>, mut purges: mpsc::Receiver<PurgeDue>) {
    while let Some(due) = purges.recv().await {
        let Some(group) = node.group(due.group) else {
            continue;
        };
        debug!(group = %due.group, index = due.index, "purging");
        group.raft.purge().await;
    }
}
