//! Pauses a consumer group: its target assignment is empty, and its members reconcile as usual.
//!
//! The members of a paused share group keep their assignments, because they still have records to
//! acknowledge. The partition leaders stop the deliveries instead.

use drave_metadata::state::group_configs::{PAUSED, is_on};

use super::kind::Kind;
use super::stored::Member;
use super::{AWAY, AssignedGroup};

impl AssignedGroup {
    /// Whether this is a consumer group that has seen `consumer.paused`.
    pub(super) fn is_paused(&self) -> bool {
        matches!(self.state.kind, Kind::Consumer) && is_on(&self.image, &self.id, PAUSED)
    }

    /// Whether a member has given up all partitions because of the pause.
    pub(super) fn has_released(&self, member: &Member) -> bool {
        member.target.is_empty() && member.readable().next().is_none() && self.is_paused()
    }

    /// The id of a member that may still own partitions. A static member that has left temporarily
    /// fetches the committed offsets when it returns.
    pub(crate) fn first_owner(&self) -> Option<&String> {
        let mut members = self.state.members.iter();
        let owner = members.find(|(_, it)| it.epoch != AWAY && !self.has_released(it));
        owner.map(|(id, _)| id)
    }
}
