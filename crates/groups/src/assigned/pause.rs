//! Pauses a consumer group: its target assignment is empty, and its members reconcile as usual.
//!
//! The members of a paused share group keep their assignments, because they still have records to
//! acknowledge. The partition leaders stop the deliveries instead.

use std::collections::BTreeSet;
use std::sync::Arc;

use drave_metadata::state::group_configs::{PAUSED, is_on};
use drave_metadata::state::image::{Image, Topic};

use super::kind::Kind;
use super::stored::Member;
use super::{AWAY, AssignedGroup};
use crate::command::TopicCommit;
use crate::membership::Committer;
use crate::rebalances::Reason;

impl AssignedGroup {
    /// Whether this is a consumer group that has seen `consumer.paused`, and may follow it.
    pub(super) fn is_paused(&self) -> bool {
        self.may_pause && self.state.kind == Kind::Consumer && is_on(&self.image, &self.id, PAUSED)
    }

    pub(crate) fn topics_to_revoke<'a>(&self, image: &'a Image) -> Option<Vec<&'a Arc<Topic>>> {
        (self.state.kind == Kind::Consumer && !self.is_paused()).then(|| {
            let targets = self.state.members.values().map(|it| &it.target);
            let ids = BTreeSet::from_iter(targets.flat_map(|it| it.topics().map(|it| it.0)));
            ids.iter().filter_map(|id| image.topic_by_id(id)).collect()
        })
    }

    /// Applies a newer image, and the coordinator's decision on its `consumer.paused`.
    pub(crate) fn observe_with_pause(&mut self, image: &Arc<Image>, is_admitted: bool) {
        self.follow_pause(|group| group.may_pause = is_admitted);
        self.observe(image);
    }

    /// Makes a change, after which a new target is due if the pause has begun or ended.
    pub(super) fn follow_pause<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let (was_paused, result) = (self.is_paused(), change(self));
        if self.is_paused() != was_paused {
            self.needs_target = true;
            self.target_cause = Some(Reason::of_pause(!was_paused).into());
        }
        result
    }

    /// Whether a member has given up all partitions because of the pause.
    fn has_released(&self, member: &Member) -> bool {
        member.target.is_empty() && member.readable().next().is_none() && self.is_paused()
    }

    /// Whether a member commits a partition that it has not owned since the commit's epoch, either
    /// during a pause, or while the partition's offset `is_reset`.
    pub(crate) fn is_late_commit(
        &self,
        committer: Committer<'_>,
        topic: &TopicCommit,
        partition: i32,
        is_reset: impl FnOnce() -> bool,
    ) -> bool {
        let epoch = committer.epoch;
        let Some(member) = self.state.members.get(&committer.identity.member_id) else {
            return false;
        };
        let since = member.owned_since(topic.id, partition);
        let has_released = matches!(self.state.kind, Kind::Consumer)
            && (0..=member.epoch).contains(&epoch)
            && since.is_none_or(|since| since > epoch);
        let has_not_resumed = epoch == member.epoch && Some(epoch) <= self.reset_epoch;
        // A topic without subscribers gets no owner whose commit would replace the reset.
        has_released
            && (self.is_paused()
                || (has_not_resumed || is_reset()) && self.is_subscribed(&topic.name))
    }

    /// Called when a reset is queued. The group may resume before the reset is applied.
    pub(crate) fn begin_reset(&mut self) {
        self.reset_epoch = Some(self.state.epoch);
    }

    /// The id of a member that may still own partitions. A static member that has left temporarily
    /// fetches the committed offsets when it returns.
    pub(crate) fn first_owner(&self) -> Option<&String> {
        let mut members = self.state.members.iter();
        let owner = members.find(|(_, it)| it.epoch != AWAY && !self.has_released(it));
        owner.map(|(id, _)| id)
    }
}
