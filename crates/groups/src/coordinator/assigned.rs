//! Handles the requests of groups with broker-side assignment, and decides which protocol a group
//! uses.

use std::sync::Arc;

use kafka_protocol::ResponseError;

use super::Coordinator;
use super::term::Term;
use crate::assigned::classic_members::convert;
use crate::assigned::kind::Kind;
use crate::assigned::stored::{self, Changes, StoredAssignedGroup};
use crate::assigned::{Accepted, AssignedGroup, Heartbeat, Refused};
use crate::classic::{ClassicGroup, Identity};
use crate::command::{ChangeMembers, GroupCommand, TopicCommit};
use crate::group_type::GroupType;
use crate::live_group::LiveGroup;
use crate::machine::Outcome;

const DISABLED: &str = "The group has members that use the classic protocol, and \
    group.consumer.migration.policy is disabled.";

/// A group in ConsumerGroupDescribe.
#[derive(Clone, Debug)]
pub struct AssignedDescription {
    /// `Stable`, `Empty` and so on.
    pub state: &'static str,
    /// Name of the group's broker-side assignor.
    pub assignor: &'static str,
    /// The state of the group and its members.
    pub group: StoredAssignedGroup,
}

impl Coordinator {
    /// Handles a heartbeat, with which members also join and leave. Responds when all changes are stored.
    pub async fn member_heartbeat(
        self: &Arc<Self>,
        group: &str,
        mut heartbeat: Heartbeat,
    ) -> Result<Accepted, Refused> {
        let answer = {
            let mut term = self.serving()?;
            if heartbeat.epoch == 0 && !self.has_room_for_member(&term, group) {
                return Err(self
                    .refuse_full(group, ResponseError::GroupMaxSizeReached)
                    .into());
            }
            if self.consumer_group(&mut term, group).is_none() {
                let new = self.create(&mut term, group, &heartbeat)?;
                term.consumer.insert(group, new);
            }
            if let Some(consumer) = term.consumer.get_mut(group) {
                if consumer.state().kind.group_type() != heartbeat.group_type() {
                    let asked = heartbeat.group_type().name();
                    let message = format!("Group {group} is not a {asked} group.");
                    return Err(Refused::new(ResponseError::GroupIdNotFound, message));
                }
                consumer.observe(&self.image.borrow());
                consumer.read_tasks(&mut heartbeat)?;
                // It only makes a deadline later, so the timer need not be set anew.
                if let Some(accepted) = consumer.keep_alive(&heartbeat, self.now()) {
                    return Ok(accepted);
                }
            }
            let (token, answer) = term.consumer.wait();
            self.with(&mut term, group, |consumer: &mut AssignedGroup, now| {
                consumer.heartbeat(heartbeat, token, now)
            });
            answer
        };
        answer
            .await
            .unwrap_or_else(|_| Err(ResponseError::NotCoordinator.into()))
    }

    /// Creates a group for a member that joins. One that has members with the classic protocol is converted.
    fn create(
        self: &Arc<Self>,
        term: &mut Term,
        group: &str,
        heartbeat: &Heartbeat,
    ) -> Result<AssignedGroup, Refused> {
        let not_found = |message: &str| Refused::new(ResponseError::GroupIdNotFound, message);
        if heartbeat.epoch != 0 {
            return Err(not_found(
                "The group does not exist, or uses the classic protocol.",
            ));
        }
        let (image, now) = (self.image.borrow().clone(), self.now());
        let new = StoredAssignedGroup {
            kind: heartbeat.new_group(),
            ..StoredAssignedGroup::default()
        };
        if new.kind.is_share() {
            // A classic group is not taken over, even without members.
            if self.is_used(term, group) {
                return Err(not_found("The group is not a share group."));
            }
            let settings = self.consumer_settings;
            return Ok(AssignedGroup::restore(group, settings, &new, image, now));
        }
        let mut converted = None;
        if let Some(classic) = self.classic_group(term, group) {
            if classic.members().next().is_some() {
                if heartbeat.streams().is_some() {
                    return Err(not_found(
                        "The group has members that use the classic protocol.",
                    ));
                }
                if !self.consumer_settings.converts {
                    return Err(not_found(DISABLED));
                }
                let members = convert(classic, &image);
                let why = "The classic group can't be upgraded: its members are not consumers, or \
                    use a custom assignor.";
                converted = Some(members.ok_or_else(|| not_found(why))?);
            } else if !classic.is_idle() {
                // Its last member has left, and that is not stored yet.
                return Err(ResponseError::CoordinatorLoadInProgress.into());
            }
        }
        self.with(term, group, |classic: &mut ClassicGroup, _| {
            classic.dissolve()
        });
        term.classic.remove(group);
        let settings = self.consumer_settings;
        Ok(match converted {
            Some(members) => AssignedGroup::replacing(group, settings, &members, image, now),
            None => AssignedGroup::restore(group, settings, &new, image, now),
        })
    }

    /// Creates a share group without members. An error if there is a group of this id.
    pub async fn create_share_group(self: &Arc<Self>, group: &str) -> Result<(), ResponseError> {
        {
            let mut term = self.serving()?;
            if !self.has_room_for_member(&term, group) {
                return Err(self.refuse_full(group, ResponseError::GroupMaxSizeReached));
            }
            if self.consumer_group(&mut term, group).is_some() || self.is_used(&mut term, group) {
                return Err(ResponseError::GroupIdNotFound);
            }
        }
        let changes = Changes {
            revision: 1,
            kind: Some(Kind::Share),
            ..Changes::default()
        };
        let create = ChangeMembers {
            group: group.to_owned(),
            changes,
        };
        match self.propose(GroupCommand::ChangeMembers(create)).await? {
            Outcome::Done => Ok(()),
            // A member has joined meanwhile.
            _ => Err(ResponseError::CoordinatorLoadInProgress),
        }
    }

    /// Whether there is a classic group of this id, or one that only has offsets.
    fn is_used(&self, term: &mut Term, group: &str) -> bool {
        let is_classic = self.classic_group(term, group).is_some();
        is_classic || self.state().groups.contains_key(group)
    }

    pub(super) fn has_room_for_member(&self, term: &Term, group: &str) -> bool {
        let bytes_max = self.limits.coordinator_bytes_max;
        let state = self.state();
        (state.groups.contains_key(group) || state.bytes() < bytes_max) && term.bytes() <= bytes_max
    }

    /// The live group if it uses the consumer protocol. It is restored from its stored state if necessary.
    pub(super) fn consumer_group<'a>(
        &self,
        term: &'a mut Term,
        group: &str,
    ) -> Option<&'a mut AssignedGroup> {
        // A group without members may have been deleted since it was restored.
        if term.consumer.get(group).is_some_and(LiveGroup::is_idle) {
            term.consumer.settle(group);
        }
        if term.consumer.get(group).is_none() {
            // Classic members may have joined since the last one with the consumer protocol has left.
            let is_classic = |classic: &ClassicGroup| !classic.is_idle();
            if term.classic.get(group).is_some_and(is_classic) {
                return None;
            }
            let state = self.state();
            let stored = &state.groups.get(group)?.consumer;
            if !stored.exists() {
                return None;
            }
            let consumer = self.restore_consumer(group, stored);
            if term.consumer.insert(group, consumer) {
                self.rescheduled.notify_one();
            }
        }
        term.consumer.get_mut(group)
    }

    pub(super) fn restore_consumer(
        &self,
        group: &str,
        stored: &StoredAssignedGroup,
    ) -> AssignedGroup {
        let image = self.image.borrow().clone();
        AssignedGroup::restore(group, self.consumer_settings, stored, image, self.now())
    }

    /// Describes a group whose partitions the broker assigns; `None` if there is no such group of this type.
    pub fn describe_assigned(
        &self,
        group: &str,
        group_type: GroupType,
    ) -> Result<Option<AssignedDescription>, ResponseError> {
        let mut term = self.serving()?;
        let described = self
            .consumer_group(&mut term, group)
            .filter(|consumer| consumer.state().kind.group_type() == group_type)
            .map(|consumer| AssignedDescription {
                state: consumer.phase(),
                assignor: consumer.assignor(),
                group: consumer.state().clone(),
            });
        term.consumer.settle(group);
        Ok(described)
    }

    /// Whether a member with the consumer protocol is subscribed to the topic.
    pub fn is_subscribed(&self, group: &str, topic: &str) -> Result<bool, ResponseError> {
        let mut term = self.serving()?;
        let consumer = self.consumer_group(&mut term, group);
        Ok(consumer.is_some_and(|consumer| consumer.is_subscribed(&[topic])))
    }

    /// Checks that a member, or a client without a member id, may fetch a group's offsets.
    pub fn check_fetch(
        &self,
        group: &str,
        member_id: Option<&str>,
        epoch: i32,
    ) -> Result<(), ResponseError> {
        let mut term = self.serving()?;
        match self.consumer_group(&mut term, group) {
            Some(consumer) if consumer.state().kind.is_share() => {
                Err(ResponseError::GroupIdNotFound)
            }
            Some(consumer) => consumer.check_fetch(member_id, epoch),
            None => Ok(()),
        }
    }

    /// Checks that offsets of a group may be committed, by the protocol that it uses. Returns the generation with which
    /// they are stored.
    pub(super) fn check_committer(
        &self,
        group: &str,
        identity: &Identity,
        epoch: i32,
        knows_epochs: bool,
        topics: &[TopicCommit],
        check_classic: impl FnOnce(&mut ClassicGroup) -> Result<(), ResponseError>,
    ) -> Result<i32, ResponseError> {
        let mut term = self.serving()?;
        if let Some(consumer) = self.consumer_group(&mut term, group) {
            if consumer.state().kind.is_share() {
                return Err(ResponseError::GroupIdNotFound);
            }
            let id = &identity.member_id;
            match consumer.check_commit(identity, epoch, knows_epochs) {
                Err(ResponseError::StaleMemberEpoch) if consumer.has_kept(id, epoch, topics) => {}
                checked => checked?,
            }
            return Ok(match epoch {
                ..0 => epoch,
                _ => stored::generation(consumer.state().revision),
            });
        }
        match self.classic_group(&mut term, group) {
            Some(classic) => check_classic(classic).map(|()| epoch),
            None if epoch < 0 => Ok(epoch),
            // The group only has offsets, and no members.
            None if self.state().groups.contains_key(group) => Err(ResponseError::UnknownMemberId),
            None => Err(ResponseError::IllegalGeneration),
        }
    }

    /// Error for a commit that was allowed and came too late.
    pub(super) fn late_commit(&self, group: &str) -> ResponseError {
        let state = self.state();
        let is_consumer = state
            .groups
            .get(group)
            .is_some_and(|group| group.consumer.exists());
        if is_consumer {
            // Another member was removed. The client repeats its request.
            ResponseError::CoordinatorLoadInProgress
        } else {
            ResponseError::IllegalGeneration
        }
    }
}
