//! Throttles disk reads, because they delay every write that is queued behind them.
//!
//! The bytes being read at any time are bounded. While the journal is being written, each read is
//! followed by a pause, so that most syncs do not wait for a read. Up to twice as many bytes as are
//! written can be read without pauses, so that a lagging reader catches up at any produce rate.
//! Data in the page cache is read without throttling.

use std::fs::File;
use std::io::IoSliceMut;
use std::num::NonZeroU64;
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use rustix::fs::Advice;
use rustix::io::{Errno, ReadWriteFlags};

use crate::limits::{DISK_READ_BYTES_MAX, DISK_READ_BYTES_MIN, DISK_READ_FREE_BYTES_MAX};
use crate::poison::Unpoisoned;

/// There are writes if the last one was so short a time ago.
const WRITES_PRESENT: Duration = Duration::from_millis(200);
/// A pause takes so many times as long as the reads before it.
const PAUSE_RATIO: f64 = 3.0;
/// However slow the disk is, reads go on after so long.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Gives turns, one after the other.
#[derive(Debug, Default)]
pub(super) struct DiskReads {
    /// Held by the one whose turn is next. So hundreds may wait, and only that one is woken.
    next: Mutex<()>,
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct State {
    bytes: usize,
    /// When something was last written.
    written: Option<Instant>,
    /// Bytes written since the start.
    written_bytes: u64,
    /// Bytes that may be read without a pause.
    free_bytes: usize,
    /// Until then the disk is left to writes.
    pause_end: Option<Instant>,
}

impl State {
    fn has_writes(&self, now: Instant) -> bool {
        (self.written).is_some_and(|written| now - written < WRITES_PRESENT)
    }
}

/// Until it is dropped, so much less is read by others.
pub(super) struct Turn<'a> {
    reads: &'a DiskReads,
    bytes: usize,
    began: Instant,
}

impl DiskReads {
    /// Has the system read these bytes of a file into its memory, if they are not there.
    pub(super) fn load(&self, file: &File, offset: u64, bytes: usize) {
        let end = offset + bytes as u64;
        if bytes == 0 || is_in_memory(file, offset) && is_in_memory(file, end - 1) {
            return;
        }
        for from in (offset..end).step_by(DISK_READ_BYTES_MAX) {
            let piece = (end - from).min(DISK_READ_BYTES_MAX as u64);
            let _turn = self.take(piece as usize);
            // Just these bytes, and all of them at once: the system reads megabytes ahead where a disk is set up for it, and else
            // small pieces one after the other. Not every file system can.
            let advised = rustix::fs::fadvise(file, 0, None, Advice::Random).and_then(|()| {
                rustix::fs::fadvise(file, from, NonZeroU64::new(piece), Advice::WillNeed)
            });
            // Waits for the last of them. Whoever reads them all learns of an error.
            let loaded = rustix::io::pread(file, &mut [0], from + piece - 1);
            if let Err(error) = advised.and(loaded) {
                tracing::trace!(%error, "failed to prefetch a file range");
            }
        }
    }

    fn take(&self, bytes: usize) -> Turn<'_> {
        let bytes = bytes.clamp(DISK_READ_BYTES_MIN, DISK_READ_BYTES_MAX);
        let _next = self.next.lock().unpoisoned();
        let mut state = self.state.lock().unpoisoned();
        while state.bytes + bytes > DISK_READ_BYTES_MAX {
            state = self.ended.wait(state).unpoisoned();
        }
        // Nobody else gets a turn meanwhile.
        let pause = (state.pause_end).map(|end| end.saturating_duration_since(Instant::now()));
        drop(state);
        std::thread::sleep(pause.unwrap_or_default());
        self.state.lock().unpoisoned().bytes += bytes;
        Turn {
            reads: self,
            bytes,
            began: Instant::now(),
        }
    }

    /// Notes that so many bytes are written.
    pub(super) fn written(&self, bytes: usize) {
        let mut state = self.state.lock().unpoisoned();
        state.written = Some(Instant::now());
        state.written_bytes += bytes as u64;
        state.free_bytes = (state.free_bytes + 2 * bytes).min(DISK_READ_FREE_BYTES_MAX);
    }

    /// Bytes written since the start.
    pub(super) fn written_bytes(&self) -> u64 {
        self.state.lock().unpoisoned().written_bytes
    }

    /// Whether something was written just now.
    pub(super) fn has_writes(&self) -> bool {
        self.state.lock().unpoisoned().has_writes(Instant::now())
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut state = self.reads.state.lock().unpoisoned();
        state.bytes -= self.bytes;
        if state.has_writes(now) {
            let free = self.bytes.min(state.free_bytes);
            state.free_bytes -= free;
            let share = (self.bytes - free) as f64 / DISK_READ_BYTES_MAX as f64;
            let pause = (now - self.began).mul_f64(PAUSE_RATIO * share);
            let from = state.pause_end.map_or(now, |end| end.max(now));
            state.pause_end = Some(from + pause.min(PAUSE_MAX));
        }
        drop(state);
        self.reads.ended.notify_one();
    }
}

/// Whether a byte can be read without the disk. Where the system can't tell, it is taken for one that can.
fn is_in_memory(file: &File, at: u64) -> bool {
    let mut byte = [0];
    let mut buffers = [IoSliceMut::new(&mut byte)];
    let read = rustix::io::preadv2(file, &mut buffers, at, ReadWriteFlags::NOWAIT);
    !matches!(read, Err(Errno::AGAIN))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test that can't go on fails")]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;

    #[test]
    fn no_more_than_the_limit_is_read_at_a_time_and_everybody_gets_a_turn() {
        let (reads, reading) = (DiskReads::default(), AtomicUsize::new(0));
        std::thread::scope(|scope| {
            for bytes in [
                DISK_READ_BYTES_MAX / 4,
                DISK_READ_BYTES_MAX,
                3 * DISK_READ_BYTES_MAX,
            ] {
                let (reads, reading) = (&reads, &reading);
                scope.spawn(move || {
                    for _ in 0..50 {
                        let turn = reads.take(bytes);
                        let all = reading.fetch_add(turn.bytes, Ordering::SeqCst) + turn.bytes;
                        assert!(all <= DISK_READ_BYTES_MAX, "{all} bytes");
                        std::thread::sleep(Duration::from_micros(50));
                        reading.fetch_sub(turn.bytes, Ordering::SeqCst);
                    }
                });
            }
        });
        assert_eq!(reads.state.lock().unpoisoned().bytes, 0);
    }

    #[test]
    fn reads_leave_time_to_writes_unless_they_are_no_faster() {
        let reads = DiskReads::default();
        let read = || {
            let began = Instant::now();
            for _ in 0..4 {
                let turn = reads.take(DISK_READ_BYTES_MAX);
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
            "nobody writes"
        );
        write(2 * DISK_READ_BYTES_MAX);
        read();
        assert_eq!(reads.state.lock().unpoisoned().free_bytes, 0);
        assert!(reads.state.lock().unpoisoned().pause_end <= Some(Instant::now()));
        write(1);
        assert!(
            read() >= Duration::from_millis(4 * 5 + 3 * 15),
            "a pause after each but the last"
        );
    }
}
