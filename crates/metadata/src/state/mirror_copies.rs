//! Stops and restarts the replication of individual mirrored partitions. A *copy* is the local Raft
//! group into which a source partition is replicated.
//!
//! A restart gives the partition a new Raft group with an empty log, and the brokers erase the old
//! group as if its topic were deleted. Every command identifies its target group, so a late or
//! repeated command cannot affect a newer copy.

use std::sync::Arc;

use drave_base::planted_bugs;
use serde::{Deserialize, Serialize};

use super::image::{Image, Placement};
use super::mirrors::{PartitionCopy, Stop};

/// Added to a restarted copy's term, because clients ignore a leader epoch that decreases. The
/// margin covers elections in the old group that the proposer has not seen.
const TERM_MARGIN: u64 = 1_000;

/// Identifies one copy of a partition. Persisted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyId {
    /// Topic name.
    pub topic: String,
    /// Partition index.
    pub index: i32,
    /// The Raft group.
    pub group: u64,
    /// The group's last known term.
    pub term: u64,
}

/// A leader's observation. Persisted: add variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyEvent {
    /// The copy has reached the source's high watermark.
    CaughtUp,
    /// Copying cannot continue, because the source has diverged or has deleted uncopied records.
    Stopped(Stop),
}

impl Image {
    /// Whether `copy` is the partition's current copy, and its topic is still being mirrored.
    pub(super) fn is_current_copy(&self, copy: &CopyId) -> bool {
        self.topics.get(&copy.topic).is_some_and(|topic| {
            let placement = topic.partitions.get(copy.index as usize);
            let phase = self.mirrors.phase(&topic.name, topic.id);
            placement.is_some_and(|it| it.group == copy.group)
                && phase.is_some_and(|it| it.follows_source())
        })
    }

    /// Applies a leader's report about a copy. Returns whether the copy was restarted.
    pub(super) fn record_copy_event(
        &mut self,
        copy: &CopyId,
        event: CopyEvent,
        next_group: &mut u64,
    ) -> bool {
        if !self.is_current_copy(copy) {
            return false;
        }
        let topic = &self.mirrors.topics[&copy.topic];
        if topic.state.stop(copy.index).is_some() {
            return false;
        }
        match event {
            CopyEvent::CaughtUp => self.copy_mut(&copy.topic, copy.index).is_first = false,
            CopyEvent::Stopped(Stop::RecordsDeleted(reason))
                if topic.state.is_first(copy.index)
                    || planted_bugs::RESTART_COMPLETE_COPY.is_planted() =>
            {
                self.restart_copy(copy, Some(reason), next_group);
                return true;
            }
            CopyEvent::Stopped(stop) => {
                // If the topic was recreated, a compacted partition may not show the divergence.
                let stops_all = topic.source_id.is_nil() && matches!(stop, Stop::Diverged(_));
                self.copy_mut(&copy.topic, copy.index).stop = Some(stop);
                let count = self.topics[&copy.topic].partitions.len() as i32;
                for index in (0..count).filter(|_| stops_all) {
                    self.copy_mut(&copy.topic, index).stop.get_or_insert_with(|| {
                        Stop::Diverged(format!(
                            "partition {} has diverged, so the source topic may have been recreated",
                            copy.index
                        ))
                    });
                }
            }
        }
        false
    }

    /// Replaces a current copy with an empty one. `reason` is `None` for an operator's resync.
    pub(super) fn restart_copy(
        &mut self,
        copy: &CopyId,
        reason: Option<String>,
        next_group: &mut u64,
    ) {
        let topic = Arc::make_mut(&mut self.topics[&copy.topic]);
        let placement = &mut topic.partitions[copy.index as usize];
        let replicas = (placement.replicas.iter())
            .map(|it| self.brokers.get(&it.broker).map_or(*it, |it| it.replica));
        *placement = Placement::new(*next_group, replicas.collect());
        *next_group += 1;
        let state = self.copy_mut(&copy.topic, copy.index);
        *state = PartitionCopy {
            is_first: true,
            stop: None,
            restarts: reason
                .as_ref()
                .map_or(0, |_| state.restarts.saturating_add(1)),
            restart_reason: reason,
            first_term: if planted_bugs::RESET_EPOCH_AT_RESYNC.is_planted() {
                0
            } else {
                state.first_term.max(copy.term).saturating_add(TERM_MARGIN)
            },
        };
    }

    fn copy_mut(&mut self, topic: &str, index: i32) -> &mut PartitionCopy {
        let state = Arc::make_mut(&mut self.mirrors.topics[topic].state);
        let is_first = state.is_first(index);
        state.copies.entry(index).or_insert(PartitionCopy {
            is_first,
            ..PartitionCopy::default()
        })
    }
}
