//! Decides whether the device is fast enough for direct reads and writes. The code is pure.
//!
//! The page cache takes more CPU time than direct I/O, but saves device reads. The best recent
//! throughput counts, so that a single stall changes nothing.

use std::time::{Duration, Instant};

const FAST_BYTES_PER_SECOND: f64 = 250e6;
/// The throughput is measured over this many bytes.
const SAMPLE_BYTES: usize = 4 << 20;
/// The device is slow after this many consecutive slow samples.
const SLOW_SAMPLES: u8 = 8;
/// The device is tried again after this time without a sample. Reads of cached data take no
/// samples, so a device that has recovered would otherwise count as slow permanently.
const SLOW_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct ReadSpeed {
    /// The bytes and the reading time of the incomplete sample.
    sample: (usize, Duration),
    slow_samples: u8,
    sampled_at: Option<Instant>,
}

impl ReadSpeed {
    pub(super) fn is_fast(&self, now: Instant) -> bool {
        self.slow_samples < SLOW_SAMPLES
            || self.sampled_at.is_none_or(|at| now - at >= SLOW_LIFETIME)
    }

    pub(super) fn was_last_sample_slow(&self) -> bool {
        self.slow_samples > 0
    }

    /// Notes a large read. `busy` is the time with any such read in flight since the last call.
    pub(super) fn read(&mut self, bytes: usize, busy: Duration, now: Instant) {
        self.sample = (self.sample.0 + bytes, self.sample.1 + busy);
        if self.sample.0 >= SAMPLE_BYTES {
            let (bytes, busy) = std::mem::take(&mut self.sample);
            let is_slow = (bytes as f64) < FAST_BYTES_PER_SECOND * busy.as_secs_f64();
            self.sampled_at = Some(now);
            self.slow_samples = if is_slow {
                self.slow_samples.saturating_add(1)
            } else {
                0
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_slow_only_while_all_recent_samples_are_slow() {
        let (mut speed, slow) = (ReadSpeed::default(), Duration::from_millis(17));
        let now = Instant::now();
        for _ in 0..SLOW_SAMPLES {
            assert!(speed.is_fast(now));
            speed.read(SAMPLE_BYTES, slow, now);
        }
        let later = now + SLOW_LIFETIME;
        assert!(!speed.is_fast(later - slow) && speed.is_fast(later));
        speed.read(SAMPLE_BYTES, slow, later);
        assert!(!speed.is_fast(later), "one sample renews the result");
        speed.read(SAMPLE_BYTES, Duration::from_millis(16), later);
        assert!(speed.is_fast(later));
    }
}
