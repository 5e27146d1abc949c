//! Describes, lists and deletes consumer groups.

use std::collections::BTreeSet;
use std::time::Duration;

use kafka_protocol::ResponseError;
use tokio::time::Instant;

use super::term::Term;
use super::{Coordinator, STORE_TIMEOUT};
use crate::command::{DeleteGroup, GroupCommand, MemberRecord};
use crate::group_type::GroupType;
use crate::live_group::LiveGroup;
use crate::machine::Outcome;

/// Interval of checks whether a group is stored as empty.
const SETTLE_POLL: Duration = Duration::from_millis(5);

/// A group in DescribeGroups and ListGroups.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Description {
    /// `Stable`, `Empty` and so on.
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
        let mut term = self.serving()?;
        Ok(self.describe_in(&mut term, group))
    }

    /// Describes all live and stored groups, ordered by id. Fails unless this replica is serving.
    pub fn list(&self) -> Result<Vec<(String, Description)>, ResponseError> {
        let mut term = self.serving()?;
        let live = term.classic.ids().chain(term.consumer.ids());
        let mut ids: BTreeSet<String> = live.cloned().collect();
        ids.extend(self.state().groups.keys().cloned());
        let describe = |id: String| {
            self.describe_in(&mut term, &id)
                .map(|description| (id, description))
        };
        Ok(ids.into_iter().filter_map(describe).collect())
    }

    /// Deletes a group without members, and its offsets.
    pub async fn delete(&self, group: &str) -> Result<(), ResponseError> {
        let deadline = Instant::now() + STORE_TIMEOUT;
        while !self.is_settled_and_empty(group)? {
            // The last member has left, and the group's new record is not committed yet.
            if Instant::now() > deadline {
                return Err(ResponseError::CoordinatorNotAvailable);
            }
            tokio::time::sleep(SETTLE_POLL).await;
        }
        let delete = DeleteGroup {
            group: group.to_string(),
        };
        match self.propose(GroupCommand::DeleteGroup(delete)).await? {
            Outcome::NotEmpty => Err(ResponseError::NonEmptyGroup),
            Outcome::UnknownGroup => Err(ResponseError::GroupIdNotFound),
            _ => Ok(()),
        }
    }

    /// Whether a group without members is stored as empty. An error if it has members.
    fn is_settled_and_empty(&self, group: &str) -> Result<bool, ResponseError> {
        let mut term = self.serving()?;
        let settled = term.classic.get(group).is_none_or(LiveGroup::is_idle)
            && term.consumer.get(group).is_none_or(LiveGroup::is_idle);
        match self.describe_in(&mut term, group) {
            None => Err(ResponseError::GroupIdNotFound),
            Some(description) if description.state != "Empty" => Err(ResponseError::NonEmptyGroup),
            Some(_) => Ok(settled),
        }
    }

    fn describe_in(&self, term: &mut Term, group: &str) -> Option<Description> {
        if let Some(consumer) = self.consumer_group(term, group) {
            let group_type = consumer.state().kind.group_type();
            let description = Description {
                state: consumer.phase(),
                protocol_type: group_type.name().to_owned(),
                group_type,
                ..Description::default()
            };
            term.consumer.settle(group);
            return Some(description);
        }
        if let Some(classic) = self.classic_group(term, group) {
            let description = Description {
                state: classic.phase().name(),
                protocol_type: classic.protocol_type().to_string(),
                protocol: classic.protocol().unwrap_or_default().to_string(),
                members: classic.members().cloned().collect(),
                group_type: GroupType::Classic,
            };
            term.classic.settle(group);
            return Some(description);
        }
        // The group only has offsets.
        let state = self.state();
        state.groups.get(group).map(|_| Description {
            state: "Empty",
            ..Description::default()
        })
    }
}
