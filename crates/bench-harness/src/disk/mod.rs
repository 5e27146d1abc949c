//! A simulated disk for power cuts: a FUSE file system over a backing directory that tracks
//! which data is durable. File content becomes durable when fsync, fdatasync or msync returns,
//! and when it is written to a file opened with `O_SYNC` or `O_DSYNC`; directory entries follow
//! the [`NamesPolicy`]. [`Disk::power_cut`] reverts everything else.
//!
//! The backing directory always holds the current state, so that reads and writes cost little
//! more than a FUSE request. In addition the disk keeps what is needed to restore the last
//! synced state: the old content of each overwritten page, old sizes and old directory entries.
//! Appended data needs no old content. Old pages are stored in a file; memory use is about 40
//! bytes for each page that is overwritten between two syncs, and a node for each file.
//!
//! Space is counted in pages, as `st_blocks` and statfs(2) report it. Preallocation and holes
//! (fallocate(2)) become durable with a sync of their file. Holes also become durable when the
//! disk needs their space, because a file system commits its journal before it reuses blocks.
//!
//! Limits of the simulation: a sync, and each write with `O_SYNC`, makes the whole file
//! durable; sync(2) and syncfs(2) do nothing, because FUSE does not forward them; mode, owner
//! and times are durable immediately; extended attributes are not supported. If the process
//! that owns the disk is killed, the backing directory keeps the current state, as if
//! everything had been synced.

mod allocation;
mod content;
mod directory_entries;
mod extents;
mod file_system;
mod files;
mod fuse;
mod hang;
mod mounted;
mod rate;
mod revert;
mod saved_pages;
mod space;
mod tree;

pub use mounted::Disk;

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// When directory entries (create, rename, link, unlink, mkdir, rmdir) become durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NamesPolicy {
    /// Directory entries become durable immediately and in order, as in an ideal journaling file
    /// system. File content still needs a sync: an unsynced file that was renamed over another has
    /// the new name after a power cut, but is empty.
    #[default]
    Durable,
    /// Directory entries become durable when the directory is synced, which is all that POSIX
    /// guarantees. A directory that was moved becomes durable in its new place when either parent
    /// is synced.
    LostUnlessSynced,
}

/// The effect of a power cut on unsynced file content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Torn {
    /// All unsynced content is lost: every file has its content of the last sync.
    #[default]
    No,
    /// A random half of the written 4096-byte pages survives. The file ends with the last of them;
    /// a truncation is kept or reverted as a whole.
    Pages,
    /// A random half of the written 512-byte sectors survives.
    Sectors,
}

impl Torn {
    fn unit_bytes(self) -> Option<u64> {
        match self {
            Self::No => None,
            Self::Pages => Some(saved_pages::PAGE_BYTES),
            Self::Sectors => Some(512),
        }
    }
}

/// Settings that can't be changed while the disk is mounted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// Seed for torn writes.
    pub seed: u64,
    /// The effect of a power cut on unsynced file content.
    pub torn: Torn,
    /// When directory entries become durable.
    pub names: NamesPolicy,
}

/// Throughput and IOPS limits of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// Write throughput of file content.
    pub bytes_per_second: u64,
    /// Syncs of files and directories.
    pub operations_per_second: u32,
    /// Writers block when the backlog exceeds this time, as with a kernel's limit on dirty pages.
    pub backlog_max: Duration,
}

/// Counters since the disk was mounted; power cuts don't reset them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// Successful syncs of files and directories.
    pub syncs: u64,
    /// Bytes written to files.
    pub bytes_written: u64,
    /// Bytes that a power cut would revert now.
    pub bytes_not_durable: u64,
}

/// The changes that a power cut reverted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// Files whose content changed.
    pub files: u64,
    /// Bytes reverted in these files. Overwritten data counts in whole pages or sectors.
    pub bytes: u64,
    /// Directory entries that were removed, restored or point to another file.
    pub names: u64,
}
