//! Layer 4: the tasks that delete and rewrite data, and bound the producer state.

pub(crate) mod compaction;
pub(crate) mod erasure;
pub(crate) mod obsolete;
pub(crate) mod producer_bounds;
pub(crate) mod purge;
mod purge_inputs;
pub(crate) mod retention;
pub(crate) mod share_queues;
pub(crate) mod time_checks;

use drave_api::partitions::CleaningStatus;

use crate::requests::Partitions;

impl Partitions {
    /// State of a compacted log that this broker leads.
    pub fn cleaning_status(&self, topic: &str, index: i32) -> Option<CleaningStatus> {
        let registry = self.registry();
        let topic =
            (registry.by_name(topic)).filter(|topic| topic.settings.compaction.is_some())?;
        topic.partition(index)?.replica()?.cleaning_status()
    }
}
