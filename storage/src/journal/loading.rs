//! Loads ranges of segments into the page cache, within the limits on device reads.
//!
//! The page cache is the only cache of old payloads. Through it, the readers of a range share one
//! device read. The kernel's read-ahead is disabled, because it would load the payloads of other
//! logs and escape the limits. [`super::claims`] keeps concurrent readers from counting a range
//! twice, and [`super::windows`] replaces many small reads with a large one.
//!
//! To avoid deadlocks, a loader releases its read permit (`Turn`) before it waits for another
//! permit. It releases its permit and its claims before it waits for another loader's claim.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use super::PAGE_BYTES;
use super::claims::Claim;
use super::device::DeviceFile;
use super::disk_reads::Turn;
use super::record::Place;
use super::segment::Segment;
use super::segments::Segments;
use crate::limits::{DISK_READ_BYTES_MIN, READ_AHEAD_BYTES};

impl Segments {
    /// Loads the locations that are not in the page cache. The subsequent read reports any error.
    pub(crate) fn load(&self, places: impl Iterator<Item = Place>) {
        let (mut places, mut loader) = (places.peekable(), Loader::new(self));
        while let Some(mut range) = places.next() {
            while (range.bytes as usize) < READ_AHEAD_BYTES
                && let Some(joined) = places.peek().and_then(|next| range.join(*next))
            {
                range = joined;
                places.next();
            }
            loader.load(range);
        }
    }
}

/// Loads the ranges of one read. The requests of one read permit are in flight together. Dropping
/// the loader waits for them.
pub(super) struct Loader<'a> {
    segments: &'a Segments,
    /// The segment of the last range. Its file is not reused while it is held.
    open: Option<(Arc<Segment>, Arc<dyn DeviceFile>)>,
    turn: Option<Turn<'a>>,
    /// The file and the last byte of each request under the current permit.
    requests: Vec<(Arc<dyn DeviceFile>, u64)>,
    /// The ranges that are requested completely.
    claims: Vec<Claim<'a>>,
    /// Whether a large range has missed the page cache. Further large ranges are then not probed,
    /// because a probe that misses causes a device read.
    is_cold: bool,
}

impl<'a> Loader<'a> {
    pub(super) fn new(segments: &'a Segments) -> Loader<'a> {
        Loader {
            segments,
            open: None,
            turn: None,
            requests: Vec::new(),
            claims: Vec::new(),
            is_cold: false,
        }
    }

    /// Returns the file of a segment. The file stays open until another segment's file is needed.
    pub(super) fn file(&mut self, number: u32) -> io::Result<&Arc<dyn DeviceFile>> {
        let open = match self.open.take() {
            Some(open) if open.0.number == number => open,
            _ => {
                let segment = self.segments.get(number).ok_or(io::ErrorKind::NotFound)?;
                let file = segment.file()?;
                file.disable_read_ahead();
                (segment, file)
            }
        };
        Ok(&self.open.insert(open).1)
    }

    /// Requests a range unless it is in the page cache.
    pub(super) fn load(&mut self, range: Place) {
        let is_large = range.bytes as usize >= DISK_READ_BYTES_MIN;
        if is_large && self.is_cold || self.is_missing(range) {
            self.load_missing(range);
        }
    }

    /// Requests a range that has missed the page cache.
    pub(super) fn load_missing(&mut self, range: Place) {
        self.is_cold |= range.bytes as usize >= DISK_READ_BYTES_MIN;
        if self.claims.iter().any(|it| it.range().includes(range)) {
            return;
        }
        let segments = self.segments;
        let range = segments.windows.note_miss(range, Instant::now());
        loop {
            if let Some(claim) = segments.claims.try_claim(range) {
                self.request(range);
                return self.claims.push(claim);
            }
            self.wait();
            segments.claims.wait_for(range);
            self.is_cold = false;
            if !self.is_missing(range) {
                return;
            }
        }
    }

    fn is_missing(&mut self, range: Place) -> bool {
        self.missing_byte(range).is_some()
    }

    /// Probes both ends of a range and its middle, and returns the first probe that misses. The
    /// ends alone do not suffice, because they share their pages with other payloads.
    pub(super) fn missing_byte(&mut self, range: Place) -> Option<u64> {
        let file = self.file(range.segment).ok()?;
        let (first, last) = (u64::from(range.offset), range.end().saturating_sub(1));
        let pages = (last / PAGE_BYTES as u64 + 1).saturating_sub(first / PAGE_BYTES as u64);
        let probes = [first, last, first.midpoint(last)].into_iter();
        probes.take(pages as usize).find(|at| !file.is_cached(*at))
    }

    /// Requests a range, with as many read permits as it needs.
    fn request(&mut self, range: Place) {
        let Ok(file) = self.file(range.segment).cloned() else {
            return;
        };
        let mut from = u64::from(range.offset);
        while from < range.end() {
            let wanted = (range.end() - from) as usize;
            let extended = self.turn.as_mut().and_then(|turn| turn.extend(wanted));
            let granted = extended.unwrap_or_else(|| {
                self.wait();
                self.turn.insert(self.segments.reads.take(wanted)).bytes()
            });
            let end = from + granted.min(wanted) as u64;
            file.prefetch(from..end);
            self.requests.push((file.clone(), end - 1));
            from = end;
        }
    }

    /// Waits for the requests, and releases the read permit and the claims.
    pub(super) fn wait(&mut self) {
        for (file, last_byte) in self.requests.drain(..) {
            if let Err(error) = file.read(last_byte, 1) {
                tracing::trace!(%error, "failed to prefetch a file range");
            }
        }
        self.turn = None;
        self.claims.clear();
    }
}

impl Drop for Loader<'_> {
    fn drop(&mut self) {
        self.wait();
    }
}
