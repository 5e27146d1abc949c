//! The member fields that are persisted separately from the members.
//!
//! [`Details`] is encoded after the members, which keep their original layout with empty topic
//! lists. It holds each distinct list once, and omits a list that is already stored for its member.

use std::collections::{BTreeMap, BTreeSet};

use drave_raft::FormatError;
use serde::{Deserialize, Serialize};

use super::partitions::Partitions;
use super::stored::{Changes, Member, StoredAssignedGroup};
use super::topic_lists::TopicList;

/// The topic lists and additional fields of a group's members. Persisted.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Details {
    lists: Vec<TopicList>,
    /// The members' details, in member id order.
    members: Vec<MemberDetails>,
}

#[derive(Debug, Serialize, Deserialize)]
struct MemberDetails {
    /// Position in `lists`; `None` if the member keeps its stored list.
    list: Option<usize>,
    assigned_at: BTreeMap<i32, Partitions>,
    embedded_version: i16,
}

fn present(
    members: &mut BTreeMap<String, Option<Member>>,
) -> impl Iterator<Item = (&String, &mut Member)> {
    members
        .iter_mut()
        .filter_map(|(id, member)| Some((id, member.as_mut()?)))
}

impl Details {
    pub(crate) fn take_from_changes(changes: &mut Changes) -> Details {
        Details::take(present(&mut changes.members), &changes.same_topics)
    }

    /// Moves the details out of the group, which may afterwards only be encoded.
    pub(crate) fn take_from_group(group: &mut StoredAssignedGroup) -> Details {
        Details::take(group.members.iter_mut(), &BTreeSet::new())
    }

    pub(crate) fn add_to_changes(self, changes: &mut Changes) -> Result<(), FormatError> {
        changes.has_details = true;
        changes.same_topics = self.add(present(&mut changes.members))?;
        Ok(())
    }

    pub(crate) fn add_to_group(self, group: &mut StoredAssignedGroup) -> Result<(), FormatError> {
        group.has_details = true;
        self.add(group.members.iter_mut()).map(drop)
    }

    fn take<'a>(
        members: impl Iterator<Item = (&'a String, &'a mut Member)>,
        same_topics: &BTreeSet<String>,
    ) -> Details {
        let (mut details, mut positions) = (Details::default(), BTreeMap::new());
        for (id, member) in members {
            let topics = std::mem::take(&mut member.subscription.topics);
            let list = (!same_topics.contains(id)).then(|| {
                *positions.entry(topics.clone()).or_insert_with(|| {
                    details.lists.push(topics);
                    details.lists.len() - 1
                })
            });
            details.members.push(MemberDetails {
                list,
                assigned_at: std::mem::take(&mut member.assigned_at),
                embedded_version: member.classic.as_ref().map_or(0, |it| it.embedded_version),
            });
        }
        details
    }

    /// Returns the ids of the members that keep their stored lists.
    fn add<'a>(
        self,
        members: impl Iterator<Item = (&'a String, &'a mut Member)>,
    ) -> Result<BTreeSet<String>, FormatError> {
        let malformed = || FormatError::Malformed("a group member lacks its details".to_owned());
        let (mut all, mut same_topics) = (self.members.into_iter(), BTreeSet::new());
        for (id, member) in members {
            let details = all.next().ok_or_else(malformed)?;
            if let Some(position) = details.list {
                member.subscription.topics =
                    self.lists.get(position).ok_or_else(malformed)?.clone();
            } else {
                same_topics.insert(id.clone());
            }
            member.assigned_at = details.assigned_at;
            if let Some(classic) = &mut member.classic {
                classic.embedded_version = details.embedded_version;
            }
        }
        Ok(same_topics)
    }
}
