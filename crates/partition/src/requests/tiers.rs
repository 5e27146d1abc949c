//! Proposes changes to the manifest, and applies a topic's tiering configs to the local log.

use std::time::Duration;

use drave_metadata::state::topic_configs::Tiering;
use drave_raft::ProposeError;

use crate::replica::Partition;
use crate::requests::Partitions;
use crate::state::command::Command;
use crate::state::compaction::permit::Permit;
use crate::state::log::ReadError;
use crate::state::machine::Reply;
use crate::state::tiers::chain::{Node, ObjectId, Synced};
use crate::state::tiers::manifest::{Manifest, TierChange, Upload};

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The local log may exceed a limit on bytes by this fraction.
const EXCESS_FRACTION: u64 = 32;
/// Compaction stops waiting for an upload that has made no progress for this long.
const COPY_STALL_SECONDS: u64 = drave_base::scaled!(3_600, 10);

/// Why a change failed or has an unknown outcome. The caller resumes from the manifest.
#[derive(Debug, thiserror::Error)]
pub enum TierError {
    /// The proposal failed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The state machine has refused the change.
    #[error("the manifest has changed")]
    Outdated,
}

impl Manifest {
    /// Whether a permit must wait, because it would force the ongoing upload to restart.
    /// Tombstones before `expired_end` may be gone afterwards.
    pub(crate) fn delays(&self, permit: &Permit, expired_end: i64) -> bool {
        let latest = Synced {
            round: permit.number,
            at_ms: permit.now_ms,
        };
        let ms = permit.delete_retention_ms();
        let retention_ms = ms.min(self.tombstone_ms_min.unwrap_or(ms));
        let is_recent =
            |it: &Node| (permit.now_ms / 1_000).abs_diff(it.stamps.1.into()) < COPY_STALL_SECONDS;
        self.rebuilt.nodes.last().is_some_and(is_recent)
            && self
                .rebuilt
                .may_miss_tombstones(latest, expired_end, retention_ms)
    }
}

impl Partition {
    /// Prepares an upload. Call it only once per object, and upload only after it has succeeded.
    pub async fn prepare_upload(&self, object: ObjectId) -> Result<(), TierError> {
        self.change_tiers(TierChange::Prepare(object)).await
    }

    /// Adds the blocks and pages of an object that is in the bucket.
    pub async fn commit_upload(&self, upload: Upload) -> Result<(), TierError> {
        self.change_tiers(TierChange::Commit(upload)).await
    }

    /// Discards the prepared uploads, whose objects become orphans.
    pub async fn abort_uploads(&self) -> Result<(), TierError> {
        self.change_tiers(TierChange::Abort).await
    }

    /// Truncates the stable chain to `nodes`. Fails if `after` is not the last committed object, or
    /// if a record after `nodes` is not local.
    pub async fn rewind_uploads(
        &self,
        after: Option<ObjectId>,
        nodes: Vec<Node>,
    ) -> Result<(), TierError> {
        self.change_tiers(TierChange::Rewind { after, nodes }).await
    }

    /// Begins an import at the end of `nodes`, which stay in remote storage.
    pub async fn attach(&self, start_offset: i64, nodes: Vec<Node>) -> Result<(), TierError> {
        self.change_tiers(TierChange::Attach {
            start_offset,
            nodes,
        })
        .await
    }

    pub(crate) async fn change_tiers(&self, change: TierChange) -> Result<(), TierError> {
        let command = Command::Tiers(Box::new(change));
        match self.group.propose(command, PROPOSE_TIMEOUT).await?.reply {
            Reply::Tiered(true) => Ok(()),
            _ => Err(TierError::Outdated),
        }
    }

    /// Returns the end offset of the records that exceed the local retention. Blocks.
    pub fn end_of_local_retention(&self, tiering: Tiering, now_ms: i64) -> Result<i64, ReadError> {
        let by_time = tiering
            .local_retention_ms
            .map(|ms| self.log.end_of_evictable(now_ms.saturating_sub(ms)));
        let by_time = by_time.transpose()?.unwrap_or(0);
        Ok(by_time.max(self.end_of_excess(tiering.local_retention_bytes)?))
    }

    /// Returns the end of the records that have exceeded the copy lag, by time or size. Blocks.
    pub fn end_of_copy_lag(&self, tiering: Tiering) -> Result<i64, ReadError> {
        let by_time = match tiering.copy_lag_ms {
            Some(0) => return Ok(i64::MAX),
            Some(ms) => self
                .log
                .end_of_copyable(self.clock.now_ms().saturating_sub(ms))?,
            None => 0,
        };
        Ok(by_time.max(self.end_of_excess(tiering.copy_lag_bytes)?))
    }

    /// Returns the offset from which the local log holds about `limit` bytes.
    fn end_of_excess(&self, limit: Option<i64>) -> Result<i64, ReadError> {
        let start = self.view.local_start_offset();
        match limit.map(i64::cast_unsigned) {
            Some(0) => Ok(self.view.high_watermark()),
            Some(bytes) if self.log.bytes_from(start)? > bytes + bytes / EXCESS_FRACTION => {
                self.log.start_of_newest(bytes, bytes / EXCESS_FRACTION)
            }
            _ => Ok(start),
        }
    }
}

/// Levels of free disk space, as multiples of the reserve. Producers are refused below 1.
pub(super) const LOW: f64 = 2.0;
pub(super) const CRITICAL: f64 = 1.5;

impl Partitions {
    /// The brokers that are low on disk space, and so need uploaded records evicted early.
    pub fn brokers_under_pressure(&self) -> Vec<u32> {
        self.brokers_below(LOW)
    }

    /// The brokers that are low on disk space, and once more those that are critically low.
    pub fn low_disks(&self) -> Vec<u32> {
        [LOW, CRITICAL].map(|it| self.brokers_below(it)).concat()
    }

    /// The brokers whose free space is below this multiple of their reserve. Assumes that every
    /// broker reserves the same fraction of its disk as this broker.
    pub(super) fn brokers_below(&self, reserves: f64) -> Vec<u32> {
        let (space, limit) = (self.disk.space(), reserves * self.disk.reserve() as f64);
        let share = limit / space.total.max(1) as f64;
        let disks = self.metadata.capacity.disks.load();
        let peers = self.peers.borrow();
        let others = disks.iter().filter(|(broker, disk)| {
            let is_low = (disk.total.saturating_sub(disk.used) as f64) < share * disk.total as f64;
            peers
                .iter()
                .any(|peer| peer.alive && peer.broker == **broker)
                && (disk.is_full || is_low)
        });
        let own = ((space.free as f64) < limit).then(|| self.broker());
        others.map(|(broker, _)| *broker).chain(own).collect()
    }
}
