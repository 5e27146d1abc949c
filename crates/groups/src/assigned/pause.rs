//! Pauses a consumer group: its target assignment is empty, and its members reconcile as usual.
//!
//! The members of a paused share group keep their assignments, because they still have records to
//! acknowledge. The partition leaders stop the deliveries instead.

use drave_metadata::state::group_configs::{PAUSED, is_on};

use super::kind::Kind;
use super::stored::Member;
use super::{AWAY, AssignedGroup};
use crate::membership::Committer;

impl AssignedGroup {
    /// Whether this is a consumer group that has seen `consumer.paused`.
    pub(super) fn is_paused(&self) -> bool {
        matches!(self.state.kind, Kind::Consumer) && is_on(&self.image, &self.id, PAUSED)
    }

    /// Whether a member has given up all partitions because of the pause.
    fn has_released(&self, member: &Member) -> bool {
        member.target.is_empty() && member.readable().next().is_none() && self.is_paused()
    }

    /// Whether a commit is from a member that has released its partitions for a pause, and has
    /// owned none in the commit's epoch since. The group may have resumed in the meantime.
    pub(crate) fn is_late_commit(&self, committer: Committer<'_>) -> bool {
        let epoch = committer.epoch;
        if Some(epoch) > self.paused_epoch && !self.is_paused() {
            return false;
        }
        let member = self.state.members.get(&committer.identity.member_id);
        member.is_some_and(|it| {
            (0..=it.epoch).contains(&epoch)
                && it
                    .readable()
                    .all(|(topic, at)| it.owned_since(topic, at) > Some(epoch))
        })
    }

    /// The id of a member that may still own partitions. A static member that has left temporarily
    /// fetches the committed offsets when it returns.
    pub(crate) fn first_owner(&self) -> Option<&String> {
        let mut members = self.state.members.iter();
        let owner = members.find(|(_, it)| it.epoch != AWAY && !self.has_released(it));
        owner.map(|(id, _)| id)
    }
}
