//! The state of one peer: its addresses, its connections and its liveness.
//!
//! The peer's dialer, its connection tasks and the liveness task share this state. The peer's
//! current process is the one that most recently completed a handshake. Received bytes prove
//! liveness only on connections of the current epoch. The epoch changes when another process takes
//! over, and when the peer is declared down.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::{ArcSwap, ArcSwapOption};
use drave_primitives::HostPort;
use tokio::sync::Notify;

use super::addresses::Addresses;
use super::frames::Heartbeat;
use super::handshake::Identity;
use super::link::{Incoming, Outgoing};
use super::link_faults::{FaultPeriod, LinkFault};
use super::lock;
use crate::limits::OUTBOX_BYTES_MAX;
use crate::node::clock::Clock;
use crate::types::{Levels, ReplicaId};

/// A lost first heartbeat explains a link's fault for this many liveness timeouts.
const PROBE_LOSS_TIMEOUTS: u64 = 5;

/// Why the other brokers reject this node, in cases that only an operator can fix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejected {
    /// This node and its peers belong to different clusters.
    OtherCluster,
    /// Another live broker has this node's id, on another data directory.
    IdInUse,
    /// The cluster has a feature level that this binary does not support.
    OldBinary,
}

/// This node's view of a broker's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// Broker id.
    pub broker: u32,
    /// The broker's identity, once it has connected.
    pub replica: Option<ReplicaId>,
    /// Whether this node and the broker have connected to each other, and exchange traffic.
    pub alive: bool,
    /// Whether this node or a live peer reaches the broker. A broker that is partitioned only from
    /// this node is still present.
    pub present: bool,
    /// Incarnation of its process; changes with every start.
    pub incarnation: u64,
    /// Age of the broker's last fsync in ms, as it reports.
    pub sync_age_ms: u64,
    /// Feature levels that the broker's binary supports, from its last handshake.
    pub levels: Levels,
}

impl PeerStatus {
    /// Whether the broker is alive, and the replica is on its current data directory.
    pub fn has_live(&self, replica: ReplicaId) -> bool {
        self.alive && self.replica.is_some_and(|node| replica.is_on(node))
    }
}

/// Whether a peer shares this node's history, according to the last handshake.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Standing {
    Unknown,
    Admitted,
    /// The peer follows another plan of `drave recover`.
    OtherPlan {
        is_outdated: bool,
    },
    /// The peer is from another history, and has refused this node as outdated.
    Diverged,
    /// Like `Diverged`, and a recovery of the peer names this node's directory.
    Restored,
}

pub(crate) struct Peer {
    pub(crate) broker: u32,
    /// The connection dialed from here. Written only under the lock of `state`.
    pub(crate) outgoing: ArcSwapOption<Outgoing>,
    /// Interrupts the dialer's backoff.
    pub(crate) redial: Notify,
    /// Whether the peer has a dialer.
    pub(crate) dialed: AtomicBool,
    /// Whether the first dial has ended, with any outcome.
    pub(crate) tried: AtomicBool,
    /// Refused dials since the peer was last connected.
    pub(crate) refused: AtomicU32,
    /// Why the peer rejects this node, if the last handshake failed for such a reason.
    pub(crate) rejected: Mutex<Option<Rejected>>,
    /// The last process that ran while another one was connected from the same directory.
    pub(crate) second_process: Mutex<Option<Identity>>,
    pub(crate) standing: Mutex<Standing>,
    /// The last replica of the broker that has lost acknowledged entries.
    pub(crate) expelled: Mutex<Option<ReplicaId>>,
    /// Whether the broker was refused as outdated since it was last connected.
    pub(crate) is_outdated: AtomicBool,
    state: Mutex<State>,
    epoch: AtomicU64,
    received_ms: AtomicU64,
    sync_age_ms: AtomicU64,
    /// When this node started, by the peer's clock, in µs since 1970; `i64::MIN`: unknown.
    start_by_its_clock: AtomicI64,
    alive: AtomicBool,
    /// The processes that the peer reports as reachable.
    reaches: ArcSwap<Arc<[Identity]>>,
    /// The broker's current process, if this node or a live peer reaches it.
    present: ArcSwapOption<Identity>,
}

#[derive(Default)]
struct State {
    addresses: Addresses,
    /// Whether the peer has left the cluster. If so, no new connection is attached.
    forgotten: bool,
    identity: Option<Identity>,
    /// When a connection last ended without having delivered its first heartbeat.
    probe_lost_ms: Option<u64>,
    fault: FaultPeriod,
    levels: Levels,
    incoming: Option<Arc<Incoming>>,
}

/// The liveness state of a peer, for the liveness task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LivenessState {
    pub(crate) identity: Identity,
    /// The time at which the last byte arrived; 0 if no byte has arrived since the peer was last
    /// declared down.
    pub(crate) received_ms: u64,
    /// Whether both connections are open, and have carried large frames.
    pub(crate) is_connected: bool,
    /// Whether the peer's connections are closed, and its port refuses new connections.
    pub(crate) has_exited: bool,
}

impl Peer {
    pub(crate) fn new(broker: u32) -> Peer {
        Peer {
            broker,
            outgoing: ArcSwapOption::empty(),
            redial: Notify::new(),
            dialed: AtomicBool::new(false),
            tried: AtomicBool::new(false),
            refused: AtomicU32::new(0),
            rejected: Mutex::default(),
            second_process: Mutex::default(),
            standing: Mutex::new(Standing::Unknown),
            expelled: Mutex::default(),
            is_outdated: AtomicBool::new(false),
            state: Mutex::default(),
            epoch: AtomicU64::new(1),
            received_ms: AtomicU64::new(0),
            sync_age_ms: AtomicU64::new(0),
            start_by_its_clock: AtomicI64::new(i64::MIN),
            alive: AtomicBool::new(false),
            reaches: ArcSwap::default(),
            present: ArcSwapOption::empty(),
        }
    }

    /// Updates the known addresses. If that changes where to dial, an unconnected peer is dialed at
    /// once.
    pub(crate) fn learn(&self, learn: impl FnOnce(&mut Addresses)) {
        let mut state = lock(&self.state);
        let before = state.addresses.next(0);
        learn(&mut state.addresses);
        if state.addresses.next(0) != before && self.outgoing.load().is_none() {
            self.redial.notify_one();
        }
    }

    /// Records the address and feature levels from the peer's handshake.
    pub(crate) fn on_handshake(&self, address: Option<HostPort>, levels: Levels) {
        lock(&self.state).levels = levels;
        // A wildcard listen address cannot be dialed.
        let address = address.filter(|address| address.fault().is_none());
        if address.is_some() {
            self.learn(|addresses| addresses.proven = address);
        }
    }

    /// Returns the address to dial after `failures` failures; see [`Addresses::next`].
    pub(crate) fn address(&self, failures: u32) -> Option<(HostPort, bool)> {
        lock(&self.state).addresses.next(failures)
    }

    /// Closes the connections and stops the dialer permanently.
    pub(crate) fn forget(&self) {
        lock(&self.state).forgotten = true;
        self.mark_down();
        self.redial.notify_one();
    }

    pub(crate) fn is_forgotten(&self) -> bool {
        lock(&self.state).forgotten
    }

    pub(crate) fn identity(&self) -> Option<Identity> {
        lock(&self.state).identity
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.alive.load(Ordering::Acquire)
    }

    pub(crate) fn set_alive(&self, alive: bool) {
        self.alive.store(alive, Ordering::Release);
    }

    pub(crate) fn status(&self) -> PeerStatus {
        let present = self.present();
        let identity = present.or_else(|| self.identity());
        PeerStatus {
            broker: self.broker,
            replica: identity.map(|identity| identity.replica),
            alive: self.is_alive(),
            present: present.is_some(),
            incarnation: identity.map_or(0, |identity| identity.incarnation),
            sync_age_ms: self.sync_age_ms.load(Ordering::Relaxed),
            levels: lock(&self.state).levels,
        }
    }

    /// Records received traffic on a connection of `epoch`.
    pub(crate) fn on_traffic(&self, epoch: u64, now_ms: u64) {
        if self.epoch.load(Ordering::Acquire) == epoch {
            self.received_ms.store(now_ms, Ordering::Release);
        }
    }

    pub(crate) fn on_heartbeat(&self, heartbeat: Heartbeat, clock: &Clock) {
        let start = clock.start_by(heartbeat.wall_clock_ms.saturating_mul(1_000));
        self.start_by_its_clock.store(start, Ordering::Relaxed);
        self.sync_age_ms
            .store(heartbeat.sync_age_ms, Ordering::Relaxed);
        if **self.reaches.load() != heartbeat.reaches {
            self.reaches.store(Arc::new(heartbeat.reaches));
        }
    }

    pub(crate) fn start_by_its_clock(&self) -> Option<i64> {
        Some(self.start_by_its_clock.load(Ordering::Relaxed)).filter(|start| *start != i64::MIN)
    }

    /// Returns the processes that the peer can reach, according to its last report.
    pub(crate) fn reaches(&self) -> Arc<[Identity]> {
        Arc::clone(&**self.reaches.load())
    }

    /// Returns the broker's current process, if this node or a live peer reaches it.
    pub(crate) fn present(&self) -> Option<Identity> {
        self.present.load().as_deref().copied()
    }

    /// Sets the broker's present process. Returns whether it has changed.
    pub(crate) fn set_present(&self, present: Option<Identity>) -> bool {
        let changed = self.present() != present;
        if changed {
            self.present.store(present.map(Arc::new));
        }
        changed
    }

    /// Returns a process other than `by` that is connected as this broker, and has sent traffic
    /// within `dead_after_ms`.
    pub(crate) fn other_process(
        &self,
        by: Identity,
        now_ms: u64,
        dead_after_ms: u64,
    ) -> Option<Identity> {
        let state = lock(&self.state);
        let received_ms = self.received_ms.load(Ordering::Acquire);
        let fresh = received_ms > 0 && now_ms.saturating_sub(received_ms) < dead_after_ms;
        let connected = state.incoming.as_ref().filter(|_| fresh);
        connected
            .map(|link| link.identity)
            .filter(|other| *other != by)
    }

    /// Attaches a connection dialed from here. Returns its epoch.
    pub(crate) fn attach_outgoing(&self, link: &Arc<Outgoing>, now_ms: u64) -> u64 {
        let mut state = lock(&self.state);
        if state.forgotten {
            link.close();
            return 0;
        }
        self.take_over(&mut state, link.identity, now_ms);
        if let Some(old) = self.outgoing.swap(Some(link.clone())) {
            old.close();
        }
        self.epoch.load(Ordering::Acquire)
    }

    /// Attaches a connection that the peer dialed. Returns its epoch.
    pub(crate) fn attach_incoming(&self, link: &Arc<Incoming>, now_ms: u64) -> u64 {
        let mut state = lock(&self.state);
        if state.forgotten {
            link.outbox.close();
            return 0;
        }
        self.take_over(&mut state, link.identity, now_ms);
        if let Some(old) = state.incoming.replace(link.clone()) {
            old.outbox.close();
        }
        if self.outgoing.load().is_none() {
            self.redial.notify_one();
        }
        self.epoch.load(Ordering::Acquire)
    }

    /// Makes the process that has completed a handshake the peer's current process.
    fn take_over(&self, state: &mut State, identity: Identity, now_ms: u64) {
        if state.identity != Some(identity) {
            self.epoch.fetch_add(1, Ordering::AcqRel);
            self.close_links(state);
            state.identity = Some(identity);
        }
        self.refused.store(0, Ordering::Release);
        self.is_outdated.store(false, Ordering::Release);
        self.received_ms.store(now_ms, Ordering::Release);
    }

    pub(crate) fn detach_outgoing(&self, link: &Arc<Outgoing>) {
        let _state = lock(&self.state);
        if self
            .outgoing
            .load()
            .as_ref()
            .is_some_and(|current| Arc::ptr_eq(current, link))
        {
            self.outgoing.store(None);
        }
    }

    pub(crate) fn detach_incoming(&self, link: &Arc<Incoming>) {
        let mut state = lock(&self.state);
        if state
            .incoming
            .as_ref()
            .is_some_and(|current| Arc::ptr_eq(current, link))
        {
            state.incoming = None;
        }
    }

    /// The connection that the peer dialed.
    pub(crate) fn incoming(&self) -> Option<Arc<Incoming>> {
        lock(&self.state).incoming.clone()
    }

    /// Records that a connection has ended without having delivered its first heartbeat.
    pub(crate) fn on_probe_lost(&self, now_ms: u64) {
        lock(&self.state).probe_lost_ms = Some(now_ms);
    }

    /// Determines why the peer is not alive, if the link is at fault.
    pub(crate) fn diagnose_link(&self, now_ms: u64, dead_after_ms: u64) {
        let (mut state, outgoing) = (lock(&self.state), self.outgoing.load());
        let is_recent = |at_ms: u64| now_ms < at_ms + PROBE_LOSS_TIMEOUTS * dead_after_ms;
        let fault = match (outgoing.as_deref(), &state.incoming) {
            _ if self.is_alive() => None,
            _ if state.probe_lost_ms.is_some_and(is_recent) => Some(LinkFault::LargePacketsLost),
            (None, Some(_)) => Some(LinkFault::CannotDial),
            (Some(_), None) => Some(LinkFault::NotDialed),
            _ => self.present().map(|_| LinkFault::Disconnected),
        };
        state.fault.observe(fault, now_ms);
    }

    pub(crate) fn link_fault(&self, now_ms: u64) -> Option<LinkFault> {
        lock(&self.state).fault.lasting(now_ms)
    }

    pub(crate) fn liveness_state(&self) -> Option<LivenessState> {
        let state = lock(&self.state);
        let outgoing = self.outgoing.load();
        let can_send = outgoing.is_some();
        let refused = self.refused.load(Ordering::Acquire) >= 2;
        let is_proven = outgoing
            .as_ref()
            .is_some_and(|link| link.is_proven.load(Ordering::Acquire));
        Some(LivenessState {
            identity: state.identity?,
            received_ms: self.received_ms.load(Ordering::Acquire),
            is_connected: state.incoming.is_some() && is_proven,
            has_exited: refused && !can_send && state.incoming.is_none(),
        })
    }

    /// Declares the peer down and closes its connections, so that pending requests fail now. Only a
    /// new handshake marks it up again.
    pub(crate) fn mark_down(&self) {
        let mut state = lock(&self.state);
        self.set_alive(false);
        self.reaches.store(Arc::default());
        self.epoch.fetch_add(1, Ordering::AcqRel);
        self.received_ms.store(0, Ordering::Release);
        self.close_links(&mut state);
    }

    /// Closes each connection on which nothing has arrived since `since_ms`, so that it is dialed
    /// again. Returns whether any connection was closed.
    pub(crate) fn close_silent_links(&self, since_ms: u64) -> bool {
        let is_silent = |received_ms: &AtomicU64| received_ms.load(Ordering::Relaxed) < since_ms;
        let outgoing = self.outgoing.load_full();
        let outgoing = outgoing.filter(|link| is_silent(&link.received_ms));
        // This node stops reading while its replies fill half of the outbox.
        let is_read = |link: &Incoming| link.outbox.bytes() < OUTBOX_BYTES_MAX / 2;
        let incoming = self.incoming();
        let incoming = incoming.filter(|link| is_silent(&link.received_ms) && is_read(link));
        let has_outgoing = outgoing.inspect(|link| link.close()).is_some();
        incoming.inspect(|link| link.outbox.close()).is_some() || has_outgoing
    }

    /// Closes both connections. Each side then dials the other again.
    pub(crate) fn disconnect(&self) {
        self.close_links(&mut lock(&self.state));
    }

    fn close_links(&self, state: &mut State) {
        if let Some(link) = self.outgoing.swap(None) {
            link.close();
        }
        if let Some(link) = state.incoming.take() {
            link.outbox.close();
        }
    }

    pub(crate) fn close_other_clusters(&self, cluster_id: u128) {
        let state = lock(&self.state);
        let other = |theirs: Option<u128>| theirs.is_some_and(|theirs| theirs != cluster_id);
        if let Some(link) = self
            .outgoing
            .load()
            .as_ref()
            .filter(|link| other(link.cluster_id))
        {
            link.close();
        }
        if let Some(link) = state
            .incoming
            .as_ref()
            .filter(|link| other(link.cluster_id))
        {
            link.outbox.close();
        }
    }

    /// Bytes queued on both connections.
    pub(crate) fn queued_bytes(&self) -> usize {
        let outgoing = self.outgoing.load_full();
        outgoing.map_or(0, |link| link.outbox.bytes())
            + self.incoming().map_or(0, |link| link.outbox.bytes())
    }

    /// How many of the two connections are unencrypted.
    pub(crate) fn plaintext_connections(&self) -> usize {
        let outgoing = self.outgoing.load_full();
        usize::from(outgoing.is_some_and(|link| !link.is_secured))
            + usize::from(self.incoming().is_some_and(|link| !link.is_secured))
    }

    pub(crate) fn is_drained(&self) -> bool {
        let incoming = self.incoming();
        self.outgoing
            .load()
            .as_ref()
            .is_none_or(|link| link.outbox.is_drained())
            && incoming.is_none_or(|link| link.outbox.is_drained())
    }
}
