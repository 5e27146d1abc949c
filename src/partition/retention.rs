//! Deletes old records: by time, by size, or on request (DeleteRecords).
//!
//! The leader decides on the new log start offset and writes it into the log, so that all replicas
//! agree. Every replica then purges its own log up to the newest checkpoint before that offset,
//! which frees the space. There is a checkpoint every 16 MiB of the newest 256 MiB, and every 128
//! MiB before that: up to that much more than can be read stays on disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use drave_raft::{ProposeError, Selection};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::command::Command;
use super::log::{PartitionLog, ReadError};
use super::machine::Reply;
use super::{Partition, Partitions};
use crate::metadata::state::topic_configs::TopicSettings;

/// Interval of the rounds. Each purges what is before the log start offset, in the partitions that are active.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// Every so many rounds, retention by size checks the partitions that were written to.
const SIZE_CHECK_ROUNDS: u64 = 4;
/// Every so many rounds, all partitions are checked: their configs may have changed, or readers have let go of their logs.
const FULL_CHECK_ROUNDS: u64 = 40;
/// Retention by time begins at most this long after the start, however long its interval is; as in Kafka.
const TIME_CHECK_DELAY_MAX: Duration = Duration::from_secs(30);
/// How long a leader waits for a quorum to commit the log start offset.
const TRIM_TIMEOUT: Duration = Duration::from_secs(10);
/// Retention by size tolerates an excess of this fraction of `retention.bytes` …
const EXCESS_FRACTION: u64 = 32;
/// … and at most this much.
const EXCESS_MAX: u64 = 16 << 20;

/// Progress of retention on a replica.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// A deletion is waiting for a quorum; there is one at a time.
    trimming: AtomicBool,
    /// High watermark at the last check by size.
    size_checked_at: AtomicI64,
    /// Offset up to which the Raft log was not needed at the last purge.
    purged_for: AtomicI64,
}

/// Checks of a round, besides purging.
#[derive(Clone, Copy, Debug)]
struct Round {
    by_size: bool,
    by_time: bool,
    /// Also partitions in which nothing has changed.
    is_full: bool,
}

/// When retention by time is due.
struct TimeChecks {
    interval: Duration,
    last: Instant,
    pause: Duration,
}

impl TimeChecks {
    fn new(interval: Duration, now: Instant) -> TimeChecks {
        TimeChecks {
            interval,
            last: now,
            pause: interval.min(TIME_CHECK_DELAY_MAX),
        }
    }

    /// Returns whether a check is due, which then counts as done.
    fn take(&mut self, now: Instant) -> bool {
        let is_due = now.duration_since(self.last) >= self.pause;
        if is_due {
            (self.last, self.pause) = (now, self.interval);
        }
        is_due
    }
}

/// Checks the replicas on this broker, round by round, until the task is aborted.
pub(super) async fn run(partitions: Arc<Partitions>) {
    // At most one per replica. Aborted with this task.
    let mut trims = JoinSet::new();
    let interval = Duration::from_millis(partitions.config.log_retention_check_interval_ms);
    let mut time_checks = TimeChecks::new(interval, Instant::now());
    for round in 1u64.. {
        sleep(ROUND_INTERVAL).await;
        while trims.try_join_next().is_some() {}
        let may_delete = partitions.registry().has_caught_up();
        let round = Round {
            by_size: may_delete && round.is_multiple_of(SIZE_CHECK_ROUNDS),
            by_time: may_delete && time_checks.take(Instant::now()),
            is_full: round.is_multiple_of(FULL_CHECK_ROUNDS),
        };
        let groups = if round.is_full || round.by_time {
            Selection::All
        } else {
            partitions.raft.active_groups()
        };
        for topic in partitions.registry().topics() {
            for replica in topic.replicas_among(&groups) {
                match check(&partitions, &replica, &topic.settings, round).await {
                    Ok(Some(offset)) => {
                        trims.spawn(trim(replica, offset));
                    }
                    Ok(None) => {}
                    Err(error) => {
                        let (topic, partition) = (&replica.topic, replica.index);
                        warn!(topic, partition, %error, "old records can't be deleted now");
                    }
                }
            }
        }
    }
}

/// Purges what is before the log start offset. Returns the offset to [`trim`] to, if retention is due.
async fn check(
    partitions: &Partitions,
    replica: &Arc<Partition>,
    settings: &TopicSettings,
    round: Round,
) -> Result<Option<i64>, ReadError> {
    let progress = &replica.retention;
    let (start, end) = (
        replica.view.log_start_offset(),
        replica.view.high_watermark(),
    );
    if !replica.needs_log_before_prefix() {
        // A compacted prefix replaces the entries that it was made from.
        let kept_from = start.max(replica.log.prefix().end.base_offset.0);
        let moved = progress.purged_for.swap(kept_from, Ordering::Relaxed) != kept_from;
        if kept_from > 0 && (moved || round.is_full) {
            purge(partitions, replica, start).await?;
        }
    }
    let trimming = progress.trimming.load(Ordering::Relaxed);
    let is_due = round.by_size || round.by_time;
    if start == end || trimming || !is_due || replica.serving_epoch().is_none() {
        return Ok(None);
    }
    let grown = progress.size_checked_at.swap(end, Ordering::Relaxed) != end;
    let bytes = settings.retention_bytes.filter(|_| grown || round.is_full);
    let ms = settings.retention_ms.filter(|_| round.by_time);
    if bytes.is_none() && ms.is_none() {
        return Ok(None);
    }
    let log = Arc::clone(&replica.log);
    let cutoff = ms.map(|ms| replica.clock.now_ms().saturating_sub(ms));
    let offset = partitions
        .run_blocking(move || new_start_offset(&log, start, bytes, cutoff))
        .await?;
    progress.trimming.store(offset.is_some(), Ordering::Relaxed);
    Ok(offset)
}

/// Commits the new log start offset. Runs in a task of its own, since it may wait for a quorum.
async fn trim(replica: Arc<Partition>, offset: i64) {
    match replica.delete_before(offset, TRIM_TIMEOUT).await {
        Ok(start) => debug!(group = %replica.group(), start, "deleted old records"),
        Err(error) => {
            debug!(group = %replica.group(), %error, "old records are not deleted, trying again later")
        }
    }
    replica.retention.trimming.store(false, Ordering::Relaxed);
}

/// Returns the new log start offset, if records from `start` on exceed `bytes` or are older than
/// `cutoff`. Blocks.
fn new_start_offset(
    log: &PartitionLog,
    start: i64,
    bytes: Option<i64>,
    cutoff: Option<i64>,
) -> Result<Option<i64>, ReadError> {
    let mut offset = start;
    if let Some(cutoff) = cutoff {
        offset = offset.max(log.end_of_expired(cutoff)?);
    }
    if let Some(bytes) = bytes {
        let bytes = bytes as u64;
        let excess_max = (bytes / EXCESS_FRACTION).min(EXCESS_MAX);
        if log.bytes_from(start)? > bytes + excess_max {
            offset = offset.max(log.start_of_newest(bytes)?);
        }
    }
    Ok(Some(offset).filter(|offset| *offset > start))
}

/// Purges this replica's log and index up to the log start offset.
async fn purge(partitions: &Partitions, replica: &Partition, start: i64) -> Result<(), ReadError> {
    let log = Arc::clone(&replica.log);
    let first = partitions.run_blocking(move || {
        log.trim_prefix(start)?;
        log.first_entry(start)
    });
    let Some(first) = first.await? else {
        return Ok(());
    };
    if replica.log.purge_before(first).await {
        let log = Arc::clone(&replica.log);
        let deletion = partitions.run_blocking(move || log.delete_index_before(first));
        deletion.await?;
    }
    Ok(())
}

impl Partition {
    /// Moves the log start offset up to `offset` on all replicas; records before it can no longer
    /// be read. Returns the log start offset.
    pub(crate) async fn delete_before(
        &self,
        offset: i64,
        timeout: Duration,
    ) -> Result<i64, ProposeError> {
        let trim = Command::TrimPrefix { offset };
        match self.group.propose(trim, timeout).await?.reply {
            Reply::LogStart(start) => Ok(start),
            _ => unreachable!("the reply to a trim is the log start offset"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_checked_soon_after_the_start_and_then_at_the_interval() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut checks = TimeChecks::new(Duration::from_secs(300), start);
        let due = (1..=700).filter(|second| checks.take(after(*second)));
        assert_eq!(due.collect::<Vec<_>>(), [30, 330, 630]);
        let mut checks = TimeChecks::new(Duration::from_secs(2), start);
        let due = (1..=5).filter(|second| checks.take(after(*second)));
        assert_eq!(due.collect::<Vec<_>>(), [2, 4]);
        assert!(!TimeChecks::new(Duration::MAX, start).take(after(29)));
    }
}
