//! Whether the members of a paused share group still hold records of a partition.

use std::time::Duration;

use tokio::time::timeout;

use super::commits::Basis;
use super::undeliverable::DeliveryRules;
use super::{ShareError, Shares};
use crate::state::share::stored::ShareChange;

/// How long a check waits for a read that is in progress.
const READ_WAIT: Duration = Duration::from_secs(1);

impl Shares {
    /// The metadata index that a leader needs before it delivers records to the group.
    pub(crate) fn fence(&self, group: &str) -> u64 {
        self.view
            .read()
            .shares
            .fences
            .get(group)
            .copied()
            .unwrap_or(0)
    }

    /// Waits until a fence of at least this index is committed.
    pub(crate) async fn raise_fence(
        &self,
        group: &str,
        metadata_index: u64,
    ) -> Result<(), ShareError> {
        if self.fence(group) >= metadata_index {
            return Ok(());
        }
        let fence = ShareChange::Fence { metadata_index };
        self.submit(group, fence, Basis::Stored).wait().await
    }

    /// Releases the expired locks, and returns whether no record is acquired.
    pub(crate) async fn is_drained(
        &self,
        group: &str,
        leader_epoch: i32,
        rules: DeliveryRules,
    ) -> Result<bool, ShareError> {
        let Some(sharing) = self.get(group, leader_epoch) else {
            return Ok(true);
        };
        // A read that began before the pause can still acquire records.
        let Ok(_reading) = timeout(READ_WAIT, sharing.reading.lock()).await else {
            return Ok(false);
        };
        self.expire(&sharing, rules).await?;
        self.with(&sharing, |acquisitions, _| acquisitions.count() == 0)
    }
}
