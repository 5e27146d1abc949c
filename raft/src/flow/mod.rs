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

pub(crate) mod disk;
pub(crate) mod gate;
pub(crate) mod pace;
pub(crate) mod peer;
pub(crate) mod report;
mod stall;
#[cfg(test)]
mod tests;
pub(crate) mod throttle;
pub(crate) mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use bytes::Bytes;
use drave_storage::{SharedLog, Unpoisoned};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

use self::disk::{DiskMeter, DiskTimes};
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

#[derive(Default)]
struct State {
    detector: StallDetector,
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
    peers: RwLock<BTreeMap<u32, Arc<PeerFlow>>>,
    state: Mutex<State>,
    /// The live brokers whose disks are stalled or hung, including this broker.
    stalled: watch::Sender<BTreeSet<u32>>,
    /// Notified when [`Flow::is_healthy`] may have changed.
    health_changed: Notify,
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

    /// Counts a proposal with records toward the produce rate.
    pub(crate) fn count_proposal(&self, bytes: usize) {
        self.proposed_bytes.fetch_add(bytes, Ordering::Relaxed);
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

    /// The payload of a heartbeat to `broker`.
    pub(crate) fn report_to(&self, broker: u32) -> Bytes {
        let now = self.started.elapsed();
        let produce_rate = self.state.lock().unpoisoned().produce_rate as u64;
        let is_peer = |it: &u32| *it != self.broker;
        let stalled_peers = self
            .stalled
            .borrow()
            .iter()
            .copied()
            .filter(is_peer)
            .collect();
        let report = Report {
            sent: now,
            echo: self.peer(broker).echo(now),
            window_bytes: self.window_bytes.load(Ordering::Relaxed),
            disk: self.disk.times(),
            is_stalled: self.is_stalled(self.broker),
            has_only_low_rate: self.has_low_rate() && !self.has_slow_syncs(self.broker),
            has_producers: self.has_own_producers(),
            is_stopping: self.is_stopping.load(Ordering::Relaxed),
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
        let own = self.disk.times();
        let (mut disks, mut stalled, mut has_backlog) = (Vec::new(), BTreeSet::new(), false);
        for (broker, peer) in peers.iter().filter(|(_, peer)| peer.is_alive()) {
            let report = peer.report();
            disks.push(report.as_ref().map(|it| it.disk));
            if report.is_some_and(|it| it.is_stalled) {
                stalled.insert(*broker);
            } else {
                has_backlog |= peer.window(Class::Live).has_waiters();
            }
        }
        let mut state = self.state.lock().unpoisoned();
        state.record_proposals(self.proposed_bytes.swap(0, Ordering::Relaxed), step);
        let produce_rate = state.produce_rate as u64;
        if !planted_bugs::IGNORE_STALLED_DISKS.is_planted() {
            let load = Load {
                producers_wait: self.proposals.has_waiters(),
                is_saturated: self.disk.is_saturated(),
                queued_time: self.disk.queued_time(),
            };
            state.detector.step(step, &own, &disks, load);
            stalled.extend((state.detector.is_stalled() || own.is_hung()).then_some(self.broker));
        }
        let mode = if state.detector.is_outlier() {
            // The followers can commit without this slow disk, so it must not limit proposals.
            Mode::Open
        } else if has_backlog {
            Mode::Target(2 * own.unloaded + QUEUEING_WITH_BACKLOG)
        } else {
            Mode::Target(2 * own.unloaded + QUEUEING)
        };
        drop(state);
        let windows = Class::LIMITED * (disks.len() + 1);
        let window_bytes = self.budget_bytes.load(Ordering::Relaxed) / windows;
        self.window_bytes.store(window_bytes, Ordering::Relaxed);
        self.proposals.configure(mode, 2 * window_bytes);
        for (broker, peer) in &peers {
            peer.configure(window_bytes, produce_rate);
            let is_healthy = peer.is_alive() && !stalled.contains(broker);
            let disks = [own, peer.report().unwrap_or_default().disk];
            let live = peer.window(Class::Live);
            (peer.pacer).tick(step, live, disks, is_healthy, peers.len() as u32);
        }
        if *self.stalled.borrow() != stalled {
            self.stalled.send_replace(stalled);
            self.health_changed.notify_waiters();
        }
    }

    /// Watches the set of brokers whose disks are stalled or hung.
    pub(crate) fn watch_stalled(&self) -> watch::Receiver<BTreeSet<u32>> {
        self.stalled.subscribe()
    }

    /// Whether a live broker's disk is stalled or hung.
    pub(crate) fn is_stalled(&self, broker: u32) -> bool {
        self.stalled.borrow().contains(&broker)
    }

    /// Whether the disk of `broker` is stalled according to this broker, or to the broker `witness`.
    pub(crate) fn is_stalled_for(&self, broker: u32, witness: u32) -> bool {
        let is_reported = |it: Report| it.stalled_peers.contains(&broker);
        self.is_stalled(broker)
            || witness != self.broker && self.peer(witness).report().is_some_and(is_reported)
    }

    /// Whether a live broker's disk is stalled because it is hung, or because of its sync latency.
    pub(crate) fn has_slow_syncs(&self, broker: u32) -> bool {
        if !self.is_stalled(broker) {
            return false;
        }
        if broker != self.broker {
            return !(self.peer(broker).report()).is_some_and(|it| it.has_only_low_rate);
        }
        self.state.lock().unpoisoned().detector.has_slow_syncs() || self.disk.times().is_hung()
    }

    /// Whether the slow syncs of a stalled disk continue. The verdict of a stall outlasts them, so
    /// that leadership does not flap, but a recovered disk can store entries at once.
    pub(crate) fn is_blocked(&self, broker: u32) -> bool {
        self.has_slow_syncs(broker)
            && (broker == self.broker || self.peer(broker).had_slow_sync(self.started.elapsed()))
    }

    /// Whether this broker's disk is stalled because of its transfer rate.
    pub(crate) fn has_low_rate(&self) -> bool {
        self.state.lock().unpoisoned().detector.has_low_rate()
    }

    /// Whether a broker is alive, and its disk is not stalled.
    pub(crate) fn is_healthy(&self, broker: u32) -> bool {
        (broker == self.broker || self.peer(broker).is_alive()) && !self.is_stalled(broker)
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
        let has_load = self.is_stalled(slow);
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
