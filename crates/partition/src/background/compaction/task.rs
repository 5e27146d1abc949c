//! Checks all replicas of this broker, and starts the [leader's steps](super::leader) and the
//! [passes](super::driver) that are due.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_api::partitions::CleaningStatus;
use drave_metadata::state::topic_configs::effective_config;
use drave_raft::Selection;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::driver::drive;
use super::leader::lead;
use super::{backlog, room};
use crate::limits::CLEANERS_MAX;
use crate::replica::Partition;
use crate::requests::Partitions;

/// Replicas are checked at this interval, or at `log.cleaner.backoff.ms` if that is shorter.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MIN: Duration = Duration::from_millis(20);

/// Checks every replica on this broker until the task is aborted.
pub(crate) async fn run(partitions: Arc<Partitions>) {
    // These tasks are aborted with this one.
    let mut tasks = JoinSet::new();
    let mut measuring = JoinSet::new();
    tasks.spawn(follow_limits(Arc::clone(&partitions)));
    let mut checked_at = Instant::now();
    let mut all_at = Instant::now();
    loop {
        let config = effective_config(&partitions.image(), &partitions.config);
        let backoff = Duration::from_millis(config.log_cleaner_backoff_ms);
        sleep(backoff.clamp(INTERVAL_MIN, INTERVAL)).await;
        while tasks.try_join_next().is_some() || measuring.try_join_next().is_some() {}
        // Whether this iteration takes the steps that need a read or a request.
        let is_time = checked_at.elapsed() >= backoff || partitions.cleaning.space().is_low();
        if is_time {
            checked_at = Instant::now();
        }
        // An idle replica of a topic without compaction may have work left from an earlier policy.
        let uncompacted = if Instant::now() >= all_at {
            all_at = Instant::now() + partitions.raft.sweep_interval();
            Selection::All
        } else {
            partitions.raft.active_groups()
        };
        let mut behind = Vec::new();
        for topic in partitions.registry().topics() {
            let is_compacted = topic.settings.compaction.is_some();
            let groups = if is_compacted {
                &Selection::All
            } else {
                &uncompacted
            };
            for replica in topic.replicas_among(groups) {
                room::release_replaced(&partitions, &replica);
                start_leading(&mut tasks, &partitions, &replica, is_compacted, is_time);
                start_driver(&mut tasks, &partitions, &replica, is_compacted, is_time);
                behind.extend(replica.check_backlog().then_some(replica));
            }
        }
        if measuring.is_empty()
            && (!behind.is_empty() || partitions.cleaning.backlog().replicas > 0)
        {
            measuring.spawn(backlog::measure(Arc::clone(&partitions), behind, backoff));
        }
    }
}

/// Starts the leader's steps, if the replica leads and may have one to take.
fn start_leading(
    tasks: &mut JoinSet<()>,
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    is_compacted: bool,
    is_time: bool,
) {
    let leads = replica.serving_epoch().is_some();
    let (permitted_end, has_open_round) = {
        let shared = replica.view.read();
        let has_open_round =
            shared.rounds.unconfirmed().is_some() && shared.permits.last().is_none();
        (shared.compaction_end().base_offset.0, has_open_round)
    };
    let may_permit = leads && is_compacted && permitted_end < replica.view.last_stable_offset();
    replica
        .compaction
        .is_due
        .fetch_and(may_permit, Ordering::Relaxed);
    if is_time
        && (may_permit || leads && (has_open_round || replica.has_unsettled_permit()))
        && let Ok(leading) = Arc::clone(&replica.compaction.leading).try_lock_owned()
    {
        let partitions = Arc::clone(partitions);
        let replica = Arc::clone(replica);
        tasks.spawn(async move {
            lead(&partitions, &replica).await;
            drop(leading);
        });
    }
}

/// Starts the replica's driver, if it may have work.
fn start_driver(
    tasks: &mut JoinSet<()>,
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    is_compacted: bool,
    is_time: bool,
) {
    let has_work = replica.has_pending_compaction()
        || replica.leads_shortened_log()
        || is_time && (is_compacted && replica.is_cut_off() || replica.is_overtrimmed());
    if has_work
        && let Ok(driver) = Arc::clone(&replica.compaction.driver).try_lock_owned()
        && !replica.compaction.is_paused(Instant::now())
    {
        let partitions = Arc::clone(partitions);
        let replica = Arc::clone(replica);
        tasks.spawn(async move {
            drive(&partitions, &replica).await;
            drop(driver);
        });
    }
}

/// Applies each change of the threads and the rate immediately, also to the passes that are waiting.
async fn follow_limits(partitions: Arc<Partitions>) {
    let (mut images, pace) = (partitions.metadata.watch(), &partitions.cleaning);
    loop {
        let config = effective_config(&images.borrow_and_update(), &partitions.config);
        pace.set_bytes_per_second(config.log_cleaner_io_max_bytes_per_second);
        (pace.turns).set_threads((config.log_cleaner_threads as usize).min(CLEANERS_MAX));
        if images.changed().await.is_err() {
            return;
        }
    }
}

impl Partition {
    /// State of the compacted log, if this replica is the leader.
    pub fn cleaning_status(&self) -> Option<CleaningStatus> {
        self.serving_epoch()?;
        let status = self.log.prefix().status;
        let is_clean = status.clean_offset >= self.view.last_stable_offset();
        let cleaned_ms_ago = match status.completed.number {
            0 => -1,
            _ => self
                .clock
                .now_ms()
                .saturating_sub(status.completed.now_ms)
                .max(0),
        };
        Some(CleaningStatus {
            compacted_offset: status.clean_offset,
            dirty_millionths: if is_clean {
                0
            } else {
                self.compaction.dirty_stats().total_millionths()
            },
            cleaned_ms_ago,
        })
    }
}
