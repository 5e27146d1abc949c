//! Stops the deliveries to a paused share group.
//!
//! The pause is a group config, and a partition's next leader can have older metadata. Before a
//! leader confirms the drain, it therefore commits a *fence* to the partition's log: a metadata
//! index at which the group is paused. No leader delivers with metadata from before the fence.

use std::time::Duration;

use drave_base::planted_bugs::IGNORE_PAUSE_FENCE;
use drave_metadata::state::group_configs::{self, PAUSED};
use kafka_protocol::ResponseError;

use super::sessions::TopicPartition;
use crate::replica::Partition;
use crate::replica::share::ShareError;
use crate::requests::Partitions;
use crate::state::share::stored::ShareChange;

/// How long a fetch waits for the metadata that a fence requires.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

impl Partitions {
    /// Whether the group has `consumer.paused` in this broker's metadata.
    pub fn is_group_paused(&self, group: &str) -> bool {
        group_configs::is_on(&self.image(), group, PAUSED)
    }

    /// Whether the leader knows that the group is not paused.
    pub async fn may_deliver(&self, replica: &Partition, group: &str) -> bool {
        let (fence, image) = (replica.shares.fence(group), self.image());
        if image.applied_index >= fence || IGNORE_PAUSE_FENCE.is_planted() {
            return !group_configs::is_on(&image, group, PAUSED);
        }
        let is_running = self.metadata.is_current()
            && self.metadata.catch_up(CATCH_UP_TIMEOUT).await.is_ok()
            && !self.is_group_paused(group);
        // `drave recover` can lose the end of the metadata log, including the fence's index.
        if is_running && self.image().applied_index < fence {
            let unfence = ShareChange::Unfence {
                metadata_index: fence,
            };
            return replica.shares.change(group, unfence).await.is_ok();
        }
        is_running
    }

    /// Fences a group that is paused at `metadata_index`. Fails with
    /// [`ResponseError::NonEmptyGroup`] if its members may hold records.
    pub(super) async fn check_drained(
        &self,
        group: &str,
        at: TopicPartition,
        metadata_index: u64,
    ) -> Result<(), ResponseError> {
        let replica = self.replica(at)?;
        replica.shares.raise_fence(group, metadata_index).await?;
        let epoch = replica.serving_epoch().ok_or(ShareError::NotLeader)?;
        let rules = self.share_settings(group).rules;
        let is_paused = self.image().applied_index < metadata_index || self.is_group_paused(group);
        if is_paused && replica.shares.is_drained(group, epoch, rules).await? {
            Ok(())
        } else {
            Err(ResponseError::NonEmptyGroup)
        }
    }
}
