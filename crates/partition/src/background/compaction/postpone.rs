//! Postpones compaction that does not fit on the disk.

use std::sync::Arc;
use std::time::Duration;

use drave_metadata::placement::Disk;
use tokio::time::Instant;
use tracing::warn;

use super::background;
use super::order::check_space;
use super::run::Job;
use super::worker::Worker;
use crate::replica::Partition;
use crate::replica::compaction::progress::Estimate;
use crate::replica::compaction::space::on_disk;
use crate::requests::Partitions;
use crate::state::compaction::round::{Order, Round};
use crate::state::log::ReadError;

/// Minimum time between two dry runs of a log that keeps growing.
const ESTIMATE_LIFETIME_MIN: Duration = Duration::from_secs(10);
/// The time between two dry runs is also at least this multiple of the last dry run's duration.
const ESTIMATE_LIFETIME_RATIO: u32 = 10;
/// A log that does not grow gets another dry run after this time, since its tombstones expire.
const ESTIMATE_AGE_MS_MAX: i64 = 600_000;
/// This fraction of a follower's disk is not counted as free.
const MARGIN_FRACTION: u64 = 50;

/// Reports that a round or a copy waits for `needed_bytes` of disk space.
pub(super) fn postpone(partitions: &Partitions, replica: &Partition, needed_bytes: u64) {
    partitions.cleaning.count_postponement();
    if replica.compaction.should_log_postponement(Instant::now()) {
        let (topic, partition) = (&replica.topic, replica.index);
        let free_bytes = partitions.disk.space().free;
        warn!(
            topic,
            partition,
            needed_bytes,
            free_bytes,
            "compaction is postponed for lack of disk space; delete records or topics, or enlarge \
             the disk"
        );
    }
}

/// Whether the leader may order a round, as far as disk space is concerned.
pub(super) enum Fit {
    /// The round fits on disk, possibly after being reduced to a partial round.
    Fits(Order),
    /// A dry run is needed to decide.
    Unknown,
}

/// Returns the space that a follower can use for a round. Its disk report is up to 1 s old, and
/// includes a part of the reserve that a round may not use.
fn free_space_on(disk: &Disk) -> u64 {
    let free = disk.total.saturating_sub(disk.used);
    free - (free / 2).min(disk.total / MARGIN_FRACTION)
}

/// Returns the largest number of bytes that are free on each of enough live followers to form a
/// majority with the leader.
fn followers_free_space(partitions: &Partitions, replica: &Partition) -> u64 {
    let (voters, disks) = (
        replica.group.voters(),
        partitions.metadata.capacity.disks.load(),
    );
    let followers = voters
        .iter()
        .filter(|voter| voter.broker != partitions.broker());
    let mut free_spaces: Vec<u64> = followers
        .map(|voter| match partitions.count_alive(&[*voter]) {
            0 => 0,
            // A broker may not have sent a disk report yet.
            _ => disks.get(&voter.broker).map_or(u64::MAX, free_space_on),
        })
        .collect();
    free_spaces.sort_unstable();
    let needed = free_spaces.into_iter().rev().take(voters.len() / 2);
    needed.min().unwrap_or(u64::MAX)
}

/// Checks that a due round fits on the disks. Fails with [`ReadError::NoSpace`] if the round has to
/// wait. A dry run takes as much memory as a round, so it runs only if `worker` has a turn.
pub(super) async fn check_fit(
    partitions: &Partitions,
    replica: &Arc<Partition>,
    order: Order,
    worker: &Worker,
) -> Result<Fit, ReadError> {
    let available = followers_free_space(partitions, replica);
    let (replica, worker) = (Arc::clone(replica), worker.clone());
    let checked = partitions.run_blocking(move || {
        let (prefix, start_offset) = (replica.log.prefix(), replica.view.local_start_offset());
        let round = Round::planned(order, start_offset);
        let job = Job::new(&replica.log, &prefix, &round, &worker);
        let (space, input_bytes) = (worker.pace.space(), job.input_bytes()?);
        if space.can_spare(on_disk(input_bytes)) && on_disk(input_bytes) <= available {
            worker.pace.keep_space(input_bytes);
            return Ok(Fit::Fits(order));
        }
        let check = |estimate: &Estimate| {
            let left_bytes = estimate.prefix.retained_bytes(start_offset);
            let fit = match on_disk(left_bytes) {
                bytes if bytes > available => Err(ReadError::NoSpace { bytes }),
                _ => check_space(space, input_bytes, left_bytes),
            };
            match fit {
                Err(error) if estimate.prefix.end <= order.end => (job
                    .partial_order(&estimate.prefix, available)?
                    .map(Fit::Fits))
                .ok_or(error),
                fit => fit.map(|()| {
                    worker.pace.keep_space(left_bytes);
                    Fit::Fits(order)
                }),
            }
        };
        let began = Instant::now();
        if let Some(known) = replica.compaction.estimate(order.round) {
            let fit = check(&known);
            let is_same = known.prefix.end.base_offset == order.end.base_offset;
            let is_recent = order.now_ms - known.prefix.ordered_at < ESTIMATE_AGE_MS_MAX;
            if (is_same && (fit.is_ok() || is_recent)) || (fit.is_err() && began < known.stale_at) {
                return fit;
            }
        }
        if worker.turn.is_none() {
            return Ok(Fit::Unknown);
        }
        let prefix = Arc::new(background::run(|| job.dry_run())?);
        let lifetime = (began.elapsed() * ESTIMATE_LIFETIME_RATIO).max(ESTIMATE_LIFETIME_MIN);
        let estimate = Estimate {
            prefix,
            stale_at: Instant::now() + lifetime,
        };
        replica.compaction.set_estimate(estimate.clone());
        check(&estimate)
    });
    checked.await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_half_full_follower_has_space_for_a_prefix_of_25_percent_of_its_disk() {
        let disk = |used| Disk {
            used,
            total: 1_000,
            load_max: 0.9,
            is_full: false,
        };
        let available = |used| free_space_on(&disk(used));
        assert!(available(500) >= on_disk(250));
        assert_eq!([500, 980, 1_000, 1_001].map(available), [480, 10, 0, 0]);
    }
}
