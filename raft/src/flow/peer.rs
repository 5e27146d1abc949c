//! [`PeerFlow`]: the windows to one peer, and the measurements that set their targets.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::time::Instant;

use super::headroom::{HEADROOM_LAG, Traffic};
use super::health::DiskHealth;
use super::report::Report;
use super::shared_disks::SaturatedDisk;
use super::stall::GAP_MAX;
use super::window::{Mode, Shape, Window};
use crate::limits::{APPEND_BYTES_MAX, CAUGHT_UP_LAG};

/// The round-trip time is the lowest of this many samples.
const ROUND_TRIP_SAMPLES: usize = 5;
/// The unloaded latency that is assumed for a peer that sends no reports.
const UNREPORTED_LATENCY: Duration = Duration::from_millis(200);
/// The target queueing time of live traffic.
const LIVE_QUEUEING: Duration = Duration::from_millis(100);

/// An append is late if its first entry was committed this long ago.
const LATE_AFTER: Duration = Duration::from_millis(250);
/// A leader keeps its share of the peer's disk for this long after a late append.
const SHARE_HOLD: Duration = Duration::from_secs(2);
/// A peer counts as late for this long after a late append.
const LATE_HOLD: Duration = Duration::from_millis(500);
/// A peer with this lag is out of sync. Proposals would have to wait too long for its backlog.
const OUT_OF_SYNC_LAG: Duration = CAUGHT_UP_LAG.saturating_mul(2);
/// A peer that has restarted or was out of sync is in sync after it has kept up for this long.
const IN_SYNC_AFTER: Duration = Duration::from_secs(5);
/// The shares of all leaders together add at most this time to the queue of a disk.
const SHARES_MAX: Duration = Duration::from_millis(750);

/// The traffic class of an append, in descending order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// Raft's own entries, and the short logs of the metadata and the coordinators.
    Control,
    /// Entries that producers wait for, or that keep a replica from falling further behind.
    Live,
    /// The backlog of a replica.
    Recovery,
    /// The backlog of an additional replica of a healthy group, while producers are writing.
    Reassignment,
}

impl Class {
    const ALL: [Class; 4] = [
        Class::Control,
        Class::Live,
        Class::Recovery,
        Class::Reassignment,
    ];
    /// The classes whose windows count against the memory budget.
    pub(crate) const LIMITED: usize = Class::ALL.len() - 1;

    /// Whether appends are small and evenly spaced, to reduce their impact on producer latency.
    pub(crate) fn is_spaced(self) -> bool {
        self == Class::Reassignment
    }

    fn shape(self) -> Shape {
        let (bytes_min, bytes_initial) = match self {
            Class::Control => (usize::MAX / 2, usize::MAX / 2),
            Class::Live => (APPEND_BYTES_MAX / 4, 2 * APPEND_BYTES_MAX),
            Class::Recovery => (APPEND_BYTES_MAX / 4, APPEND_BYTES_MAX),
            Class::Reassignment => (APPEND_BYTES_MAX / 8, APPEND_BYTES_MAX / 4),
        };
        Shape {
            bytes_min,
            bytes_initial,
            credits_min: 2,
            appends: if self.is_spaced() { 12 } else { 4 },
            favors_small: false,
        }
    }

    /// Returns the window mode for this class. `unloaded` is an append's latency without queueing.
    fn mode(self, unloaded: Duration) -> Mode {
        let queueing = match self {
            Class::Control => return Mode::Open,
            Class::Live => LIVE_QUEUEING.max(unloaded / 2),
            Class::Recovery => Duration::from_millis(50).max(unloaded / 3),
            Class::Reassignment => Duration::from_millis(10).max(unloaded / 4),
        };
        Mode::Target(unloaded + queueing)
    }
}

/// Returns the smallest append size of a reassignment. The appends in flight then hold the bytes
/// that producers write during [`LIVE_QUEUEING`], up to the minimum window of the higher classes.
///
/// Producers alone can exceed the target latency of a reassignment, which keeps its window at the
/// minimum. Partitions that wait for their turn grow meanwhile, so that minimum follows the load.
fn reassignment_append_bytes(produce_rate: u64) -> usize {
    let bytes = (produce_rate as f64 * LIVE_QUEUEING.as_secs_f64()) as usize;
    bytes.min(Class::Recovery.shape().bytes_min) / Class::Reassignment.shape().credits_min
}

/// Whether an event has happened during the last `period`.
fn is_within(event: Option<Instant>, period: Duration) -> bool {
    event.is_some_and(|at| at.elapsed() < period)
}

/// A peer's newest report.
struct Received {
    incarnation: u64,
    report: Report,
    /// This node's clock when the report arrived.
    at: Duration,
}

#[derive(Default)]
struct State {
    is_alive: bool,
    /// Whether this node has sent records to a voter on the peer.
    has_replicated: bool,
    received: Option<Received>,
    round_trips: VecDeque<Duration>,
    /// This node's clock when a report last showed a slow sync.
    slow_sync_at: Option<Duration>,
    /// When a voter on the peer was last sent entries that it needs to catch up.
    catching_up_at: Option<Instant>,
    /// When a voter on the peer was last sent a late append.
    late_at: Option<Instant>,
    /// When the peer has last restarted, or was last seen out of sync.
    out_of_sync_at: Option<Instant>,
    traffic: Traffic,
}

impl State {
    fn is_in_sync(&self) -> bool {
        !is_within(self.out_of_sync_at, IN_SYNC_AFTER)
    }

    fn round_trip(&self) -> Duration {
        self.round_trips.iter().min().copied().unwrap_or_default()
    }
}

/// The flow of appends to one broker.
pub(crate) struct PeerFlow {
    windows: [Arc<Window>; Class::ALL.len()],
    state: Mutex<State>,
}

impl Default for PeerFlow {
    fn default() -> PeerFlow {
        PeerFlow {
            windows: Class::ALL.map(|class| Window::new(class.shape())),
            state: Mutex::default(),
        }
    }
}

impl PeerFlow {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    pub(crate) fn window(&self, class: Class) -> &Arc<Window> {
        &self.windows[class as usize]
    }

    /// Whether appends of any class wait for credit.
    pub(crate) fn has_waiters(&self) -> bool {
        self.windows.iter().any(|window| window.has_waiters())
    }

    /// Records a proposal to a group that has a voter on the peer.
    pub(super) fn record_proposal(&self, bytes: usize) {
        self.lock().traffic.proposed_bytes += bytes;
    }

    /// Records an append to a voter, whose first entry was committed `lag` ago.
    pub(super) fn record_append(&self, bytes: usize, lag: Duration) {
        let mut state = self.lock();
        state.has_replicated = true;
        state.traffic.sent_bytes += bytes;
        state.traffic.is_behind |= lag > HEADROOM_LAG;
        if lag >= LATE_AFTER {
            state.late_at = Some(Instant::now());
        }
        let lag_max = if state.is_in_sync() {
            OUT_OF_SYNC_LAG
        } else {
            HEADROOM_LAG
        };
        if lag > lag_max {
            state.out_of_sync_at = Some(Instant::now());
        }
        if lag > CAUGHT_UP_LAG {
            state.catching_up_at = Some(Instant::now());
        }
    }

    /// Returns the traffic to the peer's voters since the last call.
    pub(super) fn take_traffic(&self) -> Traffic {
        let mut traffic = std::mem::take(&mut self.lock().traffic);
        traffic.gets_headroom = self.report().is_some_and(|it| it.gets_headroom);
        traffic
    }

    /// Describes the disk of this peer, whose id is `broker`, if the disk is saturated, live appends
    /// wait, and the peer is in sync.
    pub(super) fn saturated_disk(&self, broker: u32) -> Option<SaturatedDisk> {
        let disk = self.report()?.disk;
        if !disk.has_backlog() || !self.window(Class::Live).has_waiters() {
            return None;
        }
        let state = self.lock();
        state.is_in_sync().then(|| SaturatedDisk {
            broker,
            bytes_per_second: disk.bytes_per_second,
            is_late: is_within(state.late_at, LATE_HOLD),
        })
    }

    /// Whether any voter on the peer is receiving its backlog from this node.
    pub(crate) fn is_catching_up(&self) -> bool {
        is_within(self.lock().catching_up_at, CAUGHT_UP_LAG)
    }

    /// Records which process of the broker is alive, if any.
    pub(super) fn set_process(&self, incarnation: Option<u64>) {
        let mut state = self.lock();
        // A peer that this node has not replicated to yet has no backlog here.
        if state.has_replicated {
            state.out_of_sync_at = Some(Instant::now());
        }
        state.is_alive = incarnation.is_some();
        (state.received).take_if(|it| Some(it.incarnation) != incarnation);
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.lock().is_alive
    }

    /// Returns the newest report of the peer's live process.
    pub(crate) fn report(&self) -> Option<Report> {
        let state = self.lock();
        // A peer that is down may still send reports on a one-way link.
        let received = state.received.as_ref().filter(|_| state.is_alive);
        received.map(|it| it.report.clone())
    }

    /// The health of the peer's disk, by its newest report. `now` is this node's clock.
    pub(super) fn disk_health(&self, now: Duration) -> DiskHealth {
        let Some(report) = self.report().filter(|it| it.is_stalled) else {
            return DiskHealth::Healthy;
        };
        let slow_sync_at = self.lock().slow_sync_at;
        if report.has_only_low_rate {
            DiskHealth::LowRate
        } else if report.disk.is_hung() {
            DiskHealth::Hung
        } else if slow_sync_at.is_some_and(|at| now <= at + GAP_MAX) {
            DiskHealth::SlowSyncs
        } else {
            DiskHealth::Recovering
        }
    }

    /// The round-trip time of the unloaded link.
    pub(crate) fn round_trip(&self) -> Duration {
        self.lock().round_trip()
    }

    /// The peer's clock by its newest report, or zero without a report; see [`Report::echo`].
    pub(super) fn echo(&self, now: Duration) -> Duration {
        self.lock().received.as_ref().map_or(Duration::ZERO, |it| {
            it.report.sent + now.saturating_sub(it.at)
        })
    }

    /// Stores a report, unless a newer report has already arrived on the other connection.
    pub(super) fn receive(&self, incarnation: u64, report: Report, now: Duration) {
        let is_unloaded = self.windows.iter().all(|window| window.is_at_minimum());
        let mut state = self.lock();
        let is_newer =
            |it: &Received| it.incarnation == incarnation && it.report.sent > report.sent;
        if state.received.as_ref().is_some_and(is_newer) {
            return;
        }
        if report.disk.is_in_slow_sync() {
            state.slow_sync_at = Some(now);
        }
        let echo = report.echo;
        state.received = Some(Received {
            incarnation,
            report,
            at: now,
        });
        // A sample under load must not raise the estimate, or queueing would grow the windows.
        if let Some(sample) = now.checked_sub(echo)
            && !echo.is_zero()
            && (is_unloaded || sample < state.round_trip() || state.round_trips.is_empty())
        {
            state.round_trips.push_front(sample);
            state.round_trips.truncate(ROUND_TRIP_SAMPLES);
        }
    }

    /// The minimum of the live window. A window admits two appends of any size, so leaders with large
    /// batches can starve a leader with small ones. A leader with late appends may therefore fill a
    /// third of the queue of the peer's disk. `leaders` is the number of brokers that may do so.
    fn share_bytes(&self, report: &Report, leaders: u32) -> usize {
        let is_late = is_within(self.lock().late_at, SHARE_HOLD);
        if !is_late || report.is_stalled || !report.disk.has_backlog() {
            return 0;
        }
        let time = (report.disk.latency / 3).min(SHARES_MAX / leaders);
        let bytes = time.as_secs_f64() * report.disk.bytes_per_second as f64;
        (bytes as usize).min(2 * APPEND_BYTES_MAX)
    }

    /// Updates the windows. A peer that is down or has a hung disk gets no credit.
    /// `produce_rate` is the bytes per second that this node proposes, and `peers` is the number of
    /// its peers.
    pub(super) fn configure(&self, bytes_max: usize, produce_rate: u64, peers: u32) {
        let report = self.report();
        let report = report.as_ref();
        // The producers of a reassigned partition move from this node to the peer.
        let produce_rate = produce_rate.saturating_add(report.map_or(0, |it| it.produce_rate));
        let append_bytes = reassignment_append_bytes(produce_rate);
        (self.window(Class::Reassignment)).set_append_bytes_min(append_bytes);
        let share_bytes = report.map_or(0, |it| self.share_bytes(it, peers));
        self.window(Class::Live).set_share_bytes(share_bytes);
        let is_closed = !self.is_alive() || report.is_some_and(|it| it.disk.is_hung());
        let granted = report.map_or(bytes_max, |it| it.window_bytes.min(bytes_max));
        // A write waits for the sync that is running, and then for its own.
        let unloaded = report.map_or(UNREPORTED_LATENCY, |it| {
            self.round_trip() + 2 * it.disk.unloaded
        });
        for class in Class::ALL {
            let (mode, bytes_max) = match class.mode(unloaded) {
                _ if is_closed => (Mode::Closed, granted),
                Mode::Open => (Mode::Open, usize::MAX),
                mode => (mode, granted),
            };
            self.window(class).configure(mode, bytes_max);
        }
    }
}
