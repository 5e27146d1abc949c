//! The accounting of a byte rate. Callers read their own clock, which may be simulated, and wait.

use std::time::{Duration, Instant};

/// A token bucket that can go into debt. The default has the rate 0.
#[derive(Debug, Default)]
pub struct RateLimiter {
    bytes_per_second: f64,
    burst: Duration,
    /// The time at which all earlier charges are paid off, and the bytes of the latest charge.
    latest: Option<(Instant, u64)>,
}

impl RateLimiter {
    /// A limiter without debt, in which idle time earns no credit.
    pub fn new(bytes_per_second: f64) -> RateLimiter {
        RateLimiter {
            bytes_per_second,
            ..RateLimiter::default()
        }
    }

    /// Lets idle time after `now` earn credit, up to `burst`.
    pub fn with_burst(mut self, burst: Duration, now: Instant) -> RateLimiter {
        (self.burst, self.latest) = (burst, Some((now, 0)));
        self
    }

    /// The current rate.
    pub fn bytes_per_second(&self) -> f64 {
        self.bytes_per_second
    }

    /// Changes the rate. A higher rate cancels the debt. A lower rate also applies to the latest
    /// charge.
    pub fn set_bytes_per_second(&mut self, bytes_per_second: f64) {
        if bytes_per_second > self.bytes_per_second {
            self.latest = None;
        }
        self.bytes_per_second = bytes_per_second;
    }

    /// When the debt is paid off, if there has been a charge.
    pub fn paid_at(&self) -> Option<Instant> {
        self.latest.map(|(start, bytes)| start + self.cost(bytes))
    }

    /// Counts a transfer that starts at `now`. Returns when the debt is paid off.
    pub fn charge(&mut self, bytes: u64, now: Instant) -> Instant {
        self.charge_at_rate(bytes, self.bytes_per_second, now)
    }

    /// Like [`Self::charge`], but with a new rate that leaves the earlier debt unchanged.
    pub fn charge_at_rate(&mut self, bytes: u64, bytes_per_second: f64, now: Instant) -> Instant {
        let earliest = now.checked_sub(self.burst).unwrap_or(now);
        let start = self.paid_at().unwrap_or(now).max(earliest);
        (self.bytes_per_second, self.latest) = (bytes_per_second, Some((start, bytes)));
        start + self.cost(bytes)
    }

    /// Corrects an earlier charge of `charged` bytes to `actual` bytes.
    pub fn settle(&mut self, charged: u64, actual: u64) {
        let (refund, cost) = (self.cost(charged), self.cost(actual));
        self.latest = (self.latest).map(|(start, bytes)| (start + cost - refund, bytes));
    }

    /// The result is capped, so that a tiny rate does not overflow an `Instant`.
    fn cost(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64((bytes as f64 / self.bytes_per_second).min(f64::from(u32::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_rate_limit_holds_on_average_and_idle_time_earns_no_credit() {
        let (mut limiter, start) = (RateLimiter::new(1_000.0), Instant::now());
        assert_eq!(limiter.charge(3_000, start), start + 3 * SECOND);
        assert_eq!(limiter.charge(500, start), start + 7 * SECOND / 2);
        let late = start + 12 * SECOND;
        assert_eq!(limiter.charge(1_000, late), late + SECOND);
        assert_eq!(RateLimiter::new(f64::MAX).charge(u64::MAX, start), start);
        let never = start + u32::MAX * SECOND;
        assert_eq!(RateLimiter::default().charge(1, start), never);
    }

    #[test]
    fn a_burst_must_be_earned_and_is_limited() {
        let start = Instant::now();
        let mut limiter = RateLimiter::new(1.0).with_burst(2 * SECOND, start);
        assert_eq!(limiter.charge(1, start), start + SECOND);
        let late = start + 60 * SECOND;
        assert_eq!(limiter.charge(3, late), late + SECOND);
    }

    #[test]
    fn corrections_and_rate_changes_adjust_the_debt() {
        let (mut limiter, start) = (RateLimiter::new(2.0), Instant::now());
        limiter.charge(8, start);
        limiter.charge(2, start);
        limiter.settle(8, 4);
        for (rate, seconds) in [(2.0, Some(3u32)), (1.0, Some(4)), (1.5, None)] {
            limiter.set_bytes_per_second(rate);
            assert_eq!(limiter.paid_at(), seconds.map(|it| start + it * SECOND));
        }
        limiter.charge(3, start);
        assert_eq!(limiter.charge_at_rate(9, 9.0, start), start + 3 * SECOND);
    }
}
