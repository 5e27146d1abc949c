//! One file of the journal.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use drave_primitives::Unpoisoned;
use uuid::Uuid;

use super::device::{Device, DeviceFile, FileSize, is_out_of_space};
use super::read_history::ReadHistory;
use super::{PAGE_BYTES, Position};
use crate::limits::SEGMENT_ALLOCATION_BYTES;
use crate::planted_bugs::REUSE_UNRECOGNIZED_FILES;

/// The magic includes the format version.
const MAGIC: [u8; 8] = *b"DRAVEJR1";
/// The magic of a pack segment.
const PACKS_MAGIC: [u8; 8] = *b"DRAVEPK1";
/// Magic, segment number, the previous segment's number and end, random bytes, and a checksum of
/// these fields.
const HEADER_BYTES: usize = 8 + 4 + 4 + 4 + 16 + 4;
/// Position of the first record. Later writes never touch the page that holds the header.
pub(crate) const RECORDS_START: u32 = 4096;

type Header = [u8; HEADER_BYTES];

/// A segment: one use of a reusable file.
pub(crate) struct Segment {
    /// Segments are numbered from 1 in the order of writing.
    pub(crate) number: u32,
    /// The end position of the journal when this segment was started.
    pub(crate) previous: Position,
    /// A pack segment has no records, and no `previous`.
    pub(crate) is_for_packs: bool,
    /// The seed of the checksums of the segment's records.
    pub(crate) seed: u32,
    pub(crate) path: PathBuf,
    device: Arc<dyn Device>,
    /// The open file, or `None` if the file is opened for each read.
    file: RwLock<Option<Arc<dyn DeviceFile>>>,
    length: AtomicU64,
    /// Bytes within the length that are not allocated.
    hole_bytes: AtomicU64,
    pub(super) history: ReadHistory,
}

/// The classification of a file in the journal's directory.
pub(super) enum Found {
    Segment(Segment),
    /// No record. A crash interrupted the creation of the file.
    Blank(FileSize),
    /// Data without a valid header.
    Unrecognized,
}

fn number_at(header: &Header, at: usize) -> u32 {
    u32::from_be_bytes(header[at..at + 4].try_into().expect("four bytes"))
}

fn is_valid(header: &Header) -> bool {
    let checksum = crc_fast::crc32_iscsi(&header[..HEADER_BYTES - 4]);
    (header[..8] == MAGIC || header[..8] == PACKS_MAGIC)
        && checksum == number_at(header, HEADER_BYTES - 4)
}

/// Corrects one flipped bit. At this length, valid CRC-32C words differ in at least six bits.
fn corrected(header: &Header) -> Option<Header> {
    let flipped = (0..HEADER_BYTES * 8).map(|bit| {
        let mut flipped = *header;
        flipped[bit / 8] ^= 1 << (bit % 8);
        flipped
    });
    flipped.into_iter().find(is_valid)
}

/// Whether a file without a valid header provably holds no record.
fn is_blank(file: &dyn DeviceFile, length: u64) -> io::Result<bool> {
    if length <= u64::from(RECORDS_START) {
        return Ok(true);
    }
    if length > SEGMENT_ALLOCATION_BYTES {
        return Ok(false);
    }
    let bytes = file.read(0, length as usize)?;
    Ok(bytes.is_some_and(|bytes| bytes.iter().all(|byte| *byte == 0)))
}

impl Segment {
    fn new(
        device: &Arc<dyn Device>,
        file: Arc<dyn DeviceFile>,
        path: PathBuf,
        header: &Header,
    ) -> io::Result<Segment> {
        let size = file.size()?;
        Ok(Segment {
            number: number_at(header, 8),
            previous: Position {
                segment: number_at(header, 12),
                offset: number_at(header, 16),
            },
            is_for_packs: header[..8] == PACKS_MAGIC,
            seed: number_at(header, HEADER_BYTES - 4),
            path,
            device: device.clone(),
            file: RwLock::new(Some(file)),
            length: AtomicU64::new(size.length),
            hole_bytes: AtomicU64::new(size.length - size.allocated),
            history: ReadHistory::default(),
        })
    }

    /// Reads the header of a file, and repairs a single flipped bit in it.
    pub(super) fn open(device: &Arc<dyn Device>, path: &Path) -> io::Result<Found> {
        let file = device.open(path)?;
        let read = file.read(0, HEADER_BYTES)?;
        let mut header: Header = (read.and_then(|bytes| bytes.try_into().ok())).unwrap_or([0; _]);
        if !is_valid(&header) {
            let size = file.size()?;
            if REUSE_UNRECOGNIZED_FILES.is_planted() {
                return Ok(Found::Blank(size));
            }
            match corrected(&header) {
                Some(corrected) => header = corrected,
                None if is_blank(&*file, size.length)? => return Ok(Found::Blank(size)),
                None => return Ok(Found::Unrecognized),
            }
            file.write(0, &mut [IoSlice::new(&header)])?;
            file.sync()?;
            tracing::warn!(
                path = %path.display(),
                "a flipped bit in the header of a journal segment is repaired; check the disk"
            );
        }
        Segment::new(device, file, path.to_owned(), &header).map(Found::Segment)
    }

    /// Initializes a new or reused file as a segment. The caller syncs the header before further
    /// writes. If `previous` is `None`, the segment is a pack segment.
    pub(super) fn begin(
        device: &Arc<dyn Device>,
        file: Arc<dyn DeviceFile>,
        path: PathBuf,
        number: u32,
        previous: Option<Position>,
    ) -> io::Result<Segment> {
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&previous.map_or(PACKS_MAGIC, |_| MAGIC));
        let previous = previous.unwrap_or_default();
        header[8..12].copy_from_slice(&number.to_be_bytes());
        header[12..16].copy_from_slice(&previous.segment.to_be_bytes());
        header[16..20].copy_from_slice(&previous.offset.to_be_bytes());
        header[20..36].copy_from_slice(Uuid::new_v4().as_bytes());
        let seed = crc_fast::crc32_iscsi(&header[..HEADER_BYTES - 4]);
        header[HEADER_BYTES - 4..].copy_from_slice(&seed.to_be_bytes());
        // Writes the header's whole page: see [`super::Journal::write`].
        let mut page = [0; RECORDS_START as usize];
        page[..HEADER_BYTES].copy_from_slice(&header);
        file.write(0, &mut [IoSlice::new(&page)])?;
        let segment = Segment::new(device, file, path, &header)?;
        // Some file systems count blocks only after a sync.
        segment.hole_bytes.store(0, Ordering::Relaxed);
        Ok(segment)
    }

    pub(super) fn file(&self) -> io::Result<Arc<dyn DeviceFile>> {
        match &*self.file.read().unpoisoned() {
            Some(file) => Ok(file.clone()),
            None => self.device.open(&self.path),
        }
    }

    pub(super) fn open_direct(&self) -> io::Result<Arc<dyn DeviceFile>> {
        self.device.open_direct(&self.path)
    }

    /// Closes the descriptor of a file that is no longer written.
    pub(super) fn close(&self) {
        *self.file.write().unpoisoned() = None;
    }

    /// Extends the file to at least `end`, so that a sync need not update its length.
    pub(super) fn allocate(&self, end: u32, segment_bytes: u32) -> io::Result<()> {
        let (end, length, segment_bytes) =
            (u64::from(end), self.length(), u64::from(segment_bytes));
        if end <= length {
            return Ok(());
        }
        let step = SEGMENT_ALLOCATION_BYTES.min(segment_bytes / 4);
        let next = (length + step).min(segment_bytes).max(end);
        let next = match self.file()?.allocate(length..next) {
            Ok(()) => next,
            // The write itself allocates the blocks.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => end,
            Err(error) if is_out_of_space(&error) => end,
            Err(error) => return Err(error),
        };
        self.length.store(next, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn write(&self, offset: u32, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.file()?.write(u64::from(offset), slices)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file()?.sync()
    }

    /// Rewrites and syncs a range. A sync alone is not enough: after a failed `fdatasync`, Linux
    /// keeps the pages in its cache and marks them clean.
    pub(super) fn persist(&self, range: Range<u32>) -> io::Result<()> {
        if let Some(bytes) = self.read(range.start, range.len())? {
            self.write(range.start, &mut [IoSlice::new(&bytes)])?;
        }
        self.sync()
    }

    /// Frees every page from `from` on that overlaps no range of `live`, which is sorted by start.
    /// The end of the file is truncated, which every file system supports. Gaps become holes.
    pub(super) fn release(
        &self,
        from: u64,
        live: impl Iterator<Item = Range<u64>>,
    ) -> io::Result<()> {
        let (file, page) = (self.file()?, PAGE_BYTES as u64);
        let mut dead_from = from.max(u64::from(RECORDS_START)).next_multiple_of(page);
        let mut punches = true;
        for range in live {
            let dead_to = range.start - range.start % page;
            if punches && dead_from < dead_to {
                match file.punch_hole(dead_from..dead_to) {
                    Err(error) if error.kind() == io::ErrorKind::Unsupported => punches = false,
                    // Splitting an extent can take a block.
                    Err(error) if is_out_of_space(&error) => {}
                    result => result?,
                }
            }
            dead_from = dead_from.max(range.end.next_multiple_of(page));
        }
        if dead_from < self.length() {
            file.truncate(dead_from)?;
        }
        let size = file.size()?;
        self.length.store(size.length, Ordering::Relaxed);
        (self.hole_bytes).store(size.length - size.allocated, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn length(&self) -> u64 {
        self.length.load(Ordering::Relaxed)
    }

    /// The length of the file without its holes.
    pub(super) fn bytes(&self) -> u64 {
        (self.length()).saturating_sub(self.hole_bytes.load(Ordering::Relaxed))
    }

    /// Reads `bytes` at `offset`; `None` if the file is too short.
    pub(super) fn read(&self, offset: u32, bytes: usize) -> io::Result<Option<Vec<u8>>> {
        self.file()?.read(u64::from(offset), bytes)
    }
}
