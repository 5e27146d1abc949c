//! Throttles disk reads, because they delay every write that is queued behind them.
//!
//! The bytes being read at any time are bounded, and reads may pause while the journal is being
//! written ([`super::read_depth`]). Up to twice as many bytes as are written can be read without
//! pauses, so that a lagging reader catches up at any produce rate. Data in the page cache is read
//! without throttling.

use std::cell::Cell;
use std::io;
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use drave_primitives::Unpoisoned;

use super::read_depth::ReadDepth;
use super::read_speed::ReadSpeed;
use crate::limits::{
    DIRECT_READ_BYTES_MIN, DISK_DEPTH_BYTES_MIN, DISK_READ_BYTES_MIN, DISK_READ_FREE_BYTES_MAX,
};

/// Writes count as active if the last one was at most this long ago.
const WRITES_PRESENT: Duration = Duration::from_millis(200);
/// Reads resume after this time, however slow the disk is.
const PAUSE_MAX: Duration = Duration::from_millis(100);

thread_local!(static PAUSES: Cell<bool> = const { Cell::new(true) });
thread_local!(static HAS_READ: Cell<bool> = const { Cell::new(false) });

/// Runs `work`, and also returns whether it has read from the device.
pub(crate) fn observe_device_reads<T>(work: impl FnOnce() -> T) -> (T, bool) {
    HAS_READ.set(false);
    let result = work();
    (result, HAS_READ.get())
}

/// Exempts this thread's reads from the pauses, but not from the bound on the bytes being read. It
/// is for the log cleaner, which runs at full speed unless the operator sets its rate limit.
pub fn read_without_pauses() {
    PAUSES.set(false);
}

/// Grants read permits (`Turn`) for the device, one waiter at a time.
#[derive(Debug, Default)]
pub(super) struct DiskReads {
    /// Held by the next reader in line, so that only one of possibly hundreds of waiters is woken.
    next: Mutex<()>,
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// Bytes that are being read.
    bytes: usize,
    /// The number of permits granted since startup.
    turns: u64,
    /// The number of permits with large requests. A small read shows only the device's latency.
    large_turns: usize,
    /// The start of the time with large reads that `speed` has not counted yet.
    busy_since: Option<Instant>,
    speed: ReadSpeed,
    depth: ReadDepth,
    /// The time of the last write.
    written: Option<Instant>,
    written_bytes: u64,
    /// Bytes that may be read without a pause.
    free_bytes: usize,
    /// Reads pause until this time, to leave the disk to writes.
    pause_end: Option<Instant>,
}

impl State {
    fn has_writes(&self, now: Instant) -> bool {
        (self.written).is_some_and(|written| now - written < WRITES_PRESENT)
    }

    /// The bytes of a request that may be read now. A request is not split into small pieces.
    fn grant(&self, wanted: usize) -> Option<usize> {
        let depth = self.depth.bytes(self.has_writes(Instant::now()));
        let (wanted, available) = (
            wanted.max(DISK_READ_BYTES_MIN),
            depth.saturating_sub(self.bytes),
        );
        (available >= wanted.min(DISK_DEPTH_BYTES_MIN)).then_some(wanted.min(available))
    }
}

/// A permit to read. Its bytes count against the limit until it is dropped.
pub(super) struct Turn<'a> {
    reads: &'a DiskReads,
    bytes: usize,
    /// The part of `bytes` that large requests have.
    large_bytes: usize,
    began: Instant,
    /// The [`runnable_time`] at the start. It is measured only while the device seems slow.
    runnable: Option<Duration>,
}

/// The total time that this thread has run or has waited for a CPU.
fn runnable_time() -> Option<Duration> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let fields = text.split(' ').take(2);
    fields
        .map(|it| it.parse().ok().map(Duration::from_nanos))
        .sum()
}

impl DiskReads {
    /// See [`ReadSpeed::is_fast`].
    pub(super) fn is_device_fast(&self) -> bool {
        self.state.lock().unpoisoned().speed.is_fast(Instant::now())
    }

    /// Waits for a permit to read from the device. The permit may cover fewer bytes than `wanted`.
    pub(super) fn take(&self, wanted: usize) -> Turn<'_> {
        HAS_READ.set(true);
        let _next = self.next.lock().unpoisoned();
        let mut state = self.state.lock().unpoisoned();
        let bytes = loop {
            match state.grant(wanted) {
                Some(bytes) => break bytes,
                None => state = self.ended.wait(state).unpoisoned(),
            }
        };
        // No other reader gets a permit during the pause.
        let pause = (state.pause_end).map(|end| end.saturating_duration_since(Instant::now()));
        drop(state);
        std::thread::sleep(pause.filter(|_| PAUSES.get()).unwrap_or_default());
        let mut state = self.state.lock().unpoisoned();
        state.turns += 1;
        let mut turn = Turn {
            reads: self,
            bytes: 0,
            large_bytes: 0,
            began: Instant::now(),
            runnable: None,
        };
        turn.add(&mut state, wanted, bytes);
        let is_measured = turn.large_bytes > 0 && state.speed.was_last_sample_slow();
        drop(state);
        turn.runnable = is_measured.then(runnable_time).flatten();
        turn
    }

    /// Records a write of `bytes`.
    pub(super) fn written(&self, bytes: usize) {
        let mut state = self.state.lock().unpoisoned();
        state.written = Some(Instant::now());
        state.written_bytes += bytes as u64;
        state.free_bytes = (state.free_bytes + 2 * bytes).min(DISK_READ_FREE_BYTES_MAX);
    }

    /// Runs a sync of the journal, and adapts the limits to its duration.
    pub(super) fn observe_sync(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let (bytes, turns) = {
            let state = self.state.lock().unpoisoned();
            (state.bytes, state.turns)
        };
        let began = Instant::now();
        sync()?;
        let took = began.elapsed();
        let mut state = self.state.lock().unpoisoned();
        let was_beside_reads = bytes > 0 || state.turns != turns;
        state.depth.synced(took, was_beside_reads);
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn turns(&self) -> u64 {
        self.state.lock().unpoisoned().turns
    }

    /// Simulates a read of `bytes` that keeps the device busy for `took`.
    #[cfg(test)]
    pub(super) fn simulate_read(&self, bytes: usize, took: Duration) {
        let mut turn = self.take(bytes);
        turn.began -= took;
        self.state.lock().unpoisoned().busy_since = Some(turn.began);
    }

    /// Bytes written since startup.
    pub(super) fn written_bytes(&self) -> u64 {
        self.state.lock().unpoisoned().written_bytes
    }

    /// Whether the journal was written recently.
    pub(super) fn has_writes(&self) -> bool {
        self.state.lock().unpoisoned().has_writes(Instant::now())
    }
}

impl Turn<'_> {
    /// The bytes that may be read.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a request to this permit if the request fits and no other reader is waiting. Returns
    /// the granted bytes.
    pub(super) fn extend(&mut self, wanted: usize) -> Option<usize> {
        let _next = self.reads.next.try_lock().ok()?;
        let mut state = self.reads.state.lock().unpoisoned();
        let bytes = state.grant(wanted)?;
        self.add(&mut state, wanted, bytes);
        Some(bytes)
    }

    fn add(&mut self, state: &mut State, wanted: usize, granted: usize) {
        state.bytes += granted;
        self.bytes += granted;
        if wanted >= DIRECT_READ_BYTES_MIN {
            state.large_turns += usize::from(self.large_bytes == 0);
            state.busy_since.get_or_insert_with(Instant::now);
            self.large_bytes += granted;
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let runnable = (self.runnable).and_then(|before| runnable_time()?.checked_sub(before));
        let now = Instant::now();
        let mut state = self.reads.state.lock().unpoisoned();
        let in_flight = state.bytes;
        state.depth.read(in_flight, now - self.began);
        state.bytes -= self.bytes;
        if self.large_bytes > 0 {
            let busy = now.saturating_duration_since(state.busy_since.unwrap_or(now));
            // A busy CPU must not make the device count as slow.
            let cpu_share = runnable.map_or(0.0, |it| it.div_duration_f64(now - self.began));
            let busy = busy.mul_f64(1.0 - cpu_share.min(1.0));
            state.speed.read(self.large_bytes, busy, now);
            state.large_turns -= 1;
            state.busy_since = (state.large_turns > 0).then_some(now);
        }
        if state.has_writes(now) && PAUSES.get() {
            let free = self.bytes.min(state.free_bytes);
            state.free_bytes -= free;
            let share = (self.bytes - free) as f64 / state.depth.bytes(true) as f64;
            let pause = (now - self.began).mul_f64(state.depth.pause_ratio() * share);
            let from = state.pause_end.map_or(now, |end| end.max(now));
            state.pause_end = Some((from + pause).min(now + PAUSE_MAX));
        }
        drop(state);
        self.reads.ended.notify_one();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic fails the test")]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;

    #[test]
    fn small_reads_do_not_make_a_slow_device_look_fast() {
        let reads = DiskReads::default();
        for _ in 0..(64 << 20) / DIRECT_READ_BYTES_MIN {
            let mut large = reads.take(DIRECT_READ_BYTES_MIN);
            large.began -= Duration::from_millis(8);
            reads.state.lock().unpoisoned().busy_since = Some(large.began);
            let mut small = reads.take(1 << 10);
            small.extend(1 << 10);
            drop((small, large));
        }
        assert!(!reads.is_device_fast());
    }

    #[test]
    fn a_busy_cpu_does_not_make_a_fast_device_look_slow() {
        let reads = DiskReads::default();
        for _ in 0..(40 << 20) / DISK_DEPTH_BYTES_MIN {
            let turn = reads.take(DISK_DEPTH_BYTES_MIN);
            while turn.began.elapsed() < Duration::from_millis(2) {
                std::thread::yield_now();
            }
        }
        // Some kernels have no scheduler statistics.
        let has_statistics = runnable_time() > Some(Duration::ZERO);
        assert_eq!(reads.is_device_fast(), has_statistics);
    }

    #[test]
    fn reads_that_hang_concurrently_cause_only_one_pause() {
        let reads = DiskReads::default();
        reads.state.lock().unpoisoned().written = Some(Instant::now() + Duration::from_secs(3600));
        for mut turn in [(); 4].map(|()| reads.take(DISK_READ_BYTES_MIN)) {
            turn.began -= Duration::from_secs(5);
        }
        let end = reads.state.lock().unpoisoned().pause_end.unwrap();
        assert!(end <= Instant::now() + PAUSE_MAX);
    }

    #[test]
    fn concurrent_reads_stay_within_the_limit_and_no_reader_starves() {
        let (reads, reading) = (DiskReads::default(), AtomicUsize::new(0));
        reads.state.lock().unpoisoned().written = Some(Instant::now() + Duration::from_secs(3600));
        std::thread::scope(|scope| {
            for bytes in [
                DISK_DEPTH_BYTES_MIN / 4,
                DISK_DEPTH_BYTES_MIN,
                3 * DISK_DEPTH_BYTES_MIN,
            ] {
                let (reads, reading) = (&reads, &reading);
                scope.spawn(move || {
                    for _ in 0..50 {
                        let turn = reads.take(bytes);
                        let all = reading.fetch_add(turn.bytes, Ordering::SeqCst) + turn.bytes;
                        assert!(all <= DISK_DEPTH_BYTES_MIN, "{all} bytes");
                        std::thread::sleep(Duration::from_micros(50));
                        reading.fetch_sub(turn.bytes, Ordering::SeqCst);
                    }
                });
            }
        });
        assert_eq!(reads.state.lock().unpoisoned().bytes, 0);
    }

    #[test]
    fn reads_pause_for_writes_only_after_their_allowance_is_used() {
        let reads = DiskReads::default();
        let read = || {
            let began = Instant::now();
            for _ in 0..4 {
                let turn = reads.take(DISK_DEPTH_BYTES_MIN);
                std::thread::sleep(Duration::from_millis(5));
                drop(turn);
            }
            began.elapsed()
        };
        let write = |bytes: usize| {
            reads.written(bytes);
            // Keeps the write recent, however slowly the test runs.
            let mut state = reads.state.lock().unpoisoned();
            state.written = state.written.map(|at| at + Duration::from_secs(3600));
        };
        read();
        assert_eq!(
            reads.state.lock().unpoisoned().pause_end,
            None,
            "no writes are active"
        );
        write(2 * DISK_DEPTH_BYTES_MIN);
        read();
        assert_eq!(reads.state.lock().unpoisoned().free_bytes, 0);
        assert!(reads.state.lock().unpoisoned().pause_end <= Some(Instant::now()));
        write(1);
        assert!(
            read() >= Duration::from_millis(4 * 5 + 3 * 15),
            "a pause after each but the last"
        );
        let pause_end = reads.state.lock().unpoisoned().pause_end;
        read_without_pauses();
        read();
        assert_eq!(reads.state.lock().unpoisoned().pause_end, pause_end);
    }
}
