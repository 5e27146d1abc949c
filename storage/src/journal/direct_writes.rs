//! Writes the payloads of a large record with direct I/O, on a pool of threads.
//!
//! Linux lets only one thread at a time copy into the page cache of a file. Direct writes to
//! different ranges run in parallel, and need no new pages. Each thread copies a chunk of payloads
//! into an aligned buffer and writes it. The committer waits for all chunks before it syncs.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use drave_primitives::Unpoisoned;

use super::device::DeviceFile;
use crate::fatal::AbortOnPanic;
use crate::planted_bugs::SYNC_BEFORE_CHUNKS;
use crate::slabs::{SLAB_BYTES, Slabs};

/// The buffers are freed after twice this time without a write.
const IDLE: Duration = Duration::from_secs(5);

/// The parts of `payloads` that are within `range` of their concatenation.
pub(super) fn cut(payloads: &[&Bytes], range: Range<usize>) -> Vec<Bytes> {
    let mut end = 0;
    let parts = payloads.iter().filter_map(|payload| {
        let start = end;
        end += payload.len();
        let (from, to) = (range.start.max(start), range.end.min(end));
        (from < to).then(|| payload.slice(from - start..to - start))
    });
    parts.collect()
}

/// One write, of whole pages.
struct Chunk {
    file: Arc<dyn DeviceFile>,
    offset: u64,
    parts: Vec<Bytes>,
}

#[derive(Default)]
struct State {
    queued: VecDeque<Chunk>,
    /// Chunks that are queued or being written.
    unfinished: usize,
    /// The first failure among the chunks of the current record.
    error: Option<io::Error>,
    closing: bool,
}

struct Pool {
    state: Mutex<State>,
    queued: Condvar,
    finished: Condvar,
    buffers: Slabs,
}

impl Pool {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    fn run(&self) {
        let _guard = AbortOnPanic;
        let mut idle_periods = 0;
        loop {
            while self.step() {
                idle_periods = 0;
            }
            let state = self.lock();
            let waits = |state: &mut State| state.queued.is_empty() && !state.closing;
            if state.closing {
                return;
            } else if idle_periods == 2 {
                drop(self.queued.wait_while(state, waits).unpoisoned());
            } else if (self
                .queued
                .wait_timeout_while(state, IDLE, waits)
                .unpoisoned()
                .1)
                .timed_out()
            {
                idle_periods += 1;
                self.buffers.shrink();
            }
        }
    }

    /// Writes one chunk. Returns `false` if none is queued.
    fn step(&self) -> bool {
        let mut state = self.lock();
        let Some(chunk) = state.queued.pop_front() else {
            return false;
        };
        let has_more = !state.queued.is_empty();
        drop(state);
        // Each thread wakes the next one, which saves the committer those system calls.
        if has_more {
            self.queued.notify_one();
        }
        let written = self.write(chunk);
        let mut state = self.lock();
        state.error = state.error.take().or(written.err());
        state.unfinished -= 1;
        if state.unfinished == 0 {
            drop(state);
            self.finished.notify_one();
        }
        true
    }

    fn write(&self, chunk: Chunk) -> io::Result<()> {
        // Without a buffer, the caller writes through the page cache.
        let mut slab = self.buffers.take().ok_or(io::ErrorKind::Unsupported)?;
        let (buffer, mut length) = (slab.as_mut(), 0);
        for part in &chunk.parts {
            buffer[length..length + part.len()].copy_from_slice(part);
            length += part.len();
        }
        (chunk.file).write(chunk.offset, &mut [IoSlice::new(&buffer[..length])])
    }
}

/// The committer's handle of the pool. The threads start with the first write.
pub(crate) struct DirectWrites {
    pool: Arc<Pool>,
    chunk_bytes: usize,
    threads: Vec<JoinHandle<()>>,
    threads_max: usize,
}

impl DirectWrites {
    /// `chunk_bytes` is a multiple of the page size. Without threads, the caller writes the chunks.
    pub(crate) fn new(threads: usize, chunk_bytes: usize) -> DirectWrites {
        assert!(chunk_bytes <= SLAB_BYTES, "a chunk fits in a buffer");
        DirectWrites {
            pool: Arc::new(Pool {
                state: Mutex::default(),
                queued: Condvar::new(),
                finished: Condvar::new(),
                buffers: Slabs::new(threads.max(1) * SLAB_BYTES),
            }),
            chunk_bytes,
            threads: Vec::new(),
            threads_max: threads,
        }
    }

    /// Writes `range` of the concatenated `payloads` at `offset`. The offset and the length are
    /// multiples of the page size. No chunk is in flight on return, not even after an error.
    pub(super) fn write(
        &mut self,
        file: &Arc<dyn DeviceFile>,
        offset: u64,
        payloads: &[&Bytes],
        range: Range<usize>,
    ) -> io::Result<()> {
        self.start_threads();
        let chunks = range.clone().step_by(self.chunk_bytes).map(|from| Chunk {
            file: file.clone(),
            offset: offset + (from - range.start) as u64,
            parts: cut(payloads, from..range.end.min(from + self.chunk_bytes)),
        });
        let mut chunks = chunks.collect::<VecDeque<_>>();
        let mut state = self.pool.lock();
        state.unfinished += chunks.len();
        state.queued.append(&mut chunks);
        drop(state);
        self.pool.queued.notify_one();
        let ignored = usize::from(SYNC_BEFORE_CHUNKS.is_planted());
        let is_unfinished = |state: &mut State| state.unfinished > ignored;
        while self.threads.is_empty() && is_unfinished(&mut self.pool.lock()) {
            self.pool.step();
        }
        let finished = self
            .pool
            .finished
            .wait_while(self.pool.lock(), is_unfinished);
        finished.unpoisoned().error.take().map_or(Ok(()), Err)
    }

    fn start_threads(&mut self) {
        while self.threads.len() < self.threads_max {
            let (pool, builder) = (self.pool.clone(), thread::Builder::new());
            match builder
                .name("store-direct".into())
                .spawn(move || pool.run())
            {
                Ok(thread) => self.threads.push(thread),
                Err(error) => {
                    tracing::warn!(%error, "failed to start a thread for direct writes");
                    self.threads_max = self.threads.len();
                }
            }
        }
    }
}

impl Drop for DirectWrites {
    fn drop(&mut self) {
        self.pool.lock().closing = true;
        self.pool.queued.notify_all();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a storage thread panicked");
            }
        }
    }
}
