//! Computes the lag at a given offset of a partition: the number of unread records, and the age of
//! the oldest one.

use std::collections::VecDeque;
use std::sync::Mutex;

use drave_storage::Unpoisoned;
use serde::{Deserialize, Serialize};

use super::Partition;
use crate::state::log::ReadError;

/// Maximum number of cached timestamps per partition.
const TIMES_MAX: usize = 16;

/// The lag at an offset. Sent between brokers: never reorder the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Unread {
    /// Number of unread records.
    pub records: i64,
    /// Age of the oldest unread record by its timestamp; 0 without lag, `None` if unknown.
    pub seconds: Option<f64>,
}

impl Unread {
    /// Combines the lag of two partitions.
    pub fn and(self, other: Unread) -> Unread {
        let known = self.seconds.into_iter().chain(other.seconds);
        Unread {
            records: self.records.saturating_add(other.records),
            seconds: known.reduce(f64::max),
        }
    }
}

/// The timestamps last read from disk, by offset. A stalled group's offset is queried repeatedly.
#[derive(Default)]
pub(crate) struct Times(Mutex<VecDeque<(i64, Option<i64>)>>);

impl Times {
    fn of(&self, offset: i64) -> Option<Option<i64>> {
        let mut times = self.0.lock().unpoisoned();
        let at = times.iter().position(|(known, _)| *known == offset)?;
        let found = times.remove(at)?;
        times.push_front(found);
        Some(found.1)
    }

    fn keep(&self, offset: i64, time_ms: Option<i64>) {
        let mut times = self.0.lock().unpoisoned();
        times.truncate(TIMES_MAX - 1);
        times.push_front((offset, time_ms));
    }
}

impl Partition {
    /// Returns the lag at `committed`. `disk_reads` is the remaining budget of disk reads, and is
    /// decremented for each read. Blocks.
    pub fn unread(&self, committed: i64, disk_reads: &mut usize) -> Unread {
        let next = committed.max(self.view.log_start_offset());
        let records = (self.view.high_watermark() - next).max(0);
        let age = |time_ms| self.clock.now_ms().saturating_sub(time_ms).max(0) as f64 / 1_000.0;
        let seconds = match records {
            0 => Some(0.0),
            // Records need not have a timestamp.
            _ => (self.time_at(next, disk_reads).filter(|ms| *ms >= 0)).map(age),
        };
        Unread { records, seconds }
    }

    /// The first unread offset, if it is remote and its timestamp has not been read.
    pub fn remote_offset_without_time(&self, committed: i64) -> Option<i64> {
        let remote = self.view.remote_offsets();
        Some(committed.max(remote.start))
            .filter(|it| *it < remote.end && self.unread_times.of(*it).is_none())
    }

    /// Remembers the timestamp of a remote record.
    pub fn keep_time(&self, offset: i64, time_ms: Option<i64>) {
        self.unread_times.keep(offset, time_ms);
    }

    /// Returns a remote record's cached timestamp, or else an upper bound from the manifest.
    fn remote_time_at(&self, offset: i64) -> Option<i64> {
        self.unread_times.of(offset).flatten().or_else(|| {
            let manifest = self.view.read().current_manifest();
            let mut roots = manifest.stable.nodes.iter();
            Some(roots.find(|it| offset < it.offsets.end)?.timestamp_max)
        })
    }

    fn time_at(&self, offset: i64, disk_reads: &mut usize) -> Option<i64> {
        if offset < self.view.local_start_offset() {
            return self.remote_time_at(offset);
        }
        if let Some(known) = self.unread_times.of(offset) {
            return known;
        }
        match self.log.timestamp_at(offset, false) {
            Err(ReadError::NotInMemory) => {
                *disk_reads = disk_reads.checked_sub(1)?;
                let time_ms = self.log.timestamp_at(offset, true).ok()?;
                self.unread_times.keep(offset, time_ms);
                time_ms
            }
            time_ms => time_ms.ok()?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timestamp_of_a_stalled_consumer_stays_cached_while_another_advances() {
        let times = Times::default();
        times.keep(7, Some(70));
        for offset in 100..200 {
            times.keep(offset, Some(offset));
            assert_eq!(times.of(7), Some(Some(70)));
        }
        assert_eq!((times.of(100), times.of(199)), (None, Some(Some(199))));
    }
}
