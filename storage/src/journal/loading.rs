//! Loads places from the device before they are read, within the limits on device reads.
//!
//! A large range on a fast device goes to a [read buffer](super::read_buffers). Any other range
//! goes to the page cache, where several readers can share it for longer.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;

use super::direct::{self, block_bytes};
use super::disk_reads::{Loader, evict_probed, is_cached};
use super::read_buffers::Pending;
use super::record::Place;
use super::segment::Segment;
use super::segments::Segments;
use crate::limits::{DIRECT_READ_BYTES_MIN, READ_AHEAD_BYTES};
use crate::slabs::{SLAB_BYTES, SLAB_FILL_BYTES_MIN};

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
            cold: None,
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
        load.finish_segment();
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
    cold: Option<ColdSegment>,
}

/// A segment in which a large range has missed the page cache. Its further large ranges are not
/// probed, because each probe is a device read.
struct ColdSegment {
    segment: Arc<Segment>,
    probed: Place,
    /// The ranges to read into one slab.
    ranges: Vec<Place>,
}

impl Load<'_> {
    fn add(&mut self, range: Place) {
        let segments = self.segments;
        let (offset, bytes) = (range.offset.into(), range.bytes as usize);
        let is_direct = bytes >= DIRECT_READ_BYTES_MIN && segments.reads.is_device_fast();
        if is_direct {
            match &self.cold {
                Some(cold) if cold.segment.number != range.segment => self.finish_segment(),
                Some(_) if self.queued_bytes() + block_bytes(range) > SLAB_BYTES => self.read(),
                _ => {}
            }
            if self.need == Need::Ahead && !segments.buffers.has_room(self.queued_bytes() + bytes) {
                return;
            }
            if let Some(cold) = &mut self.cold {
                return cold.ranges.push(range);
            }
        }
        // The file is not reused while the segment is held.
        let Some(segment) = segments.get(range.segment) else {
            return;
        };
        let Ok(file) = segment.file() else {
            return;
        };
        if file.os_file().is_none_or(|it| is_cached(it, offset, bytes)) {
            return;
        }
        if is_direct {
            self.cold = Some(ColdSegment {
                segment,
                probed: range,
                ranges: vec![range],
            });
        } else {
            self.loader.load(file, offset, bytes);
        }
    }

    fn queued_bytes(&self) -> usize {
        let ranges = self.cold.iter().flat_map(|cold| &cold.ranges);
        ranges.copied().map(block_bytes).sum()
    }

    fn finish_segment(&mut self) {
        self.read();
        if let Some(ColdSegment {
            segment, probed, ..
        }) = self.cold.take()
            && let Ok(file) = segment.file()
            && let Some(file) = file.os_file()
        {
            evict_probed(file, probed.offset.into(), probed.bytes as usize);
        }
    }

    /// Reads the queued ranges into buffers, or else into the page cache.
    fn read(&mut self) {
        let Some(cold) = &mut self.cold else {
            return;
        };
        // A thread must not wait for a turn while it has one.
        self.loader.wait();
        let mut ranges = std::mem::take(&mut cold.ranges);
        let is_read = self
            .segments
            .buffers
            .add(&mut ranges)
            .is_some_and(|pending| {
                pending.is_empty()
                    || direct::open(&cold.segment.path)
                        .is_ok_and(|file| fill(self.segments, &file, &ranges, pending).is_ok())
            });
        if !is_read && let Ok(file) = cold.segment.file() {
            for range in ranges {
                (self.loader).load(file.clone(), range.offset.into(), range.bytes as usize);
            }
        }
    }
}

/// Reads each range into its pending buffer.
fn fill(
    segments: &Segments,
    file: &File,
    ranges: &[Place],
    pending: Vec<Pending>,
) -> std::io::Result<()> {
    let admit = |bytes| segments.reads.admit(bytes);
    let bytes = ranges.iter().copied().map(block_bytes).sum();
    let suits_slab = (SLAB_FILL_BYTES_MIN..=SLAB_BYTES).contains(&bytes);
    let Some(mut slab) = suits_slab.then(|| segments.slabs.take()).flatten() else {
        for (range, pending) in ranges.iter().zip(pending) {
            pending.fill(direct::read(file, *range, admit)?);
        }
        return Ok(());
    };
    let (mut parts, mut at) = (Vec::new(), 0);
    for range in ranges {
        parts.push(direct::read_into(file, *range, slab.as_mut(), at, admit)?);
        at += block_bytes(*range);
    }
    let slab = Bytes::from_owner(slab);
    for (part, pending) in parts.into_iter().zip(pending) {
        pending.fill(slab.slice(part));
    }
    Ok(())
}
