//! Connections to peers. Each pair of nodes has one connection per direction, shared by all groups.
//!
//! The transport does not interpret frames. A frame has a kind, a group, a small header and a
//! payload, and large payloads are not copied. Requests to one peer arrive in the order in which
//! they were sent, except that control frames overtake bulk frames.
//!
//! A node sends its requests on the connection that it dialed, and receives the replies on the same
//! connection. The peer dials its own connection for the other direction. The tasks are one
//! acceptor, one dialer per peer, a reader and a writer per connection, and one liveness task.
//! [`Transport`] owns all of them, and they stop with it.
//!
//! Only `addresses` chooses the address at which a peer is dialed.

mod accept;
mod addresses;
mod admission;
mod connection;
mod dial;
pub(crate) mod frames;
mod generations;
pub(crate) mod handshake;
mod known_peers;
mod link;
mod link_faults;
mod liveness;
mod outbox;
mod outdated;
mod peer;
mod pending;
pub(crate) mod reader;
pub(crate) mod secured;
mod shared;
pub(crate) mod sockets;
mod starvation;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::future::{Future, poll_fn};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use drave_primitives::HostPort;
use drave_storage::generation::Fence;
use drave_storage::{DataDirectory, Unpoisoned};
use futures_util::FutureExt;
use tokio::sync::{Notify, RwLock, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::frames::{Frame, FrameType};
use self::handshake::Identity;
use self::link::Outgoing;
use self::peer::Peer;
use self::pending::ReplyReceiver;
use self::secured::Security;
use self::sockets::TcpListener;
use crate::flow::window::Credit;
use crate::node::clock::Clock;
use crate::openraft::runtime::scheduler::Scheduler;
use crate::types::{Levels, ReplicaId};

pub use self::connection::ReplySender;
pub use self::link_faults::LinkFault;
pub use self::peer::{PeerStatus, Rejected};

/// Smallest kind of a bulk message. Smaller kinds are control messages, which overtake queued bulk
/// messages to the same peer.
pub const BULK_KIND_MIN: u8 = 16;

/// How long [`Transport::shutdown`] waits for queued frames to be sent.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// A request, a notification or a reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// Kind of the message, defined in `crate::replication::messages`.
    pub kind: u8,
    /// The group that the message is for, or 0 for the node itself.
    pub group: u64,
    /// Encoded header.
    pub header: Bytes,
    /// Bytes after the header, sent as they are and received as one slice.
    pub payload: Vec<Bytes>,
}

/// An invalid setting of a [`Transport`].
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// Every peer would be dead at once.
    #[error("the peer timeout must be greater than 0")]
    ZeroPeerTimeout,
    /// Heartbeats would be sent without a pause.
    #[error("the heartbeat interval must be greater than 0")]
    ZeroHeartbeatInterval,
}

/// Settings of a [`Transport`].
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// Identity of this node.
    pub local: ReplicaId,
    /// Incarnation of this process, which changes with every start.
    pub incarnation: u64,
    /// Keeps the incarnations and addresses of peers; `None` in most simulations.
    pub directory: Option<Arc<DataDirectory>>,
    /// Id of the cluster, once known.
    pub cluster_id: Option<u128>,
    /// Configured brokers and their peer addresses. This node sends its own address to its peers.
    pub peers: Vec<(u32, HostPort)>,
    /// A peer is down after this long without a heartbeat or other traffic.
    pub dead_after: Duration,
    /// Time between two heartbeats.
    pub heartbeat_every: Duration,
    /// Number of known brokers above which unconfigured brokers are refused.
    pub peers_max: usize,
    /// Feature levels that this binary supports.
    pub levels: Levels,
    /// Secures the connections; `None` means plaintext.
    pub security: Option<Arc<dyn Security>>,
}

/// Receives requests from peers and changes of their status. Its methods must not block.
pub trait Inbound: Send + Sync + 'static {
    /// Handles a request or notification. Called on the connection's reader task, in the order in
    /// which the peer sent.
    fn on_request(&self, from: ReplicaId, message: Message, reply: ReplySender);
    /// Handles a change of a peer.
    fn on_peer(&self, event: PeerEvent);
    /// Called if a broker may have missed announcements: it has a new connection, or cannot reach a
    /// third broker that this node reaches.
    fn on_resync_needed(&self, broker: u32);
    /// Called before each round of heartbeats, with their interval.
    fn on_tick(&self, _interval: Duration) {}
    /// The payload of the next heartbeat to a broker.
    fn report_to(&self, _broker: u32) -> Bytes {
        Bytes::new()
    }
    /// Handles the payload of a heartbeat.
    fn on_report(&self, _broker: u32, _incarnation: u64, _report: &[u8]) {}
}

/// A change of a peer's status. Each change is reported once, and in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerEvent {
    /// The peer has connected for the first time, or has reconnected.
    Up {
        /// The peer's identity.
        peer: ReplicaId,
        /// Incarnation of its process.
        incarnation: u64,
    },
    /// A new process has replaced the peer's process before it was declared down.
    Restarted {
        /// The peer's identity, possibly with a new data directory.
        peer: ReplicaId,
        /// Incarnation of the new process.
        incarnation: u64,
    },
    /// The peer's process has exited, or has been silent for too long.
    Down {
        /// The peer's broker id.
        broker: u32,
        /// The peer's last known identity.
        peer: Option<ReplicaId>,
    },
}

/// Why a request got no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// Not connected: the peer has not seen the request.
    #[error("the peer can't be reached")]
    Unreachable,
    /// The connection ended before the reply. The peer may have seen the request.
    #[error("the connection to the peer was lost")]
    Lost,
    /// No reply in time. The peer may have seen the request.
    #[error("the request to the peer timed out")]
    TimedOut,
    /// The peer dropped the request without a reply.
    #[error("the peer dropped the request")]
    Refused,
    /// Too many bytes are queued for the peer, or the message is too large.
    #[error("the send queue for the peer is full, or the message is too large")]
    Full,
}

/// All connections of this node to its peers.
pub struct Transport {
    shared: Arc<Shared>,
    tasks: Arc<Mutex<JoinSet<()>>>,
}

struct Shared {
    config: TransportConfig,
    cluster_id: Mutex<Option<u128>>,
    /// The cluster's feature level; 0 until it is known.
    level: AtomicU16,
    /// Whether some live brokers reach a broker that others do not reach.
    is_partial: AtomicBool,
    /// The time that [`starvation`] adds to each timeout.
    extension_ms: AtomicU64,
    started: Instant,
    clock: Arc<Clock>,
    scheduler: Arc<Scheduler>,
    peers: ArcSwap<HashMap<u32, Arc<Peer>>>,
    peers_change: Mutex<()>,
    /// Notified when a peer has no dialer yet.
    new_peer: Notify,
    statuses: watch::Sender<Vec<PeerStatus>>,
    /// Becomes `true` when peers have seen a later state of this node's directory.
    outdated: watch::Sender<bool>,
    /// A broker that was found running below this binary's lowest feature level.
    older_peer: watch::Sender<Option<u32>>,
    /// Why this node's directory is fenced. Also notified to close all connections.
    fence: watch::Sender<Option<Fence>>,
    /// Locked for reading by each incoming handshake that may fence the directory.
    responding: RwLock<()>,
    /// Wakes the liveness task before its next heartbeat is due.
    recheck: Notify,
    sync_age_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
    inbound: Arc<dyn Inbound>,
}

impl Transport {
    /// Creates a transport that calls `inbound` only after [`Transport::start`].
    pub fn new(
        config: TransportConfig,
        sync_age_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
        inbound: Arc<dyn Inbound>,
    ) -> Arc<Transport> {
        // The first handshakes precede the metadata.
        let level = config.directory.as_ref().and_then(|it| it.feature_level());
        let shared = Arc::new(Shared {
            cluster_id: Mutex::new(config.cluster_id),
            config,
            level: AtomicU16::new(level.unwrap_or(0)),
            is_partial: AtomicBool::new(false),
            extension_ms: AtomicU64::new(0),
            started: Instant::now(),
            clock: Arc::new(Clock::new()),
            scheduler: Scheduler::new(),
            peers: ArcSwap::default(),
            peers_change: Mutex::new(()),
            new_peer: Notify::new(),
            statuses: watch::Sender::new(Vec::new()),
            outdated: watch::Sender::new(false),
            older_peer: watch::Sender::new(None),
            fence: watch::Sender::new(None),
            responding: RwLock::new(()),
            recheck: Notify::new(),
            sync_age_ms,
            inbound,
        });
        for (broker, address) in &shared.config.peers {
            let address = Some(address.clone());
            shared.learn(*broker, |addresses| addresses.configured = address);
        }
        shared.load_peer_addresses();
        shared.publish();
        let tasks = Arc::new(Mutex::new(JoinSet::new()));
        Arc::new(Transport { shared, tasks })
    }

    /// Starts to listen, to dial and to watch the peers. The receiver must be ready: a peer
    /// announces its leaderships right after the handshake, and does not repeat them.
    pub fn start(&self, listener: TcpListener) -> Result<(), ConfigError> {
        let Transport { shared, tasks } = self;
        if shared.config.dead_after.is_zero() {
            return Err(ConfigError::ZeroPeerTimeout);
        }
        if shared.config.heartbeat_every.is_zero() {
            return Err(ConfigError::ZeroHeartbeatInterval);
        }
        let dialers = Arc::downgrade(tasks);
        lock(tasks).spawn(accept::run(shared.clone(), listener));
        lock(tasks).spawn(dial::run(shared.clone(), dialers));
        lock(tasks).spawn(liveness::run(shared.clone()));
        Ok(())
    }

    /// Queues a request at once, and resolves with the reply. Requests to one peer are sent in the
    /// order of these calls, control kinds before bulk ones. Never blocks: fails with `Full` if too
    /// much is queued, and with `Unreachable` while not connected.
    pub fn request(
        &self,
        to: u32,
        message: Message,
        timeout: Duration,
    ) -> impl Future<Output = Result<Message, TransportError>> + Send + use<> {
        let (link, timeout) = (self.outgoing(to), self.extended(timeout));
        reply(link.and_then(|link| link.request(message, None, timeout)))
    }

    /// Like [`Transport::request`], for traffic that can exceed the link's bandwidth. Resolves when
    /// the request is queued. The `credit` is held until the response or the timeout, even if the
    /// caller stops waiting. The transmission time does not count towards `timeout`.
    pub async fn request_bulk(
        &self,
        to: u32,
        message: Message,
        credit: Option<Credit>,
        timeout: Duration,
    ) -> impl Future<Output = Result<Message, TransportError>> + Send + Unpin + use<> {
        reply(match self.outgoing(to) {
            Ok(link) => {
                link.request_bulk(message, credit, self.extended(timeout))
                    .await
            }
            Err(error) => Err(error),
        })
    }

    /// Extends a timeout while this node is starved of CPU time.
    pub(crate) fn extended(&self, timeout: Duration) -> Duration {
        self.shared.extended(timeout)
    }

    fn outgoing(&self, to: u32) -> Result<Arc<Outgoing>, TransportError> {
        let peer = self.shared.peer(to);
        let link = peer.and_then(|peer| peer.outgoing.load_full());
        link.ok_or(TransportError::Unreachable)
    }

    /// Queues a message that needs no reply. Returns whether it was queued.
    pub fn notify(&self, to: u32, message: Message) -> bool {
        let Some(peer) = self.shared.peer(to) else {
            return false;
        };
        let control = message.kind < BULK_KIND_MIN;
        let frame = Frame {
            frame_type: FrameType::Notify,
            id: 0,
            message,
        };
        peer.outgoing
            .load()
            .as_ref()
            .is_some_and(|link| link.outbox.push(frame, control).is_ok())
    }

    /// Whether requests can be sent to the peer.
    pub(crate) fn is_connected(&self, to: u32) -> bool {
        self.outgoing(to).is_ok()
    }

    /// Returns the cluster clock, on which the live nodes agree.
    pub fn clock(&self) -> Arc<Clock> {
        self.shared.clock.clone()
    }

    /// Runs the writers of the connections, and the replicas that send through them.
    pub(crate) fn scheduler(&self) -> &Arc<Scheduler> {
        &self.shared.scheduler
    }

    /// Identity of this node.
    pub fn local(&self) -> ReplicaId {
        self.shared.config.local
    }

    /// Status of every known broker, including this broker.
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.shared.current_statuses()
    }

    /// Bytes queued for each of the other brokers.
    pub fn queued_bytes(&self) -> Vec<(u32, usize)> {
        let peers = self.shared.peers.load();
        let queued = |peer: &Arc<Peer>| (peer.broker, peer.queued_bytes());
        peers.values().map(queued).collect()
    }

    /// Returns the number of plaintext connections to and from each other broker.
    pub fn plaintext_connections(&self) -> Vec<(u32, usize)> {
        let peers = self.shared.peers.load();
        let plaintext = |peer: &Arc<Peer>| (peer.broker, peer.plaintext_connections());
        peers.values().map(plaintext).collect()
    }

    /// Watches the status of all brokers, which changes when one comes up, goes down or restarts.
    pub fn watch_peers(&self) -> watch::Receiver<Vec<PeerStatus>> {
        self.shared.statuses.subscribe()
    }

    /// Returns whether the broker is within its liveness timeout. Always true for this broker.
    pub fn is_alive(&self, broker: u32) -> bool {
        broker == self.shared.config.local.broker
            || self.shared.peer(broker).is_some_and(|peer| peer.is_alive())
    }

    /// Watches a flag that becomes `true` when peers have seen a later state of this node's
    /// directory.
    pub fn watch_outdated(&self) -> watch::Receiver<bool> {
        self.shared.outdated.subscribe()
    }

    /// Stores the incarnations and addresses that the nodes have registered.
    pub async fn store_registrations(&self, nodes: Vec<(ReplicaId, u64, HostPort)>) {
        self.shared.store_registrations(nodes).await;
    }

    /// Returns the brokers that reject this node, and the reason. Returns `None` if there are none,
    /// or after a successful handshake with any peer.
    pub fn rejected_by(&self) -> Option<Vec<(u32, Rejected)>> {
        let peers = self.shared.peers.load();
        if peers.is_empty() || peers.values().any(|peer| peer.identity().is_some()) {
            return None;
        }
        let rejecting = |peer: &Arc<Peer>| Some((peer.broker, (*lock(&peer.rejected))?));
        Some(peers.values().filter_map(rejecting).collect())
    }

    /// Identity of a broker, if it has ever been connected.
    pub fn replica_of(&self, broker: u32) -> Option<ReplicaId> {
        if broker == self.shared.config.local.broker {
            return Some(self.shared.config.local);
        }
        self.shared
            .peer(broker)?
            .identity()
            .map(|identity| identity.replica)
    }

    /// Returns whether the replica's broker is alive and runs on the replica's data directory.
    pub fn is_replica_alive(&self, replica: ReplicaId) -> bool {
        let node = self.replica_of(replica.broker);
        self.is_alive(replica.broker) && node.is_some_and(|node| replica.is_on(node))
    }

    /// Returns whether this specific process is alive, according to its own connections to this
    /// node.
    pub(crate) fn is_process_alive(&self, process: Identity) -> bool {
        let peer = self.shared.peer(process.replica.broker);
        process == self.identity()
            || peer.is_some_and(|peer| peer.is_alive() && peer.identity() == Some(process))
    }

    /// Returns whether this node or a live peer reaches this specific process.
    pub(crate) fn is_present(&self, process: Identity) -> bool {
        let peer = self.shared.peer(process.replica.broker);
        process == self.identity() || peer.is_some_and(|peer| peer.present() == Some(process))
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity {
            replica: self.shared.config.local,
            incarnation: self.shared.config.incarnation,
        }
    }

    /// Returns the pairs of live peers in which the first peer cannot reach the second.
    pub(crate) fn disconnected_pairs(&self) -> Vec<(u32, Identity)> {
        self.shared.disconnected_pairs()
    }

    /// Whether some live brokers reach a broker that others do not reach.
    pub(crate) fn is_partially_connected(&self) -> bool {
        self.shared.is_partial.load(Ordering::Relaxed)
    }

    /// Whether the broker of `from` is alive, and last reported that it reaches the broker of `to`.
    pub(crate) fn reaches(&self, from: ReplicaId, to: ReplicaId) -> bool {
        let is_reported = |peer: Arc<Peer>| peer.reaches().iter().any(|it| to.is_on(it.replica));
        self.is_replica_alive(from)
            && match self.shared.peer(from.broker) {
                _ if from == to => true,
                Some(peer) => is_reported(peer),
                None => self.is_replica_alive(to),
            }
    }

    /// The brokers that count as down because of the network, in the order of their ids.
    pub fn link_faults(&self) -> Vec<(u32, LinkFault)> {
        let (peers, now_ms) = (self.shared.peers.load(), self.shared.now_ms());
        let fault = |peer: &Arc<Peer>| Some((peer.broker, peer.link_fault(now_ms)?));
        let mut faults: Vec<_> = peers.values().filter_map(fault).collect();
        faults.sort_unstable_by_key(|(broker, _)| *broker);
        faults
    }

    /// This node's data directory; `None` in most simulations.
    pub(crate) fn directory(&self) -> Option<Arc<DataDirectory>> {
        self.shared.config.directory.clone()
    }

    /// Whether an address belongs to the cluster that this node's directory was copied from.
    pub fn is_left_behind(&self, address: &HostPort) -> bool {
        self.shared.is_left_behind(address)
    }

    /// Sets the peer addresses that brokers have registered in the metadata.
    pub fn set_registered(&self, mut brokers: Vec<(u32, HostPort)>) {
        brokers.retain(|(_, address)| !self.is_left_behind(address));
        for (broker, address) in brokers {
            self.shared
                .learn(broker, |addresses| addresses.registered = Some(address));
        }
        self.shared.publish();
    }

    /// Forgets a broker that has left the cluster: it is neither dialed nor listed until it
    /// reconnects. Returns `false` if it is still present.
    pub fn forget(&self, broker: u32) -> bool {
        let change = lock(&self.shared.peers_change);
        let Some(peer) = self.shared.peer(broker) else {
            return true;
        };
        if peer.is_alive() || peer.present().is_some() {
            return false;
        }
        let mut peers = HashMap::clone(&self.shared.peers.load());
        peers.remove(&broker);
        self.shared.peers.store(Arc::new(peers));
        drop(change);
        peer.forget();
        self.shared.forget_address(broker);
        self.shared.publish();
        true
    }

    /// Waits until a broker is found running below this binary's lowest feature level. Only a node
    /// that has not seen that level itself looks for one.
    pub async fn older_peer(&self) -> u32 {
        let mut older = self.shared.older_peer.subscribe();
        let found = older
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|it| *it);
        found.expect("the transport owns the sender")
    }

    /// Sets the cluster's feature level. Peers that don't support it are refused from now on.
    pub fn set_level(&self, level: u16) {
        self.shared.level.store(level, Ordering::Relaxed);
    }

    /// Id of this node's cluster, once known.
    pub fn cluster_id(&self) -> Option<u128> {
        *lock(&self.shared.cluster_id)
    }

    /// Sets the cluster id once the cluster is formed. Peers of other clusters are then refused.
    pub fn set_cluster_id(&self, cluster_id: u128) {
        *lock(&self.shared.cluster_id) = Some(cluster_id);
        for peer in self.shared.peers.load().values() {
            self.shared.recheck_cluster(peer);
        }
    }

    /// Waits briefly for queued frames to be sent, then stops every task.
    pub async fn shutdown(&self) {
        let give_up = Instant::now() + DRAIN_TIMEOUT;
        while Instant::now() < give_up
            && !self
                .shared
                .peers
                .load()
                .values()
                .all(|peer| peer.is_drained())
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let mut tasks = std::mem::take(&mut *lock(&self.tasks));
        tasks.shutdown().await;
    }
}

fn reply(
    mut queued: Result<ReplyReceiver, TransportError>,
) -> impl Future<Output = Result<Message, TransportError>> + Unpin {
    poll_fn(move |context| {
        let received = queued.as_mut().map_err(|error| *error)?.poll_unpin(context);
        received.map(|reply| reply.unwrap_or(Err(TransportError::Lost)))
    })
}

/// Locks the mutex. The process exits if it is poisoned.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unpoisoned()
}
