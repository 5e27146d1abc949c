//! [`Window`]: limits the bytes in flight to one disk, so that its queue stays short.
//!
//! A write takes a [`Credit`] before it is read or queued, and returns the credit when it is
//! durable. The limit follows the measured latency: it shrinks while writes take longer than the
//! target, and grows while they are faster. Windows that share a disk or a link therefore queue no
//! more than the target in total. The window with the lower target yields, down to its minimum.
//!
//! Waiting writes are admitted by self-clocked fair queueing. Groups of equal weight get equal
//! shares of the bytes, so a small write overtakes the large writes of other groups.
//!
//! A *paused* window holds back the large writes of new entries (`super::headroom`).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use crate::limits::{APPEND_BYTES_MAX, APPEND_BYTES_MIN, SMALL_WRITE_BYTES_MAX};
use crate::planted_bugs;

/// Spacing spreads a window over this fraction of a round trip, so that it never limits throughput.
const SPACING_SHARE: f64 = 0.85;
/// The timer's resolution.
const SLEEP_MIN: Duration = Duration::from_millis(1);
/// Each round trip grows the limit by `bytes_min` divided by this, so competing windows converge.
const GROWTH_DIVISOR: f64 = 8.0;

/// The fixed parameters of a window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    /// The minimum share: the limit never falls below it.
    pub(crate) bytes_min: usize,
    /// The initial limit. A window grows back to it even if it is not full.
    pub(crate) bytes_initial: usize,
    /// The number of credits that may be in flight even if they exceed the byte limit.
    pub(crate) credits_min: usize,
    /// The number of appends that fill the window, chosen so that the link and the disk work
    /// concurrently.
    pub(crate) appends: usize,
    /// Whether a new small write also overtakes large writes that began to wait together. Otherwise
    /// each of them is admitted first, which keeps a slow follower's large appends in time.
    pub(crate) favors_small: bool,
}

/// How a window admits writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Adapts the byte limit so that writes have this latency.
    Target(Duration),
    /// Admits writes up to the memory bound.
    Open,
    /// Admits no writes.
    Closed,
}

/// What a write contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    /// Entries that are not committed yet.
    New,
    /// Committed entries that a follower lacks.
    Backlog,
    /// A backlog that stops its group's commits.
    BlockingBacklog,
}

impl Contents {
    /// The write's shares of a window. With one share, a blocked group would wait for an append of
    /// every other group before each of its entries.
    fn weight(self) -> u64 {
        match self {
            Contents::New | Contents::Backlog => 1,
            Contents::BlockingBacklog => 4,
        }
    }
}

#[derive(Debug)]
struct WaitingWrite {
    bytes: usize,
    contents: Contents,
    admit: oneshot::Sender<Credit>,
}

/// The virtual finish time of a waiting write, and a number that makes the key unique.
type Turn = (u64, u64);

#[derive(Debug)]
struct State {
    shape: Shape,
    mode: Mode,
    limit: f64,
    /// A minimum of the limit that changes with the load, unlike [`Shape::bytes_min`].
    share_bytes: usize,
    is_paused: bool,
    bytes_max: usize,
    bytes: usize,
    credits: usize,
    /// The smallest suggested size of an append.
    append_bytes_min: usize,
    /// Size of the last append if one entry exceeded the suggested size, else 0.
    oversize_bytes: usize,
    /// The smoothed write latency.
    latency: Duration,
    /// Like `latency`, but each sample is capped at the target.
    capped_latency: Duration,
    /// When the next spaced write is due.
    spaced_until: Instant,
    /// When a write last completed while other writes waited.
    advanced_at: Option<Instant>,
    /// The virtual time, which is at most the finish time of the last admitted waiter.
    clock: u64,
    turns: u64,
    waiters: BTreeMap<Turn, WaitingWrite>,
}

impl State {
    fn limit(&self) -> usize {
        match self.mode {
            Mode::Target(_) => self
                .share_bytes
                .max(self.limit as usize)
                .min(self.bytes_max),
            Mode::Open | Mode::Closed => self.bytes_max,
        }
    }

    fn has_capacity(&self) -> bool {
        self.mode != Mode::Closed
            && (self.bytes < self.limit()
                || self.credits < self.shape.credits_min
                || planted_bugs::UNBOUNDED_QUEUES.is_planted())
    }

    /// Whether a write must wait for the end of a pause.
    fn holds_back(&self, bytes: usize, contents: Contents) -> bool {
        self.is_paused && contents == Contents::New && bytes > SMALL_WRITE_BYTES_MAX
    }

    /// Whether a write is admitted at once. This is fair, because other writes wait only while the
    /// window is full or holds them back.
    fn admits(&self, bytes: usize, contents: Contents) -> bool {
        self.has_capacity() && !self.holds_back(bytes, contents)
    }

    /// Removes the first waiting write that may be admitted now.
    fn pop_waiter(&mut self) -> Option<(Turn, WaitingWrite)> {
        if !self.has_capacity() {
            return None;
        }
        let mut waiters = self.waiters.iter();
        let (&turn, _) = waiters.find(|(_, it)| !self.holds_back(it.bytes, it.contents))?;
        self.waiters.remove_entry(&turn)
    }

    fn append_bytes(&self) -> usize {
        (self.limit() / self.shape.appends).clamp(self.append_bytes_min, APPEND_BYTES_MAX)
    }

    fn expected_bytes(&self) -> usize {
        self.append_bytes().max(self.oversize_bytes)
    }

    /// Adapts the limit to the latency of a write whose credit is not returned yet. The writes of
    /// one round trip scale the limit by about `target / latency`, and at most double it.
    fn adapt(&mut self, bytes: usize, latency: Duration) {
        let Mode::Target(target) = self.mode else {
            return;
        };
        let (bytes_min, bytes) = (self.shape.bytes_min as f64, self.limit.min(bytes as f64));
        self.latency = (self.latency * 7 + latency) / 8;
        self.capped_latency = (self.capped_latency * 7 + latency.min(target)) / 8;
        let may_grow = (!self.waiters.is_empty() && !self.is_paused)
            || self.limit < self.shape.bytes_initial.max(2 * self.bytes) as f64;
        let growth = bytes_min / GROWTH_DIVISOR / self.limit;
        let change = match latency.div_duration_f64(target) {
            load if load > 1.0 => growth + 1.0 / load - 1.0,
            load if may_grow => growth + 1.0 - load,
            _ => 0.0,
        };
        let limit = self.limit + bytes * change;
        self.limit = limit.min(self.bytes_max as f64).max(bytes_min);
    }
}

/// The bytes in flight to one disk, for one class of traffic.
#[derive(Debug)]
pub(crate) struct Window(Mutex<State>);

impl Window {
    /// Creates a window that uses its initial limit until it is configured.
    pub(crate) fn new(shape: Shape) -> Arc<Window> {
        Arc::new(Window(Mutex::new(State {
            shape,
            mode: Mode::Open,
            limit: shape.bytes_initial as f64,
            share_bytes: 0,
            is_paused: false,
            bytes_max: shape.bytes_initial,
            bytes: 0,
            credits: 0,
            append_bytes_min: APPEND_BYTES_MIN,
            oversize_bytes: 0,
            latency: Duration::ZERO,
            capped_latency: Duration::ZERO,
            spaced_until: Instant::now(),
            advanced_at: None,
            clock: 0,
            turns: 0,
            waiters: BTreeMap::new(),
        })))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unpoisoned()
    }

    pub(crate) fn configure(self: &Arc<Self>, mode: Mode, bytes_max: usize) {
        let mut state = self.lock();
        (state.mode, state.bytes_max) = (mode, bytes_max);
        self.admit_waiters(state);
    }

    /// Sets the smallest suggested size of an append. [`Shape::credits_min`] such appends are
    /// admitted whatever the limit, so this size also sets the window's minimum share.
    pub(crate) fn set_append_bytes_min(&self, bytes: usize) {
        self.lock().append_bytes_min = bytes.clamp(APPEND_BYTES_MIN, APPEND_BYTES_MAX);
    }

    pub(super) fn set_share_bytes(&self, bytes: usize) {
        self.lock().share_bytes = bytes;
    }

    pub(super) fn set_paused(self: &Arc<Self>, is_paused: bool) {
        let mut state = self.lock();
        state.is_paused = is_paused;
        self.admit_waiters(state);
    }

    /// The suggested size of an append.
    pub(crate) fn append_bytes(&self) -> usize {
        self.lock().append_bytes()
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.lock().waiters.is_empty()
    }

    /// The smoothed write latency, if any write is in flight.
    pub(super) fn latency_in_flight(&self) -> Option<Duration> {
        let state = self.lock();
        (state.credits > 0).then_some(state.latency)
    }

    /// When a write last completed while other writes waited.
    pub(crate) fn advanced_at(&self) -> Option<Instant> {
        self.lock().advanced_at
    }

    /// Whether the window cannot shorten the queue any further.
    pub(crate) fn is_at_minimum(&self) -> bool {
        let state = self.lock();
        state.bytes.min(state.limit()) <= state.shape.bytes_min / 2 * 3
    }

    /// Takes a credit without waiting, if possible. `bytes` defaults to the expected append size.
    pub(crate) fn try_acquire(self: &Arc<Self>, bytes: Option<usize>) -> Option<Credit> {
        let mut state = self.lock();
        let bytes = bytes.unwrap_or_else(|| state.expected_bytes());
        state
            .admits(bytes, Contents::New)
            .then(|| self.issue(&mut state, bytes))
    }

    /// Waits for a credit for new entries.
    pub(crate) async fn acquire(self: &Arc<Self>, bytes: Option<usize>) -> Credit {
        self.acquire_for(bytes, Contents::New).await
    }

    /// Waits for a credit.
    pub(crate) async fn acquire_for(
        self: &Arc<Self>,
        bytes: Option<usize>,
        contents: Contents,
    ) -> Credit {
        let (_waiter, admitted) = {
            let mut state = self.lock();
            let bytes = bytes.unwrap_or_else(|| state.expected_bytes());
            if state.admits(bytes, contents) {
                return self.issue(&mut state, bytes);
            }
            state.turns += 1;
            let turn = (state.clock + bytes as u64 / contents.weight(), state.turns);
            let (admit, admitted) = oneshot::channel();
            let write = WaitingWrite {
                bytes,
                contents,
                admit,
            };
            state.waiters.insert(turn, write);
            (Waiter(self, turn), admitted)
        };
        admitted.await.expect("only an admission removes a waiter")
    }

    fn issue(self: &Arc<Self>, state: &mut State, bytes: usize) -> Credit {
        state.bytes += bytes;
        state.credits += 1;
        Credit {
            window: self.clone(),
            bytes,
            append_bytes: state.append_bytes(),
            latency: None,
        }
    }

    fn admit_waiters(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let mut admitted = Vec::new();
        while let Some(((finish, _), write)) = state.pop_waiter() {
            // If the waiters share the admitted bytes, the clock stays before their finish times.
            let others = state.waiters.len() as u64 * u64::from(state.shape.favors_small);
            state.clock += finish.saturating_sub(state.clock).div_ceil(others + 1);
            admitted.push((write.admit, self.issue(&mut state, write.bytes)));
        }
        // Unlock first, because dropping the credit of a cancelled waiter takes the lock.
        drop(state);
        for (waiter, credit) in admitted {
            drop(waiter.send(credit));
        }
    }
}

/// Removes a cancelled write from the queue.
struct Waiter<'a>(&'a Window, Turn);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.lock().waiters.remove(&self.1);
    }
}

/// A permit for one in-flight write. Dropping the permit returns its bytes to the window.
#[derive(Debug)]
pub struct Credit {
    window: Arc<Window>,
    bytes: usize,
    append_bytes: usize,
    latency: Option<Duration>,
}

impl Credit {
    /// The suggested size of the write.
    pub fn append_bytes(&self) -> usize {
        self.append_bytes
    }

    /// Replaces the estimated size with the actual size.
    pub(crate) fn resize(&mut self, bytes: usize) {
        if bytes == self.bytes {
            return;
        }
        let mut state = self.window.lock();
        state.bytes = state.bytes - self.bytes + bytes;
        state.oversize_bytes = if bytes > self.append_bytes { bytes } else { 0 };
        self.bytes = bytes;
        self.window.admit_waiters(state);
    }

    /// Spreads the window's writes over a round trip. One sync acknowledges many writes, so they
    /// would otherwise travel as a burst that alternately floods and starves the disk.
    pub(crate) async fn wait_for_spacing(&self) {
        let now = Instant::now();
        let due = {
            let mut state = self.window.lock();
            let share = self.bytes as f64 / state.limit().max(state.bytes).max(1) as f64;
            let due = state.spaced_until.max(now);
            state.spaced_until = due + state.capped_latency.mul_f64(share * SPACING_SHARE);
            due
        };
        if due > now + SLEEP_MIN {
            sleep_until(due - SLEEP_MIN).await;
        }
    }

    /// Returns the credit of a write that has become durable.
    pub(crate) fn complete(mut self, latency: Duration) {
        self.latency = Some(latency);
    }
}

impl Drop for Credit {
    fn drop(&mut self) {
        let mut state = self.window.lock();
        if let Some(latency) = self.latency {
            state.adapt(self.bytes, latency);
            if !state.waiters.is_empty() {
                state.advanced_at = Some(Instant::now());
            }
        }
        state.bytes -= self.bytes;
        state.credits -= 1;
        self.window.admit_waiters(state);
    }
}
