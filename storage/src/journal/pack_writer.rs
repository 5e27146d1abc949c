//! Appends packs to a pack segment.
//!
//! A pack segment has no records and is never replayed. The index refers to a pack only after the
//! pack is synced, so a crash leaves at most unreferenced bytes.

use std::io::{self, IoSlice};
use std::sync::Arc;

use super::device::DeviceFile;
use super::segment::{RECORDS_START, Segment};
use super::{PAGE_BYTES, Segments};
use crate::planted_bugs::SKIP_PACK_SYNC;

/// The writer at the end of a pack segment. It must be dropped after an error.
pub(crate) struct PackWriter {
    segment: Arc<Segment>,
    /// Writes and syncs use one descriptor, so that a sync reports every failed write.
    file: Arc<dyn DeviceFile>,
    /// A multiple of the page size, so that no write touches a page with referenced bytes.
    end: u32,
    segment_bytes: u32,
}

impl PackWriter {
    /// Starts a segment with a number above `after`.
    pub(crate) fn begin(
        segments: &Segments,
        after: u32,
        segment_bytes: u32,
    ) -> io::Result<PackWriter> {
        let segment = segments.begin_for_packs(after)?;
        let file = segment.file()?;
        Ok(PackWriter {
            segment,
            file,
            end: RECORDS_START,
            segment_bytes,
        })
    }

    pub(crate) fn segment(&self) -> u32 {
        self.segment.number
    }

    /// Whether `bytes` fit. An empty segment accepts any length.
    pub(crate) fn has_capacity(&self, bytes: usize) -> bool {
        self.end == RECORDS_START || self.end as usize + bytes <= self.segment_bytes as usize
    }

    /// Writes and syncs `bytes`. Returns their offset.
    pub(crate) fn append(&mut self, bytes: Vec<u8>) -> io::Result<u32> {
        if self.end == RECORDS_START {
            // A file with data must have a valid header.
            self.file.sync()?;
        }
        let length = bytes.len().next_multiple_of(PAGE_BYTES);
        let padding = &[0; PAGE_BYTES][..length - bytes.len()];
        let end = u32::try_from(self.end as usize + length).map_err(io::Error::other)?;
        self.segment.allocate(end, self.segment_bytes)?;
        let mut slices = [&bytes[..], padding].map(IoSlice::new);
        self.file.write(self.end.into(), &mut slices)?;
        if !SKIP_PACK_SYNC.is_planted() {
            self.file.sync()?;
        }
        Ok(std::mem::replace(&mut self.end, end))
    }
}
