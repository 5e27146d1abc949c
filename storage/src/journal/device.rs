//! The file operations of the journal, and their implementation on a real file system.
//!
//! The simulation implements them in memory, where it can lose unsynced pages, fail a sync, flip
//! bits and run out of space.

use std::fs::{self, File};
use std::io::{self, IoSlice, IoSliceMut};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Advice, FallocateFlags, Mode, OFlags};
use rustix::io::{Errno, ReadWriteFlags};

use super::PAGE_BYTES;
use crate::files::sync_directory;
use crate::space::disk_space::DiskSpace;

/// `IOV_MAX` of Linux.
const SLICES_MAX: usize = 1024;
/// Unit of `st_blocks`.
const STAT_BLOCK: u64 = 512;
/// The default `read_ahead_kb` of Linux.
const PREFETCH_STEP_BYTES: usize = 128 << 10;

/// The file system that holds the journal.
pub(crate) trait Device: Send + Sync {
    /// Lists a directory, which is created if it is missing. The listed names are durable.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DeviceFile>>;
    /// Opens a file for reads and writes of whole, aligned pages that bypass the page cache. Writes
    /// are durable after a sync through any descriptor. Any call may fail with
    /// `ErrorKind::InvalidInput`.
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DeviceFile>>;
    /// Creates an empty file with a durable name.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DeviceFile>>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn space(&self) -> io::Result<DiskSpace>;
    /// Syncs the whole file system, after which [`Device::space`] includes all that was freed.
    fn commit(&self) -> io::Result<()>;
}

/// An open file of a [`Device`].
pub(crate) trait DeviceFile: Send + Sync {
    /// Reads exactly `bytes`. Returns `None` if the file is too short.
    fn read(&self, offset: u64, bytes: usize) -> io::Result<Option<Vec<u8>>>;
    /// Fills `buffer`. Fails if the file is too short.
    fn read_into(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let bytes = self.read(offset, buffer.len())?;
        buffer.copy_from_slice(&bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
    fn write(&self, offset: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
    /// Allocates a range and extends the file to it. May fail with `ErrorKind::Unsupported`.
    fn allocate(&self, range: Range<u64>) -> io::Result<()>;
    /// Frees a range, which then reads as zeros. May fail with `ErrorKind::Unsupported`.
    fn punch_hole(&self, range: Range<u64>) -> io::Result<()>;
    fn truncate(&self, length: u64) -> io::Result<()>;
    fn size(&self) -> io::Result<FileSize>;
    /// Whether a byte is in the page cache; `true` if the system cannot determine that. A miss
    /// starts a device read of the byte's page.
    fn is_cached(&self, offset: u64) -> bool;
    /// Like [`DeviceFile::read_into`], but returns `false` instead of waiting for the device. A
    /// miss starts a device read of the range.
    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> io::Result<bool>;
    /// Starts a device read of the pages of a range that are not cached.
    fn prefetch(&self, range: Range<u64>);
    /// Drops the page of a byte from the page cache, if the page is clean.
    fn evict(&self, offset: u64);
    /// Keeps later reads from loading more than their own pages.
    fn disable_read_ahead(&self);
}

/// The length of a file, and how much of it occupies the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileSize {
    pub(crate) length: u64,
    pub(crate) allocated: u64,
}

/// The file system of a directory.
pub(crate) struct FileSystem(pub(crate) PathBuf);

impl Device for FileSystem {
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        fs::create_dir_all(directory)?;
        sync_directory(directory)?;
        let files = fs::read_dir(directory)?;
        files.map(|file| Ok(file?.path())).collect()
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DeviceFile>> {
        Ok(Arc::new(File::options().read(true).write(true).open(path)?))
    }

    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DeviceFile>> {
        let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::DIRECT;
        let file = rustix::fs::open(path, flags, Mode::empty())?;
        Ok(Arc::new(File::from(file)))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DeviceFile>> {
        let mut options = File::options();
        let file = options.read(true).write(true).create_new(true).open(path)?;
        sync_directory(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
        Ok(Arc::new(file))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn space(&self) -> io::Result<DiskSpace> {
        DiskSpace::at(&self.0)
    }

    fn commit(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(File::open(&self.0)?)?)
    }
}

fn fallocate(file: &File, flags: FallocateFlags, range: Range<u64>) -> io::Result<()> {
    loop {
        match rustix::fs::fallocate(file, flags, range.start, range.end - range.start) {
            Err(Errno::INTR) => {}
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => return Err(io::ErrorKind::Unsupported.into()),
            result => return Ok(result?),
        }
    }
}

fn read_without_waiting(file: &File, offset: u64, buffer: &mut [u8]) -> Result<usize, Errno> {
    let mut buffers = [IoSliceMut::new(buffer)];
    rustix::io::preadv2(file, &mut buffers, offset, ReadWriteFlags::NOWAIT)
}

fn advise(file: &File, offset: u64, length: Option<NonZeroU64>, advice: Advice) {
    if let Err(error) = rustix::fs::fadvise(file, offset, length, advice) {
        tracing::trace!(%error, ?advice, "failed to advise the page cache");
    }
}

/// The ranges of the `POSIX_FADV_WILLNEED` calls that load `range`.
///
/// Linux silently shortens each call to the larger of the device's `max_sectors_kb` and
/// `read_ahead_kb`, and skips pages that are requested already. A call therefore starts at every
/// step. Its length is the largest power of two that divides its distance from the start, so that
/// the device gets requests as large as it accepts.
fn prefetch_calls(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let (start, end) = (range.start - range.start % PAGE_BYTES as u64, range.end);
    let steps = (start..end).step_by(PREFETCH_STEP_BYTES);
    steps.map(move |from| match from - start {
        0 => from..end,
        distance => from..end.min(from + (1_u64 << distance.trailing_zeros())),
    })
}

impl DeviceFile for File {
    fn read(&self, offset: u64, bytes: usize) -> io::Result<Option<Vec<u8>>> {
        let mut read = Vec::with_capacity(bytes);
        while read.len() < bytes {
            let at = offset + read.len() as u64;
            match rustix::io::pread(self, rustix::buffer::spare_capacity(&mut read), at) {
                Ok(0) => return Ok(None),
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // The buffer's capacity may exceed the request.
        read.truncate(bytes);
        Ok(Some(read))
    }

    fn read_into(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write(&self, offset: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        let (mut rest, mut at) = (slices, offset);
        while !rest.is_empty() {
            let some = &rest[..rest.len().min(SLICES_MAX)];
            match rustix::io::pwritev(self, some, at) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    at += written as u64;
                    IoSlice::advance_slices(&mut rest, written);
                }
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        fallocate(self, FallocateFlags::empty(), range)
    }

    fn punch_hole(&self, range: Range<u64>) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(self, flags, range)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn size(&self) -> io::Result<FileSize> {
        let metadata = self.metadata()?;
        Ok(FileSize {
            length: metadata.len(),
            allocated: (metadata.blocks() * STAT_BLOCK).min(metadata.len()),
        })
    }

    fn is_cached(&self, offset: u64) -> bool {
        read_without_waiting(self, offset, &mut [0]) != Err(Errno::AGAIN)
    }

    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> io::Result<bool> {
        match read_without_waiting(self, offset, buffer) {
            Ok(read) => Ok(read == buffer.len()),
            Err(Errno::AGAIN) => Ok(false),
            // The file system may not support `RWF_NOWAIT`.
            Err(_) => self.read_into(offset, buffer).map(|()| true),
        }
    }

    fn prefetch(&self, range: Range<u64>) {
        for call in prefetch_calls(range) {
            let length = NonZeroU64::new(call.end - call.start);
            advise(self, call.start, length, Advice::WillNeed);
        }
    }

    fn evict(&self, offset: u64) {
        let page = PAGE_BYTES as u64;
        advise(
            self,
            offset - offset % page,
            NonZeroU64::new(page),
            Advice::DontNeed,
        );
    }

    fn disable_read_ahead(&self) {
        advise(self, 0, None, Advice::Random);
    }
}

/// Whether an error means that the file system or a quota is full.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_prefetch_loads_its_whole_range_in_the_largest_requests_of_the_device() {
        let (page, step) = (PAGE_BYTES as u64, PREFETCH_STEP_BYTES as u64);
        let pages = |range: Range<u64>| range.start / page..range.end.div_ceil(page);
        for pages_max in [32, 64, 1_024] {
            for start in [0, 1, page - 1, page, step + 1] {
                for bytes in [1, step - 1, step, step + 1, 3 * step, 64 * step + 1] {
                    let (mut loaded, mut requests) = (BTreeSet::new(), 0);
                    for call in prefetch_calls(start..start + bytes) {
                        assert!(!call.is_empty(), "it would load the rest of the file");
                        let before = loaded.len();
                        loaded.extend(pages(call).take(pages_max));
                        requests += usize::from(loaded.len() > before);
                    }
                    assert_eq!(requests, loaded.len().div_ceil(pages_max));
                    assert!(loaded.into_iter().eq(pages(start..start + bytes)));
                }
            }
        }
    }
}
