//! What one broker's tasks have observed about a mirror. Not persisted.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

use drave_metadata::mirror_api::Problem;
use drave_partition::Partition;
use drave_raft::GroupId;
use drave_storage::Unpoisoned;
use tokio::time::Instant;
use tracing::{debug, warn};

/// The time and the problems of the controller's latest pass.
pub(crate) type SyncReport = (Instant, Vec<Problem>);

#[derive(Default)]
pub(crate) struct Progress {
    pub fetched_bytes: AtomicU64,
    /// How often this broker has begun to copy the group offsets.
    pub offset_copies: AtomicU64,
    /// The controller term and number of the newest copy received. Read-locked while one is stored.
    pub newest_copy: tokio::sync::RwLock<(u64, u64)>,
    partitions: Mutex<BTreeMap<GroupId, Observed>>,
    sync: Mutex<Option<SyncReport>>,
}

/// A source partition.
#[derive(Clone, Default)]
pub(crate) struct Observed {
    /// The high watermark, and when it was received.
    pub end: Option<(i64, Instant)>,
    pub caught_up_at: Option<Instant>,
    pub problem: Option<Problem>,
}

impl Progress {
    pub(crate) fn of(&self, replica: &Partition) -> Observed {
        let partitions = self.partitions.lock().unpoisoned();
        partitions
            .get(&replica.group())
            .cloned()
            .unwrap_or_default()
    }

    /// Records the source's high watermark, of which the records before `fetched_end` are here.
    pub(crate) fn observe(&self, replica: &Partition, source_end: i64, fetched_end: i64) {
        let (mut partitions, now) = (self.partitions.lock().unpoisoned(), Instant::now());
        let observed = partitions.entry(replica.group()).or_default();
        observed.end = Some((source_end, now));
        if fetched_end >= source_end {
            observed.caught_up_at = Some(now);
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

    pub(crate) fn sync(&self) -> Option<SyncReport> {
        self.sync.lock().unpoisoned().clone()
    }

    pub(crate) fn set_sync(&self, report: Option<SyncReport>) {
        *self.sync.lock().unpoisoned() = report;
    }
}
