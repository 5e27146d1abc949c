//! The identity check and the commit check of a group. All protocols share them, so a conversion
//! does not change which client is fenced.

use kafka_protocol::ResponseError;

use super::command::TopicCommit;

/// Ids in a member's request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// Empty in a new member's first request.
    pub member_id: String,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<String>,
}

/// The sender of an offset commit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Committer<'a> {
    pub identity: &'a Identity,
    /// Generation or member epoch; negative from a client that is not a member.
    pub epoch: i32,
    pub is_transactional: bool,
    /// The request version supports member epochs and their error codes.
    pub supports_epochs: bool,
}

impl<'a> Committer<'a> {
    /// The sender of an OffsetCommit in a current version.
    pub(crate) fn new(identity: &'a Identity, epoch: i32) -> Committer<'a> {
        Committer {
            identity,
            epoch,
            is_transactional: false,
            supports_epochs: true,
        }
    }
}

/// The members of a live group.
pub(crate) trait Membership {
    fn has_members(&self) -> bool;

    fn has_member(&self, id: &str) -> bool;

    /// Id of the member with this `group.instance.id`.
    fn holder_of(&self, instance: &str) -> Option<&String>;

    /// Checks that the committer is a member whose epoch covers these partitions.
    fn check_member_commit(
        &self,
        committer: Committer<'_>,
        topics: &[TopicCommit],
    ) -> Result<(), ResponseError>;

    /// Checks that the member is in the group, and that no other process has taken its instance id.
    fn check_ids(&self, id: &str, instance: Option<&str>) -> Result<(), ResponseError> {
        match instance.map(|instance| self.holder_of(instance)) {
            Some(Some(holder)) if holder != id => Err(ResponseError::FencedInstanceId),
            Some(Some(_)) | None if self.has_member(id) => Ok(()),
            _ => Err(ResponseError::UnknownMemberId),
        }
    }

    fn check_member(&self, identity: &Identity) -> Result<(), ResponseError> {
        self.check_ids(&identity.member_id, identity.instance_id.as_deref())
    }

    /// Id of the member that a LeaveGroup removes. An admin client sends only the instance id.
    fn find_leaving(&self, identity: &Identity) -> Result<String, ResponseError> {
        match &identity.instance_id {
            Some(instance) if identity.member_id.is_empty() => self
                .holder_of(instance)
                .cloned()
                .ok_or(ResponseError::UnknownMemberId),
            _ => self
                .check_member(identity)
                .map(|()| identity.member_id.clone()),
        }
    }

    /// Checks that a member, or a client outside the group, may commit these offsets now.
    fn check_commit(
        &self,
        committer: Committer<'_>,
        topics: &[TopicCommit],
    ) -> Result<(), ResponseError> {
        // Before KIP-447, only the transactional id fences a producer.
        let is_anonymous = committer.is_transactional && *committer.identity == Identity::default();
        if committer.epoch < 0 && (is_anonymous || !self.has_members()) {
            return Ok(());
        }
        self.check_member_commit(committer, topics)
    }
}
