//! Loads places from the device before they are read, within the limits on device reads.
//!
//! A large range on a fast device goes to a [read buffer](super::read_buffers). Any other range
//! goes to the page cache, where several readers can share it for longer.

use std::path::Path;

use super::disk_reads::{Loader, evict_probed, is_cached};
use super::{Place, Segments, direct};
use crate::limits::{DIRECT_READ_BYTES_MIN, READ_AHEAD_BYTES};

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
        let mut loader = self.reads.loader();
        while let Some(mut range) = places.next() {
            while (range.bytes as usize) < READ_AHEAD_BYTES
                && let Some(joined) = places.peek().and_then(|next| range.join(*next))
            {
                range = joined;
                places.next();
            }
            self.load_range(range, need, &mut loader);
        }
    }

    fn load_range(&self, range: Place, need: Need, loader: &mut Loader<'_>) {
        // The file is not reused while the segment is held.
        let Some(segment) = self.get(range.segment) else {
            return;
        };
        let (offset, bytes) = (range.offset.into(), range.bytes as usize);
        let is_direct = bytes >= DIRECT_READ_BYTES_MIN && self.reads.is_device_fast();
        if is_direct && need == Need::Ahead && !self.buffers.has_room(range) {
            return;
        }
        let Ok(file) = segment.file() else {
            return;
        };
        let Some(os_file) = file.os_file().filter(|it| !is_cached(it, offset, bytes)) else {
            return;
        };
        if is_direct {
            // A thread must not wait for a turn while it has one.
            loader.wait();
            if self.read_into_buffer(&segment.path, range).is_some() {
                return evict_probed(os_file, offset, bytes);
            }
        }
        loader.load(file, offset, bytes);
    }

    fn read_into_buffer(&self, path: &Path, range: Place) -> Option<()> {
        let pending = self.buffers.add(range)?;
        let file = direct::open(path).ok()?;
        pending.fill(direct::read(&file, range, |bytes| self.reads.admit(bytes)).ok()?);
        Some(())
    }

    /// Whether a load has needed the device just now. Otherwise read-ahead is useless.
    pub(crate) fn has_device_reads(&self) -> bool {
        self.reads.has_reads()
    }

    /// Drops the old read buffers. Returns whether any is left.
    pub(crate) fn expire_buffers(&self) -> bool {
        self.buffers.expire()
    }

    /// Drops all read buffers.
    pub(crate) fn clear_buffers(&self) {
        self.buffers.clear();
    }
}
