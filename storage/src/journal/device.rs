//! The file operations of the journal, and their implementation on a real file system.
//!
//! The simulation implements them in memory, where it can lose unsynced pages, fail a sync, flip
//! bits and run out of space.

use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FallocateFlags, Mode, OFlags};
use rustix::io::Errno;

use crate::files::sync_directory;
use crate::space::disk_space::DiskSpace;

/// `IOV_MAX` of Linux.
const SLICES_MAX: usize = 1024;
/// Unit of `st_blocks`.
const STAT_BLOCK: u64 = 512;

/// The file system that holds the journal.
pub(crate) trait Device: Send + Sync {
    /// Lists a directory, which is created if it is missing. The listed names are durable.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DeviceFile>>;
    /// Opens a file for writes of whole, aligned pages that bypass the page cache. They are durable
    /// after a sync through any descriptor. This or a write may fail with `ErrorKind::InvalidInput`.
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DeviceFile>>;
    /// Creates an empty file with a durable name.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DeviceFile>>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn space(&self) -> io::Result<DiskSpace>;
}

/// An open file of a [`Device`].
pub(crate) trait DeviceFile: Send + Sync {
    /// Reads exactly `bytes`. Returns `None` if the file ends before.
    fn read(&self, offset: u64, bytes: usize) -> io::Result<Option<Vec<u8>>>;
    /// Fills `buffer`. Fails if the file ends before.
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
    /// The operating system's file, for control over the page cache.
    fn os_file(&self) -> Option<&File>;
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
        let flags = OFlags::WRONLY | OFlags::CLOEXEC | OFlags::DIRECT;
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

    fn os_file(&self) -> Option<&File> {
        Some(self)
    }
}

/// Whether an error means that the file system or a quota is full.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}
