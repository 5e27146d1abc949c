//! Deletes old records: by time, by size, or on request (DeleteRecords).
//!
//! The leader decides on the new log start offset and writes it into the log, so that all replicas
//! agree. Every replica then frees the space: see [`super::purge`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_base::planted_bugs::EXPIRE_A_STEP_EARLY;
use drave_metadata::broker::confirmation::Decision;
use drave_metadata::state::image::Image;
use drave_metadata::state::topic_configs::{RetentionStep, TopicSettings};
use drave_raft::Selection;
use drave_storage::Unpoisoned;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{debug, warn};

use super::purge::Purger;
use super::time_checks::TimeChecks;
use crate::replica::Partition;
use crate::replica::retention::SizeCheck;
use crate::requests::Partitions;
use crate::requests::holds::Due;
use crate::requests::irreversible::Trim;
use crate::requests::registry::{Led, TopicHandle};
use crate::state::log::ReadError;

const PURGE: &str = "the purge of deleted records";
const CHECK: &str = "the retention check";
/// Interval between rounds. Each round purges the active partitions up to their log start offset.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// The least interval between the purges that compaction requests.
const PURGE_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Interval, in rounds, at which retention by size checks the partitions that were written to.
const SIZE_CHECK_ROUNDS: u64 = 4;
/// How long a leader waits for a quorum to commit the log start offset.
const TRIM_TIMEOUT: Duration = Duration::from_secs(10);

/// The retention checks that a round runs in addition to purging.
#[derive(Clone, Copy, Debug)]
struct Round {
    by_size: bool,
    by_time: bool,
    /// Whether to check unchanged partitions too.
    is_full: bool,
}

impl Round {
    fn new(number: u64, by_time: bool, is_full: bool) -> Round {
        Round {
            // Only a full round visits idle partitions, so it always checks by size.
            by_size: is_full || number.is_multiple_of(SIZE_CHECK_ROUNDS),
            by_time,
            is_full,
        }
    }
}

/// Checks the replicas on this broker, round by round, until the task is aborted.
pub(crate) async fn run(partitions: Arc<Partitions>) {
    // The running trims, at most one per replica. They are aborted with this task.
    let mut trims = JoinSet::new();
    let mut purger = Purger::default();
    let interval = Duration::from_millis(partitions.config.log_retention_check_interval_ms);
    let mut time_checks = TimeChecks::new(interval, Instant::now());
    let mut swept_at = Instant::now();
    for round in 1..=u64::MAX {
        purge_due_until(&partitions, &mut purger, Instant::now() + ROUND_INTERVAL).await;
        while trims.try_join_next().is_some() {}
        let is_full = swept_at.elapsed() >= partitions.raft.sweep_interval();
        let by_time = time_checks.take(Instant::now(), &partitions.low_disks());
        let round = Round::new(round, by_time, is_full);
        // The configs of an idle partition may have changed, or a reader may have released its log.
        if round.is_full {
            swept_at = Instant::now();
        }
        let mut groups = if round.is_full || round.by_time {
            Selection::All
        } else {
            partitions.raft.active_groups()
        };
        groups.add(partitions.erasure.purges.load().iter().copied());
        let registry = partitions.registry();
        for (topic, replica) in registry.replicas_among(&groups) {
            purge(&partitions, &mut purger, &replica, round.is_full).await;
            match check(&partitions, topic, &replica, round).await {
                Ok(Some(due)) => {
                    let (topic, image) = (Arc::clone(topic), Arc::clone(registry.image()));
                    trims.spawn(trim(Arc::clone(&partitions), (topic, replica), image, due));
                }
                Ok(None) => {}
                Err(error) => {
                    warn!(topic = replica.topic, partition = replica.index, %error, "the retention check failed");
                }
            }
        }
        purger.limit_slack(&partitions);
        purger.request_obsolete(&partitions);
    }
}

/// Between two rounds, purges each replica as soon as more of its log can be purged.
async fn purge_due_until(partitions: &Partitions, purger: &mut Purger, deadline: Instant) {
    while Instant::now() < deadline
        && let Ok(due) = timeout_at(deadline, purger.wait_for_due(partitions)).await
    {
        let registry = partitions.registry();
        for group in due {
            if let Some(replica) = registry.slot_of(group).and_then(|(_, slot)| slot.replica()) {
                purge(partitions, purger, &replica, false).await;
            }
        }
        purger.limit_slack(partitions);
        sleep(PURGE_INTERVAL_MIN).await;
    }
}

async fn purge(
    partitions: &Partitions,
    purger: &mut Purger,
    replica: &Arc<Partition>,
    is_full: bool,
) {
    let purged = purger.purge(partitions, replica, is_full).await;
    partitions
        .raft
        .retries()
        .report(PURGE, Some(replica.group()), &purged);
    if let Err(error) = purged {
        warn!(topic = replica.topic, partition = replica.index, %error, "can't purge deleted records");
    }
}

/// Finds the local records that exceed the topic's limits, if a check is due.
async fn check(
    partitions: &Partitions,
    topic: &TopicHandle,
    replica: &Arc<Partition>,
    round: Round,
) -> Result<Option<Due>, ReadError> {
    let (progress, settings) = (&replica.retention, &topic.settings);
    let (start, end) = (
        replica.view.local_start_offset(),
        replica.view.high_watermark(),
    );
    let (retries, group) = (partitions.raft.retries(), Some(replica.group()));
    if round.by_time || (round.is_full && retries.is_failing(CHECK, group)) {
        // Keep the check pending, in case a trim is in progress.
        progress.is_expiring.store(true, Ordering::Relaxed);
    }
    if progress.trimming.load(Ordering::Relaxed) {
        return Ok(None);
    }
    // Remote records can have later timestamps than local ones, and must expire first.
    let is_local = replica.view.log_start_offset() >= start;
    let by_time = is_local && progress.is_expiring.swap(false, Ordering::Relaxed);
    if start == end || !(round.by_size || by_time) || replica.serving_epoch().is_none() {
        return Ok(None);
    }
    let step = partitions.retention_step(topic, replica);
    let size = (settings.retention_bytes)
        .map(|bytes| SizeCheck {
            high_watermark: end,
            bytes: bytes as u64,
            step_bytes: step.bytes,
        })
        .filter(|size| Some(*size) != *progress.size_checked.lock().unpoisoned());
    let ms = settings.retention_ms.filter(|_| by_time);
    if size.is_none() && ms.is_none() {
        return Ok(None);
    }
    let (checked, now_ms) = (Arc::clone(replica), partitions.now_ms());
    let due = partitions
        .run_blocking(move || find_due(&checked, start, size, ms, step, now_ms))
        .await;
    // A successful check by size does not show that a check by time would succeed.
    if due.is_err() || by_time {
        retries.report(CHECK, group, &due);
    }
    // Discard the result after a concurrent eviction, which makes the search skip retained records.
    let due = due?.filter(|_| replica.view.local_start_offset() == start);
    progress.trimming.store(due.is_some(), Ordering::Relaxed);
    Ok(due)
}

/// Deletes the `due` records that no hold keeps. Runs in a task of its own, since it may wait for
/// coordinators, the controller and a quorum. The topic's settings are from `image`.
async fn trim(partitions: Arc<Partitions>, (topic, replica): Led, image: Arc<Image>, due: Due) {
    replica.group.background_turn().await;
    let is_disk_low = || partitions.disk.is_under_pressure();
    let _expiry = replica
        .backup_pin
        .wait_to_expire(due.end(), is_disk_low)
        .await;
    let decision = partitions.decide_expiry(&topic, &replica, &image, due);
    if let Some(decision) = decision.await {
        commit(&partitions, &replica, decision).await;
    }
    replica.retention.trimming.store(false, Ordering::Relaxed);
}

/// Confirms and commits the new log start offset.
async fn commit(partitions: &Partitions, replica: &Partition, decision: Decision<Trim>) {
    let group = replica.group();
    match partitions.confirm(decision).await {
        Ok(trim) => match replica.delete_before(trim, TRIM_TIMEOUT).await {
            Ok(start) => debug!(%group, start, "deleted old records"),
            Err(error) => debug!(%group, %error, "can't delete old records, retrying"),
        },
        Err(error) => {
            debug!(%group, %error, "the deletion of old records is postponed");
            // Decide again without waiting for the next check by time.
            replica.retention.is_expiring.store(true, Ordering::Relaxed);
        }
    }
}

/// Finds the records from `start` on that exceed `size` or `retention_ms`, if they amount to a
/// `step`. An unreadable first batch does not postpone the step. Blocks.
fn find_due(
    replica: &Partition,
    start: i64,
    size: Option<SizeCheck>,
    retention_ms: Option<i64>,
    step: RetentionStep,
    now_ms: i64,
) -> Result<Option<Due>, ReadError> {
    let (log, progress) = (&replica.log, &replica.retention);
    let mut due = Due::nothing(retention_ms.map(|_| now_ms));
    if let Some(ms) = retention_ms {
        let early_ms = step.ms * i64::from(EXPIRE_A_STEP_EARLY.is_planted());
        let cutoff = now_ms.saturating_sub(ms - early_ms);
        let expired = log.end_of_expired(cutoff)?;
        (progress.is_expiring).fetch_or(!expired.is_complete, Ordering::Relaxed);
        if expired.end > start
            && (expired.end >= replica.view.high_watermark()
                || log
                    .starts_before(cutoff.saturating_sub(step.ms))
                    .unwrap_or(true)
                || log.bytes_from(start)? >= log.bytes_from(expired.end)? + step.bytes)
        {
            due.by_time = expired.end;
        }
    }
    if let Some(size) = size {
        // The first size needs only the index, and can include deleted records.
        let bytes_max = size.bytes + step.bytes;
        if log.bytes_from(start)? > bytes_max
            && log.bytes_after(start).unwrap_or(u64::MAX) > bytes_max
        {
            due.by_size = log.start_of_newest(size.bytes, step.bytes / 8)?;
        }
        if due.by_size <= start {
            *progress.size_checked.lock().unpoisoned() = Some(size);
        }
    }
    Ok((due.end() > start).then_some(due))
}

impl Partitions {
    /// The log start offset that retention with the limits in `settings` would choose, if a step
    /// were due now. `due` has the result for the remote tier. Deletes nothing.
    pub async fn start_after_retention(
        &self,
        (topic, replica): &Led,
        settings: &TopicSettings,
        mut due: Due,
    ) -> Result<i64, ReadError> {
        let (view, step) = (&replica.view, RetentionStep::default());
        let (log_start, start) = (view.log_start_offset(), view.local_start_offset());
        let size = settings.retention_bytes.map(|bytes| SizeCheck {
            high_watermark: view.high_watermark(),
            bytes: bytes as u64,
            step_bytes: step.bytes,
        });
        let ms = (settings.retention_ms).filter(|_| due.end().max(log_start) >= start);
        // Each search by time continues the previous one, for a limited number of bytes. With a
        // later time for each, the searches could follow a busy log forever.
        let (mut searched, now_ms) = (None, self.now_ms());
        loop {
            let checked = Arc::clone(replica);
            let find = move || find_due(&checked, start, size, ms, step, now_ms);
            let local = self.run_blocking(find).await?.unwrap_or(due);
            due.by_time = due.by_time.max(local.by_time);
            due.by_size = due.by_size.max(local.by_size);
            if searched.replace(local.by_time) == Some(local.by_time) || ms.is_none() {
                return Ok(log_start.max(self.end_after_group_holds(topic, replica, due).await));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sweep_of_all_partitions_checks_retention_by_size() {
        let by_size = |is_full| {
            let numbers = (1..=8).filter(|number| Round::new(*number, false, is_full).by_size);
            numbers.collect::<Vec<u64>>()
        };
        assert_eq!(by_size(true), [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(by_size(false), [4, 8]);
    }
}
