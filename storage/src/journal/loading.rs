//! Loads places from the device before they are read, within the limits on device reads.
//!
//! A large range on a fast device goes to a [read buffer](super::read_buffers). Any other range
//! goes to the page cache, where several readers can share it for longer.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::direct::{self, block_bytes};
use super::disk_reads::{Loader, evict_probed, is_cached};
use super::read_buffers::Pending;
use super::record::Place;
use super::segment::Segment;
use super::segments::Segments;
use super::slabs::SLAB_BYTES;
use crate::limits::{DIRECT_READ_BYTES_MIN, READ_AHEAD_BYTES};
use crate::poison::Unpoisoned;

/// Smaller reads would waste most of a slab.
const SLAB_FILL_BYTES_MIN: usize = SLAB_BYTES / 4;
/// For this time after a large range has missed the page cache, the other large ranges of its
/// segment are not probed. Each probe is a device read.
const COLD_TIME: Duration = Duration::from_millis(20);

/// When the places of a load are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    Now,
    /// Probably soon.
    Ahead,
}

impl Segments {
    /// Loads the places that are not in memory. The read that follows reports any error.
    pub(crate) fn load(&self, places: impl Iterator<Item = Place>, need: Need) {
        let mut buffered: Option<(u32, Vec<Place>)> = None;
        let is_missing = |place: &Place| {
            buffered.take_if(|(segment, _)| *segment != place.segment);
            let in_segment = || (place.segment, self.buffers.places_in(place.segment));
            let (_, buffered) = buffered.get_or_insert_with(in_segment);
            !buffered.iter().any(|buffer| buffer.includes(*place))
        };
        let mut places = places.filter(is_missing).peekable();
        let mut load = Load {
            segments: self,
            need,
            loader: self.reads.loader(),
            cold: BTreeMap::new(),
            queued: Vec::new(),
        };
        while let Some(mut range) = places.next() {
            while (range.bytes as usize) < READ_AHEAD_BYTES
                && let Some(joined) = places.peek().and_then(|next| range.join(*next))
            {
                range = joined;
                places.next();
            }
            load.add(range);
        }
        load.finish();
    }

    /// Whether a load has needed the device just now. Otherwise read-ahead is useless.
    pub(crate) fn has_device_reads(&self) -> bool {
        self.reads.has_reads()
    }

    /// Drops the old read buffers. Returns whether any is left.
    pub(crate) fn expire_buffers(&self) -> bool {
        self.buffers.expire()
    }

    /// Frees the unused memory of direct reads.
    pub(crate) fn shrink_slabs(&self) {
        self.slabs.shrink();
    }

    /// Drops all read buffers.
    pub(crate) fn clear_buffers(&self) {
        self.buffers.clear();
    }
}

/// One call of [`Segments::load`].
struct Load<'a> {
    segments: &'a Segments,
    need: Need,
    loader: Loader<'a>,
    /// By segment number. A file is not reused while its segment is held.
    cold: BTreeMap<u32, ColdSegment>,
    /// The ranges of those segments to read into one slab.
    queued: Vec<Place>,
}

/// A segment whose large ranges are read directly.
struct ColdSegment {
    segment: Arc<Segment>,
    /// The range that has missed the page cache, if this load has probed it.
    probed: Option<Place>,
}

impl Load<'_> {
    fn add(&mut self, range: Place) {
        let segments = self.segments;
        let (offset, bytes) = (range.offset.into(), range.bytes as usize);
        let is_direct = bytes >= DIRECT_READ_BYTES_MIN && segments.reads.is_device_fast();
        if is_direct {
            if self.queued_bytes() + block_bytes(range) > SLAB_BYTES {
                self.read();
            }
            if self.need == Need::Ahead && !segments.buffers.has_room(self.queued_bytes() + bytes) {
                return;
            }
            if self.cold.contains_key(&range.segment) {
                return self.queued.push(range);
            }
        }
        let Some(segment) = segments.get(range.segment) else {
            return;
        };
        let missed_at = *segment.missed_at.lock().unpoisoned();
        let is_cold = is_direct && missed_at.is_some_and(|at| at.elapsed() < COLD_TIME);
        if !is_cold {
            let Ok(file) = segment.file() else {
                return;
            };
            if file.os_file().is_none_or(|it| is_cached(it, offset, bytes)) {
                return;
            }
            if !is_direct {
                return self.loader.load(file, offset, bytes);
            }
            *segment.missed_at.lock().unpoisoned() = Some(Instant::now());
        }
        let probed = (!is_cold).then_some(range);
        (self.cold).insert(range.segment, ColdSegment { segment, probed });
        self.queued.push(range);
    }

    fn queued_bytes(&self) -> usize {
        self.queued.iter().copied().map(block_bytes).sum()
    }

    fn finish(mut self) {
        self.read();
        for cold in self.cold.values() {
            if let Some(probed) = cold.probed
                && let Ok(file) = cold.segment.file()
                && let Some(file) = file.os_file()
            {
                evict_probed(file, probed.offset.into(), probed.bytes as usize);
            }
        }
    }

    /// Reads the queued ranges into buffers, or else into the page cache.
    fn read(&mut self) {
        if self.queued.is_empty() {
            return;
        }
        // A thread must not wait for a turn while it has one.
        self.loader.wait();
        let mut ranges = std::mem::take(&mut self.queued);
        let pending = self.segments.buffers.add(&mut ranges);
        if pending.is_some_and(|pending| self.fill(&ranges, pending).is_ok()) {
            return;
        }
        for range in ranges {
            if let Ok(file) = self.cold[&range.segment].segment.file() {
                (self.loader).load(file, range.offset.into(), range.bytes as usize);
            }
        }
    }

    /// Reads each range into its pending buffer.
    fn fill(&self, ranges: &[Place], pending: Vec<Pending>) -> io::Result<()> {
        let admit = |bytes| self.segments.reads.admit(bytes);
        let bytes = ranges.iter().copied().map(block_bytes).sum();
        let suits_slab = (SLAB_FILL_BYTES_MIN..=SLAB_BYTES).contains(&bytes);
        let mut slab = suits_slab.then(|| self.segments.slabs.take()).flatten();
        let (mut pending, mut parts, mut at) = (pending.into_iter(), Vec::new(), 0);
        for ranges in ranges.chunk_by(|a, b| a.segment == b.segment) {
            let file = direct::open(&self.cold[&ranges[0].segment].segment.path)?;
            for (range, pending) in ranges.iter().zip(&mut pending) {
                let Some(slab) = &mut slab else {
                    pending.fill(direct::read(&file, *range, admit)?);
                    continue;
                };
                let part = direct::read_into(&file, *range, slab.as_mut(), at, admit)?;
                parts.push((part, pending));
                at += block_bytes(*range);
            }
        }
        if let Some(slab) = slab.map(Bytes::from_owner) {
            for (part, pending) in parts {
                pending.fill(slab.slice(part));
            }
        }
        Ok(())
    }
}
