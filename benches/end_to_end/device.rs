//! The block device that holds the brokers' data, and its read counters.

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
        let text = fs::read_to_string("/proc/diskstats").context("cannot read /proc/diskstats")?;
        for line in text.lines() {
            let fields: Vec<&str> = line.split_whitespace().collect();
            if let [major, minor, _name, requests, _merged, sectors, ..] = fields[..]
                && format!("{major}:{minor}") == self.number
            {
                return Ok(Reads {
                    requests: requests.parse()?,
                    bytes: sectors.parse::<u64>()? * SECTOR_BYTES,
                });
            }
        }
        anyhow::bail!("device {} is not in /proc/diskstats", self.number)
    }
}
