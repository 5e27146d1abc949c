//! Describes, lists and deletes consumer groups.

use std::collections::BTreeSet;

use drave_api::rebalances::Rebalance;
use kafka_protocol::ResponseError;

use super::Coordinator;
use crate::command::{DeleteGroup, GroupCommand, MemberRecord};
use crate::group::Group;
use crate::group_type::GroupType;
use crate::live_group::LiveGroup;
use crate::machine::Outcome;

/// A group in DescribeGroups and ListGroups.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Description {
    /// The group state, such as `Stable` or `Empty`.
    pub state: &'static str,
    /// `consumer` for consumers; empty if the group only has offsets.
    pub protocol_type: String,
    /// Chosen assignment protocol, or empty.
    pub protocol: String,
    /// Members that use the classic protocol.
    pub members: Vec<MemberRecord>,
    /// The group protocol in use.
    pub group_type: GroupType,
}

impl Coordinator {
    /// Describes a group; `None` if it does not exist.
    pub fn describe(&self, group: &str) -> Result<Option<Description>, ResponseError> {
        let mut locked = self.lock(group)?;
        // A pause outlives its group, and stops the next members, so it must stay visible.
        if !locked.exists() && !self.is_paused(group) {
            return Ok(None);
        }
        let group_type = locked.group().group_type();
        Ok(Some(match locked.group() {
            Group::Assigned(live) => Description {
                state: live.phase(),
                protocol_type: group_type.name().to_owned(),
                group_type,
                ..Description::default()
            },
            Group::Classic(live) => Description {
                state: live.phase().name(),
                protocol_type: live.protocol_type().to_string(),
                protocol: live.protocol().unwrap_or_default().to_string(),
                members: live.members().cloned().collect(),
                group_type,
            },
        }))
    }

    /// The group's latest rebalances under this leader, newest first.
    pub fn rebalances(&self, group: &str) -> Vec<Rebalance> {
        self.lock_term().rebalances.of(group)
    }

    /// Describes all live and stored groups, ordered by id. Fails unless this replica is serving.
    pub fn list(&self) -> Result<Vec<(String, Description)>, ResponseError> {
        let mut ids: BTreeSet<String> = self.serving()?.ids().cloned().collect();
        ids.extend(self.state().groups.keys().cloned());
        ids.extend(self.paused_ids());
        let mut listed = Vec::new();
        for id in ids {
            listed.extend(self.describe(&id)?.map(|description| (id, description)));
        }
        Ok(listed)
    }

    /// Deletes a group without members, and its offsets.
    pub async fn delete(&self, group: &str) -> Result<(), ResponseError> {
        let (write, checked) = {
            let mut locked = self.lock(group)?;
            if !locked.exists() {
                return Err(ResponseError::GroupIdNotFound);
            }
            if locked.group().membership().has_members() {
                return Err(ResponseError::NonEmptyGroup);
            }
            let checked = (locked.entry().serial, locked.group().revision());
            let group = group.to_owned();
            (
                locked.write(GroupCommand::DeleteGroup(DeleteGroup { group })),
                checked,
            )
        };
        if self.outcome(write).await? == Outcome::NotEmpty {
            return Err(ResponseError::NonEmptyGroup);
        }
        // A classic group stays live while it has issued member ids that no client has used.
        let mut term = self.lock_term();
        term.rebalances.forget(group);
        let is_unchanged = term.get(group).is_some_and(|live| {
            (live.serial, live.group.revision()) == checked
                && live.group.group_type() == GroupType::Classic
                && !live.group.membership().has_members()
        });
        if is_unchanged {
            term.remove(group);
        }
        Ok(())
    }
}
