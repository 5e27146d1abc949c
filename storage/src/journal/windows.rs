//! Replaces many small device reads in the same part of a segment with one large read.
//!
//! Small entries of all logs are interleaved until they are packed. A reader of one log needs a few
//! pages of each *window* of the journal, and a reader of all logs needs nearly every page. The
//! store cannot know which kind of reader it serves, so it counts the small reads that miss the
//! page cache. Once the misses in a window have cost more than one read of the whole window, the
//! next miss loads the whole window.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use drave_primitives::Unpoisoned;

use super::Place;
use crate::limits::{DISK_DEPTH_BYTES_MIN, DISK_READ_BYTES_MIN};

/// Small enough that a window is read with one request under any limit on device reads.
const WINDOW_BYTES: u32 = DISK_DEPTH_BYTES_MIN as u32;
/// Number of misses before a whole window is read. At 3,000 IOPS and 125 MB/s, 6 misses cost as
/// much as reading the window.
const MISSES_MAX: u8 = 8;
/// The count starts again after this time without a miss.
const MISS_LIFETIME: Duration = Duration::from_secs(2);
/// The counts cover 1 GiB of consecutive windows.
const SLOTS: usize = 4_096;
/// Consecutive segments start this many slots apart.
const SEGMENT_STRIDE: usize = 1_579;

#[derive(Clone, Copy)]
struct Slot {
    segment: u32,
    window: u32,
    misses: u8,
    missed: Instant,
}

/// The recent misses per window. A window replaces any other window in its slot.
#[derive(Default)]
pub(super) struct Windows(Mutex<Vec<Option<Slot>>>);

impl Windows {
    /// Counts a cache miss for `range`. Returns the range to load, which includes `range`.
    pub(super) fn note_miss(&self, range: Place, now: Instant) -> Place {
        if range.bytes as usize >= DISK_READ_BYTES_MIN {
            return range;
        }
        let (segment, window) = (range.segment, range.offset / WINDOW_BYTES);
        let mut slots = self.0.lock().unpoisoned();
        slots.resize(SLOTS, None);
        let slot =
            &mut slots[(segment as usize % SLOTS * SEGMENT_STRIDE + window as usize) % SLOTS];
        let earlier = slot.take().filter(|it| {
            (it.segment, it.window) == (segment, window) && now - it.missed < MISS_LIFETIME
        });
        let misses = earlier.map_or(0, |it| it.misses) + 1;
        if misses < MISSES_MAX {
            *slot = Some(Slot {
                segment,
                window,
                misses,
                missed: now,
            });
            return range;
        }
        let offset = window * WINDOW_BYTES;
        Place {
            segment,
            offset,
            bytes: WINDOW_BYTES.max(range.offset - offset + range.bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(segment: u32, offset: u32, bytes: u32) -> Place {
        Place {
            segment,
            offset,
            bytes,
        }
    }

    #[test]
    fn only_recent_small_cache_misses_in_a_window_trigger_a_read_of_the_whole_window() {
        let (now, start) = (Instant::now(), WINDOW_BYTES);
        let after_misses = |range: Place, at: Instant| {
            let windows = Windows::default();
            for _ in 1..MISSES_MAX {
                let first = place(1, start, 600);
                assert_eq!(windows.note_miss(first, now), first);
            }
            windows.note_miss(range, at)
        };
        let (last_byte, window) = (2 * start - 1, place(1, start, WINDOW_BYTES));
        assert_eq!(after_misses(place(1, start, 1), now), window);
        assert_eq!(after_misses(place(1, last_byte, 1), now), window);
        let extended = place(1, start, WINDOW_BYTES + 1);
        assert_eq!(after_misses(place(1, last_byte, 2), now), extended);
        for (range, at) in [
            (place(1, start - 1, 2), now),
            (place(1, last_byte + 1, 1), now),
            (place(1 + SLOTS as u32, start, 1), now),
            (place(1, start, DISK_READ_BYTES_MIN as u32), now),
            (place(1, start, 1), now + MISS_LIFETIME),
        ] {
            assert_eq!(after_misses(range, at), range);
        }
    }
}
