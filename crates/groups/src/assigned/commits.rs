//! [`Membership`] for groups with broker-side assignment.
//!
//! An offset commit can race with the heartbeat response that bumps its member's epoch. An older
//! epoch is therefore valid for each partition that the member has owned since then (KIP-1251).

use kafka_protocol::ResponseError;

use super::AssignedGroup;
use super::stored::Member;
use crate::command::TopicCommit;
use crate::membership::{Committer, Membership};
use crate::streams::tasks::{self, Role};

impl Membership for AssignedGroup {
    fn has_members(&self) -> bool {
        !self.state.members.is_empty()
    }

    fn has_member(&self, id: &str) -> bool {
        self.state.members.contains_key(id)
    }

    fn holder_of(&self, instance: &str) -> Option<&String> {
        self.instances.get(instance)
    }

    fn check_member_commit(
        &self,
        committer: Committer<'_>,
        topics: &[TopicCommit],
    ) -> Result<(), ResponseError> {
        let Some(member) = self.state.members.get(&committer.identity.member_id) else {
            // After UNKNOWN_MEMBER_ID, a replaced static member would rejoin and fence its
            // successor.
            return self.check_member(committer.identity);
        };
        let (is_classic, epoch) = (member.classic.is_some(), committer.epoch);
        if !is_classic && !committer.supports_epochs && !committer.is_transactional {
            Err(ResponseError::UnsupportedVersion)
        } else if epoch == member.epoch
            || epoch < member.epoch && self.has_kept(member, epoch, topics)
        {
            Ok(())
        } else if is_classic || !committer.supports_epochs {
            Err(ResponseError::IllegalGeneration)
        } else {
            Err(ResponseError::StaleMemberEpoch)
        }
    }
}

impl AssignedGroup {
    /// Whether the member has owned these partitions, or the tasks that read them, since `epoch`.
    fn has_kept(&self, member: &Member, epoch: i32, topics: &[TopicCommit]) -> bool {
        let owns = |id, partition| {
            member
                .owned_since(id, partition)
                .is_some_and(|since| since <= epoch)
        };
        let reads = |topic: &TopicCommit, partition: i32| {
            let Some(topology) = self.state.kind.topology() else {
                return owns(topic.id, partition);
            };
            let mut subtopologies = topology.subtopologies.iter().enumerate();
            subtopologies.any(|(position, subtopology)| {
                owns(tasks::id(Role::Active, position), partition)
                    && subtopology.inputs().any(|name| *name == topic.name)
            })
        };
        topics.iter().all(|topic| {
            let mut partitions = topic.partitions.iter();
            partitions.all(|it| reads(topic, it.partition))
        })
    }
}
