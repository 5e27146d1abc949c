//! Whether the members of a paused share group still hold records of a partition.

use std::time::Duration;

use tokio::time::timeout;

use super::undeliverable::DeliveryRules;
use super::{ShareError, Shares};

/// How long a check waits for a read that is in progress.
const READ_WAIT: Duration = Duration::from_secs(1);

impl Shares {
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
