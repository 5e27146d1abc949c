//! Postpones compaction that does not fit on the disk.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use super::background;
use super::order::check_space;
use super::progress::Estimate;
use super::round::{Order, Round};
use super::run::Job;
use super::space::on_disk;
use crate::metadata::state::feature_level::PARTIAL_ROUNDS;
use crate::partition::log::ReadError;
use crate::partition::{Partition, Partitions};

/// A log that keeps growing gets another dry run after this time at the earliest …
const ESTIMATE_LIFETIME_MIN: Duration = Duration::from_secs(10);
/// … and after this multiple of the time that the last one took.
const ESTIMATE_LIFETIME_RATIO: u32 = 10;

/// Reports that a round or a copy waits for `needed_bytes` of disk space.
pub(super) fn postpone(partitions: &Partitions, replica: &Partition, needed_bytes: u64) {
    partitions.cleaning.count_postponement();
    if replica.compaction.should_log_postponement(Instant::now()) {
        let (topic, partition) = (&replica.topic, replica.index);
        let free_bytes = partitions.disk.room().free;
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

/// Whether the leader may order a round, as far as its disk is concerned.
pub(super) enum Fit {
    /// The round, or a partial one in its place.
    Fits(Order),
    /// Only a dry run can tell.
    Unknown,
}

/// Checks a round that is due against the leader's disk. Fails with [`ReadError::NoRoom`] if the
/// round has to wait. A dry run takes as much memory as a round, so it needs `may_dry_run`.
pub(super) async fn check_fit(
    partitions: &Partitions,
    replica: &Arc<Partition>,
    order: Order,
    may_dry_run: bool,
) -> Result<Fit, ReadError> {
    let (replica, pace) = (Arc::clone(replica), Arc::clone(&partitions.cleaning));
    let may_be_partial = partitions.image().feature_level >= PARTIAL_ROUNDS;
    let checked = partitions.run_blocking(move || {
        let (prefix, start_offset) = (replica.log.prefix(), replica.view.log_start_offset());
        let round = Round {
            order,
            start_offset,
            producer_offsets: Vec::new(),
        };
        let job = Job {
            log: &replica.log,
            prefix: &prefix,
            round: &round,
            secret: rand::random(),
            pace: &pace,
        };
        let (space, input_bytes) = (pace.space(), job.input_bytes()?);
        if space.can_spare(on_disk(input_bytes)) {
            return Ok(Fit::Fits(order));
        }
        let check = |estimate: &Estimate| {
            let left_bytes = estimate.prefix.retained_bytes(start_offset);
            match check_space(space, input_bytes, left_bytes) {
                Err(error) if may_be_partial && estimate.prefix.end <= order.end => {
                    (job.partial_order(&estimate.prefix)?.map(Fit::Fits)).ok_or(error)
                }
                fit => fit.map(|()| Fit::Fits(order)),
            }
        };
        let began = Instant::now();
        if let Some(known) = replica.compaction.estimate(order.round) {
            let fit = check(&known);
            if known.prefix.end.base_offset == order.end.base_offset
                || (fit.is_err() && began < known.stale_at)
            {
                return fit;
            }
        }
        if !may_dry_run {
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
