//! Flow control: keeps the queues of all disks and links short, whatever the load.
//!
//! The store and the connections are FIFO queues. Records enter them only with credit from a
//! [`Window`]. A node has one window for its own disk, and one per peer and [`Class`]. Votes and
//! other control writes need no credit, so they wait for about 100 ms of records at most. Records
//! without credit stay where they are: in a client's request, or in the leader's log.
//!
//! Heartbeats carry each node's measurements ([`report`]). They set the targets of the windows and
//! the deadlines of elections, and they reveal a stalled disk ([`stall`]). The liveness task calls
//! [`Flow::tick`], which is the only place that configures windows.
//!
//! Producers get the rate of the fastest majority, and a slower follower falls behind. They wait for
//! a follower outside that majority only if it is as fast, and all are saturated ([`pauses`]).

pub(crate) mod bottleneck;
pub(crate) mod disk;
pub(crate) mod gate;
mod headroom;
pub(crate) mod health;
mod pauses;
pub(crate) mod peer;
pub(crate) mod report;
mod shared_disks;
mod stall;
#[cfg(test)]
mod tests;
pub(crate) mod throttle;
pub(crate) mod window;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use bytes::Bytes;
use drave_storage::{SharedLog, Unpoisoned};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

use self::disk::{DiskMeter, DiskTimes};
use self::health::DiskHealth;
use self::pauses::Pauses;
use self::peer::{Class, PeerFlow};
use self::report::Report;
use self::stall::{Load, StallDetector};
use self::throttle::Throttles;
use self::window::{Credit, Mode, Shape, Window};
use crate::limits::{APPEND_BYTES_MAX, FLOW_BUDGET_BYTES_DEFAULT, LOG_READS_MAX};
use crate::types::ReplicaId;
use crate::{blocking, planted_bugs};

/// Target queueing time of proposals for the local disk.
const QUEUEING: Duration = Duration::from_millis(100);
/// Target queueing time while followers wait for credit. A saturated disk then serves replication
/// first, so that no replica falls behind. A disk with spare capacity is not affected.
const QUEUEING_WITH_BACKLOG: Duration = Duration::from_millis(70);
/// Producers count as active for this long after a proposal. The produce rate is averaged over the
/// same time.
const PRODUCERS_ACTIVE: Duration = Duration::from_secs(1);
/// Upper bound for the latency that deadlines assume.
const LATENCY_MAX: Duration = Duration::from_secs(15);

type Peers = BTreeMap<u32, Arc<PeerFlow>>;

#[derive(Default)]
struct State {
    detector: StallDetector,
    pauses: Pauses,
    proposed_at: Option<Instant>,
    /// The moving average of the proposed bytes per second.
    produce_rate: f64,
}

impl State {
    /// Records that `bytes` were proposed during `step`.
    fn record_proposals(&mut self, bytes: usize, step: Duration) {
        if bytes > 0 {
            self.proposed_at = Some(Instant::now());
        }
        let period = PRODUCERS_ACTIVE.max(step).as_secs_f64();
        self.produce_rate += (bytes as f64 - self.produce_rate * step.as_secs_f64()) / period;
    }
}

pub(crate) struct Flow {
    broker: u32,
    pub(crate) started: Instant,
    /// See [`Report::is_stopping`].
    pub(crate) is_stopping: AtomicBool,
    budget_bytes: AtomicUsize,
    /// Each window's share of the memory budget.
    window_bytes: AtomicUsize,
    /// The bytes that were proposed since the last tick.
    proposed_bytes: AtomicUsize,
    proposals: Arc<Window>,
    peers: RwLock<Peers>,
    state: Mutex<State>,
    /// The live brokers whose disks are stalled, including this broker.
    stalled: watch::Sender<BTreeMap<u32, DiskHealth>>,
    /// Notified when [`Flow::is_healthy`] may have changed.
    health_changed: Notify,
    /// Notified at each tick of a pause for [`headroom`].
    pub(crate) pausing: Notify,
    pub(crate) disk: Arc<DiskMeter>,
    pub(crate) throttles: Throttles,
    /// Bounds the threads and buffers with which groups read their logs from disk.
    reads: Semaphore,
}

impl Flow {
    pub(crate) fn new(broker: u32) -> Arc<Flow> {
        Arc::new(Flow {
            broker,
            started: Instant::now(),
            is_stopping: false.into(),
            budget_bytes: FLOW_BUDGET_BYTES_DEFAULT.into(),
            window_bytes: APPEND_BYTES_MAX.into(),
            proposed_bytes: 0.into(),
            proposals: Window::new(Shape {
                bytes_min: APPEND_BYTES_MAX / 8,
                bytes_initial: 2 * APPEND_BYTES_MAX,
                credits_min: 1,
                appends: 2,
                favors_small: true,
            }),
            peers: RwLock::default(),
            state: Mutex::default(),
            stalled: watch::Sender::default(),
            health_changed: Notify::new(),
            pausing: Notify::new(),
            disk: DiskMeter::new(),
            throttles: Throttles::default(),
            reads: Semaphore::new(LOG_READS_MAX),
        })
    }

    pub(crate) fn set_budget(&self, bytes: usize) {
        self.budget_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn peer(&self, broker: u32) -> Arc<PeerFlow> {
        let known = self.peers.read().unpoisoned().get(&broker).cloned();
        known.unwrap_or_else(|| {
            let mut peers = self.peers.write().unpoisoned();
            peers.entry(broker).or_default().clone()
        })
    }

    /// Waits until the local disk has capacity for a proposal with records.
    pub(crate) async fn admit_proposal(&self, bytes: usize) -> Credit {
        self.proposals.acquire(Some(bytes)).await
    }

    /// See [`crate::Group::queue_advanced_at`].
    pub(crate) fn queue_advanced_at(&self, voters: &[ReplicaId]) -> Option<Instant> {
        let healthy = voters.iter().filter(|it| self.is_healthy(it.broker));
        if healthy.clone().count() <= voters.len() / 2 {
            return None;
        }
        let advanced_at = |voter: &ReplicaId| {
            if voter.broker == self.broker {
                self.proposals.advanced_at()
            } else {
                self.peer(voter.broker).window(Class::Live).advanced_at()
            }
        };
        healthy.filter_map(advanced_at).max()
    }

    /// Counts a proposal with records toward the produce rate, and toward the load of `voters`.
    pub(crate) fn count_proposal(&self, bytes: usize, voters: &[ReplicaId]) {
        self.proposed_bytes.fetch_add(bytes, Ordering::Relaxed);
        let peers = self.peers.read().unpoisoned();
        for peer in voters.iter().filter_map(|it| peers.get(&it.broker)) {
            peer.record_proposal(bytes);
        }
    }

    /// Runs a blocking log read, subject to the node's limit on concurrent reads.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        log: &SharedLog,
        read: impl FnOnce(&SharedLog) -> T + Send + 'static,
    ) -> std::io::Result<T> {
        let (_turn, log) = (self.reads.acquire().await, log.clone());
        blocking::run(log.never_blocks(), move || read(&log)).await
    }

    /// Whether any broker has producers. Their records may share a disk or link with this node's.
    fn has_producers(&self) -> bool {
        let has_any = |peer: &Arc<PeerFlow>| peer.report().is_some_and(|it| it.has_producers);
        self.has_own_producers() || self.peers.read().unpoisoned().values().any(has_any)
    }

    fn has_own_producers(&self) -> bool {
        let proposed_at = self.state.lock().unpoisoned().proposed_at;
        proposed_at.is_some_and(|at| at.elapsed() < PRODUCERS_ACTIVE)
    }

    /// Whether any leader reports that it leaves headroom for this broker.
    fn gets_headroom(&self) -> bool {
        let peers = self.peers.read().unpoisoned();
        let mut reports = peers.values().filter_map(|peer| peer.report());
        reports.any(|it| it.leaves_headroom)
    }

    /// The payload of a heartbeat to `broker`.
    pub(crate) fn report_to(&self, broker: u32) -> Bytes {
        let now = self.started.elapsed();
        let state = self.state.lock().unpoisoned();
        let produce_rate = state.produce_rate as u64;
        let leaves_headroom = state.pauses.leaves_headroom_for(broker);
        drop(state);
        let is_peer = |it: &u32| *it != self.broker;
        let stalled_peers = self
            .stalled
            .borrow()
            .keys()
            .copied()
            .filter(is_peer)
            .collect();
        let health = self.disk_health(self.broker);
        let report = Report {
            sent: now,
            echo: self.peer(broker).echo(now),
            window_bytes: self.window_bytes.load(Ordering::Relaxed),
            disk: self.disk.times(),
            is_stalled: health.is_stalled(),
            has_only_low_rate: health == DiskHealth::LowRate,
            has_producers: self.has_own_producers(),
            is_stopping: self.is_stopping.load(Ordering::Relaxed),
            leaves_headroom,
            gets_headroom: self.gets_headroom(),
            produce_rate,
            stalled_peers,
        };
        report.encode()
    }

    /// Handles the payload of a received heartbeat.
    pub(crate) fn on_report(&self, broker: u32, incarnation: u64, payload: &[u8]) {
        if let Some(report) = Report::decode(payload) {
            (self.peer(broker)).receive(incarnation, report, self.started.elapsed());
        }
    }

    /// Records which process of a broker is alive, if any. Called by the liveness task.
    pub(crate) fn on_peer(&self, broker: u32, incarnation: Option<u64>) {
        self.peer(broker).set_process(incarnation);
        self.tick(Duration::ZERO);
        self.health_changed.notify_waiters();
    }

    /// Applies the newest measurements. `step` is the scheduled time since the last call.
    pub(crate) fn tick(&self, step: Duration) {
        let peers = self.peers.read().unpoisoned().clone();
        let proposed_bytes = self.proposed_bytes.swap(0, Ordering::Relaxed);
        let mut state = self.state.lock().unpoisoned();
        state.record_proposals(proposed_bytes, step);
        self.judge_disks(&mut state.detector, step, &peers);
        self.configure_windows(&state, &peers);
        if !step.is_zero() {
            state.pauses.step(self, step, &peers);
        }
    }

    /// Updates the health of this broker's disk and of the peers' disks.
    fn judge_disks(&self, detector: &mut StallDetector, step: Duration, peers: &Peers) {
        let now = self.started.elapsed();
        let mut disks = Vec::new();
        let mut stalled = BTreeMap::new();
        for (broker, peer) in peers.iter().filter(|(_, peer)| peer.is_alive()) {
            disks.push(peer.report().map(|it| it.disk));
            stalled.insert(*broker, peer.disk_health(now));
        }
        if !planted_bugs::IGNORE_STALLED_DISKS.is_planted() {
            let own = self.disk.times();
            let load = Load {
                producers_wait: self.proposals.has_waiters(),
                is_saturated: self.disk.is_saturated(),
                queued_time: self.disk.queued_time(),
            };
            detector.step(step, &own, &disks, load);
            stalled.insert(self.broker, detector.health(&own));
        }
        stalled.retain(|_, health| health.is_stalled());
        // Waiting tasks depend only on which disks are stalled.
        let has_changed = self.stalled.send_if_modified(|known| {
            let has_changed = !known.keys().eq(stalled.keys());
            *known = stalled;
            has_changed
        });
        if has_changed {
            self.health_changed.notify_waiters();
        }
    }

    fn configure_windows(&self, state: &State, peers: &Peers) {
        let has_backlog = peers.iter().any(|(broker, peer)| {
            self.is_healthy(*broker) && peer.window(Class::Live).has_waiters()
        });
        let unloaded = self.disk.times().unloaded;
        let mode = if state.detector.is_outlier() {
            // The followers can commit without this slow disk, so it must not limit proposals.
            Mode::Open
        } else if has_backlog {
            Mode::Target(2 * unloaded + QUEUEING_WITH_BACKLOG)
        } else {
            Mode::Target(2 * unloaded + QUEUEING)
        };
        let live_peers = peers.values().filter(|peer| peer.is_alive()).count();
        let windows = Class::LIMITED * (live_peers + 1);
        let window_bytes = self.budget_bytes.load(Ordering::Relaxed) / windows;
        self.window_bytes.store(window_bytes, Ordering::Relaxed);
        self.proposals.configure(mode, 2 * window_bytes);
        for peer in peers.values() {
            peer.configure(window_bytes, state.produce_rate as u64, peers.len() as u32);
        }
    }

    /// The total time for which this node has paused producers for followers.
    pub(crate) fn paused_time(&self) -> Duration {
        self.state.lock().unpoisoned().pauses.total_time()
    }

    /// Watches the brokers whose disks are stalled. Only a change of their set is notified.
    pub(crate) fn watch_stalled(&self) -> watch::Receiver<BTreeMap<u32, DiskHealth>> {
        self.stalled.subscribe()
    }

    /// The health of a broker's disk, as of the last tick.
    pub(crate) fn disk_health(&self, broker: u32) -> DiskHealth {
        let stalled = self.stalled.borrow();
        stalled.get(&broker).copied().unwrap_or_default()
    }

    /// Whether the peer `witness` reports a stalled disk of `broker`, which this node may not reach.
    pub(crate) fn has_witnessed_stall(&self, witness: u32, broker: u32) -> bool {
        let is_reported = |it: Report| it.stalled_peers.contains(&broker);
        witness != self.broker && self.peer(witness).report().is_some_and(is_reported)
    }

    /// Whether a broker is alive, and its disk is not stalled.
    pub(crate) fn is_healthy(&self, broker: u32) -> bool {
        let is_alive = broker == self.broker || self.peer(broker).is_alive();
        is_alive && self.disk_health(broker) == DiskHealth::Healthy
    }

    /// How long a peer has been running, according to its last report.
    pub(crate) fn uptime_of(&self, broker: u32) -> Option<Duration> {
        Some(self.peer(broker).report()?.sent)
    }

    /// Returns the disk latencies of a live broker, if that broker reports them.
    fn disk_of(&self, broker: u32) -> Option<DiskTimes> {
        if broker == self.broker {
            return Some(self.disk.times());
        }
        Some(self.peer(broker).report()?.disk)
    }

    /// Whether `broker` is healthy, and has a much faster disk than `slow`.
    pub(crate) fn is_much_faster(&self, broker: u32, slow: u32) -> bool {
        // The rate of a disk without load says little.
        let has_load = self.disk_health(slow).is_stalled();
        let is_faster = |slow: DiskTimes| match self.disk_of(broker) {
            Some(disk) => {
                disk.is_much_faster_than(&slow) || has_load && disk.has_much_higher_rate_than(&slow)
            }
            None => slow.is_hung(),
        };
        self.is_healthy(broker) && self.disk_of(slow).is_some_and(is_faster)
    }

    /// Returns the unloaded round-trip time from this node to the nearest majority of `voters`.
    pub(crate) fn majority_round_trip(&self, voters: &[ReplicaId]) -> Duration {
        let peers = self.peers.read().unpoisoned();
        let round_trip = |voter: &ReplicaId| match peers.get(&voter.broker) {
            _ if voter.broker == self.broker => Some(Duration::ZERO),
            Some(peer) if peer.is_alive() => Some(peer.round_trip()),
            _ => None,
        };
        let mut times: Vec<_> = voters.iter().filter_map(round_trip).collect();
        times.sort_unstable();
        times.get(voters.len() / 2).copied().unwrap_or_default()
    }

    /// How long a durable write on `broker` currently takes, including the round trip.
    pub(crate) fn latency_of(&self, broker: u32) -> Duration {
        let latency = match self.disk_of(broker) {
            None => Duration::ZERO,
            Some(disk) if broker == self.broker => disk.latency,
            Some(disk) => disk.latency + self.peer(broker).round_trip(),
        };
        latency.min(LATENCY_MAX)
    }
}
