//! Keeps a share group empty while the partition leaders change its offsets.

use std::sync::Arc;

use drave_storage::Unpoisoned;
use kafka_protocol::ResponseError;

use super::Coordinator;

/// Until this is dropped, a member that joins the share group gets a retriable error.
pub struct JoinPause {
    coordinator: Arc<Coordinator>,
    group: String,
}

impl Coordinator {
    /// Blocks joins, so that an empty share group stays empty on this coordinator.
    pub fn pause_share_joins(self: &Arc<Self>, group: &str) -> JoinPause {
        let mut pauses = self.join_pauses.lock().unpoisoned();
        *pauses.entry(group.to_owned()).or_default() += 1;
        JoinPause {
            coordinator: Arc::clone(self),
            group: group.to_owned(),
        }
    }

    /// Fails if joins to the group are paused. Must be called under the same lock as the join.
    pub(super) fn check_join_pause(&self, group: &str) -> Result<(), ResponseError> {
        if self.join_pauses.lock().unpoisoned().contains_key(group) {
            return Err(ResponseError::CoordinatorLoadInProgress);
        }
        Ok(())
    }
}

impl Drop for JoinPause {
    fn drop(&mut self) {
        let mut pauses = self.coordinator.join_pauses.lock().unpoisoned();
        match pauses.get_mut(&self.group) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(pauses.remove(&self.group)),
        }
    }
}
