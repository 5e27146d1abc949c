//! Measures throughput and latency of any cluster that speaks Kafka's protocol, for `drave bench`.
//! Nothing here uses the broker's code.

mod consume;
mod latency;
mod produce;
mod share;
mod usage;

use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::time::Instant;

pub use consume::{ConsumeLoad, consume};
pub use latency::{LatencyLoad, latency};
pub use produce::{ProduceLoad, produce};
pub use share::{ShareLoad, share};
pub use usage::Usage;

/// Latencies are capped at this value, in microseconds.
const LATENCY_MAX: u64 = 120_000_000;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Progress of a measurement, for display.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// Records so far, including the warm-up.
    pub records: u64,
    /// Size of the record values, or of the fetched batches.
    pub bytes: u64,
    /// Number of records when the measurement will be complete, if that is known.
    pub total: Option<u64>,
    /// Time since the measurement began.
    pub elapsed: Duration,
}

/// Result of a measurement.
#[derive(Debug)]
pub struct Measurement {
    /// Records within the measured time.
    pub records: u64,
    /// Total size of the records, as in [`Progress::bytes`].
    pub bytes: u64,
    /// Duration of the measurement, without the warm-up.
    pub elapsed: Duration,
    /// Latency of each record or commit in microseconds; empty when records are only read.
    pub latencies: Histogram<u64>,
    /// Resource usage of the watched processes during the measured time.
    pub used: Usage,
    /// Offsets without a record below the log end: deleted or compacted records, transaction
    /// markers, or lost records.
    pub offsets_skipped: u64,
}

fn histogram() -> anyhow::Result<Histogram<u64>> {
    Ok(Histogram::new_with_max(LATENCY_MAX, 3)?)
}

/// Incompressible record values: slices of one random buffer.
struct RandomValues {
    random: Vec<u8>,
    bytes: usize,
}

impl RandomValues {
    fn new(bytes: usize) -> RandomValues {
        let size = (1 << 20) + bytes;
        let mut state = 0x9e37_79b9_7f4a_7c15u64;
        let mut random = Vec::with_capacity(size + 8);
        while random.len() < size {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            random.extend_from_slice(&state.to_le_bytes());
        }
        RandomValues { random, bytes }
    }

    fn of(&self, number: u64) -> &[u8] {
        // Values are consecutive, which suits CPU prefetching. Each pass over the buffer starts at
        // another position.
        let at = (number as usize).wrapping_mul(self.bytes | 1) % (1 << 20);
        &self.random[at..at + self.bytes]
    }
}

/// Reports progress, at most every [`PROGRESS_INTERVAL`].
struct ProgressReporter<F> {
    on_progress: F,
    total: Option<u64>,
    start: Instant,
    last_report: Instant,
}

impl<F: FnMut(Progress)> ProgressReporter<F> {
    fn new(on_progress: F) -> ProgressReporter<F> {
        let start = Instant::now();
        ProgressReporter {
            on_progress,
            total: None,
            start,
            last_report: start,
        }
    }

    fn update(&mut self, records: u64, bytes: u64) {
        let now = Instant::now();
        if now - self.last_report >= PROGRESS_INTERVAL {
            self.last_report = now;
            (self.on_progress)(Progress {
                records,
                bytes,
                total: self.total,
                elapsed: now - self.start,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_the_requested_size_and_differ() {
        for bytes in [0, 1, 100, 3 << 20] {
            let values = RandomValues::new(bytes);
            for number in [0, 1, u64::MAX] {
                assert_eq!(values.of(number).len(), bytes);
            }
        }
        let values = RandomValues::new(100);
        assert_ne!(values.of(0), values.of(1));
    }
}
