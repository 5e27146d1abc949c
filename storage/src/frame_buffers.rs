//! Reuses the buffers of large frames from clients and other brokers.
//!
//! A new buffer takes a page fault per 4 KiB. The tail cache keeps a frame's buffer until it evicts
//! the frame's entries, so the store sets the limit of the pool, and empties it when it is idle.
//!
//! The limit covers the unused buffers and the reused buffers of incomplete frames. A sender that
//! stalls therefore cannot keep more memory than the limit beyond the bytes that it has sent.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use bytes::buf::Limit;
use bytes::{BufMut, Bytes};
use drave_primitives::Unpoisoned;

use crate::limits::FRAME_REUSED_BYTES_MIN;

/// A reused buffer exceeds its frame by at most 1/N, because no budget counts the excess.
const EXCESS_FRACTION: usize = 8;
/// New buffers have a multiple of this size, so that they also fit slightly larger frames.
const ROUNDING_BYTES: usize = 16 << 10;

/// The pool of this process. It keeps no buffers until an [`crate::Engine`] is opened.
pub static FRAME_BUFFERS: FrameBuffers = FrameBuffers::new(0);

/// A bounded pool of buffers.
pub struct FrameBuffers(Mutex<Pool>);

struct Pool {
    /// The unused buffers, the oldest first. Each is empty.
    free: VecDeque<Vec<u8>>,
    /// The capacity of the unused buffers, and of the reused buffers of incomplete frames.
    bytes: usize,
    bytes_max: usize,
    /// Whether a buffer was requested since the last call of [`FrameBuffers::shrink`].
    is_active: bool,
}

impl FrameBuffers {
    /// Creates an empty pool with a limit of `bytes_max`.
    pub const fn new(bytes_max: usize) -> FrameBuffers {
        FrameBuffers(Mutex::new(Pool {
            free: VecDeque::new(),
            bytes: 0,
            bytes_max,
            is_active: false,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, Pool> {
        self.0.lock().unpoisoned()
    }

    pub(crate) fn set_limit(&self, bytes_max: usize) {
        self.lock().bytes_max = bytes_max;
    }

    /// The bytes that count against the limit.
    pub fn bytes(&self) -> usize {
        self.lock().bytes
    }

    /// Returns an empty buffer for a frame of `length` bytes. Allocates at most `allocated_max`
    /// before the frame's bytes arrive.
    pub fn take(&'static self, length: usize, allocated_max: usize) -> FrameBuffer {
        let (reused, capacity) = if length < FRAME_REUSED_BYTES_MIN {
            (None, length)
        } else {
            (self.reuse(length), length.next_multiple_of(ROUNDING_BYTES))
        };
        FrameBuffer {
            counted: reused.as_ref().map_or(0, Vec::capacity),
            bytes: reused.unwrap_or_else(|| Vec::with_capacity(capacity.min(allocated_max))),
            length,
            pool: self,
        }
    }

    fn reuse(&self, length: usize) -> Option<Vec<u8>> {
        let mut pool = self.lock();
        pool.is_active = true;
        let fitting = length..=length + length / EXCESS_FRACTION;
        let at = (pool.free.iter()).rposition(|it| fitting.contains(&it.capacity()))?;
        pool.free.remove(at)
    }

    /// Adds a buffer of which `counted` bytes are counted already. Frees the oldest buffers that
    /// exceed the limit.
    fn put(&self, mut buffer: Vec<u8>, counted: usize) {
        // Declared before the guard, so that the buffers are freed after the lock is released.
        let mut surplus = Vec::new();
        let mut pool = self.lock();
        pool.bytes -= counted;
        if buffer.capacity() > pool.bytes_max {
            return;
        }
        buffer.clear();
        pool.bytes += buffer.capacity();
        pool.free.push_back(buffer);
        while pool.bytes > pool.bytes_max
            && let Some(oldest) = pool.free.pop_front()
        {
            pool.bytes -= oldest.capacity();
            surplus.push(oldest);
        }
    }

    /// Frees the unused buffers, unless a buffer was requested since the last call.
    pub(crate) fn shrink(&self) {
        let mut pool = self.lock();
        if !std::mem::take(&mut pool.is_active) {
            let free = std::mem::take(&mut pool.free);
            pool.bytes -= free.iter().map(Vec::capacity).sum::<usize>();
            drop(pool);
        }
    }
}

/// The received bytes of one frame. A large buffer returns to its pool on drop.
pub struct FrameBuffer {
    bytes: Vec<u8>,
    length: usize,
    /// The bytes of this buffer that count against the pool's limit.
    counted: usize,
    pool: &'static FrameBuffers,
}

impl FrameBuffer {
    /// The number of bytes that have arrived.
    pub fn received(&self) -> usize {
        self.bytes.len()
    }

    /// The space for the next bytes, up to the position `end` in the frame. Doubles a full buffer.
    pub fn space_until(&mut self, end: usize) -> Limit<&mut Vec<u8>> {
        let received = self.received();
        if received == self.bytes.capacity() {
            (self.bytes).reserve_exact(received.min(self.length - received));
        }
        (&mut self.bytes).limit(end - received)
    }

    /// Returns the complete frame. The buffer is reused after its last slice is dropped.
    pub fn freeze(mut self) -> Bytes {
        if self.length < FRAME_REUSED_BYTES_MIN {
            return std::mem::take(&mut self.bytes).into();
        }
        self.pool.lock().bytes -= std::mem::take(&mut self.counted);
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for FrameBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for FrameBuffer {
    fn drop(&mut self) {
        if self.bytes.capacity() >= FRAME_REUSED_BYTES_MIN {
            self.pool.put(std::mem::take(&mut self.bytes), self.counted);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: usize = FRAME_REUSED_BYTES_MIN;

    fn frame(pool: &'static FrameBuffers, length: usize) -> Bytes {
        let mut buffer = pool.take(length, usize::MAX);
        buffer.space_until(length).put_bytes(7, length);
        buffer.freeze()
    }

    #[test]
    fn a_buffer_is_reused_after_its_last_slice_and_only_for_a_frame_of_similar_size() {
        static POOL: FrameBuffers = FrameBuffers::new(8 * MIN);
        drop(frame(&POOL, MIN - 1));
        let slice = frame(&POOL, 9 * MIN / 4).slice(..1);
        assert_eq!(POOL.bytes(), 0);
        drop(slice);
        let is_reused = |length| {
            let mut buffer = POOL.take(length, 1);
            assert_eq!(buffer.received(), 0);
            buffer.space_until(length).get_ref().capacity() > 1
        };
        let lengths = [2 * MIN - 1, 2 * MIN, 9 * MIN / 4, 9 * MIN / 4 + 1];
        assert_eq!(lengths.map(is_reused), [false, true, true, false]);
    }

    #[test]
    fn unused_buffers_and_incomplete_frames_stay_within_the_limit() {
        static POOL: FrameBuffers = FrameBuffers::new(2 * MIN);
        let release = |length| drop([(); 3].map(|()| frame(&POOL, length)));
        release(MIN);
        release(3 * MIN);
        assert_eq!(POOL.lock().free.len(), 2);
        let stalled = [(); 2].map(|()| POOL.take(MIN, 1));
        release(MIN);
        assert_eq!((POOL.bytes(), POOL.lock().free.len()), (2 * MIN, 0));
        drop(stalled);
        assert_eq!((POOL.bytes(), POOL.lock().free.len()), (2 * MIN, 2));
    }

    #[test]
    fn an_idle_pool_frees_its_buffers() {
        static POOL: FrameBuffers = FrameBuffers::new(MIN);
        drop(frame(&POOL, MIN));
        POOL.shrink();
        assert_eq!(POOL.bytes(), MIN);
        POOL.shrink();
        assert_eq!((POOL.bytes(), POOL.lock().free.len()), (0, 0));
    }
}
