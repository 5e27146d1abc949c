//! One pass over the partitions that a Fetch request must read.

use std::sync::Arc;

use drave_partition::Partition;
use drave_partition::fetch_context::FetchContext;
use drave_partition::isolation::Isolation;
use drave_partition::log::read::ReadRange;
use drave_remote::read::Loading;

use super::partition::{Limit, NotServed, PartitionRead, PartitionReader};

#[cfg(test)]
thread_local! {
    /// The number of partitions that this thread has read.
    pub(crate) static PARTITIONS_READ: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// The position of a partition in its [`FetchContext`], and the result of its read.
pub(super) type PartitionResult = (usize, Result<PartitionRead, NotServed>);

#[derive(Default)]
pub(super) struct Pass {
    pub results: Vec<PartitionResult>,
    pub bytes: usize,
    /// Whether a partition has more readable records than this pass has read.
    pub leaves_records: bool,
    /// Whether a partition has an error, a redirect or a diverging log. The broker then responds
    /// without waiting.
    pub urgent: bool,
    /// Whether remote storage failed. The error is delayed, because some clients have no backoff.
    pub has_remote_error: bool,
    /// Whether any read has [`PartitionRead::awaits_lease`].
    pub awaits_lease: bool,
    /// Whether any result is [`NotServed::RequestsLease`].
    pub requests_lease: bool,
    /// The position of the last partition with records.
    pub last: usize,
    /// The position of the first partition whose records did not fit.
    pub left_out: Option<usize>,
    /// Whether a limit of the broker, not of the request, has left out a partition.
    pub is_cut_short: bool,
    pub has_large_disk_read: bool,
}

/// Iterates over `sorted` from the first item whose position is at least `first`, and wraps around.
fn rotated<T>(sorted: &[T], first: usize, place: fn(&T) -> usize) -> impl Iterator<Item = &T> {
    let (before, after) = sorted.split_at(sorted.partition_point(|it| place(it) < first));
    after.iter().chain(before)
}

impl Pass {
    /// Prepares a wait: watches the partitions, and moves the results of the idle ones to `idle`.
    pub(super) fn watch(&mut self, reading: &mut FetchContext, idle: &mut Vec<PartitionResult>) {
        idle.extend(self.results.extract_if(.., |(place, result)| {
            let read = result.as_ref().ok();
            if let Some(read) = read
                && let Some(replica) = &read.from.replica
            {
                reading.watch(*place, replica, read.revision);
            }
            let is_idle = read.is_some_and(|it| it.is_idle(&reading.partition(*place).partition));
            if !is_idle {
                reading.keep_due(*place);
            }
            is_idle
        }));
    }

    /// Predicts the reads of the next fetch, in order, assuming that the consumer continues after
    /// these records. The results must be sorted.
    pub(super) fn next_reads(
        &self,
        reading: &FetchContext,
        bytes_max: usize,
        isolation: Isolation,
    ) -> impl Iterator<Item = (&Arc<Partition>, ReadRange)> {
        rotated(&self.results, reading.first, |it| it.0).filter_map(move |(place, result)| {
            let (read, requested) = (result.as_ref().ok()?, &reading.partition(*place).partition);
            let range = ReadRange {
                offset: read.records.next_offset.unwrap_or(requested.fetch_offset),
                bytes_max: usize::try_from(requested.max_bytes).ok()?.min(bytes_max),
                at_least_one: true,
                isolation,
            };
            // The next batch is probably oversized too, and may exceed the prefetch budget.
            let is_oversized = read.records.bytes > range.bytes_max;
            (!is_oversized).then_some((read.from.replica.as_ref()?, range))
        })
    }
}

/// Reads the partitions at the positions in `due`, which is sorted.
pub(super) async fn read_all(
    reader: PartitionReader<'_>,
    reading: &FetchContext,
    due: &[usize],
    mut limit: Limit<'_>,
) -> (Pass, Loading) {
    #[cfg(test)]
    PARTITIONS_READ.set(PARTITIONS_READ.get() + due.len());
    let registry = reader.partitions.registry();
    let mut pass = Pass::default();
    pass.results.reserve_exact(due.len());
    // Consecutive partitions of a topic share its lookup and authorization.
    let mut previous = None;
    let mut lacks_memory = false;
    for &place in rotated(due, reading.first, |place| *place) {
        let requested = reading.partition(place);
        let topic = match previous {
            Some((name, topic)) if name == &requested.topic => topic,
            _ => reader.topic(&registry, &requested.topic),
        };
        previous = Some((&requested.topic, topic));
        let result = match topic {
            Ok(topic) => (reader.read(&registry, topic, &requested.partition, &mut limit)).await,
            Err(error) => Err(error.into()),
        };
        match &result {
            Ok(read) => {
                let is_behind = read.is_behind(&requested.partition);
                pass.leaves_records |= is_behind;
                if is_behind && read.records.bytes == 0 && !limit.at_least_one {
                    pass.left_out.get_or_insert(place);
                    pass.is_cut_short |= lacks_memory || limit.disk.has_ended();
                }
                pass.urgent |= read.diverging.is_some();
                pass.awaits_lease |= read.awaits_lease;
                if read.records.bytes > 0 {
                    pass.bytes += read.records.bytes;
                    pass.last = place;
                    limit.bytes_max = limit.bytes_max.saturating_sub(read.records.bytes);
                    let allowed = reader.partitions.response_budget.response_bytes();
                    let left = allowed.saturating_sub(pass.bytes);
                    lacks_memory |= left < limit.bytes_max;
                    limit.bytes_max = limit.bytes_max.min(left);
                    limit.at_least_one = false;
                }
            }
            Err(NotServed::RequestsLease) => pass.requests_lease = true,
            Err(_) if std::mem::take(&mut limit.remote.has_failed) => pass.has_remote_error = true,
            Err(_) => pass.urgent = true,
        }
        pass.results.push((place, result));
    }
    pass.has_large_disk_read = limit.disk.has_large_read;
    (pass, limit.remote.loading)
}
