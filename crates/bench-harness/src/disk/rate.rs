//! Simulates a disk with limited throughput and IOPS, which serves requests sequentially.

use std::time::{Duration, Instant};

use super::Rate;

/// A rate-limited device, which tracks when its queued work completes.
#[derive(Debug, Default)]
pub(super) struct Device {
    pub(super) rate: Option<Rate>,
    idle_from: Option<Instant>,
}

impl Device {
    /// Queues work, and returns the time until the device is idle again.
    fn add(&mut self, now: Instant, work: impl Fn(Rate) -> f64) -> Duration {
        let Some(rate) = self.rate else {
            return Duration::ZERO;
        };
        let from = self.idle_from.unwrap_or(now).max(now);
        let until = from + Duration::from_secs_f64(work(rate));
        self.idle_from = Some(until);
        until - now
    }

    /// Returns how long a writer of `bytes` waits.
    pub(super) fn written(&mut self, now: Instant, bytes: usize) -> Duration {
        let busy = self.add(now, |rate| bytes as f64 / rate.bytes_per_second as f64);
        busy.saturating_sub(self.rate.map_or(Duration::ZERO, |rate| rate.backlog_max))
    }

    /// Returns how long a sync takes.
    pub(super) fn synced(&mut self, now: Instant) -> Duration {
        self.add(now, |rate| 1.0 / f64::from(rate.operations_per_second))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_waits_for_earlier_writes_and_a_write_for_excess_backlog() {
        let now = Instant::now();
        let mut device = Device::default();
        assert_eq!(device.synced(now), Duration::ZERO);
        device.rate = Some(Rate {
            bytes_per_second: 1_000,
            operations_per_second: 10,
            backlog_max: Duration::from_secs(4),
        });
        assert_eq!(device.synced(now), Duration::from_millis(100));
        assert_eq!(device.written(now, 400), Duration::ZERO);
        assert_eq!(device.synced(now), Duration::from_millis(600));
        assert_eq!(device.written(now, 4_400), Duration::from_secs(1));
        let later = now + Duration::from_secs(60);
        assert_eq!(device.synced(later), Duration::from_millis(100));
    }
}
