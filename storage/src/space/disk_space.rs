//! Free space on a file system.

use std::io;
use std::path::Path;

/// Size and free space of a file system, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Size of the file system.
    pub total: u64,
    /// Bytes that can still be written without privileges.
    pub free: u64,
}

impl DiskSpace {
    /// Space of the file system that `path` is on.
    pub fn at(path: &Path) -> io::Result<DiskSpace> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(DiskSpace {
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }

    /// Free bytes of the file system that only a privileged user may write. `df` counts them
    /// neither as used nor as available.
    pub fn privileged_bytes(path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        let blocks = stat.f_bfree.saturating_sub(stat.f_bavail);
        Ok(blocks.saturating_mul(stat.f_frsize))
    }
}
