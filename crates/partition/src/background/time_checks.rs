//! [`TimeChecks`]: the schedule of retention by time, in either tier.

use std::time::Duration;

use tokio::time::Instant;

/// Maximum delay of the first check after startup, regardless of its interval, as in Kafka.
const FIRST_DELAY_MAX: Duration = Duration::from_secs(30);
/// A disk near its threshold becomes low again and again, and each check visits all partitions.
const LOW_DISK_PAUSE: Duration = Duration::from_secs(10);

/// Decides when retention by time is checked.
pub struct TimeChecks {
    interval: Duration,
    last: Instant,
    pause: Duration,
    low_disks: Vec<u32>,
}

impl TimeChecks {
    /// Starts a schedule with this `log.retention.check.interval.ms`.
    pub fn new(interval: Duration, now: Instant) -> TimeChecks {
        TimeChecks {
            interval,
            last: now,
            pause: interval.min(FIRST_DELAY_MAX),
            low_disks: Vec::new(),
        }
    }

    /// Returns whether a check is due, and if so schedules the next one. A broker that joins the
    /// `low_disks`, or is listed once more, does not wait for the interval.
    pub fn take(&mut self, now: Instant, low_disks: &[u32]) -> bool {
        let has_grown = low_disks.len() > self.low_disks.len();
        if has_grown || low_disks.iter().any(|it| !self.low_disks.contains(it)) {
            self.pause = self.pause.min(LOW_DISK_PAUSE);
        }
        low_disks.clone_into(&mut self.low_disks);
        let is_due = now.duration_since(self.last) >= self.pause;
        if is_due {
            (self.last, self.pause) = (now, self.interval);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which checks are due.
    fn due(interval: Duration, until: u64, is_low: fn(u64) -> bool) -> Vec<u64> {
        let start = Instant::now();
        let mut checks = TimeChecks::new(interval, start);
        Vec::from_iter((1..=until).filter(|&second| {
            let low_disks = Vec::from_iter(is_low(second).then_some(1));
            checks.take(start + Duration::from_secs(second), &low_disks)
        }))
    }

    #[test]
    fn checks_run_soon_after_startup_at_their_interval_and_when_a_disk_becomes_low() {
        let interval = Duration::from_secs(300);
        assert_eq!(due(interval, 700, |_| false), [30, 330, 630]);
        assert_eq!(due(Duration::from_secs(2), 5, |_| false), [2, 4]);
        assert_eq!(due(Duration::MAX, 99, |_| false), [30]);
        assert_eq!(due(interval, 400, |it| it >= 50), [30, 50, 350]);
        let flaps = |it| (50..=62).contains(&it) && it % 2 == 0;
        assert_eq!(due(interval, 99, flaps), [30, 50, 60, 70]);
    }
}
