//! Adapts the limits on device reads to the device. The code is pure.
//!
//! The *depth* is the maximum number of bytes being read at a time. It grows while reads complete
//! quickly. While the journal is written, a second limit applies, which is set by a *level*. The
//! level rises only while concurrent reads barely slow down syncs. At the lowest levels, reads also
//! pause.

use std::time::Duration;

use crate::limits::{DISK_DEPTH_BYTES_INITIAL, DISK_DEPTH_BYTES_MAX, DISK_DEPTH_BYTES_MIN};

/// The depth doubles after a read that is faster than this, if over half of the depth was in use.
/// It halves after a read that takes more than twice as long. This bounds the wait of the first
/// write after an idle period.
const READ_TIME: Duration = Duration::from_millis(4);
/// The pause after a read at each of the lowest levels, as a multiple of the read's duration.
const PAUSE_RATIOS: [f64; 2] = [3.0, 1.0];
/// The highest level. Each level above the pausing levels doubles the depth.
const LEVEL_MAX: usize =
    PAUSE_RATIOS.len() + (DISK_DEPTH_BYTES_MAX / DISK_DEPTH_BYTES_MIN).ilog2() as usize;
/// The level changes after this many syncs that overlap reads.
const SAMPLES: u32 = 32;
/// The level rises if the syncs that overlap reads take at most this multiple of the usual time.
const SLOWDOWN_MAX: f64 = 1.15;

#[derive(Debug)]
pub(super) struct ReadDepth {
    depth: usize,
    level: usize,
    /// Moving average of the syncs without reads.
    usual_sync: Option<Duration>,
    /// Number and total duration of the syncs that overlapped reads since the level changed.
    samples: (u32, Duration),
}

impl Default for ReadDepth {
    fn default() -> ReadDepth {
        ReadDepth {
            depth: DISK_DEPTH_BYTES_INITIAL,
            level: 0,
            usual_sync: None,
            samples: Default::default(),
        }
    }
}

impl ReadDepth {
    /// The bytes that may be read at a time.
    pub(super) fn bytes(&self, has_writes: bool) -> usize {
        let beside_writes = DISK_DEPTH_BYTES_MIN << self.level.saturating_sub(PAUSE_RATIOS.len());
        if has_writes {
            self.depth.min(beside_writes)
        } else {
            self.depth
        }
    }

    /// The pause after a read while writes are active, as a multiple of the read's duration.
    pub(super) fn pause_ratio(&self) -> f64 {
        PAUSE_RATIOS.get(self.level).copied().unwrap_or(0.0)
    }

    /// Notes a read that completed while `bytes` were being read in total.
    pub(super) fn read(&mut self, bytes: usize, took: Duration) {
        if took > 2 * READ_TIME {
            self.depth = (self.depth / 2).max(DISK_DEPTH_BYTES_MIN);
        } else if took < READ_TIME && 2 * bytes > self.depth {
            self.depth = (self.depth * 2).min(DISK_DEPTH_BYTES_MAX);
        }
    }

    pub(super) fn synced(&mut self, took: Duration, was_beside_reads: bool) {
        if !was_beside_reads {
            let usual = self.usual_sync.unwrap_or(took);
            self.usual_sync = Some((usual * (SAMPLES - 1) + took) / SAMPLES);
            return;
        }
        self.samples = (self.samples.0 + 1, self.samples.1 + took);
        let allowed = (self.usual_sync.unwrap_or_default() * SAMPLES).mul_f64(SLOWDOWN_MAX);
        if self.samples.1 > allowed {
            self.level /= 2;
        } else if self.samples.0 == SAMPLES {
            self.level = (self.level + 1).min(LEVEL_MAX);
        } else {
            return;
        }
        self.samples = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNC: Duration = Duration::from_millis(1);

    /// The depth after many reads on a device with this throughput and 0.5 ms of latency.
    fn depth_on(bytes_per_second: f64) -> usize {
        let mut depth = ReadDepth::default();
        for _ in 0..100 {
            let bytes = depth.bytes(false);
            let seconds = 0.0005 + bytes as f64 / bytes_per_second;
            depth.read(bytes, Duration::from_secs_f64(seconds));
        }
        depth.bytes(false)
    }

    #[test]
    fn the_read_depth_adapts_to_the_throughput_of_the_device() {
        assert_eq!(depth_on(10e6), DISK_DEPTH_BYTES_MIN);
        assert_eq!(depth_on(125e6), 512 << 10);
        assert_eq!(depth_on(5e9), DISK_DEPTH_BYTES_MAX);
    }

    #[test]
    fn reads_are_throttled_only_while_they_delay_syncs() {
        let mut depth = ReadDepth::default();
        let throttled = (DISK_DEPTH_BYTES_MIN, PAUSE_RATIOS[0]);
        depth.synced(SYNC, false);
        (0..1_000).for_each(|_| depth.synced(SYNC * 13 / 10, true));
        assert_eq!((depth.bytes(true), depth.pause_ratio()), throttled);
        (0..1_000).for_each(|_| depth.synced(SYNC * 11 / 10, true));
        assert_eq!(
            (depth.bytes(true), depth.pause_ratio()),
            (depth.bytes(false), 0.0)
        );
        (0..12).for_each(|_| depth.synced(SYNC * 10, true));
        assert_eq!((depth.bytes(true), depth.pause_ratio()), throttled);
    }
}
