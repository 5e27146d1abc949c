//! The journal: every write of all groups, once, in the order in which it was made.
//!
//! It consists of numbered [`segment`]s, files of one length that are used again. Each holds [`record`]s: the payloads of
//! entries, and behind them the changes to the database, which says where each payload lies. [`Journal::write`] and
//! [`Journal::sync`] are one thread's; anybody reads payloads by way of [`Segments`].
//!
//! # What a crash leaves, and what the next start does with it
//!
//! Nothing else is written before the last record is synced, so only the last one can be torn. The database is changed after
//! that and has no log of its own: it is at least as old as the journal, and knows the position up to which it is complete.
//!
//! | interrupted | what is left | the next start |
//! | --- | --- | --- |
//! | writing or syncing a record | a part of it, at the end of the last segment | ends there: nobody was told that it is durable |
//! | changing the database | a record that the database lacks, wholly or in part | applies it again: all changes from that position on, in order, come to the same end |
//! | a sync that fails | a record in the page cache that may not be on the disk | writes it again and syncs it before it is applied |
//! | beginning a segment | an empty file, or one with the header of its last use | takes it for a spare file |
//! | freeing a segment or a part of it | a file to which only the flushed database refers | replays the deletions and moves, and finds nothing live in it |
//!
//! An unreadable record is corruption if a sound record or another segment follows it, or if the
//! watermark ([`crate::watermark`]) is beyond it. A missing segment with live payloads is corruption too.
//!
//! Of the disk is assumed: what fdatasync has reported stays, and a write to a page leaves those of its bytes as they were that
//! it does not change. Bytes of a former use are never taken for new ones, since checksums begin with a segment's own random seed.

mod ballast;
mod content;
mod device;
mod disk_reads;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test that can't go on fails")]
mod fuzz_tests;
mod occupancy;
mod payloads;
mod record;
mod replay;
mod segment;
mod segments;
#[cfg(test)]
pub(crate) mod simulated_device;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test that can't go on fails")]
mod tests;

use std::io::{self, IoSlice};
use std::sync::Arc;

use segment::Segment;

use crate::planted_bugs::SKIP_HEADER_SYNC;

pub(crate) use ballast::Ballast;
pub(crate) use content::Content;
pub(crate) use device::{Device, FileSystem};
pub(crate) use occupancy::{Held, Occupancy, Victim};
pub(crate) use record::{Place, ReadRecord, Record};
pub(crate) use replay::{Applier, Replayed, replay};
pub(crate) use segment::RECORDS_START;
pub(crate) use segments::Segments;

/// A place between two records. Later ones are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    /// Number of the segment.
    pub(crate) segment: u32,
    /// Bytes from its start.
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

/// Of the system's memory for files.
const PAGE_BYTES: usize = 4096;

/// The end of the journal, where one thread writes.
pub(crate) struct Journal {
    segments: Arc<Segments>,
    ballast: Arc<Ballast>,
    /// A process writes only to segments that it has begun.
    current: Option<Arc<Segment>>,
    end: Position,
    /// Bytes of a segment, unless a single record is larger.
    segment_bytes: u32,
}

impl Journal {
    /// Goes on at `end`.
    pub(crate) fn new(
        segments: Arc<Segments>,
        ballast: Arc<Ballast>,
        end: Position,
        segment_bytes: u32,
    ) -> Journal {
        Journal {
            segments,
            ballast,
            current: None,
            end,
            segment_bytes,
        }
    }

    /// The end of the last record.
    pub(crate) fn end(&self) -> Position {
        self.end
    }

    /// Begins a record of about so many bytes; in a new segment if the last one has no room.
    pub(crate) fn record<'a>(&mut self, bytes: usize) -> io::Result<Record<'a>> {
        let has_room = self.end.offset as usize + bytes <= self.segment_bytes as usize;
        if self.current.is_none() || !has_room {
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
        self.current = Some(segment);
        Ok(())
    }

    /// Writes a record behind the last one, with its changes to the database.
    pub(crate) fn write(&mut self, record: &Record<'_>, changes: &[u8]) -> io::Result<()> {
        let segment = self.current.as_ref().expect("the record began in it");
        assert_eq!(record.start(), self.end, "records are written in order");
        let (header, contents) = record.frame(segment.seed, changes)?;
        let parts = || {
            let payloads = record.payloads().iter().copied();
            std::iter::once(&header[..])
                .chain(payloads)
                .chain([&contents[..], changes])
        };
        let bytes: usize = parts().map(<[u8]>::len).sum();
        let end = u32::try_from(self.end.offset as usize + bytes)
            .map_err(|_| io::Error::other("a record has more than 4 GiB"))?;
        segment.allocate(end, self.segment_bytes)?;
        // Whole pages, or the system reads from the disk what a former use of the file has left in the last one.
        let page_end = u64::from(end).next_multiple_of(PAGE_BYTES as u64);
        let padding =
            &[0; PAGE_BYTES][..(page_end.min(segment.length()) - u64::from(end)) as usize];
        self.ballast.retry(|| {
            let mut slices: Vec<_> = parts().chain([padding]).map(IoSlice::new).collect();
            segment.write(self.end.offset, &mut slices)
        })?;
        self.segments.reads.written(bytes);
        self.end.offset = end;
        Ok(())
    }

    /// Waits until all that was written is on the disk.
    pub(crate) fn sync(&self) -> io::Result<()> {
        match &self.current {
            Some(segment) => segment.sync(),
            None => Ok(()),
        }
    }
}
