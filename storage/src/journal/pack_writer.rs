//! Appends packs to a pack segment.
//!
//! A pack segment has no records and is never replayed. The index refers to a pack only after the
//! pack is synced, so a crash leaves at most unreferenced bytes.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;

use super::device::DeviceFile;
use super::direct_writes::cut;
use super::segment::{RECORDS_START, Segment};
use super::{PAGE_BYTES, Segments};
use crate::planted_bugs::SKIP_PACK_SYNC;

/// Bytes that are synced at a time. A sync of the journal can wait for that many bytes.
const SYNC_BYTES: usize = 1 << 20;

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

    pub(crate) fn free_bytes(&self) -> usize {
        self.segment_bytes.saturating_sub(self.end) as usize
    }

    /// Whether `bytes` fit. An empty segment accepts any length.
    pub(crate) fn has_capacity(&self, bytes: usize) -> bool {
        self.end == RECORDS_START || bytes <= self.free_bytes()
    }

    /// Writes and syncs the concatenation of `parts`. Returns its offset.
    pub(crate) fn append(&mut self, parts: &[&Bytes]) -> io::Result<u32> {
        if self.end == RECORDS_START {
            // A file with data must have a valid header.
            self.file.sync()?;
        }
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        let length = bytes.next_multiple_of(PAGE_BYTES);
        let padding = Bytes::from_static(&[0; PAGE_BYTES][..length - bytes]);
        let padded = [parts, &[&padding]].concat();
        let end = u32::try_from(self.end as usize + length).map_err(io::Error::other)?;
        self.segment.allocate(end, self.segment_bytes)?;
        for from in (0..length).step_by(SYNC_BYTES) {
            let written = cut(&padded, from..from + SYNC_BYTES);
            let mut slices: Vec<_> = written.iter().map(|part| IoSlice::new(part)).collect();
            self.file
                .write(u64::from(self.end) + from as u64, &mut slices)?;
            if !SKIP_PACK_SYNC.is_planted() {
                self.file.sync()?;
            }
        }
        Ok(std::mem::replace(&mut self.end, end))
    }
}
