//! [`DiskMeter`]: measures the local disk's latency and rate from completed appends and votes.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::time::Instant;

use crate::limits::{APPEND_BYTES_MAX, UNLOADED_BYTES_MAX};

/// A lower sample replaces a peak after this time.
const PEAK_HOLD: Duration = Duration::from_secs(1);
/// The latency of the last write is ignored after this time.
const LATENCY_EXPIRY: Duration = Duration::from_secs(5);

/// The transfer rate is averaged over about this time.
const RATE_PERIOD: Duration = Duration::from_secs(1);
/// The lowest rate that is assumed. The measured rate of an idle disk is far below its capacity.
const BYTES_PER_SECOND_MIN: u64 = 8 * APPEND_BYTES_MAX as u64;
/// A write was part of a backlog if it took this much longer than two writes to an unloaded disk.
/// Flow control lets producers queue for longer.
pub(super) const BACKLOG_LATENCY: Duration = Duration::from_millis(50);
/// A disk is saturated if it has a backlog for this share of its busy time.
const SATURATED_SHARE: f64 = 2.0 / 3.0;

/// The recent behaviour of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskTimes {
    /// How long the current sync has taken; zero if no write is queued.
    pub(crate) waiting: Duration,
    /// The maximum duration of the current sync and the recent syncs.
    pub(crate) sync: Duration,
    /// The highest recent latency of a write, including its time in the queue.
    pub(crate) latency: Duration,
    /// The latency of a write when the queue is short.
    pub(crate) unloaded: Duration,
    /// The recent bytes per second of busy time; 0 if unknown. This is the disk's capacity if the
    /// disk is saturated, and less than its capacity otherwise.
    pub(crate) bytes_per_second: u64,
}

impl DiskTimes {
    pub(super) fn has_backlog(&self) -> bool {
        self.latency >= 2 * self.unloaded + BACKLOG_LATENCY
    }
}

/// Moving sums of the written bytes and of the time that they took.
struct Rate {
    bytes: f64,
    busy_seconds: f64,
    /// The part of the busy time in which the disk had a backlog.
    backlog_seconds: f64,
    at: Instant,
}

impl Rate {
    fn add(&mut self, bytes: u64, busy: Duration, has_backlog: bool, at: Instant) {
        let backlog = if has_backlog { busy } else { Duration::ZERO };
        let kept = RATE_PERIOD.div_duration_f64(RATE_PERIOD + (at - self.at));
        *self = Rate {
            bytes: self.bytes * kept + bytes as f64,
            busy_seconds: self.busy_seconds * kept + busy.as_secs_f64(),
            backlog_seconds: self.backlog_seconds * kept + backlog.as_secs_f64(),
            at,
        };
    }

    fn bytes_per_second(&self) -> u64 {
        (self.bytes / self.busy_seconds.max(1e-6)) as u64
    }
}

/// The highest recent sample.
struct Peak {
    value: Duration,
    at: Instant,
}

impl Peak {
    fn add(&mut self, value: Duration, at: Instant) {
        if value >= self.value || at > self.at + PEAK_HOLD {
            *self = Peak { value, at };
        }
    }
}

struct State {
    pending: usize,
    submitted_bytes: u64,
    completed_bytes: u64,
    /// When a write last completed, or entered an empty queue.
    progressed: Instant,
    sync: Peak,
    latency: Peak,
    unloaded: Duration,
    sync_floor: Duration,
    rate: Rate,
}

impl State {
    fn unloaded(&self) -> Duration {
        self.unloaded.max(self.sync_floor)
    }
}

/// Measures the writes of all groups.
pub(crate) struct DiskMeter(Mutex<State>);

impl DiskMeter {
    pub(crate) fn new() -> Arc<DiskMeter> {
        let (value, at) = (Duration::ZERO, Instant::now());
        Arc::new(DiskMeter(Mutex::new(State {
            pending: 0,
            submitted_bytes: 0,
            completed_bytes: 0,
            progressed: at,
            sync: Peak { value, at },
            latency: Peak { value, at },
            unloaded: Duration::ZERO,
            sync_floor: Duration::ZERO,
            rate: Rate {
                bytes: 0.0,
                busy_seconds: 0.0,
                backlog_seconds: 0.0,
                at,
            },
        })))
    }

    /// Counts a write as queued until the result is dropped.
    pub(crate) fn begin(self: &Arc<Self>, bytes: usize) -> MeteredWrite {
        let began = Instant::now();
        let mut state = self.0.lock().unpoisoned();
        if state.pending == 0 {
            state.progressed = began;
        }
        state.pending += 1;
        state.submitted_bytes += bytes as u64;
        MeteredWrite {
            meter: self.clone(),
            began,
            bytes: bytes as u64,
            completed_bytes: state.completed_bytes,
        }
    }

    /// Records the store's own measurement, which is valid even if the queue is long.
    pub(crate) fn set_sync_floor(&self, sync_floor: Duration) {
        self.0.lock().unpoisoned().sync_floor = sync_floor;
    }

    /// Whether [`DiskTimes::bytes_per_second`] is close to the disk's capacity. Small writes keep a
    /// disk busy at any rate, so only a backlog shows what the disk can write.
    pub(crate) fn is_saturated(&self) -> bool {
        let rate = &self.0.lock().unpoisoned().rate;
        rate.backlog_seconds > rate.busy_seconds * SATURATED_SHARE
    }

    /// The time that the queued writes should take.
    pub(crate) fn queued_time(&self) -> Duration {
        let state = self.0.lock().unpoisoned();
        let rate = state.rate.bytes_per_second().max(BYTES_PER_SECOND_MIN);
        Duration::from_millis((state.submitted_bytes - state.completed_bytes) * 1_000 / rate)
    }

    pub(crate) fn times(&self) -> DiskTimes {
        let state = self.0.lock().unpoisoned();
        let waiting = match state.pending {
            0 => Duration::ZERO,
            _ => state.progressed.elapsed(),
        };
        let latency = Some(&state.latency).filter(|peak| peak.at.elapsed() < LATENCY_EXPIRY);
        DiskTimes {
            waiting,
            sync: waiting.max(state.sync.value),
            latency: latency.map_or(waiting, |peak| peak.value.max(waiting)),
            unloaded: state.unloaded(),
            bytes_per_second: state.rate.bytes_per_second(),
        }
    }
}

/// A write in the store's queue.
pub(crate) struct MeteredWrite {
    meter: Arc<DiskMeter>,
    pub(crate) began: Instant,
    bytes: u64,
    /// The meter's `completed_bytes` when the write began.
    completed_bytes: u64,
}

impl Drop for MeteredWrite {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut state = self.meter.0.lock().unpoisoned();
        let (latency, sync) = (now - self.began, now - state.progressed);
        state.pending -= 1;
        state.completed_bytes += self.bytes;
        state.progressed = now;
        state.sync.add(sync, now);
        state.latency.add(latency, now);
        let has_backlog = latency >= 2 * state.unloaded() + BACKLOG_LATENCY;
        state.rate.add(self.bytes, sync, has_backlog, now);
        // A sample under load must not raise the estimate, or queueing would grow the windows.
        if state.submitted_bytes - self.completed_bytes <= UNLOADED_BYTES_MAX {
            state.unloaded = (state.unloaded * 7 + latency) / 8;
        }
        state.unloaded = state.unloaded.min(latency * 2);
    }
}
