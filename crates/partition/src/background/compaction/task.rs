//! Checks all replicas of this broker, and starts a [driver](super::driver) for each that has a
//! compaction step to take.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_api::partitions::CleaningStatus;
use drave_metadata::state::topic_configs::effective_config;
use drave_raft::Selection;
use drave_storage::Unpoisoned;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::backlog;
use super::copies::delete_former;
use super::driver::drive;
use super::peers::expire_loans;
use super::step::Step;
use crate::limits::CLEANERS_MAX;
use crate::replica::Partition;
use crate::requests::Partitions;

/// Replicas are checked at this interval, or at `log.cleaner.backoff.ms` if that is shorter.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MIN: Duration = Duration::from_millis(20);

/// Checks every replica on this broker until the task is aborted.
pub(crate) async fn run(partitions: Arc<Partitions>) {
    // These tasks are aborted with this one.
    let (mut tasks, mut measuring) = (JoinSet::new(), JoinSet::new());
    tasks.spawn(follow_limits(Arc::clone(&partitions)));
    let mut checked_at = Instant::now();
    let mut all_at = Instant::now();
    let space_users = Arc::new(());
    loop {
        let config = effective_config(&partitions.image(), &partitions.config);
        let backoff = Duration::from_millis(config.log_cleaner_backoff_ms);
        sleep(backoff.clamp(INTERVAL_MIN, INTERVAL)).await;
        while tasks.try_join_next().is_some() || measuring.try_join_next().is_some() {}
        let (is_low, now) = (partitions.cleaning.space().is_low(), Instant::now());
        let spare_bytes = (partitions.disk.space().free).saturating_sub(partitions.disk.reserve());
        // Whether leaders check for due rounds in this iteration.
        let is_time = checked_at.elapsed() >= backoff || is_low;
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
        let mut is_space_used = Arc::strong_count(&space_users) > 1;
        let (mut due, mut behind) = (Vec::new(), Vec::new());
        for topic in partitions.registry().topics() {
            let groups = match topic.settings.compaction {
                Some(_) => &Selection::All,
                None => &uncompacted,
            };
            for replica in topic.replicas_among(groups) {
                let progress = &replica.compaction;
                expire_loans(&replica, spare_bytes, is_low);
                delete_former(&replica);
                let confirmed = replica.view.read().rounds.last_confirmed();
                let prefix = replica.log.prefix().round;
                (progress.lag.lock().unpoisoned()).observe(prefix, confirmed, now);
                let may_order = topic.settings.compaction.is_some()
                    && replica.serving_epoch().is_some()
                    && replica.log.prefix().end.base_offset.0 < replica.view.last_stable_offset();
                (progress.wants_check).fetch_or(may_order && is_time, Ordering::Relaxed);
                progress.is_due.fetch_and(may_order, Ordering::Relaxed);
                behind.extend(replica.check_backlog().then(|| Arc::clone(&replica)));
                if let Some(step) = replica.next_cleaning_step(0)
                    && let Ok(driver) = Arc::clone(&progress.driver).try_lock_owned()
                    && !progress.is_paused(now)
                {
                    is_space_used |= matches!(step, Step::Run(_));
                    due.push((replica, driver));
                }
            }
        }
        // Release the reserved space if no round uses it, as after a failed order.
        if !is_space_used {
            drop(partitions.cleaning.pending_reservation.take());
        }
        for (replica, driver) in due {
            let (partitions, space_users) = (Arc::clone(&partitions), Arc::downgrade(&space_users));
            tasks.spawn(async move {
                drive(&partitions, &replica, space_users).await;
                drop(driver);
            });
        }
        if measuring.is_empty()
            && (!behind.is_empty() || partitions.cleaning.backlog().replicas > 0)
        {
            measuring.spawn(backlog::measure(Arc::clone(&partitions), behind, backoff));
        }
    }
}

/// Applies each change of the threads and the rate immediately, also to the rounds that are waiting.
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
        let prefix = self.log.prefix();
        let is_clean = prefix.end.base_offset.0 >= self.view.last_stable_offset();
        let cleaned_ms_ago = match prefix.round {
            0 => -1,
            _ => self.clock.now_ms().saturating_sub(prefix.ordered_at).max(0),
        };
        Some(CleaningStatus {
            compacted_offset: prefix.end.base_offset.0,
            dirty_millionths: if is_clean {
                0
            } else {
                self.compaction.dirty_stats().millionths()
            },
            cleaned_ms_ago,
        })
    }
}
