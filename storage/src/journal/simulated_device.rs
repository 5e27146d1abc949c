//! An in-memory [`Device`] that simulates a page cache and disk faults.
//!
//! A power cut keeps an arbitrary subset of the dirty sectors. A failed sync writes an arbitrary
//! subset of them and marks all of them clean, as Linux does. File names, truncations and holes are
//! durable immediately.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use drave_primitives::Unpoisoned;

use super::device::{Device, DeviceFile, FileSize};
use super::{PAGE_BYTES, Route};
use crate::space::disk_space::DiskSpace;

const SECTOR_BYTES: usize = 512;
/// The size of an extent, for [`State::frees_extents`].
const EXTENT_PAGES: usize = 4;

/// A seeded random source (SplitMix64).
#[derive(Clone, Default)]
pub(crate) struct Random(pub(crate) u64);

impl Random {
    /// A number in `0..end`.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) % end
    }

    pub(crate) fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize].clone()
    }
}

/// The content of a file.
#[derive(Clone, Default)]
pub(crate) struct Inode {
    pub(crate) cache: Vec<u8>,
    pub(crate) disk: Vec<u8>,
    dirty: BTreeSet<usize>,
    allocated: BTreeSet<usize>,
    /// The pages that are no longer allocated, but occupy the disk with the rest of their extent.
    retained: BTreeSet<usize>,
    /// The pages whose next read needs the device.
    evicted: BTreeSet<usize>,
    /// The pages that a sync has written at least once.
    written: BTreeSet<usize>,
}

impl Inode {
    /// The pages that the file occupies on the disk.
    fn pages(&self) -> usize {
        self.allocated.len() + self.retained.len()
    }

    /// Writes the dirty sectors that `keeps` selects, and marks every page clean.
    fn write_back(&mut self, mut keeps: impl FnMut() -> bool) {
        self.disk.resize(self.cache.len(), 0);
        for page in std::mem::take(&mut self.dirty) {
            let end = self.cache.len().min((page + 1) * PAGE_BYTES);
            for from in (page * PAGE_BYTES..end).step_by(SECTOR_BYTES) {
                let sector = from..end.min(from + SECTOR_BYTES);
                if keeps() {
                    self.disk[sector.clone()].copy_from_slice(&self.cache[sector]);
                }
            }
        }
    }

    /// Inverts bits of a byte, on the disk and in the cache.
    pub(crate) fn flip(&mut self, offset: usize, bits: u8) {
        for bytes in [&mut self.cache, &mut self.disk] {
            if let Some(byte) = bytes.get_mut(offset) {
                *byte ^= bits;
            }
        }
    }
}

/// The reads that have missed the page cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeviceReads {
    /// Consecutive pages of one call are one request.
    pub(crate) requests: usize,
    pub(crate) bytes: usize,
    /// The bytes that a read has loaded without an earlier probe or prefetch.
    pub(crate) blocking_bytes: usize,
    /// The bytes that were read with direct I/O.
    pub(crate) direct_bytes: usize,
}

/// The device's files and faults.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) files: BTreeMap<PathBuf, Inode>,
    pub(crate) capacity: u64,
    /// Bytes of RocksDB's tables, which are real files elsewhere.
    pub(crate) table_bytes: u64,
    /// Bytes used by another process.
    pub(crate) foreign_bytes: u64,
    pub(crate) punches_holes: bool,
    /// Only whole extents are freed, and they are reported as free after a commit, as on btrfs.
    pub(crate) frees_extents: bool,
    uncommitted_bytes: u64,
    /// Direct reads and writes fail, as on a file system that needs a larger alignment.
    pub(crate) refuses_direct_io: bool,
    /// Bytes of the direct writes.
    pub(crate) direct_bytes: usize,
    /// The number of writes and syncs that succeed before the next one fails.
    pub(crate) fails_after: Option<u64>,
    /// Runs before the next read.
    pub(crate) before_read: Option<Box<dyn FnOnce() + Send>>,
    /// File and offset of each record that was synced.
    pub(crate) records: Vec<(PathBuf, usize)>,
    pub(crate) reads: DeviceReads,
    /// The syncs that have written a page for the first time. A file system with a journal of its
    /// own flushes the disk twice for each.
    pub(crate) double_flushes: usize,
    /// Bytes of all writes.
    pub(crate) written_bytes: usize,
    unsynced_record: Option<(PathBuf, usize)>,
    random: Random,
}

impl State {
    pub(crate) fn used(&self) -> u64 {
        let pages: usize = self.files.values().map(Inode::pages).sum();
        (pages * PAGE_BYTES) as u64 + self.table_bytes + self.foreign_bytes
    }

    pub(crate) fn free(&self) -> u64 {
        self.capacity.saturating_sub(self.used())
    }

    /// Deallocates a range of pages.
    fn deallocate(&mut self, path: &Path, pages: Range<usize>) -> io::Result<()> {
        let frees_extents = self.frees_extents;
        let file = self.inode(path)?;
        let before = file.pages();
        let (freed, kept): (BTreeSet<usize>, _) =
            file.allocated.iter().partition(|it| pages.contains(it));
        file.allocated = kept;
        if frees_extents {
            let used: BTreeSet<_> = file.allocated.iter().map(|it| it / EXTENT_PAGES).collect();
            file.retained.extend(freed);
            (file.retained).retain(|page| used.contains(&(page / EXTENT_PAGES)));
            let bytes = (before - file.pages()) * PAGE_BYTES;
            self.uncommitted_bytes += bytes as u64;
        }
        Ok(())
    }

    pub(crate) fn cut_power(&mut self) {
        self.uncommitted_bytes = 0;
        for file in self.files.values_mut() {
            let (length, lost_in_8) = (file.disk.len(), self.random.pick(&[0, 1, 4, 8]));
            file.write_back(|| self.random.below(8) >= lost_in_8);
            if lost_in_8 > 0 && self.random.one_in(3) {
                file.disk.truncate(length);
            }
            file.cache.clone_from(&file.disk);
            let pages = file.disk.len().div_ceil(PAGE_BYTES);
            file.allocated.retain(|page| *page < pages);
        }
    }

    /// Makes the next read of every clean page a device read, and resets the counts.
    pub(crate) fn evict(&mut self) {
        for file in self.files.values_mut() {
            file.evicted = file.allocated.difference(&file.dirty).copied().collect();
        }
        self.reads = DeviceReads::default();
    }

    /// Counts the device reads for a range. Returns their bytes.
    fn load(&mut self, path: &Path, offset: u64, bytes: usize) -> usize {
        let Some(file) = self.files.get_mut(path).filter(|it| !it.evicted.is_empty()) else {
            return 0;
        };
        let pages = offset as usize / PAGE_BYTES..(offset as usize + bytes).div_ceil(PAGE_BYTES);
        let missing: Vec<usize> = pages.filter(|page| file.evicted.remove(page)).collect();
        self.reads.requests += missing.chunk_by(|a, b| a + 1 == *b).count();
        self.reads.bytes += missing.len() * PAGE_BYTES;
        missing.len() * PAGE_BYTES
    }

    fn inode(&mut self, path: &Path) -> io::Result<&mut Inode> {
        (self.files.get_mut(path)).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn fails(&mut self) -> bool {
        let left = self.fails_after.take();
        self.fails_after = left.and_then(|left| left.checked_sub(1));
        left == Some(0)
    }

    /// Allocates a range of a file and extends the file to it.
    fn allocate(&mut self, path: &Path, range: Range<usize>) -> io::Result<&mut Inode> {
        let free = self.free();
        let file = self.inode(path)?;
        let pages = range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES);
        let new = pages.clone().filter(|page| !file.allocated.contains(page));
        if (new.count() * PAGE_BYTES) as u64 > free {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.retained.retain(|page| !pages.contains(page));
        file.allocated.extend(pages);
        file.cache.resize(file.cache.len().max(range.end), 0);
        Ok(file)
    }
}

/// A handle of a simulated device. Clones share the device.
#[derive(Clone)]
pub(crate) struct SimulatedDevice(Arc<Mutex<State>>);

impl SimulatedDevice {
    pub(crate) fn new(seed: u64, capacity: u64) -> SimulatedDevice {
        SimulatedDevice(Arc::new(Mutex::new(State {
            capacity,
            punches_holes: true,
            random: Random(seed),
            ..State::default()
        })))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unpoisoned()
    }
}

impl Device for SimulatedDevice {
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let state = self.state();
        let paths = state
            .files
            .keys()
            .filter(|path| path.starts_with(directory));
        Ok(paths.cloned().collect())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DeviceFile>> {
        self.state().inode(path)?;
        Ok(Arc::new(SimulatedFile(
            self.clone(),
            path.to_owned(),
            Route::Cached,
        )))
    }

    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DeviceFile>> {
        self.state().inode(path)?;
        Ok(Arc::new(SimulatedFile(
            self.clone(),
            path.to_owned(),
            Route::Direct,
        )))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DeviceFile>> {
        let replaced = self.state().files.insert(path.to_owned(), Inode::default());
        assert!(replaced.is_none(), "{} exists", path.display());
        self.open(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.deallocate(path, 0..usize::MAX)?;
        state.files.remove(path);
        Ok(())
    }

    fn space(&self) -> io::Result<DiskSpace> {
        let state = self.state();
        Ok(DiskSpace {
            total: state.capacity,
            free: state.free().saturating_sub(state.uncommitted_bytes),
        })
    }

    fn commit(&self) -> io::Result<()> {
        self.state().uncommitted_bytes = 0;
        Ok(())
    }
}

struct SimulatedFile(SimulatedDevice, PathBuf, Route);

impl DeviceFile for SimulatedFile {
    fn read(&self, offset: u64, bytes: usize) -> io::Result<Option<Vec<u8>>> {
        let before_read = self.0.state().before_read.take();
        if let Some(before_read) = before_read {
            before_read();
        }
        let range = offset as usize..offset as usize + bytes;
        let mut state = self.0.state();
        if self.2 == Route::Direct {
            assert!((offset as usize | bytes).is_multiple_of(PAGE_BYTES));
            if state.refuses_direct_io {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            state.reads.requests += 1;
            state.reads.bytes += bytes;
            state.reads.direct_bytes += bytes;
        } else {
            state.reads.blocking_bytes += state.load(&self.1, offset, bytes);
        }
        Ok(state.inode(&self.1)?.cache.get(range).map(<[u8]>::to_vec))
    }

    fn write(&self, offset: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        let mut bytes = Vec::new();
        slices
            .iter()
            .for_each(|slice| bytes.extend_from_slice(slice));
        let mut state = self.0.state();
        // A direct write is as volatile as any other write, because the device has a cache too.
        if self.2 == Route::Direct {
            assert!((offset as usize | bytes.len()).is_multiple_of(PAGE_BYTES));
            if state.refuses_direct_io {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            state.direct_bytes += bytes.len();
        }
        state.written_bytes += bytes.len();
        let fails = state.fails();
        if fails {
            bytes.truncate(state.random.below(bytes.len() as u64) as usize);
        }
        let range = offset as usize..offset as usize + bytes.len();
        let file = state.allocate(&self.1, range.clone())?;
        (file.dirty).extend(range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES));
        file.cache[range].copy_from_slice(&bytes);
        // Only a record is written in several slices.
        state.unsynced_record = (slices.len() > 1).then(|| (self.1.clone(), offset as usize));
        if fails {
            return Err(io::Error::other("the process is killed in a write"));
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let state = &mut *self.0.state();
        let (fails, record) = (state.fails(), state.unsynced_record.take());
        let file = state
            .files
            .get_mut(&self.1)
            .ok_or(io::ErrorKind::NotFound)?;
        if !fails {
            state.double_flushes += usize::from(!file.dirty.is_subset(&file.written));
            file.written.extend(&file.dirty);
            file.write_back(|| true);
            state.records.extend(record);
            return Ok(());
        }
        if state.random.one_in(3) {
            return Err(io::Error::other("the process is killed before a sync"));
        }
        file.write_back(|| state.random.one_in(2));
        Err(io::Error::other("a sync fails"))
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        let range = range.start as usize..range.end as usize;
        self.0.state().allocate(&self.1, range).map(drop)
    }

    fn punch_hole(&self, range: Range<u64>) -> io::Result<()> {
        let mut state = self.0.state();
        if !state.punches_holes {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let file = state.inode(&self.1)?;
        let (from, to) = (range.start as usize, range.end as usize);
        for bytes in [&mut file.cache, &mut file.disk] {
            let length = bytes.len();
            bytes[from.min(length)..to.min(length)].fill(0);
        }
        state.deallocate(&self.1, from.div_ceil(PAGE_BYTES)..to / PAGE_BYTES)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        let mut state = self.0.state();
        let (file, length) = (state.inode(&self.1)?, length as usize);
        file.cache.truncate(length);
        file.disk.truncate(length);
        state.deallocate(&self.1, length.div_ceil(PAGE_BYTES)..usize::MAX)
    }

    fn size(&self) -> io::Result<FileSize> {
        let mut state = self.0.state();
        let file = state.inode(&self.1)?;
        Ok(FileSize {
            length: file.cache.len() as u64,
            allocated: file.cache.len().min(file.allocated.len() * PAGE_BYTES) as u64,
        })
    }

    fn is_cached(&self, offset: u64) -> bool {
        self.0.state().load(&self.1, offset, 1) == 0
    }

    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> io::Result<bool> {
        if self.0.state().load(&self.1, offset, buffer.len()) > 0 {
            return Ok(false);
        }
        self.read_into(offset, buffer).map(|()| true)
    }

    fn prefetch(&self, range: Range<u64>) {
        (self.0.state()).load(&self.1, range.start, (range.end - range.start) as usize);
    }

    fn evict(&self, offset: u64) {
        let page = offset as usize / PAGE_BYTES;
        if let Ok(file) = self.0.state().inode(&self.1)
            && !file.dirty.contains(&page)
        {
            file.evicted.insert(page);
        }
    }

    fn disable_read_ahead(&self) {}
}
