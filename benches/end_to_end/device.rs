//! The block device that holds the brokers' data, and its counters.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};

const SECTOR_BYTES: u64 = 512;

/// A whole disk. The kernel's I/O controller does not accept partitions.
#[derive(Clone)]
pub(crate) struct Device {
    /// `MAJOR:MINOR`.
    pub(crate) number: String,
}

/// Cumulative read counters.
#[derive(Clone, Copy)]
pub(crate) struct Reads {
    pub(crate) requests: u64,
    pub(crate) bytes: u64,
}

impl Device {
    /// Finds the disk that holds `folder`.
    pub(crate) fn of(folder: &Path) -> anyhow::Result<Device> {
        let id = fs::metadata(folder)?.dev();
        let mut number = format!("{}:{}", rustix::fs::major(id), rustix::fs::minor(id));
        let directory = Path::new("/sys/dev/block").join(&number);
        ensure!(
            directory.exists(),
            "the file system of {} has no block device",
            folder.display()
        );
        if directory.join("partition").exists() {
            let disk = fs::read_to_string(directory.join("../dev"))?;
            number = disk.trim().to_owned();
        }
        Ok(Device { number })
    }

    /// Reads of all processes of the machine.
    pub(crate) fn reads(&self) -> anyhow::Result<Reads> {
        Ok(Reads {
            requests: self.counter(0)?,
            bytes: self.counter(2)? * SECTOR_BYTES,
        })
    }

    /// Bytes that all processes of the machine have written. A process's own counter is too high
    /// for small writes, because it adds the whole folio of the page cache that a write touches.
    pub(crate) fn written_bytes(&self) -> anyhow::Result<u64> {
        Ok(self.counter(6)? * SECTOR_BYTES)
    }

    /// A field of the kernel's statistics for the device, counted from 0.
    fn counter(&self, field: usize) -> anyhow::Result<u64> {
        let path = format!("/sys/dev/block/{}/stat", self.number);
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        let value = text.split_whitespace().nth(field);
        Ok(value
            .with_context(|| format!("{path} is too short"))?
            .parse()?)
    }
}
