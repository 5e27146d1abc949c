//! Chooses between direct I/O and the page cache for the large reads of one segment.
//!
//! Filling the page cache and copying from it takes about ten times the CPU time of a direct read.
//! The first read of a range is therefore direct, and the second one fills the page cache. After
//! the kernel has evicted the range, its next read counts as the first again.
//!
//! The history has two bits for each 64 KiB of a segment that is read, which is 4 MiB per TiB.

use std::ops::Range;
use std::sync::Mutex;

use drave_primitives::Unpoisoned;

use super::Place;
use crate::limits::DIRECT_READ_BYTES_MIN;

/// A page cache probe that misses causes a device read. After a miss, this many more ranges of the
/// segment therefore count as uncached, unless they were read from the page cache before.
const UNPROBED_READS: u8 = 15;

/// How to read a large range.
pub(super) enum ReadRoute {
    Direct,
    /// With direct I/O, unless a probe finds the range in the page cache.
    Probe,
    PageCache,
}

#[derive(Default)]
pub(super) struct ReadHistory(Mutex<State>);

#[derive(Default)]
struct State {
    /// The ranges whose last read was direct.
    direct: Marks,
    /// The ranges that were read through the page cache, and are probably still there.
    cached: Marks,
    unprobed_reads: u8,
}

impl ReadHistory {
    /// Records the start of a read. It counts as direct until [`ReadHistory::note_cached`].
    pub(super) fn begin(&self, range: Place) -> ReadRoute {
        let mut state = self.0.lock().unpoisoned();
        if state.direct.contains(range) {
            return ReadRoute::PageCache;
        }
        state.direct.set(range, true);
        if state.unprobed_reads == 0 || state.cached.contains(range) {
            return ReadRoute::Probe;
        }
        state.unprobed_reads -= 1;
        ReadRoute::Direct
    }

    /// Records a probe that has missed.
    pub(super) fn note_miss(&self, range: Place) {
        let mut state = self.0.lock().unpoisoned();
        state.unprobed_reads = UNPROBED_READS;
        if state.cached.contains(range) {
            // The kernel has probably evicted the other ranges too.
            state.cached = Marks::default();
        }
    }

    /// Records a completed read through the page cache.
    pub(super) fn note_cached(&self, range: Place) {
        let mut state = self.0.lock().unpoisoned();
        state.direct.set(range, false);
        state.cached.set(range, true);
    }
}

/// One bit for each offset that is a multiple of [`DIRECT_READ_BYTES_MIN`]. Every large range
/// contains such an offset, and adjacent ranges share none.
#[derive(Default)]
struct Marks(Vec<u8>);

fn bits_of(range: Place) -> Range<usize> {
    let bit = |offset: u64| (offset as usize).div_ceil(DIRECT_READ_BYTES_MIN);
    bit(range.offset.into())..bit(range.end())
}

impl Marks {
    /// Tests the middle of the range, because readers divide a log into different ranges.
    fn contains(&self, range: Place) -> bool {
        let bits = bits_of(range);
        let bit = bits.start.midpoint(bits.end);
        (self.0.get(bit / 8)).is_some_and(|byte| byte >> (bit % 8) & 1 == 1)
    }

    fn set(&mut self, range: Place, value: bool) {
        let bits = bits_of(range);
        (self.0).resize(self.0.len().max(bits.end.div_ceil(8)), 0);
        for bit in bits {
            let byte = &mut self.0[bit / 8];
            *byte = *byte & !(1 << (bit % 8)) | u8::from(value) << (bit % 8);
        }
    }
}
