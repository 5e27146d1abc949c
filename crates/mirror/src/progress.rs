//! The progress of a mirror, as observed by one broker's tasks. Not persisted.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use drave_api::mirror::{Finding, Problem};
use drave_metadata::state::mirrors::Stop;
use drave_partition::Partition;
use drave_raft::GroupId;
use drave_storage::Unpoisoned;
use tokio::sync::RwLockReadGuard;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{debug, warn};

/// A task that returns the offset of a record whose key the source has deleted.
pub(crate) type KeyComparison = JoinSet<Result<Option<i64>, Problem>>;

/// The controller's latest pass.
pub(crate) struct SyncReport {
    pub started: Instant,
    pub finished: Instant,
    pub problems: Vec<Problem>,
    pub findings: Vec<Finding>,
}

#[derive(Default)]
pub(crate) struct Progress {
    pub fetched_bytes: AtomicU64,
    /// The number of rounds of group offset copying that this broker has started.
    pub offset_copies: AtomicU64,
    /// The controller term and sequence number of the newest offsets. Read-locked during a store.
    newest_copy: tokio::sync::RwLock<(u64, u64)>,
    /// Notified when a partition stops, or catches up for the first time.
    pub has_events: tokio::sync::Notify,
    pub schemas: SchemaProgress,
    /// The comparisons of keys that `verify` has started, and whose results it has not collected.
    pub verified_keys: Mutex<BTreeMap<GroupId, KeyComparison>>,
    partitions: Mutex<BTreeMap<GroupId, Observed>>,
    sync: Mutex<Option<Arc<SyncReport>>>,
}

/// The controller's copying of the source's schema registry.
#[derive(Default)]
pub(crate) struct SchemaProgress {
    /// Held during a copy, so that an older state of the source never overwrites a newer state.
    pub copying: tokio::sync::Mutex<()>,
    latest: Mutex<SchemaCopies>,
}

#[derive(Clone, Default)]
pub(crate) struct SchemaCopies {
    /// When the last successful copy began.
    pub synced_at: Option<Instant>,
    /// Why the last copy has failed.
    pub problem: Option<Problem>,
    /// The differences that remain after the last successful copy.
    pub warnings: Vec<String>,
    /// After the copying has ended, the versions that only the source has, or why they are unknown.
    pub missing: Option<Result<Vec<String>, Problem>>,
}

impl SchemaProgress {
    pub(crate) fn latest(&self) -> SchemaCopies {
        self.latest.lock().unpoisoned().clone()
    }

    pub(crate) fn record(&self, started: Instant, outcome: Result<Vec<String>, Problem>) {
        let mut latest = self.latest.lock().unpoisoned();
        match outcome {
            Ok(warnings) => {
                *latest = SchemaCopies {
                    synced_at: Some(started),
                    problem: None,
                    warnings,
                    missing: None,
                }
            }
            Err(problem) => latest.problem = Some(problem),
        }
    }

    pub(crate) fn record_missing(&self, missing: Result<Vec<String>, Problem>) {
        *self.latest.lock().unpoisoned() = SchemaCopies {
            missing: Some(missing),
            ..SchemaCopies::default()
        };
    }

    pub(crate) fn reset(&self) {
        *self.latest.lock().unpoisoned() = SchemaCopies::default();
    }
}

/// The observed state of a source partition.
#[derive(Clone, Default)]
pub(crate) struct Observed {
    /// The high watermark, and when it was received.
    pub end: Option<(i64, Instant)>,
    pub caught_up_at: Option<Instant>,
    pub problem: Option<Problem>,
    /// The reason why mirroring stopped, which may not be persisted yet. Includes the local log end
    /// offset if the reason depends on that offset.
    pub held: Option<(Stop, Option<i64>)>,
}

impl Progress {
    /// Records a round of offset copying, and returns the newest round. No newer round is admitted
    /// until the guard is dropped.
    pub(crate) async fn admit(&self, copy: (u64, u64)) -> RwLockReadGuard<'_, (u64, u64)> {
        if *self.newest_copy.read().await < copy {
            let mut newest = self.newest_copy.write().await;
            *newest = copy.max(*newest);
        }
        self.newest_copy.read().await
    }

    pub(crate) fn of(&self, replica: &Partition) -> Observed {
        let partitions = self.partitions.lock().unpoisoned();
        partitions
            .get(&replica.group())
            .cloned()
            .unwrap_or_default()
    }

    /// Records the source's high watermark. The records before `fetched_end` have been fetched.
    pub(crate) fn observe(&self, replica: &Partition, source_end: i64, fetched_end: i64) {
        let (mut partitions, now) = (self.partitions.lock().unpoisoned(), Instant::now());
        let observed = partitions.entry(replica.group()).or_default();
        observed.end = Some((source_end, now));
        if fetched_end >= source_end && observed.caught_up_at.replace(now).is_none() {
            self.has_events.notify_one();
        }
    }

    pub(crate) fn hold(&self, replica: &Partition, stop: Stop, end: Option<i64>) {
        let mut partitions = self.partitions.lock().unpoisoned();
        partitions
            .entry(replica.group())
            .or_default()
            .held
            .get_or_insert((stop, end));
        self.has_events.notify_one();
    }

    pub(crate) fn is_held(&self, replica: &Partition) -> bool {
        let partitions = self.partitions.lock().unpoisoned();
        partitions
            .get(&replica.group())
            .is_some_and(|it| it.held.is_some())
    }

    /// Clears a stop event that was derived from an outdated log.
    pub(crate) fn release(&self, replica: &Partition) {
        if let Some(it) = self
            .partitions
            .lock()
            .unpoisoned()
            .get_mut(&replica.group())
        {
            (it.held, it.problem) = (None, None);
        }
    }

    pub(crate) fn set_problem(&self, replica: &Partition, problem: Option<Problem>) {
        let mut partitions = self.partitions.lock().unpoisoned();
        let known = &mut partitions.entry(replica.group()).or_default().problem;
        let (topic, partition) = (&replica.topic, replica.index);
        match &problem {
            // Only a success proves that a stopped partition can continue.
            Some(new) if !new.kind.stops() && known.as_ref().is_some_and(|it| it.kind.stops()) => {
                return;
            }
            Some(new) if known.as_ref().is_some_and(|it| it.kind == new.kind) => {}
            Some(error) if error.kind.stops() => {
                warn!(topic, partition, %error, "a mirrored partition has stopped")
            }
            Some(error) => debug!(topic, partition, %error, "cannot mirror a partition, retrying"),
            None => {}
        }
        *known = problem;
    }

    pub(crate) fn retain(&self, is_led: impl Fn(&GroupId) -> bool) {
        self.partitions
            .lock()
            .unpoisoned()
            .retain(|group, _| is_led(group));
    }

    pub(crate) fn sync(&self) -> Option<Arc<SyncReport>> {
        self.sync.lock().unpoisoned().clone()
    }

    pub(crate) fn set_sync(&self, report: Option<Arc<SyncReport>>) {
        *self.sync.lock().unpoisoned() = report;
    }
}
