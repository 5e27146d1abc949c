//! [`Disk`] on systems other than Linux, where it can't be mounted.

use super::{Loss, Options, Rate, Stats};
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::time::Duration;

/// A simulated disk, which requires Linux.
#[derive(Debug)]
pub struct Disk(Infallible);

impl Disk {
    /// Always fails with [`io::ErrorKind::Unsupported`].
    pub fn mount(_backing: &Path, _at: &Path, _options: Options) -> io::Result<Self> {
        Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "the simulated disk requires FUSE on Linux",
        ))
    }

    /// Reverts everything that is not durable.
    pub fn power_cut(&self) -> io::Result<Loss> {
        match self.0 {}
    }

    /// Mounts the disk again after a power cut.
    pub fn power_on(&self) -> io::Result<()> {
        match self.0 {}
    }

    /// Makes everything durable.
    pub fn sync_all(&self) -> io::Result<()> {
        match self.0 {}
    }

    /// Delays every sync.
    pub fn set_sync_delay(&self, _delay: Duration) {
        match self.0 {}
    }

    /// Limits the disk's throughput and IOPS.
    pub fn set_rate(&self, _rate: Option<Rate>) {
        match self.0 {}
    }

    /// Blocks all writes and syncs.
    pub fn set_hung(&self, _is_hung: bool) {
        match self.0 {}
    }

    /// Makes every sync fail.
    pub fn fail_syncs(&self, _fail: bool) {
        match self.0 {}
    }

    /// Makes hole punching fail.
    pub fn refuse_holes(&self, _refuse: bool) {
        match self.0 {}
    }

    /// Limits the capacity.
    pub fn set_capacity(&self, _bytes: Option<u64>) {
        match self.0 {}
    }

    /// Counters since the disk was mounted.
    pub fn stats(&self) -> Stats {
        match self.0 {}
    }

    /// Mount point, as an absolute path.
    pub fn path(&self) -> &Path {
        match self.0 {}
    }
}
