//! Limits the disk reads of one response, and predicts the disk reads of the next response.

use std::sync::Arc;

use drave_base::limits::{FETCH_BYTES_MAX, PREFETCHED_BYTES_MAX};
use drave_partition::log::ReadError;
use drave_partition::log::read::{ReadRange, Records};
use drave_partition::prefetch::{Prefetched, is_worthwhile};
use drave_partition::{Partition, Partitions};

/// Number of responses to prefetch. With 2, the disk reads one response while the broker verifies
/// the other.
const RESPONSES_AHEAD: usize = 2;

/// A soft limit on the bytes that one response reads from disk.
pub(crate) struct DiskReads {
    bytes_max: usize,
    used: usize,
    has_large_read: bool,
    /// Whether the consumer's next fetch starts right after the returned records.
    is_sequential: bool,
    /// Whether the request has a single partition.
    is_single: bool,
    /// Whether a partition was skipped because the limit was reached.
    pub(crate) has_skipped: bool,
}

impl DiskReads {
    /// Creates the limit for a Fetch response.
    pub(crate) fn sequential(bytes_max: usize, is_single: bool) -> DiskReads {
        DiskReads {
            bytes_max,
            used: 0,
            has_large_read: false,
            is_sequential: true,
            is_single,
            has_skipped: false,
        }
    }

    /// Unlimited reads for a ShareFetch response, which may use only some of the records.
    pub(crate) fn overlapping() -> DiskReads {
        DiskReads {
            is_sequential: false,
            ..DiskReads::sequential(usize::MAX, false)
        }
    }

    pub(super) fn is_used(&self) -> bool {
        self.used > 0
    }

    /// Whether the limit is reached. A read is never shrunk to fit, because small reads are costly.
    fn is_exhausted(&self) -> bool {
        self.used >= self.bytes_max / 4 * 3
    }

    /// Reads records that are not in memory.
    pub(super) async fn read(
        &mut self,
        partitions: &Arc<Partitions>,
        replica: &Arc<Partition>,
        wanted: ReadRange,
    ) -> Result<Records, ReadError> {
        let is_remainder = wanted.bytes_max == 0 || self.has_large_read && !wanted.is_large();
        if !wanted.at_least_one && (self.is_exhausted() || is_remainder) {
            self.has_skipped |= wanted.bytes_max > 0;
            return Ok(Default::default());
        }
        let bytes_max = wanted.bytes_max.min(self.bytes_max);
        let limited = ReadRange {
            bytes_max,
            ..wanted
        };
        self.has_large_read |= limited.is_large();
        if self.is_single && limited.is_large() && may_prefetch(partitions, self.bytes_max, limited)
        {
            partitions.prefetcher.start_two(replica, limited);
        }
        let prefetched = if self.is_sequential {
            partitions.prefetcher.take(replica, wanted).await
        } else {
            Prefetched::Missing
        };
        let records = match prefetched {
            Prefetched::Records(records) => records,
            Prefetched::TooLarge => Default::default(),
            Prefetched::Missing => self.read_now(partitions, replica, limited).await?,
        };
        if records.bytes == 0 && !wanted.at_least_one {
            // The first batch does not fit. Reads of further partitions would probably be wasted
            // too.
            (self.has_skipped, self.used) = (true, self.bytes_max);
            return Ok(Default::default());
        }
        // A read that returns at least half of `bytes_max` is charged at least `bytes_max`, to
        // match the prediction in `prefetch`.
        self.used += if records.bytes >= bytes_max / 2 {
            records.bytes.max(bytes_max)
        } else {
            records.bytes
        };
        Ok(records)
    }

    async fn read_now(
        &self,
        partitions: &Arc<Partitions>,
        replica: &Arc<Partition>,
        wanted: ReadRange,
    ) -> Result<Records, ReadError> {
        let _permit = partitions.response_budget.take(wanted.bytes_max);
        let (log, is_sequential) = (Arc::clone(&replica.log), self.is_sequential);
        let read = move || {
            if is_sequential {
                log.read_once(wanted)
            } else {
                log.read(wanted)
            }
        };
        partitions.run_blocking(read).await
    }
}

/// Whether to prefetch. A `disk_bytes` above the maximum response size indicates a slow consumer,
/// which would hold the prefetch budget for a long time and gain little. A response that lacks
/// memory could not use the records.
fn may_prefetch(partitions: &Partitions, disk_bytes: usize, range: ReadRange) -> bool {
    disk_bytes <= FETCH_BYTES_MAX
        && range.bytes_max <= PREFETCHED_BYTES_MAX
        && range.bytes_max < partitions.response_budget.response_bytes()
}

/// Prefetches the next responses. Each response contains at most `bytes_max`, of which about
/// `disk_bytes` come from disk. `next` lists the expected reads in order.
pub(super) fn prefetch<'a>(
    partitions: &Partitions,
    disk_bytes: usize,
    bytes_max: usize,
    next: impl Iterator<Item = (&'a Arc<Partition>, ReadRange)>,
) {
    let bytes_max = bytes_max.min(disk_bytes);
    let mut next = next.filter_map(|(replica, mut range)| {
        range.bytes_max = range.bytes_max.min(bytes_max);
        (may_prefetch(partitions, disk_bytes, range) && is_worthwhile(replica, range))
            .then_some((replica, range))
    });
    let mut bytes_left = PREFETCHED_BYTES_MAX;
    for _ in 0..RESPONSES_AHEAD {
        let (mut disk, mut reads) = (DiskReads::sequential(bytes_max, false), Vec::new());
        while !disk.is_exhausted()
            && let Some((replica, range)) = next.next()
            && range.bytes_max <= bytes_left
        {
            reads.push((replica, range));
            disk.used += range.bytes_max;
            bytes_left -= range.bytes_max;
        }
        partitions.prefetcher.start(reads);
    }
}
