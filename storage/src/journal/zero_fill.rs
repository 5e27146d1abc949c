//! [`ZeroFill`]: decides when zeros are written ahead of the journal's records. The code is pure.
//!
//! The first write to an allocated block changes the file system's metadata. On ext4 and XFS, its
//! sync therefore flushes the disk twice. Zeros make one sync pay that price for many small records.
//! They double the bytes written, so a journal with large records or a high rate gets none.

use std::time::Instant;

use crate::limits::{ZERO_FILL_BYTES, ZERO_FILLED_RECORD_BYTES_MAX};

/// A journal that grows faster is busy.
const BYTES_PER_SECOND_MAX: f64 = 50e6;

/// The load since the current step began decides about the next step.
#[derive(Default)]
pub(super) struct ZeroFill {
    /// The end of the current step in the current segment.
    step_end: u64,
    /// When the current step began, if its rate is measured.
    began: Option<Instant>,
    records: u64,
    bytes: u64,
}

impl ZeroFill {
    /// Notes that the following records are in a new segment.
    pub(super) fn begin_segment(&mut self) {
        self.step_end = 0;
    }

    /// Counts a record of `bytes` that ends at `end`, in a file of `length`. Returns the end of the
    /// zeros that follow it. Without a clock, the rate is ignored.
    pub(super) fn after_record(
        &mut self,
        bytes: u64,
        end: u64,
        length: u64,
        now: Option<Instant>,
    ) -> u64 {
        self.records += 1;
        self.bytes += bytes;
        if end <= self.step_end {
            return end;
        }
        let elapsed = now.zip(self.began).map(|(now, began)| now - began);
        let is_busy =
            elapsed.is_some_and(|it| self.bytes as f64 > BYTES_PER_SECOND_MAX * it.as_secs_f64());
        let has_small_records = self.bytes <= self.records * ZERO_FILLED_RECORD_BYTES_MAX;
        *self = ZeroFill {
            step_end: (end + ZERO_FILL_BYTES).min(length),
            began: now,
            ..ZeroFill::default()
        };
        if has_small_records && !is_busy {
            self.step_end
        } else {
            end
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Writes 1,000 records. Returns the zeros per byte, and how many records end in new blocks.
    fn write(bytes: u64, interval: Duration) -> (f64, u64) {
        let mut fill = ZeroFill::default();
        let mut now = Instant::now();
        let (mut zeros, mut written_end, mut in_new_blocks) = (0, 0, 0);
        for end in (1..=1_000).map(|count| count * bytes) {
            let filled_end = fill.after_record(bytes, end, u64::MAX, Some(now));
            zeros += filled_end - end;
            in_new_blocks += u64::from(filled_end > written_end);
            written_end = written_end.max(filled_end);
            now += interval;
        }
        (zeros as f64 / (1_000 * bytes) as f64, in_new_blocks)
    }

    #[test]
    fn few_small_records_of_a_quiet_journal_reach_new_blocks() {
        let (zeros, in_new_blocks) = write(8_000, Duration::from_millis(1));
        assert!(zeros < 1.05, "{zeros}");
        assert!(in_new_blocks <= 1_000 / 32, "{in_new_blocks}");
    }

    #[test]
    fn a_busy_journal_and_large_records_get_hardly_any_zeros() {
        for (bytes, interval_us) in [(8_000, 100), (ZERO_FILLED_RECORD_BYTES_MAX + 1, 1_000_000)] {
            let (zeros, _) = write(bytes, Duration::from_micros(interval_us));
            assert!(zeros < 0.05, "{bytes}: {zeros}");
        }
    }

    #[test]
    fn zeros_end_with_the_file_and_continue_when_it_has_grown() {
        let mut fill = ZeroFill::default();
        assert_eq!(fill.after_record(100, 4_096, 8_192, None), 8_192);
        assert_eq!(fill.after_record(100, 8_192, 8_192, None), 8_192);
        assert_eq!(fill.after_record(100, 12_288, 20_480, None), 20_480);
        fill.begin_segment();
        assert_eq!(fill.after_record(100, 8_192, 16_384, None), 16_384);
    }
}
