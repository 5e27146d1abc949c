//! Reads the records of one response from disk, or takes them from the prefetcher.

use std::sync::Arc;
use std::time::Duration;

use drave_partition::log::ReadError;
use drave_partition::log::read::{ReadRange, Records};
use drave_partition::prefetch::Prefetched;
use drave_partition::{Partition, Partitions};
use tokio::time::Instant;

/// A response with records stops reading from disk after this time, or after the request's
/// `max_wait_ms` if that is longer. A slow disk thus shrinks responses before clients time out.
const READ_TIME: Duration = Duration::from_millis(500);

/// The disk reads of one response.
pub(crate) struct DiskReads {
    pub(super) deadline: Instant,
    /// Whether the consumer's next fetch starts right after the returned records.
    is_sequential: bool,
    pub(super) has_large_read: bool,
}

impl DiskReads {
    /// The reads for a Fetch response, which begin at `now`. The request has a `max_wait`.
    pub(crate) fn sequential(now: Instant, max_wait: Duration) -> DiskReads {
        DiskReads {
            deadline: now + max_wait.max(READ_TIME),
            is_sequential: true,
            has_large_read: false,
        }
    }

    /// A read for a ShareFetch response, which may use only some of the records.
    pub(crate) fn overlapping() -> DiskReads {
        DiskReads {
            is_sequential: false,
            ..DiskReads::sequential(Instant::now(), READ_TIME)
        }
    }

    /// Whether a response that has records starts no further read.
    pub(super) fn has_ended(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Reads records that are not in memory.
    pub(super) async fn read(
        &mut self,
        partitions: &Arc<Partitions>,
        replica: &Arc<Partition>,
        wanted: ReadRange,
    ) -> Result<Records, ReadError> {
        // The rest of a large response is not filled, because small reads are costly.
        let is_remainder = wanted.bytes_max == 0 || self.has_large_read && !wanted.is_large();
        if !wanted.at_least_one && (is_remainder || self.has_ended()) {
            return Ok(Records::default());
        }
        self.has_large_read |= wanted.is_large();
        let prefetched = if self.is_sequential {
            partitions.prefetcher.take(replica, wanted).await
        } else {
            Prefetched::Missing
        };
        let records = match prefetched {
            Prefetched::Records(records) => records,
            Prefetched::TooLarge => Records::default(),
            Prefetched::Missing => self.read_now(partitions, replica, wanted).await?,
        };
        if records.bytes == 0 && !wanted.at_least_one {
            // The first batch does not fit. Reads of further partitions would probably be wasted
            // too.
            self.deadline = Instant::now();
        }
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
        let deadline = self.deadline;
        let read = move || {
            if is_sequential {
                log.read_once(wanted, || Instant::now() >= deadline)
            } else {
                log.read(wanted)
            }
        };
        partitions.run_blocking(read).await
    }
}
