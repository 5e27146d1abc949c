//! The results of direct reads, which are kept briefly for the readers that need them.
//!
//! On a fast device, filling the page cache costs several times the CPU time of a direct read, and
//! limits the throughput. A large range is therefore read into a buffer. The bytes of a segment
//! never change once the index refers to them, so a buffer never becomes outdated.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Place;
use crate::poison::Unpoisoned;

/// A used buffer is dropped after this time, and an unused one can be evicted.
pub(crate) const BUFFER_LIFETIME: Duration = Duration::from_secs(2);
/// An unused buffer waits this long for a slow reader.
const UNUSED_LIFETIME: Duration = Duration::from_secs(30);
/// Each read in progress has a file descriptor.
const READS_MAX: usize = 16;
/// Buffers that were read to their end may keep one in this many bytes of the limit. Their memory
/// is then reused while it is still in the CPU cache.
const CONSUMED_FRACTION: usize = 8;

/// Set when the read has ended; to `None` if it has failed.
type Content = Arc<OnceLock<Option<Bytes>>>;

struct Buffer {
    place: Place,
    content: Content,
    created: Instant,
    /// Whether a reader has had any of it.
    is_used: bool,
    /// Whether a reader has had its last byte.
    is_consumed: bool,
    /// Whether it is the last buffer of its read.
    ends_read: bool,
}

impl Buffer {
    /// Whether read-ahead may replace it.
    fn is_evictable(&self) -> bool {
        self.is_consumed || self.created.elapsed() >= BUFFER_LIFETIME
    }

    fn has_failed(&self) -> bool {
        matches!(self.content.get(), Some(None))
    }
}

fn bytes_of<'a>(buffers: impl Iterator<Item = &'a Buffer>) -> usize {
    buffers.map(|buffer| buffer.place.bytes as usize).sum()
}

/// Evicts the oldest eligible buffers, until `excess` bytes are freed.
fn evict(buffers: &mut VecDeque<Buffer>, mut excess: usize, is_eligible: fn(&Buffer) -> bool) {
    buffers.retain(|buffer| {
        let is_evicted = excess > 0 && is_eligible(buffer);
        if is_evicted {
            excess = excess.saturating_sub(buffer.place.bytes as usize);
        }
        !is_evicted
    });
}

/// Buffers with a total size of `bytes_max`, and those of the reads in progress beyond that.
pub(super) struct ReadBuffers {
    /// The oldest first.
    buffers: Mutex<VecDeque<Buffer>>,
    bytes_max: usize,
}

/// A buffer that readers wait for until this is dropped.
pub(super) struct Pending(Content);

impl Pending {
    pub(super) fn fill(self, bytes: Bytes) {
        self.0.get_or_init(|| Some(bytes));
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.0.get_or_init(|| None);
    }
}

impl ReadBuffers {
    pub(super) fn new(bytes_max: usize) -> ReadBuffers {
        ReadBuffers {
            buffers: Mutex::default(),
            bytes_max,
        }
    }

    /// The places in a segment that are buffered or being read.
    pub(super) fn places_in(&self, segment: u32) -> Vec<Place> {
        let buffers = self.buffers.lock().unpoisoned();
        let usable = buffers.iter().filter(|it| !it.has_failed());
        let places = usable.map(|buffer| buffer.place);
        places.filter(|place| place.segment == segment).collect()
    }

    /// Whether read-ahead of `bytes` fits, after evictions.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        let buffers = self.buffers.lock().unpoisoned();
        bytes_of(buffers.iter().filter(|it| !it.is_evictable())) + bytes <= self.bytes_max
    }

    /// Removes the `places` that have a buffer, and adds a buffer for each other one, even without
    /// room. Returns `None` if too many reads are in progress.
    pub(super) fn add(&self, places: &mut Vec<Place>) -> Option<Vec<Pending>> {
        self.expire();
        let mut buffers = self.buffers.lock().unpoisoned();
        places.retain(|place| {
            !(buffers.iter()).any(|it| it.place.includes(*place) && !it.has_failed())
        });
        let reads = buffers
            .iter()
            .filter(|it| it.ends_read && it.content.get().is_none());
        if reads.count() >= READS_MAX {
            return None;
        }
        let consumed = bytes_of(buffers.iter().filter(|it| it.is_consumed));
        let excess = consumed.saturating_sub(self.bytes_max / CONSUMED_FRACTION);
        evict(&mut buffers, excess, |it| it.is_consumed);
        let added: usize = places.iter().map(|place| place.bytes as usize).sum();
        for is_eligible in [Buffer::is_evictable, |it: &Buffer| it.is_used] {
            let excess = (bytes_of(buffers.iter()) + added).saturating_sub(self.bytes_max);
            evict(&mut buffers, excess, is_eligible);
        }
        let pending = places.iter().enumerate().map(|(at, place)| {
            let content = Content::default();
            buffers.push_back(Buffer {
                place: *place,
                content: content.clone(),
                created: Instant::now(),
                is_used: false,
                is_consumed: false,
                ends_read: at + 1 == places.len(),
            });
            Pending(content)
        });
        Some(pending.collect())
    }

    /// Returns a buffer that includes `place`, and its place. The reader takes up to `bytes_max`
    /// from the start of `place`. Waits for a read in progress.
    pub(super) fn get(&self, place: Place, bytes_max: u32) -> Option<(Place, Bytes)> {
        let (found, content) = {
            let mut buffers = self.buffers.lock().unpoisoned();
            let buffer = (buffers.iter_mut().rev()).find(|it| it.place.includes(place))?;
            buffer.is_used = true;
            buffer.is_consumed |=
                u64::from(place.offset) + u64::from(bytes_max) >= buffer.place.end();
            (buffer.place, buffer.content.clone())
        };
        Some((found, content.wait().clone()?))
    }

    /// Drops the old buffers. Returns whether any is left.
    pub(super) fn expire(&self) -> bool {
        let mut buffers = self.buffers.lock().unpoisoned();
        buffers.retain(|buffer| {
            let lifetime = if buffer.is_used {
                BUFFER_LIFETIME
            } else {
                UNUSED_LIFETIME
            };
            buffer.created.elapsed() < lifetime
        });
        !buffers.is_empty()
    }

    pub(super) fn clear(&self) {
        self.buffers.lock().unpoisoned().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(offset: u32, bytes: u32) -> Place {
        Place {
            segment: 1,
            offset,
            bytes,
        }
    }

    /// Adds a buffer that does not expire during the test.
    fn add(buffers: &ReadBuffers, place: Place) -> Option<Pending> {
        let pending = buffers.add(&mut vec![place])?.pop()?;
        let mut all = buffers.buffers.lock().unpoisoned();
        all.back_mut()?.created += Duration::from_secs(3_600);
        Some(pending)
    }

    #[test]
    fn read_ahead_evicts_only_buffers_that_were_read_to_their_end() {
        let buffers = ReadBuffers::new(200);
        for offset in [0, 100] {
            let pending = add(&buffers, place(offset, 100)).expect("room");
            pending.fill(Bytes::from(vec![0; 100]));
        }
        assert!(!buffers.has_room(100));
        assert!(buffers.get(place(150, 51), 51).is_none());
        assert!(buffers.get(place(150, 10), 49).is_some());
        assert!(!buffers.has_room(100));
        assert!(buffers.get(place(150, 10), 50).is_some());
        assert!(buffers.has_room(100));
        let _pending = [200, 300].map(|offset| add(&buffers, place(offset, 100)));
        let expected = [0, 200, 300].map(|offset| place(offset, 100));
        assert_eq!(buffers.places_in(1), expected);
    }

    #[test]
    fn a_reader_gets_nothing_from_a_failed_read() {
        let buffers = ReadBuffers::new(200);
        let pending = add(&buffers, place(0, 100));
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| buffers.get(place(0, 10), 10));
            drop(pending);
            assert!(reader.join().expect("no panic").is_none());
        });
        assert_eq!(buffers.places_in(1), []);
    }

    #[test]
    fn the_reads_in_progress_are_limited() {
        let buffers = ReadBuffers::new(usize::MAX);
        let pending = (0..100).map_while(|offset| add(&buffers, place(offset, 1)));
        assert_eq!(pending.collect::<Vec<_>>().len(), READS_MAX);
        assert!(add(&buffers, place(0, 1)).is_some());
    }
}
