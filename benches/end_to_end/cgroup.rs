//! Counts and throttles the brokers' disk reads with the kernel's I/O controller: `blkio` in cgroup
//! v1, `io` in cgroup v2.
//!
//! The cgroup is a child of the benchmark's own cgroup, whose settings are never changed.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use crate::device::{Device, Reads};

const V1_ROOT: &str = "/sys/fs/cgroup/blkio";
const V2_ROOT: &str = "/sys/fs/cgroup";

#[derive(Clone, Copy)]
enum Version {
    V1,
    V2,
}

/// Limits on reads. The kernel enforces them per time slice, so a short burst is faster.
#[derive(Clone, Copy)]
pub(crate) struct Throttle {
    pub(crate) reads_a_second: u64,
    pub(crate) bytes_a_second: u64,
}

/// One cgroup for all brokers. Dropping it moves the brokers back and removes the cgroup.
pub(crate) struct Cgroup {
    version: Version,
    parent: PathBuf,
    path: PathBuf,
    device: Device,
}

impl Cgroup {
    /// Creates a cgroup without limits for `pids`, which the benchmark must have started.
    pub(crate) fn create(device: &Device, pids: &[u32]) -> anyhow::Result<Cgroup> {
        let (version, parent) = own_cgroup()?;
        let path = parent.join(format!("drave-bench-{}", std::process::id()));
        fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let cgroup = Cgroup {
            version,
            parent,
            path,
            device: device.clone(),
        };
        // cgroup v1 counts the reads of a device only after a rule for it has been written.
        cgroup.set_throttle(None)?;
        for pid in pids {
            cgroup.write("cgroup.procs", &pid.to_string())?;
        }
        Ok(cgroup)
    }

    /// Sets the limits, or removes them with `None`.
    pub(crate) fn set_throttle(&self, throttle: Option<Throttle>) -> anyhow::Result<()> {
        let device = &self.device.number;
        let unlimited = match self.version {
            Version::V1 => "0",
            Version::V2 => "max",
        };
        let [reads, bytes] = match throttle {
            Some(limits) => [limits.reads_a_second, limits.bytes_a_second].map(|it| it.to_string()),
            None => [unlimited.to_owned(), unlimited.to_owned()],
        };
        match self.version {
            Version::V1 => {
                let (reads, bytes) = (format!("{device} {reads}"), format!("{device} {bytes}"));
                self.write("blkio.throttle.read_iops_device", &reads)?;
                self.write("blkio.throttle.read_bps_device", &bytes)
            }
            Version::V2 => self.write("io.max", &format!("{device} riops={reads} rbps={bytes}")),
        }
    }

    /// Reads of the brokers.
    pub(crate) fn reads(&self) -> anyhow::Result<Reads> {
        Ok(match self.version {
            Version::V1 => Reads {
                requests: self.counter("blkio.throttle.io_serviced", "Read ")?,
                bytes: self.counter("blkio.throttle.io_service_bytes", "Read ")?,
            },
            Version::V2 => Reads {
                requests: self.counter("io.stat", "rios=")?,
                bytes: self.counter("io.stat", "rbytes=")?,
            },
        })
    }

    /// The number after `label` in the device's lines. A device without I/O may have no lines.
    fn counter(&self, file: &str, label: &str) -> anyhow::Result<u64> {
        let text = read(&self.path.join(file))?;
        let device = format!("{} ", self.device.number);
        let number = text.lines().find_map(|line| {
            let (_, rest) = line.strip_prefix(device.as_str())?.split_once(label)?;
            rest.split_whitespace().next()?.parse::<u64>().ok()
        });
        Ok(number.unwrap_or(0))
    }

    fn write(&self, file: &str, text: &str) -> anyhow::Result<()> {
        let path = self.path.join(file);
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let members = read(&self.path.join("cgroup.procs")).unwrap_or_default();
        for pid in members.lines() {
            // Fails if the broker has exited. Any other failure prevents the removal below.
            fs::write(self.parent.join("cgroup.procs"), pid).ok();
        }
        if let Err(error) = fs::remove_dir(&self.path) {
            eprintln!("  cannot remove {}: {error}", self.path.display());
        }
    }
}

/// Finds the benchmark's cgroup in the hierarchy that has the I/O controller.
fn own_cgroup() -> anyhow::Result<(Version, PathBuf)> {
    let text = read(Path::new("/proc/self/cgroup"))?;
    let below = |root: &str, path: &str| Path::new(root).join(path.trim_start_matches('/'));
    if let Some((_, path)) = text.lines().find_map(|line| line.split_once(":blkio:")) {
        return Ok((Version::V1, below(V1_ROOT, path)));
    }
    let path = text.lines().find_map(|line| line.strip_prefix("0::"));
    let path = below(V2_ROOT, path.context("the kernel has no I/O controller")?);
    let controllers = read(&path.join("cgroup.subtree_control"))?;
    ensure!(
        controllers.split_whitespace().any(|name| name == "io"),
        "the io controller is not enabled for the children of {}",
        path.display()
    );
    Ok((Version::V2, path))
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}
