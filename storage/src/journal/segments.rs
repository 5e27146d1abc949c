//! The set of segments that readers and the writer share, and the spare files that await reuse.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use drave_primitives::Unpoisoned;

use super::Position;
use super::claims::Claims;
use super::device::{Device, DeviceFile, FileSize};
use super::disk_reads::DiskReads;
use super::holes::Freeing;
use super::segment::{Found, Segment};
use super::windows::Windows;
use crate::planted_bugs::{ERASE_REUSES_FILES, SPARE_FILES_COUNT_AS_FREE, last_step};
use crate::slabs::Slabs;
use crate::space::ledger::Pressure;

const EXTENSION: &str = "journal";
/// The number of segments in use per spare file that is kept.
const IN_USE_FOR_SPARE: usize = 16;
/// With fewer segments in use, no spare file is kept, so that a small store stays small.
const IN_USE_MIN: usize = 4;
/// Bytes of a surplus file that one step frees.
const FREED_BYTES: u64 = 1 << 20;
/// Bytes of a surplus file that one step frees under disk pressure.
const FREED_BYTES_UNDER_PRESSURE: u64 = 32 << 20;

/// The segments by number.
pub(crate) struct Segments {
    device: Arc<dyn Device>,
    folder: PathBuf,
    /// The segment size. Files longer than this are not reused.
    segment_bytes: u32,
    /// The number of newest segments that are kept open.
    open_max: usize,
    in_use: RwLock<BTreeMap<u32, Arc<Segment>>>,
    /// The highest segment number assigned so far. The committer and the packer both take numbers.
    last_number: AtomicU32,
    spare: Mutex<Spare>,
    pub(super) freeing: Freeing,
    /// Whether pages were freed since the last [`Segments::commit_frees`].
    has_freed: AtomicBool,
    /// Files without a valid header, or with a duplicate segment number. They are never modified.
    pub(crate) unrecognized: Vec<PathBuf>,
    pub(super) reads: DiskReads,
    pub(super) claims: Claims,
    pub(super) windows: Windows,
    pub(crate) slabs: Slabs,
}

#[derive(Default)]
struct Spare {
    files: Vec<(PathBuf, FileSize)>,
    /// Surplus files that are partly truncated. They are never reused.
    shrinking: Vec<(PathBuf, FileSize)>,
    /// Segments that were freed while a reader held them.
    being_read: Vec<Arc<Segment>>,
    /// The segment that each freed file has held, until the file is reused or deleted.
    freed: BTreeMap<PathBuf, u32>,
    /// The files whose deletion has failed.
    undeleted: Vec<PathBuf>,
    /// The files of earlier segments may have bytes that must be erased, and are not reused.
    reusable_from: u32,
    /// The next new file gets this name.
    next_name: u64,
}

impl Segments {
    /// Opens the files in a folder, which is created if it is missing.
    pub(crate) fn open(
        device: Arc<dyn Device>,
        folder: &Path,
        segment_bytes: u32,
        open_max: usize,
    ) -> io::Result<Segments> {
        let (mut in_use, mut spare) = (BTreeMap::new(), Spare::default());
        let (mut unrecognized, mut ambiguous) = (Vec::new(), Vec::new());
        for path in device.list(folder)? {
            let stem = path.file_stem().and_then(|stem| stem.to_str());
            let name = stem.and_then(|stem| stem.parse::<u32>().ok());
            let Some(name) = name.filter(|_| path.extension().is_some_and(|it| it == EXTENSION))
            else {
                continue;
            };
            spare.next_name = spare.next_name.max(u64::from(name) + 1);
            match Segment::open(&device, &path)? {
                Found::Segment(segment) => {
                    if in_use.len() >= open_max {
                        segment.close();
                    }
                    if let Some(other) = in_use.insert(segment.number, Arc::new(segment)) {
                        ambiguous.push(other.number);
                        unrecognized.push(other.path.clone());
                    }
                }
                Found::Blank(size) => spare.files.push((path, size)),
                Found::Unrecognized => unrecognized.push(path),
            }
        }
        let ambiguous = ambiguous.iter().filter_map(|number| in_use.remove(number));
        unrecognized.extend(ambiguous.map(|segment| segment.path.clone()));
        Ok(Segments {
            device,
            folder: folder.to_owned(),
            segment_bytes,
            open_max,
            last_number: AtomicU32::new(in_use.keys().next_back().copied().unwrap_or(0)),
            in_use: RwLock::new(in_use),
            spare: Mutex::new(spare),
            freeing: Freeing::default(),
            has_freed: AtomicBool::new(true),
            unrecognized,
            reads: DiskReads::default(),
            claims: Claims::default(),
            windows: Windows::default(),
            slabs: Slabs::new(0),
        })
    }

    /// Sets the byte limit of the reusable buffers for block reads.
    pub(crate) fn with_read_buffers(self, bytes: usize) -> Segments {
        Segments {
            slabs: Slabs::new(bytes),
            ..self
        }
    }

    /// Sets how the file system frees space.
    pub(crate) fn with_freeing(self, freeing: Freeing) -> Segments {
        Segments { freeing, ..self }
    }

    pub(crate) fn get(&self, number: u32) -> Option<Arc<Segment>> {
        self.in_use.read().unpoisoned().get(&number).cloned()
    }

    /// The first journal segment whose number is at least `number`.
    pub(super) fn from(&self, number: u32) -> Option<Arc<Segment>> {
        let in_use = self.in_use.read().unpoisoned();
        let mut segments = in_use.range(number..).map(|(_, segment)| segment);
        segments.find(|segment| !segment.is_for_packs).cloned()
    }

    pub(crate) fn numbers(&self) -> Vec<u32> {
        self.in_use.read().unpoisoned().keys().copied().collect()
    }

    /// Begins the next segment of the journal.
    pub(super) fn begin(&self, previous: Position) -> io::Result<Arc<Segment>> {
        self.begin_after(previous.segment, Some(previous))
    }

    /// Begins a pack segment with a number above `after`.
    pub(super) fn begin_for_packs(&self, after: u32) -> io::Result<Arc<Segment>> {
        self.begin_after(after, None)
    }

    /// Begins a segment, in a spare file if there is one.
    fn begin_after(&self, after: u32, previous: Option<Position>) -> io::Result<Arc<Segment>> {
        self.last_number.fetch_max(after, Ordering::SeqCst);
        let number = self.last_number.fetch_add(1, Ordering::SeqCst) + 1;
        let (file, path) = match self.take_spare() {
            Some(path) => (self.device.open(&path)?, path),
            None => self.create()?,
        };
        let segment = Arc::new(Segment::begin(&self.device, file, path, number, previous)?);
        last_step::BEGUN.crash_here();
        let mut in_use = self.in_use.write().unpoisoned();
        in_use.insert(number, segment.clone());
        // A write to the journal and its sync must use the same descriptor.
        let written = in_use.values().rev().find(|it| !it.is_for_packs);
        if let Some(old) = in_use.values().rev().nth(self.open_max.max(1))
            && written.is_none_or(|written| written.number != old.number)
        {
            old.close();
        }
        Ok(segment)
    }

    fn create(&self) -> io::Result<(Arc<dyn DeviceFile>, PathBuf)> {
        let name = {
            let mut spare = self.spare.lock().unpoisoned();
            spare.next_name += 1;
            spare.next_name - 1
        };
        let path = self.folder.join(format!("{name:06}.{EXTENSION}"));
        Ok((self.device.create(&path)?, path))
    }

    /// Makes the files of the segments before `number` surplus, once they are freed.
    pub(crate) fn reuse_only_from(&self, number: u32) {
        self.spare.lock().unpoisoned().reusable_from = number;
    }

    /// Whether the file of a freed segment before `number` still awaits its deletion.
    pub(crate) fn has_freed_before(&self, number: u32) -> bool {
        let spare = self.spare.lock().unpoisoned();
        spare.freed.values().any(|freed| *freed < number) && !ERASE_REUSES_FILES.is_planted()
    }

    /// Repeats the deletions of files that have failed, and makes all deletions durable.
    pub(crate) fn finish_deletions(&self) -> io::Result<()> {
        let undeleted = self.spare.lock().unpoisoned().undeleted.clone();
        for path in undeleted {
            match self.device.remove(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => (self.spare.lock().unpoisoned().undeleted).retain(|it| *it != path),
            }
        }
        self.device.list(&self.folder).map(drop)
    }

    fn is_reusable(&self, spare: &Spare, (path, size): &(PathBuf, FileSize)) -> bool {
        let is_recent = spare
            .freed
            .get(path)
            .is_none_or(|it| *it >= spare.reusable_from);
        (is_recent || ERASE_REUSES_FILES.is_planted())
            && size.length <= u64::from(self.segment_bytes)
            && size.allocated == size.length
    }

    fn take_spare(&self) -> Option<PathBuf> {
        let mut spare = self.spare.lock().unpoisoned();
        spare.collect();
        let at = (spare.files.iter()).rposition(|file| self.is_reusable(&spare, file))?;
        let (path, _) = spare.files.remove(at);
        spare.freed.remove(&path);
        Some(path)
    }

    /// Whether large reads and writes may bypass the page cache.
    pub(crate) fn is_device_fast(&self) -> bool {
        self.reads.is_device_fast()
    }

    /// Whether the journal was written recently.
    pub(crate) fn has_writes(&self) -> bool {
        self.reads.has_writes()
    }

    /// Bytes that were written to the journal since the startup.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.reads.written_bytes()
    }

    /// Bytes that a segment occupies on the disk, apart from the rest of a truncated extent.
    pub(crate) fn bytes_of(&self, segment: &Segment) -> u64 {
        match self.freeing {
            Freeing::Immediate => segment.bytes(),
            Freeing::Deferred => segment.length(),
        }
    }

    /// Bytes of all files, including the spare ones.
    pub(crate) fn bytes(&self) -> u64 {
        let in_use = self.in_use.read().unpoisoned();
        let bytes: u64 = in_use.values().map(|segment| self.bytes_of(segment)).sum();
        bytes + self.spare_bytes()
    }

    /// Bytes of the spare files.
    pub(crate) fn spare_bytes(&self) -> u64 {
        let spare = self.spare.lock().unpoisoned();
        spare.files.iter().map(|(_, size)| size.allocated).sum()
    }

    /// Frees a segment. No reference to the segment may remain, even after a crash.
    pub(crate) fn free(&self, number: u32) {
        let freed = self.in_use.write().unpoisoned().remove(&number);
        let mut spare = self.spare.lock().unpoisoned();
        spare
            .freed
            .extend(freed.iter().map(|it| (it.path.clone(), number)));
        spare.being_read.extend(freed);
        spare.collect();
    }

    /// Frees a part of a segment: see [`Segment::release`].
    pub(crate) fn release(
        &self,
        number: u32,
        from: u64,
        live: impl Iterator<Item = Range<u64>>,
    ) -> io::Result<()> {
        let released = self.get(number).map_or(Ok(()), |it| it.release(from, live));
        self.has_freed.store(true, Ordering::Release);
        released
    }

    /// Makes the freed pages count as free space now, instead of with the file system's next
    /// periodic commit. That writes all dirty pages of the file system, so only critical pressure
    /// justifies it.
    pub(crate) fn commit_frees(&self, pressure: Pressure) {
        if pressure == Pressure::Critical
            && self.freeing == Freeing::Deferred
            && self.has_freed.swap(false, Ordering::AcqRel)
            && let Err(error) = self.device.commit()
        {
            tracing::warn!(%error, "failed to sync the file system");
        }
    }

    /// Whether a freed segment waits for a reader before its file can be reused or deleted.
    pub(crate) fn awaits_readers(&self) -> bool {
        !self.spare.lock().unpoisoned().being_read.is_empty()
    }

    /// Truncates a surplus spare file by one step, or deletes it. Under pressure all spare files
    /// are surplus, because RocksDB cannot use their space. Returns whether a surplus file existed.
    pub(crate) fn delete_surplus(&self, pressure: Pressure) -> bool {
        let Some((path, mut size)) = self.take_surplus(pressure) else {
            self.commit_frees(pressure);
            return false;
        };
        size.length = size.length.saturating_sub(match pressure {
            Pressure::None => FREED_BYTES,
            Pressure::Tight | Pressure::Critical => FREED_BYTES_UNDER_PRESSURE,
        });
        let truncate = || self.device.open(&path)?.truncate(size.length);
        // A file that cannot be truncated is deleted at once.
        if size.length > 0 && truncate().is_ok() {
            self.spare.lock().unpoisoned().shrinking.push((path, size));
        } else if let Err(error) = self.device.remove(&path) {
            tracing::warn!(
                path = %path.display(), %error,
                "failed to delete a journal file; the next startup will try again"
            );
            let mut spare = self.spare.lock().unpoisoned();
            spare.freed.remove(&path);
            spare.undeleted.push(path);
        } else {
            self.spare.lock().unpoisoned().freed.remove(&path);
        }
        self.has_freed.store(true, Ordering::Release);
        true
    }

    fn take_surplus(&self, pressure: Pressure) -> Option<(PathBuf, FileSize)> {
        let kept = match self.in_use.read().unpoisoned().len() {
            ..IN_USE_MIN => 0,
            _ if pressure > Pressure::None && !SPARE_FILES_COUNT_AS_FREE.is_planted() => 0,
            count => (count / IN_USE_FOR_SPARE).max(1),
        };
        let mut spare = self.spare.lock().unpoisoned();
        spare.collect();
        if let Some(file) = spare.shrinking.pop() {
            return Some(file);
        }
        let surplus = (spare.files.iter())
            .position(|file| !self.is_reusable(&spare, file))
            .or_else(|| (spare.files.len() > kept).then_some(0))?;
        Some(spare.files.remove(surplus))
    }
}

impl Spare {
    /// Reclaims the files of freed segments that no longer have a reader.
    fn collect(&mut self) {
        for segment in std::mem::take(&mut self.being_read) {
            match Arc::try_unwrap(segment) {
                Ok(segment) => {
                    let (length, allocated) = (segment.length(), segment.bytes());
                    (self.files).push((segment.path, FileSize { length, allocated }));
                }
                Err(segment) => self.being_read.push(segment),
            }
        }
    }
}
