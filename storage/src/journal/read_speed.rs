//! Decides whether the device is fast enough for direct reads. The code is pure.
//!
//! The best recent throughput counts, because a read also takes long if its thread waits for a CPU.
//! Reading through the page cache would then take even more CPU time.

use std::time::Duration;

const FAST_BYTES_PER_SECOND: f64 = 250e6;
/// The throughput is measured over this many bytes.
const SAMPLE_BYTES: usize = 4 << 20;
/// The device is slow after this many consecutive slow samples.
const SLOW_SAMPLES: u8 = 8;

#[derive(Debug, Default)]
pub(super) struct ReadSpeed {
    /// The bytes and the reading time of the incomplete sample.
    sample: (usize, Duration),
    slow_samples: u8,
}

impl ReadSpeed {
    pub(super) fn is_fast(&self) -> bool {
        self.slow_samples < SLOW_SAMPLES
    }

    /// Notes a large read. `busy` is the time with any such read in flight since the last call.
    pub(super) fn read(&mut self, bytes: usize, busy: Duration) {
        self.sample = (self.sample.0 + bytes, self.sample.1 + busy);
        if self.sample.0 >= SAMPLE_BYTES {
            let (bytes, busy) = std::mem::take(&mut self.sample);
            let is_slow = (bytes as f64) < FAST_BYTES_PER_SECOND * busy.as_secs_f64();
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
        for _ in 0..SLOW_SAMPLES {
            assert!(speed.is_fast());
            speed.read(SAMPLE_BYTES, slow);
        }
        assert!(!speed.is_fast());
        speed.read(SAMPLE_BYTES, Duration::from_millis(16));
        assert!(speed.is_fast());
    }
}
