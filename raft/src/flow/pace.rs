//! [`Pacer`]: slows producers down to the rate of a follower that would otherwise fall behind.
//!
//! A majority commits without its slowest follower. If that follower fell behind without a bound,
//! the next restart of another broker would stop all commits until it had caught up. While the live
//! traffic to a broker is saturated and late, the producers of its partitions may therefore propose
//! only the bytes that it is sent.
//!
//! A broker that is down, stalled or much slower than the producers sets no pace. Its replicas leave
//! the ISR instead.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::disk::DiskTimes;
use super::window::{Credit, Shape, Window};
use crate::limits::{APPEND_BYTES_MAX, CAUGHT_UP_LAG};
use crate::planted_bugs;

/// An append is late if its first entry was committed this long ago.
const LATE_AFTER: Duration = Duration::from_millis(250);
/// The producers' share of the sent bytes while any append is late. The rest shortens the backlog.
const LATE_SHARE: f64 = 0.75;
/// The producers' rate is averaged over about this time, which precedes the first late append.
const RATE_PERIOD: Duration = Duration::from_millis(200);
/// The follower's rate is measured over this time.
const PERIOD: Duration = Duration::from_secs(2);
/// A follower sets no pace for producers that would be this many times faster.
const SLOWDOWN_MAX: f64 = 3.0;
/// A lower share of the follower's disk than one in this many indicates a slow link.
const LEADERS_MAX: f64 = 4.0;
/// A leader with late appends may fill a third of the queue of the follower's disk. A window at its
/// minimum admits two appends of any size, so large batches would otherwise starve small ones.
/// The shares of all leaders together add at most this time to the queue.
const SHARES_MAX: Duration = Duration::from_millis(750);
/// A follower that has not caught up after so many periods is compared with its producers again.
/// It needs up to half of that time for the backlog that the unpaced producers add meanwhile.
const PACED_PERIODS_MAX: u32 = 90;
/// A proposal does not wait for a debt that is this many times its size.
const SMALL_RATIO: f64 = 8.0;
/// Small proposals may take this share of the pace. The rest keeps the waiting groups moving.
const SMALL_SHARE: f64 = 0.25;

/// A [`PERIOD`] in which appends are late, or would be without the pace.
struct Period {
    since: Instant,
    proposed_bytes: usize,
    sent_bytes: usize,
    /// The bytes per second of the producers before they were paced; `None` unless they are.
    demand: Option<f64>,
    /// The number of earlier periods with this demand.
    number: u32,
}

impl Period {
    fn new(demand: Option<f64>, number: u32) -> Period {
        Period {
            since: Instant::now(),
            proposed_bytes: 0,
            sent_bytes: 0,
            demand,
            number,
        }
    }

    fn next(&self, lag: Duration, follower: &DiskTimes) -> Period {
        let rate = |bytes| bytes as f64 / self.since.elapsed().as_secs_f64();
        let demand = self.demand.unwrap_or(rate(self.proposed_bytes));
        // A comparison suspends the pace. A follower must not enter the ISR just after that burst.
        let is_stale = self.number >= PACED_PERIODS_MAX && lag > 2 * PERIOD;
        // This node gets only a share of a disk that several leaders saturate.
        let disk_rate = follower.bytes_per_second * u64::from(follower.has_backlog());
        let sent = rate(self.sent_bytes);
        let capacity = (disk_rate as f64).min(LEADERS_MAX * sent).max(sent);
        if is_stale || demand > SLOWDOWN_MAX * capacity {
            return Period::new(None, 0);
        }
        Period::new(Some(demand), self.number + 1)
    }
}

#[derive(Default)]
struct State {
    /// The moving average of the proposed bytes per second.
    rate: f64,
    /// The time and the lag of the last late append.
    late: Option<(Instant, Duration)>,
    period: Option<Period>,
    /// Paced producers wait while this is positive.
    debt_bytes: f64,
    /// The bytes by which small proposals are ahead of their share.
    overdrawn_bytes: f64,
}

impl State {
    /// Returns whether a proposal may ignore the debt of larger ones, and charges it if so.
    fn overdraw(&mut self, bytes: usize) -> bool {
        let (bytes, spare) = (bytes as f64, APPEND_BYTES_MAX as f64 - self.overdrawn_bytes);
        let is_small = SMALL_RATIO * bytes <= self.debt_bytes.min(spare);
        if is_small {
            self.debt_bytes += bytes;
            self.overdrawn_bytes += bytes;
        }
        is_small
    }
}

/// The pace of one broker, for the groups that this node leads.
pub(crate) struct Pacer {
    is_pacing: AtomicBool,
    /// The size of the broker's appends while they are saturated, or 0 if it is unhealthy.
    entry_bytes_max: AtomicUsize,
    /// The bytes that were proposed since the last tick.
    proposed_bytes: AtomicUsize,
    /// Admits one waiting group at a time, and small proposals first.
    turns: Arc<Window>,
    repaid: Notify,
    state: Mutex<State>,
}

impl Default for Pacer {
    fn default() -> Pacer {
        Pacer {
            is_pacing: false.into(),
            entry_bytes_max: usize::MAX.into(),
            proposed_bytes: 0.into(),
            turns: Window::new(Shape {
                bytes_min: 0,
                bytes_initial: 0,
                credits_min: 1,
                appends: 1,
                favors_small: true,
            }),
            repaid: Notify::new(),
            state: Mutex::default(),
        }
    }
}

impl Pacer {
    /// Records an append of live traffic, whose first entry was committed `lag` ago.
    pub(super) fn sent(&self, lag: Duration, bytes: usize) {
        let mut state = self.state.lock().unpoisoned();
        if lag >= LATE_AFTER {
            state.late = Some((Instant::now(), lag));
        }
        // All groups share the pace, so the few that are behind need a share of all appends.
        let is_late = (state.late).is_some_and(|(at, _)| at.elapsed() < CAUGHT_UP_LAG);
        if let Some(period) = &mut state.period {
            period.sent_bytes += bytes;
            let repaid = bytes as f64 * if is_late { LATE_SHARE } else { 1.0 };
            // Producers below the pace must not save up for a burst.
            let debt_min = state.debt_bytes.min(-(APPEND_BYTES_MAX as f64));
            state.debt_bytes = (state.debt_bytes - repaid).max(debt_min);
            state.overdrawn_bytes = (state.overdrawn_bytes - SMALL_SHARE * repaid).max(0.0);
            self.repaid.notify_one();
        }
    }

    /// Decides whether producers are paced. `step` is the time since the last call. `disks` are this
    /// node's and the follower's.
    pub(super) fn tick(
        &self,
        step: Duration,
        live: &Window,
        disks: [DiskTimes; 2],
        is_healthy: bool,
        peers: u32,
    ) {
        let [own, follower] = disks;
        let (mut state, bytes) = (
            self.state.lock().unpoisoned(),
            self.proposed_bytes.swap(0, Relaxed),
        );
        state.rate +=
            (bytes as f64 - state.rate * step.as_secs_f64()) / RATE_PERIOD.max(step).as_secs_f64();
        state
            .late
            .take_if(|(at, _)| at.elapsed() > PERIOD && !self.is_pacing.load(Relaxed));
        state.period = state.late.map(|(_, lag)| {
            // A burst can exceed what this node's disk sustains.
            let demand = Some(state.rate.min(own.bytes_per_second as f64));
            let mut period = state.period.take().unwrap_or(Period::new(demand, 0));
            period.proposed_bytes += bytes;
            if period.since.elapsed() < PERIOD {
                period
            } else {
                period.next(lag, &follower)
            }
        });
        // Each end of the pace releases a burst, so a short gap in the saturation does not end it.
        let patience = if live.has_waiters() || self.is_pacing.load(Relaxed) {
            CAUGHT_UP_LAG
        } else {
            step
        };
        let is_pacing = is_healthy
            && state.period.as_ref().is_some_and(|it| it.demand.is_some())
            && live.advanced_at().is_some_and(|at| at.elapsed() < patience)
            && !planted_bugs::OUTRUN_FOLLOWERS.is_planted();
        let time = (follower.latency / 3).min(SHARES_MAX / peers).as_secs_f64();
        let share = (2 * APPEND_BYTES_MAX).min((time * follower.bytes_per_second as f64) as usize);
        let needs_share = is_healthy && state.late.is_some() && follower.has_backlog();
        live.set_share_bytes(if needs_share { share } else { 0 });
        // Larger entries than the follower's appends would keep the other groups waiting for long.
        let entry_bytes_max = match is_healthy {
            false => 0,
            true if is_pacing || live.has_waiters() => live.append_bytes(),
            true => usize::MAX,
        };
        self.entry_bytes_max.store(entry_bytes_max, Relaxed);
        if self.is_pacing.swap(is_pacing, Relaxed) != is_pacing {
            state.debt_bytes = 0.0;
            self.repaid.notify_one();
        } else if is_pacing && !live.has_waiters() {
            state.debt_bytes = -(live.free_bytes() as f64);
            self.repaid.notify_one();
        }
    }

    async fn wait(&self, bytes: usize, turns: &mut Turns) {
        let state = || self.state.lock().unpoisoned();
        if state().overdraw(bytes) {
            turns.bytes_max = bytes;
            return;
        }
        let turn = self.turns.acquire(Some(bytes)).await;
        while self.is_pacing.load(Relaxed) && state().debt_bytes > 0.0 {
            if state().overdraw(bytes) {
                turns.bytes_max = bytes;
                return;
            }
            self.repaid.notified().await;
        }
        // Without a pace, the waiting groups must not queue for the disk one after the other.
        if self.is_pacing.load(Relaxed) {
            turns.held.push(turn);
        }
    }
}

/// The permission to propose. Other groups wait while it exists.
pub(crate) struct Turns {
    held: Vec<Credit>,
    /// A proposal that was charged in advance must not grow.
    pub(crate) bytes_max: usize,
}

#[derive(Clone)]
struct Follower {
    broker: u32,
    pacer: Arc<Pacer>,
    /// A parked group has no replication streams, but the proposal that wakes it keeps the pace.
    has_stream: bool,
}

/// The pacers of the followers to which a group replicates, in the order of their broker ids.
#[derive(Default)]
pub(crate) struct Pacers(Mutex<Vec<Follower>>);

impl Pacers {
    pub(super) fn add(&self, broker: u32, pacer: Arc<Pacer>) {
        let mut all = self.0.lock().unpoisoned();
        all.push(Follower {
            broker,
            pacer,
            has_stream: true,
        });
        all.sort_by_key(|it| it.broker);
    }

    /// Ends a stream's pace. With `stays`, it continues until [`Pacers::prune`] removes it.
    pub(super) fn remove(&self, broker: u32, stays: bool) {
        let mut all = self.0.lock().unpoisoned();
        // The next stream to the broker may have opened already.
        let stays = stays && all.iter().filter(|it| it.broker == broker).count() == 1;
        let is_stream = |it: &Follower| it.broker == broker && it.has_stream;
        match all.iter().position(is_stream) {
            Some(index) if stays => all[index].has_stream = false,
            Some(index) => drop(all.remove(index)),
            None => {}
        }
    }

    /// Removes each follower without a stream for which `stays` returns false.
    pub(super) fn prune(&self, stays: impl Fn(u32) -> bool) {
        (self.0.lock().unpoisoned()).retain(|it| it.has_stream || stays(it.broker));
    }

    /// The largest entry that suits the fastest follower, and each follower that sets a pace.
    pub(crate) fn entry_bytes_max(&self) -> usize {
        let all = self.0.lock().unpoisoned();
        let bytes = |it: &Follower| it.pacer.entry_bytes_max.load(Relaxed);
        let pacing = all.iter().filter(|it| it.pacer.is_pacing.load(Relaxed));
        let limits = pacing.map(bytes).chain(all.iter().map(bytes).max());
        limits.filter(|it| *it > 0).min().unwrap_or(usize::MAX)
    }

    /// Waits until about `bytes` may be proposed.
    pub(crate) async fn wait(&self, bytes: usize) -> Turns {
        let is_pacing = |it: &&Follower| it.pacer.is_pacing.load(Relaxed);
        let mut pacing =
            Vec::from_iter(self.0.lock().unpoisoned().iter().filter(is_pacing).cloned());
        // Every group takes each turn once and in the same order, which prevents a deadlock.
        pacing.dedup_by_key(|it| it.broker);
        let (held, bytes_max) = (Vec::new(), usize::MAX);
        let mut turns = Turns { held, bytes_max };
        for follower in pacing {
            Box::pin(follower.pacer.wait(bytes, &mut turns)).await;
        }
        turns
    }

    pub(crate) fn count_proposal(&self, bytes: usize) {
        for Follower { pacer, .. } in &*self.0.lock().unpoisoned() {
            pacer.proposed_bytes.fetch_add(bytes, Relaxed);
            if pacer.is_pacing.load(Relaxed) {
                // Groups that were admitted before the pace began must not stop all others for long.
                let (mut state, bytes) = (pacer.state.lock().unpoisoned(), bytes as f64);
                if state.debt_bytes < 2.0 * bytes {
                    state.debt_bytes += bytes;
                }
            }
        }
    }
}
