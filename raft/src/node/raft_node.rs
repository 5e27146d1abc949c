//! [`RaftNode`]: the groups of one node, with their transport and background tasks.
//!
//! The node owns every task of this crate, and [`RaftNode::shutdown`] stops them.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use bytes::Bytes;
use drave_primitives::HostPort;
use drave_storage::generation::Fence;
use drave_storage::{DataDirectory, GroupId, SharedStore, StorageError, Unpoisoned};
use futures_util::future::BoxFuture;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::task::JoinSet;
use tracing::warn;

use crate::blocking;
use crate::flow::Flow;
use crate::flow::bottleneck::Bottleneck;
use crate::flow::health::DiskHealth;
use crate::flow::throttle::Throttle;
use crate::limits::PURGES_QUEUED_MAX;
use crate::log::activity::Selection;
use crate::log::owner::{self, StoredLog};
use crate::log::repairs::Repairs;
use crate::machine::side_data::{SideData, SideDataSlot};
use crate::machine::state_machine::{Erased, StateMachine};
use crate::node::announcements::{run_announcements, run_resyncs};
use crate::node::clock::Clock;
use crate::node::disk_states::{DiskState, DiskStates};
use crate::node::errors::{OpenError, StartError};
use crate::node::incarnation_steps::{self, STEPS_SERVICE, run_steps};
use crate::node::leadership_transfer::{
    is_avoided, run_balance, stepped_down, successor, transfer_all, transfer_leadership,
};
use crate::node::lifecycle::{self, DataAfterClose, GroupSpec, OpenWith, stop};
use crate::node::parker::run_parker;
use crate::node::parking::ParkingPolicy;
use crate::node::state::{NodeInner, Service, run_elections, run_purges};
use crate::node::unfit_leaders::run_unfit_leaders;
use crate::node::wanted_groups::WantedLeaders;
use crate::node::wanted_leaders::{self, WANTED_LEADERS_SERVICE, run_wanted_leaders};
use crate::openraft::lagging_followers::run_nudges;
use crate::openraft::network::peer_requests::Receiver;
use crate::replica::group::Group;
use crate::replica::handle::Replica;
use crate::replication::divergence::{Divergence, HistoryComparison};
use crate::replication::history_requests::{self, HISTORY_SERVICE};
use crate::replication::messages::{self, kind};
use crate::transport::secured::Security;
use crate::transport::sockets::TcpListener;
use crate::transport::{
    LinkFault, Message, PeerStatus, Rejected, Transport, TransportConfig, TransportError,
};
use crate::types::{Leadership, Levels, ReplicaId};

/// Settings of a node.
pub struct NodeConfig {
    /// Identity of this node.
    pub replica: ReplicaId,
    /// The store's data directory, on which the node starts a new incarnation; `None` in most
    /// simulations.
    pub directory: Option<Arc<DataDirectory>>,
    /// Cluster that the data directory belongs to; `None` before it has joined one.
    pub cluster_id: Option<u128>,
    /// Configured brokers and their peer addresses, including this broker.
    pub peers: Vec<(u32, HostPort)>,
    /// Bound listener for peers.
    pub listener: TcpListener,
    /// A peer is down after this long without a heartbeat or other traffic; default 1,000 ms.
    pub peer_dead_after: Duration,
    /// Number of known brokers above which unconfigured brokers are rejected. Each takes up to
    /// three file descriptors, in addition to those of [`crate::PEER_HANDSHAKES_MAX`] handshakes.
    pub peers_max: usize,
    /// Feature levels that this binary supports.
    pub levels: Levels,
    /// Secures inter-broker connections; `None` means plaintext.
    pub security: Option<Arc<dyn Security>>,
}

/// Why a call to a peer failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// Not connected: the peer has not seen the request.
    #[error("broker {0} can't be reached")]
    Unreachable(u32),
    /// The connection closed before the response. The request may have been executed.
    #[error("the connection to broker {0} was lost before it responded")]
    Lost(u32),
    /// The request timed out. It may have been executed.
    #[error("the request to broker {0} timed out")]
    TimedOut(u32),
    /// The peer has no handler for the service.
    #[error("broker {0} does not support service {1}")]
    UnknownService(u32, u8),
}

/// Polling interval of [`RaftNode::rejected`].
const REJECTED_POLL: Duration = Duration::from_millis(250);

/// One node of the cluster: its groups and its connections to peers.
pub struct RaftNode {
    pub(crate) inner: Arc<NodeInner>,
    tasks: Mutex<JoinSet<()>>,
}

impl RaftNode {
    /// Starts the transport and the background tasks. No group is open yet.
    pub fn start(
        config: NodeConfig,
        store: SharedStore,
    ) -> BoxFuture<'static, Result<Arc<RaftNode>, StartError>> {
        Box::pin(Self::start_parts(config, store))
    }

    async fn start_parts(
        config: NodeConfig,
        store: SharedStore,
    ) -> Result<Arc<RaftNode>, StartError> {
        let (purge_due, purges) = mpsc::channel(PURGES_QUEUED_MAX);
        let incarnation = match config.directory.clone() {
            Some(directory) => {
                let begun = blocking::on_directory(move || directory.start_incarnation());
                begun.await??.current()
            }
            None => rand::random(),
        };
        let store_path = config.directory.as_ref().map(|it| it.store_path());
        let transport_config = TransportConfig {
            local: config.replica,
            incarnation,
            directory: config.directory,
            cluster_id: config.cluster_id,
            peers: config.peers,
            dead_after: config.peer_dead_after,
            heartbeat_every: config.peer_dead_after / 10,
            peers_max: config.peers_max,
            levels: config.levels,
            security: config.security,
        };
        let sync_age = {
            let store = store.clone();
            Arc::new(move || store.last_sync_age_ms())
        };
        let inner = Arc::new_cyclic(|node| {
            let inbound = Arc::new(Receiver::new(node.clone()));
            let transport = Transport::new(transport_config, sync_age, inbound);
            transport.scheduler().set_store(&store);
            NodeInner {
                replica: config.replica,
                leaders: Arc::default(),
                repairs: Repairs::new(store.clone(), transport.clone()),
                commit_index_writer: Arc::default(),
                activity: Arc::default(),
                histories: Arc::default(),
                disk_states: DiskStates::default(),
                transport,
                elections: Arc::default(),
                store,
                flow: Flow::new(config.replica.broker),
                groups: RwLock::default(),
                open_groups_held: Arc::default(),
                opening: (0..64).map(|_| tokio::sync::Mutex::new(())).collect(),
                requested: Mutex::default(),
                services: RwLock::default(),
                side_data: SideDataSlot::default(),
                purge_due,
                resyncs: Arc::default(),
                up_since: Mutex::default(),
                parking: Arc::default(),
                wanted_leaders: WantedLeaders::default(),
            }
        });
        let node = || Arc::downgrade(&inner);
        inner.services.write().unpoisoned().extend([
            (HISTORY_SERVICE, history_requests::service(node())),
            (WANTED_LEADERS_SERVICE, wanted_leaders::service(node())),
            (STEPS_SERVICE, incarnation_steps::service(node())),
        ]);
        inner.transport.start(config.listener)?;
        let mut tasks = JoinSet::new();
        tasks.spawn(run_elections(inner.clone()));
        tasks.spawn(run_announcements(inner.clone()));
        tasks.spawn(run_purges(inner.clone(), purges));
        tasks.spawn(run_resyncs(inner.clone()));
        tasks.spawn(run_balance(inner.clone()));
        tasks.spawn(run_nudges(inner.clone()));
        tasks.spawn(run_parker(inner.clone()));
        tasks.spawn(run_wanted_leaders(inner.clone()));
        tasks.spawn(run_unfit_leaders(
            inner.clone(),
            store_path.unwrap_or_default(),
        ));
        if let Some(directory) = inner.transport.directory() {
            tasks.spawn(run_steps(inner.clone(), directory));
        }
        tasks.spawn(inner.commit_index_writer.clone().run());
        tasks.spawn(inner.activity.clone().run());
        Ok(Arc::new(RaftNode {
            inner,
            tasks: Mutex::new(tasks),
        }))
    }

    /// Identity of this node.
    pub fn replica(&self) -> ReplicaId {
        self.inner.replica
    }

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

    /// The background tasks of this node that are failing.
    pub fn retries(&self) -> &Arc<crate::Retries> {
        &self.inner.repairs.retries
    }

    /// Groups that this node leads and serves.
    pub fn groups_led(&self) -> Vec<GroupId> {
        let led = self.inner.led_groups(&Selection::All).into_iter();
        led.map(|group| group.id).collect()
    }

    /// Groups whose log or commit index has advanced on this node in the last few seconds.
    pub fn active_groups(&self) -> Selection {
        self.inner.activity.groups()
    }

    /// The interval at which a periodic task should also check the groups that are not active.
    pub fn sweep_interval(&self) -> Duration {
        self.inner.sweep_interval()
    }

    /// Number of leaderships that this node has won since it started.
    pub fn leaderships_won(&self) -> u64 {
        self.inner.leaders.won()
    }

    /// A counter that increases whenever [`Replica::ready_term`] of any replica stops returning a
    /// term. Fetch sessions check the counter instead of each of their partitions.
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

    /// Returns the cluster clock, on which the live nodes agree.
    pub fn clock(&self) -> Arc<Clock> {
        self.inner.transport.clock()
    }

    /// Status of all known brokers, including this broker.
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.inner.transport.peers()
    }

    /// Whether a broker is this broker, or has working connections to it.
    pub fn is_alive(&self, broker: u32) -> bool {
        self.inner.transport.is_alive(broker)
    }

    /// The brokers that count as down on this node because of the network.
    pub fn link_faults(&self) -> Vec<(u32, LinkFault)> {
        self.inner.transport.link_faults()
    }

    /// Bytes queued for each of the other brokers.
    pub fn queued_bytes(&self) -> Vec<(u32, usize)> {
        self.inner.transport.queued_bytes()
    }

    /// Returns the number of plaintext connections to and from each other broker.
    pub fn plaintext_connections(&self) -> Vec<(u32, usize)> {
        self.inner.transport.plaintext_connections()
    }

    /// Watches the status of all brokers, which changes when one comes up, goes down or restarts.
    pub fn watch_peers(&self) -> watch::Receiver<Vec<PeerStatus>> {
        self.inner.transport.watch_peers()
    }

    /// This node's data directory; `None` in most simulations.
    pub fn directory(&self) -> Option<Arc<DataDirectory>> {
        self.inner.transport.directory()
    }

    /// Whether an address belongs to the cluster that this node's directory was copied from.
    pub fn is_left_behind(&self, address: &HostPort) -> bool {
        self.inner.transport.is_left_behind(address)
    }

    /// Sets the peer addresses that brokers have registered in the metadata.
    pub fn set_registered(&self, brokers: Vec<(u32, HostPort)>) {
        self.inner.transport.set_registered(brokers);
    }

    /// Forgets a broker that has left the cluster. Returns `false` if it is still present.
    pub fn forget_peer(&self, broker: u32) -> bool {
        self.inner.transport.forget(broker)
    }

    /// Id of this node's cluster, once it is known.
    pub fn cluster_id(&self) -> Option<u128> {
        self.inner.transport.cluster_id()
    }

    /// Sets the cluster's feature level. Peers that do not support it are rejected from now on.
    pub fn set_level(&self, level: u16) {
        self.inner.transport.set_level(level);
    }

    /// Sets the id of the cluster when it is formed. Peers of other clusters are refused from now
    /// on.
    pub fn set_cluster_id(&self, cluster_id: u128) {
        self.inner.transport.set_cluster_id(cluster_id);
    }

    /// Waits until it is certain that the other brokers reject this node, and returns the reason
    /// and their ids. Never returns after a successful handshake with any peer.
    pub async fn rejected(&self) -> (Rejected, Vec<u32>) {
        while let Some(by) = self.inner.transport.rejected_by() {
            let others = self.peers().len() - 1;
            for reason in [
                Rejected::OtherCluster,
                Rejected::IdInUse,
                Rejected::OldBinary,
            ] {
                let by = by.iter().filter(|(_, theirs)| *theirs == reason);
                let mut by: Vec<u32> = by.map(|(broker, _)| *broker).collect();
                // One peer suffices for a duplicate id or an old binary. For a cluster id mismatch,
                // most peers must reject this node.
                let is_certain = match reason {
                    Rejected::IdInUse | Rejected::OldBinary => !by.is_empty(),
                    Rejected::OtherCluster => by.len() * 2 > others,
                };
                if is_certain {
                    by.sort_unstable();
                    return (reason, by);
                }
            }
            tokio::time::sleep(REJECTED_POLL).await;
        }
        std::future::pending().await
    }

    /// Waits until a live broker runs below this binary's lowest feature level, and returns its id.
    /// Never returns once this node has reached that level: it then only refuses such brokers.
    pub async fn older_peer(&self) -> u32 {
        self.inner.transport.older_peer().await
    }

    /// The brokers that are down because this node has found their data directories outdated.
    pub fn outdated_peers(&self) -> Vec<u32> {
        self.inner.transport.outdated_peers()
    }

    /// Waits until a peer has seen a later state of this data directory. The disk has then lost
    /// synced writes or was restored, or a copy of it has run. The node refuses all peers from then
    /// on.
    pub async fn outdated(&self) {
        let mut outdated = self.inner.transport.watch_outdated();
        if outdated.wait_for(|outdated| *outdated).await.is_err() {
            std::future::pending().await
        }
    }

    /// Waits until a peer has fenced this node's data directory. The fence is then stored,
    /// and the node refuses all peers.
    pub async fn fenced(&self) -> Fence {
        self.inner.transport.fenced().await
    }

    /// Waits until each known peer has been dialed once, for at most 16 s. Fails if this node's data
    /// directory is fenced by then.
    pub async fn first_handshakes(&self) -> Result<(), Fence> {
        self.inner.transport.first_handshakes().await
    }

    /// Watches for divergence: leaders that lack entries that this node has committed. This happens
    /// only if other nodes' disks were restored from backups. No entries are accepted from those
    /// leaders.
    pub fn watch_divergences(&self) -> watch::Receiver<Vec<Divergence>> {
        self.inner.histories.watch_lost()
    }

    /// Compares this node's committed history of these groups with their leaders' logs, whether or
    /// not the groups are open on this node.
    pub async fn compare_histories(&self, groups: &[GroupId]) -> HistoryComparison {
        history_requests::compare(&self.inner, groups).await
    }

    /// Stores the incarnations and peer addresses that nodes have registered. This node can then
    /// detect a stale copy of a directory that it never connected to, and find its peers after a
    /// full cluster restart.
    pub async fn store_registrations(&self, nodes: Vec<(ReplicaId, u64, HostPort)>) {
        self.inner.transport.store_registrations(nodes).await;
    }

    /// Sets the disk state of each broker, including this one. Leadership of groups with records is
    /// kept off brokers that lack disk space.
    pub fn set_disk_states(&self, states: BTreeMap<u32, DiskState>) {
        (self.inner.disk_states).set(self.inner.replica.broker, states);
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

    /// Sets the replication throttle for catching-up replicas of the groups that this node leads.
    pub fn set_throttle(&self, throttle: Throttle) {
        self.inner.flow.throttles.set(throttle);
    }

    /// Whether appends wait for a throttle that applies to the group's replica on `broker`.
    pub fn is_throttled(&self, group: GroupId, broker: u32) -> bool {
        self.inner.flow.throttles.has_waiters((group, broker))
    }

    /// What currently limits the replicas on `broker` that are behind and not throttled.
    pub fn bottleneck(&self, broker: u32) -> Bottleneck {
        self.inner.flow.bottleneck(broker)
    }

    /// Waits until the replication throttle allows `bytes` of side data for a group's learner.
    pub async fn wait_for_throttle(&self, group: GroupId, broker: u32, bytes: usize) {
        let throttles = &self.inner.flow.throttles;
        throttles.admit((group, broker), bytes).await.settle(bytes);
    }

    /// Bounds the record bytes in flight to this node's disk and to its peers.
    pub fn set_flow_budget(&self, bytes: usize) {
        self.inner.flow.set_budget(bytes);
    }

    /// Sets when idle replicas are parked. Call this before opening any group.
    pub fn set_parking(&self, policy: ParkingPolicy) {
        self.inner.parking.set_policy(policy);
    }

    /// Estimated memory of the Raft instances that can be parked.
    pub fn running_replica_bytes(&self) -> usize {
        self.inner.parking.bytes()
    }

    /// The health of this node's disk, or of a live peer's disk.
    pub fn disk_health(&self, broker: u32) -> DiskHealth {
        self.inner.flow.disk_health(broker)
    }

    /// The duration of the current or last sync, while this node's disk
    /// [delays writes](DiskHealth::delays_writes).
    pub fn disk_stall(&self) -> Option<Duration> {
        let health = self.disk_health(self.inner.replica.broker);
        health
            .delays_writes()
            .then(|| self.inner.flow.disk.times().sync)
    }

    /// The bytes that this node's disk has recently written per second of its busy time.
    pub fn disk_bytes_per_second(&self) -> u64 {
        self.inner.flow.disk.times().bytes_per_second
    }

    /// The total time for which this node has paused producers, so that followers could catch up.
    pub fn catch_up_pause_time(&self) -> Duration {
        self.inner.flow.paused_time()
    }

    /// Registers the handler of a service for [`RaftNode::call`].
    ///
    /// # Panics
    ///
    /// If the service has a handler.
    pub fn serve(&self, service: u8, handler: Service) {
        let mut services = self.inner.services.write().unpoisoned();
        let before = services.insert(service, handler);
        assert!(before.is_none(), "service {service} has two handlers");
    }

    /// Sets the provider of the groups' side data. Call this before opening any group.
    pub fn set_side_data(&self, side_data: impl SideData) {
        let set = self.inner.side_data.set(Box::new(side_data));
        assert!(set.is_ok(), "the side data of a node is set twice");
    }

    /// Calls a service on a broker, which may be the local broker.
    pub async fn call(
        &self,
        broker: u32,
        service: u8,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        if broker == self.inner.replica.broker {
            let response = self.inner.dispatch(self.inner.replica, service, request);
            let timeout = self.inner.transport.extended(timeout);
            let response = tokio::time::timeout(timeout, response).await;
            let response = response.map_err(|_| CallError::TimedOut(broker))?;
            return response.ok_or(CallError::UnknownService(broker, service));
        }
        let message = Message {
            kind: kind::CALL,
            group: u64::from(service),
            header: Bytes::new(),
            payload: vec![request],
        };
        match self.inner.transport.request(broker, message, timeout).await {
            Ok(response) => Ok(messages::concat_payload(&response.payload)),
            Err(TransportError::TimedOut) => Err(CallError::TimedOut(broker)),
            Err(TransportError::Lost) => Err(CallError::Lost(broker)),
            Err(TransportError::Refused) => Err(CallError::UnknownService(broker, service)),
            Err(TransportError::Unreachable | TransportError::Full) => {
                Err(CallError::Unreachable(broker))
            }
        }
    }

    /// Stops every group, task and connection. Call [`RaftNode::transfer_leaderships`] first.
    pub async fn shutdown(&self) {
        // Stop the tasks first, so that none uses a stopped group.
        let mut tasks = std::mem::take(&mut *self.tasks.lock().unpoisoned());
        tasks.shutdown().await;
        let open: Vec<_> = {
            let mut groups = self.inner.groups.write().unpoisoned();
            groups.drain().map(|(_, group)| group).collect()
        };
        for group in open {
            stop(&self.inner, &group).await;
        }
        self.inner.repairs.shutdown().await;
        self.inner.transport.shutdown().await;
        let store = self.inner.store.clone();
        let flushed = blocking::run(store.never_blocks(), move || {
            store.flush()?;
            store.flush_tables()
        });
        match flushed.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => warn!(%error, "last flush failed"),
            Err(error) => warn!(%error, "last flush failed"),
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
