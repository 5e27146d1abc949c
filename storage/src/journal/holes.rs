//! Measures at startup whether a punched hole becomes free space.
//!
//! The block count of a file does not show that. btrfs lowers the count at once, but frees an
//! extent only when no file refers to any part of it, and only with its next commit.

use std::io;
use std::path::Path;

use super::PAGE_BYTES;
use super::device::Device;
use crate::limits::HOLE_PROBE_BYTES_MAX;
use crate::planted_bugs::TRUST_HOLES;

/// Other programs change the free space too, so the majority of several probes decides.
const PROBES: usize = 3;

/// How a file system frees the pages that a file no longer needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Freeing {
    /// A file occupies only its allocated pages.
    #[default]
    Immediate,
    /// A hole may still occupy the disk, and freed space may appear only after a sync of the file
    /// system. Assuming this is safe on every file system, but garbage collection moves more data.
    Deferred,
}

impl Freeing {
    /// Punches holes in a temporary file at `path`, which takes at most `bytes_max` of the disk.
    pub(crate) fn measure(device: &dyn Device, path: &Path, bytes_max: u64) -> Freeing {
        let part = bytes_max.min(HOLE_PROBE_BYTES_MAX) / (PROBES as u64 + 1);
        let part = (part - part % PAGE_BYTES as u64).max(PAGE_BYTES as u64);
        let freeing = match probe(device, path, part) {
            _ if TRUST_HOLES.is_planted() => Freeing::Immediate,
            Ok(freeing) => freeing,
            // The journal's files get no holes either.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Freeing::Immediate,
            Err(error) => {
                tracing::debug!(%error, "failed to measure whether holes free disk space");
                Freeing::Deferred
            }
        };
        if let Err(error) = device.remove(path) {
            tracing::debug!(%error, "failed to delete the file that measures holes");
        }
        freeing
    }
}

/// Punches all parts of a file but the last one, which keeps the extent in use.
fn probe(device: &dyn Device, path: &Path, part: u64) -> io::Result<Freeing> {
    // A crash may have left the file.
    let file = device.open(path).or_else(|_| device.create(path))?;
    file.allocate(0..(PROBES as u64 + 1) * part)?;
    let mut freed = 0;
    for start in (0..PROBES as u64).map(|it| it * part) {
        let before = device.space()?.free;
        file.punch_hole(start..start + part)?;
        freed += usize::from(device.space()?.free >= before.saturating_add(part / 2));
    }
    Ok(if 2 * freed > PROBES {
        Freeing::Immediate
    } else {
        Freeing::Deferred
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::simulated_device::{SimulatedDevice, State};

    fn measured(prepare: impl FnOnce(&mut State)) -> Freeing {
        let device = SimulatedDevice::new(0, 1 << 20);
        prepare(&mut device.state());
        let freeing = Freeing::measure(&device, Path::new("probe"), 16 << 10);
        assert!(device.state().files.is_empty());
        freeing
    }

    #[test]
    fn holes_count_as_free_space_only_if_the_free_space_grows() {
        assert_eq!(measured(|_| {}), Freeing::Immediate);
        assert_eq!(measured(|it| it.punches_holes = false), Freeing::Immediate);
        assert_eq!(measured(|it| it.frees_extents = true), Freeing::Deferred);
        assert_eq!(measured(|it| it.foreign_bytes = 1 << 20), Freeing::Deferred);
    }
}
