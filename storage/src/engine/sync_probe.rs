//! [`SyncProbe`]: measures how long a sync takes without data.
//!
//! A slow sync of a large record has two explanations. A disk with little bandwidth needs a shorter
//! queue, and a disk with a high latency needs a longer one. The committer tells them apart by
//! syncing a few bytes between two records.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// Faster syncs trigger no probe.
const SLOW_SYNC: Duration = Duration::from_millis(50);
/// Smaller records trigger no probe, because their own sync already measures the latency.
const RECORD_BYTES_MIN: usize = 64 << 10;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The pause after a probe, as a multiple of its duration, within `PAUSE_MIN` and `PAUSE_MAX`.
const PAUSE_FACTOR: u32 = 100;

#[derive(Default)]
pub(crate) struct SyncProbe {
    floor: Duration,
    due: Option<Instant>,
}

impl SyncProbe {
    /// Returns the estimated latency, given the journal's last sync. Calls `probe` if necessary.
    pub(crate) fn update(
        &mut self,
        (bytes, sync): (usize, Duration),
        mut probe: impl FnMut() -> Duration,
    ) -> Duration {
        let is_due = || self.due.is_none_or(|due| Instant::now() >= due);
        if sync >= SLOW_SYNC && bytes >= RECORD_BYTES_MIN && is_due() {
            let first = probe();
            // Another thread's writes may have delayed one probe.
            let has_risen = first > (SLOW_SYNC / 2).max(2 * self.floor);
            self.floor = if has_risen { first.min(probe()) } else { first };
            self.due =
                Some(Instant::now() + (self.floor * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
        }
        self.floor = self.floor.min(sync);
        self.floor
    }
}

/// Overwrites and syncs a small file. Returns zero after an error, which the journal will also hit.
pub(crate) fn time_sync(path: &Path) -> Duration {
    let timed = || -> io::Result<Duration> {
        let mut options = File::options();
        let file = options
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        let began = Instant::now();
        file.write_all_at(&[0; 512], 0)?;
        file.sync_data().map(|()| began.elapsed())
    };
    timed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_distinguishes_high_latency_from_low_bandwidth() {
        let ms = Duration::from_millis;
        let slow = (1 << 20, ms(600));
        for (probes, floor) in [([2, 900], 2), ([300, 2], 2), ([590, 580], 580)] {
            let (mut probe, mut probes) = (SyncProbe::default(), probes.into_iter().map(ms));
            assert_eq!(probe.update((1 << 20, ms(9)), || unreachable!()), ms(0));
            assert_eq!(probe.update(slow, || probes.next().unwrap()), ms(floor));
            assert_eq!(probe.update((100, ms(1)), || unreachable!()), ms(1));
        }
    }
}
