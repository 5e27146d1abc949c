//! The journal: an append-only log that holds every write of all groups once, in commit order.
//!
//! The journal consists of numbered [`segment`]s, which are reusable files of equal size. A segment
//! holds [`record`]s. A record contains entry payloads, followed by the changes to the database,
//! which stores the location of each payload. Only the committer thread calls [`Journal::write`]
//! and [`Journal::sync`]. Any thread can read payloads through [`Segments`].
//!
//! Pack segments ([`pack_writer`]) share the files and the numbering, but hold no records.
//!
//! # Crash recovery
//!
//! No record is written before the previous one is synced, so only the last record can be torn. The
//! database is updated after the sync and has no write-ahead log of its own. It is therefore never
//! ahead of the journal, and it stores the journal position up to which it is complete.
//!
//! The next startup handles each interrupted operation as follows:
//!
//! - **Writing or syncing a record** leaves a partial record at the end of the last segment. The
//!   journal ends before that record, which was never acknowledged as durable.
//! - **Updating the database** leaves a record that the database lacks, wholly or in part. Startup
//!   applies the record again. Replaying all changes in order from the stored position yields the
//!   same state.
//! - **A failed sync** leaves a record that is in the page cache but may not be on disk. Startup
//!   rewrites and syncs the record before applying it.
//! - **Starting a segment** leaves an empty file, or a file with the header from its previous use.
//!   Startup treats it as a spare file.
//! - **Freeing all or part of a segment** leaves a file that only the flushed database refers to.
//!   Startup replays the deletions and moves, and finds no live payload in the freed range.
//!
//! An unreadable record is corruption if a valid record or another segment follows it, or if the
//! watermark ([`crate::engine::watermark`]) is beyond it. A missing segment with live payloads is
//! corruption too.
//!
//! The journal makes two assumptions about the disk. Data is durable once fdatasync has returned,
//! and a write to a page preserves the bytes of that page that it does not change. Bytes from a
//! previous use of a file are never mistaken for new records, because each segment seeds its
//! checksums with its own random value.

mod ballast;
mod claims;
mod content;
mod device;
mod direct_writes;
pub(crate) mod disk_reads;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic fails the test")]
mod fuzz_tests;
mod gather;
mod holdings;
mod holes;
mod loading;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic fails the test")]
mod loading_tests;
mod occupancy;
mod pack_writer;
mod payloads;
mod read_depth;
mod read_history;
mod read_speed;
mod record;
mod replay;
mod segment;
mod segments;
#[cfg(test)]
pub(crate) mod simulated_device;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic fails the test")]
mod tests;
mod windows;
mod wipe;
mod zero_fill;

use std::io::ErrorKind::{InvalidInput, Unsupported};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use device::DeviceFile;
use direct_writes::cut;
use segment::Segment;
use zero_fill::ZeroFill;

use crate::limits::{RECORD_BYTES_MAX, WRITE_BATCH_BYTES_MAX, ZERO_FILL_BYTES};
use crate::planted_bugs::SKIP_HEADER_SYNC;

pub(crate) use ballast::Ballast;
pub(crate) use content::Content;
pub(crate) use device::{Device, FileSystem, is_out_of_space};
pub(crate) use direct_writes::DirectWrites;
pub(crate) use gather::Gather;
pub(crate) use holdings::{Held, decode as decode_holdings};
pub(crate) use holes::Freeing;
pub(crate) use occupancy::{Baseline, Occupancy, Victim};
pub(crate) use pack_writer::PackWriter;
pub(crate) use record::{Place, ReadRecord, Record};
pub(crate) use replay::{Applier, Replayed, replay};
pub(crate) use segment::RECORDS_START;
pub(crate) use segments::Segments;

/// A position between two records. Later positions compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) segment: u32,
    /// Byte offset in the segment.
    pub(crate) offset: u32,
}

impl Position {
    pub(crate) fn to_u64(self) -> u64 {
        u64::from(self.segment) << 32 | u64::from(self.offset)
    }

    pub(crate) fn from_u64(number: u64) -> Position {
        Position {
            segment: (number >> 32) as u32,
            offset: number as u32,
        }
    }
}

/// The page size of the page cache.
const PAGE_BYTES: usize = 4096;
/// The longest padding of a record.
static ZEROS: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; PAGE_BYTES + ZERO_FILL_BYTES as usize]);

/// How the payloads of a record reach the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The payloads are written through the page cache.
    Cached,
    /// The payloads are written with direct I/O. The first and the last pages of the record still
    /// go through the page cache, so a direct write never touches a page that holds another record.
    Direct,
}

/// The writer at the end of the journal. Only one thread uses it.
pub(crate) struct Journal {
    segments: Arc<Segments>,
    ballast: Arc<Ballast>,
    /// The open segment. A process writes only to segments that it has started itself.
    current: Option<Arc<Segment>>,
    /// `None` if the file system has refused a direct write.
    direct: Option<DirectWrites>,
    /// The current segment, opened for direct writes.
    direct_file: Option<Arc<dyn DeviceFile>>,
    end: Position,
    /// Bytes of a segment, unless a single record is larger.
    segment_bytes: u32,
    zero_fill: ZeroFill,
    /// The length of the current segment's file from its previous use. That part needs no zeros.
    reused_bytes: u64,
    /// A simulation must not depend on the clock.
    pub(crate) has_clock: bool,
}

impl Journal {
    /// Continues the journal at `end`.
    pub(crate) fn new(
        segments: Arc<Segments>,
        ballast: Arc<Ballast>,
        direct: DirectWrites,
        end: Position,
        segment_bytes: u32,
    ) -> Journal {
        Journal {
            segments,
            ballast,
            current: None,
            direct: Some(direct),
            direct_file: None,
            end,
            segment_bytes,
            zero_fill: ZeroFill::default(),
            reused_bytes: 0,
            has_clock: true,
        }
    }

    /// The end of the last record.
    pub(crate) fn end(&self) -> Position {
        self.end
    }

    /// The maximum size of the next record. A large record is limited to the rest of the current
    /// segment, so that little of the segment stays unused.
    pub(crate) fn record_bytes_max(&self) -> usize {
        let available = self.segment_bytes.saturating_sub(self.end.offset) as usize;
        let available = if self.current.is_some() && available >= WRITE_BATCH_BYTES_MAX {
            available
        } else {
            self.segment_bytes.saturating_sub(RECORDS_START) as usize
        };
        available.clamp(WRITE_BATCH_BYTES_MAX, RECORD_BYTES_MAX)
    }

    /// Begins a record of about `bytes`, in a new segment if the current one is too full.
    pub(crate) fn record<'a>(&mut self, bytes: usize) -> io::Result<Record<'a>> {
        let has_capacity = self.end.offset as usize + bytes <= self.segment_bytes as usize;
        if self.current.is_none() || !has_capacity {
            self.roll()?;
        }
        Ok(Record::at(self.end))
    }

    /// Completes the current segment and begins the next one. Its header is durable on return, so
    /// the watermark may name the new end, and a file with records always has a valid header.
    pub(crate) fn roll(&mut self) -> io::Result<()> {
        let segment = self.ballast.retry(|| self.segments.begin(self.end))?;
        if !SKIP_HEADER_SYNC.is_planted() {
            segment.sync()?;
        }
        self.end = Position {
            segment: segment.number,
            offset: RECORDS_START,
        };
        self.zero_fill.begin_segment();
        self.reused_bytes = segment.length();
        (self.current, self.direct_file) = (Some(segment), None);
        Ok(())
    }

    /// Appends a record with its changes to the database. Returns how the payloads were written:
    /// the page cache is the fallback if direct I/O is not possible.
    pub(crate) fn write(
        &mut self,
        record: &Record<'_>,
        changes: &[u8],
        route: Route,
    ) -> io::Result<Route> {
        let segment = (self.current.clone()).expect("a segment was opened when the record began");
        assert_eq!(record.start(), self.end, "records are written in order");
        let (header, contents) = record.frame(segment.seed, changes)?;
        let bytes = header.len() + record.payload_bytes() + contents.len() + changes.len();
        let end = u32::try_from(self.end.offset as usize + bytes)
            .map_err(|_| io::Error::other("the journal record exceeds 4 GiB"))?;
        segment.allocate(end, self.segment_bytes)?;
        let padding = self.padding(&segment, bytes, end);
        let trailer = [&contents[..], changes, padding];
        let (start, payloads) = (self.end.offset, record.payloads());
        let payloads_start = start + header.len() as u32;
        let direct = match route {
            Route::Direct => self.write_direct(&segment, payloads_start, record)?,
            Route::Cached => None,
        };
        let write = |offset, parts: &[&[u8]]| {
            self.ballast.retry(|| {
                let mut slices: Vec<_> = parts.iter().copied().map(IoSlice::new).collect();
                segment.write(offset, &mut slices)
            })
        };
        if let Some(direct) = &direct {
            let [first, last] =
                [0..direct.start, direct.end..usize::MAX].map(|it| cut(payloads, it).concat());
            let last = [&[&last[..]][..], &trailer].concat();
            write(payloads_start + direct.end as u32, &last)?;
            write(start, &[&header, &first])?;
        } else {
            let payloads = payloads.iter().map(|payload| &payload[..]);
            let parts = [&header[..]].into_iter().chain(payloads).chain(trailer);
            write(start, &parts.collect::<Vec<_>>())?;
        }
        self.segments.reads.written(bytes);
        self.end.offset = end;
        Ok(direct.map_or(Route::Cached, |_| Route::Direct))
    }

    /// The zeros after a record of `bytes` that ends at `end`. They fill at least its last page, or
    /// the kernel would first read that page's stale contents from disk.
    fn padding(&mut self, segment: &Segment, bytes: usize, end: u32) -> &'static [u8] {
        let (end, length) = (u64::from(end), segment.length());
        let mut padded_end = end.next_multiple_of(PAGE_BYTES as u64).min(length);
        // A copy-on-write file system overwrites no block, so zeros would only take space.
        if padded_end > self.reused_bytes && self.segments.freeing == Freeing::Immediate {
            let now = self.has_clock.then(Instant::now);
            padded_end = self
                .zero_fill
                .after_record(bytes as u64, padded_end, length, now);
        }
        &ZEROS[..(padded_end - end) as usize]
    }

    /// Writes the pages that hold only payloads, which begin at `start`, with direct I/O. Returns
    /// their range within the payloads, or `None` if they must go through the page cache.
    fn write_direct(
        &mut self,
        segment: &Segment,
        start: u32,
        record: &Record<'_>,
    ) -> io::Result<Option<Range<usize>>> {
        let (start, end) = (start as usize, start as usize + record.payload_bytes());
        let (from, to) = (start.next_multiple_of(PAGE_BYTES), end - end % PAGE_BYTES);
        let Some(direct) = self.direct.as_mut().filter(|_| from < to) else {
            return Ok(None);
        };
        if self.direct_file.is_none() {
            // If no file descriptor is available, the next record tries again.
            self.direct_file = segment.open_direct().ok();
        }
        let Some(file) = &self.direct_file else {
            return Ok(None);
        };
        let range = from - start..to - start;
        let write = || direct.write(file, from as u64, record.payloads(), range.clone());
        match self.ballast.retry(write) {
            Ok(()) => Ok(Some(range)),
            Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => {
                tracing::info!(%error, "direct writes failed; the journal uses the page cache");
                (self.direct, self.direct_file) = (None, None);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until all written records are durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        match &self.current {
            Some(segment) => self.segments.reads.observe_sync(|| segment.sync()),
            None => Ok(()),
        }
    }
}
