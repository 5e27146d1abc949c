//! Handles the requests of groups with broker-side assignment.

use std::sync::Arc;

use drave_base::pattern::Pattern;
use kafka_protocol::ResponseError;
use tokio::sync::oneshot::Receiver;

use super::Coordinator;
use super::locked::Locked;
use super::pause::REFUSES_MEMBERS;
use crate::assigned::conversion::upgrade;
use crate::assigned::kind::Kind;
use crate::assigned::stored::StoredAssignedGroup;
use crate::assigned::{Accepted, AssignedGroup, Heartbeat, MemberKind, Refused, patterns};
use crate::group::{Group, Response};
use crate::group_type::GroupType;
use crate::live_group::Token;
use crate::membership::Membership;

/// A group in ConsumerGroupDescribe.
#[derive(Clone, Debug)]
pub struct AssignedDescription {
    /// The group state, such as `Stable` or `Empty`.
    pub state: &'static str,
    /// Name of the group's broker-side assignor.
    pub assignor: &'static str,
    /// Exceeds the assignment epoch, `group.epoch`, while a new target assignment is due.
    pub group_epoch: i32,
    /// The state of the group and its members.
    pub group: StoredAssignedGroup,
}

impl Coordinator {
    /// Handles a heartbeat, with which members also join and leave. Responds when all changes are
    /// stored.
    pub async fn member_heartbeat(
        self: &Arc<Self>,
        group: &str,
        mut heartbeat: Heartbeat,
    ) -> Result<Accepted, Refused> {
        self.check_upgrade_pattern(group, &heartbeat).await?;
        let response = {
            let mut locked = self.lock(group)?;
            let requested = heartbeat.group_type();
            // A negative epoch leaves the group.
            if requested != GroupType::Share && heartbeat.epoch >= 0 {
                self.check_not_paused(&mut locked, heartbeat.epoch == 0)
                    .map_err(|error| Refused::new(error, REFUSES_MEMBERS.to_owned()))?;
            }
            if heartbeat.epoch == 0 {
                self.check_join_pause(group)?;
                self.check_capacity(&locked, true, 0)?;
                self.convert_classic(&mut locked, &heartbeat)?;
            }
            if locked.group().group_type() == requested {
                self.observe(&mut locked);
            }
            let live = match locked.group() {
                Group::Assigned(live) if live.state().kind.group_type() == requested => live,
                _ => return Err(not_found(&mut locked, requested)),
            };
            live.read_tasks(&mut heartbeat)?;
            // The heartbeat only postpones a deadline, so the timer needs no update.
            if let Some(accepted) = live.keep_alive(&heartbeat, self.now()) {
                return Ok(accepted);
            }
            self.request(&mut locked, |live, token| {
                live.heartbeat(heartbeat, token, self.now())
            })
        };
        receive(response).await
    }

    /// Refuses an invalid pattern before its member converts a classic group that has members.
    async fn check_upgrade_pattern(
        &self,
        group: &str,
        heartbeat: &Heartbeat,
    ) -> Result<(), Refused> {
        let pattern = heartbeat.pattern.clone();
        let Some(pattern) = pattern.filter(|it| heartbeat.epoch == 0 && !it.is_empty()) else {
            return Ok(());
        };
        if !matches!(self.lock(group)?.group(), Group::Classic(it) if it.has_members()) {
            return Ok(());
        }
        let check = move || match Pattern::parse(&pattern) {
            Ok(_) => Ok(()),
            Err(reason) => Err(patterns::invalid(&pattern, reason)),
        };
        let checked = self.upgrade_checks.run(check).await;
        checked.map_err(|_| ResponseError::NotCoordinator)?
    }

    /// Calls a group with broker-side assignment, and returns the receiver for its response.
    fn request(
        self: &Arc<Self>,
        locked: &mut Locked<'_>,
        call: impl FnOnce(&mut AssignedGroup, Token),
    ) -> Receiver<Response> {
        let (token, response) = locked.entry().wait();
        let Group::Assigned(live) = locked.group() else {
            unreachable!("the caller has checked the group's type under the same lock");
        };
        call(live, token);
        self.flush(locked);
        response
    }

    /// Converts a classic group, or creates a new group, if the joining member's type allows it.
    fn convert_classic(
        self: &Arc<Self>,
        locked: &mut Locked<'_>,
        joining: &Heartbeat,
    ) -> Result<(), Refused> {
        let (id, exists, settings) = (locked.id, locked.exists(), self.consumer_settings);
        let Group::Classic(classic) = locked.group() else {
            return Ok(());
        };
        let image = self.image.borrow().clone();
        let state = match joining.new_group() {
            Kind::Share if exists => return Ok(()),
            Kind::Streams(_) if classic.has_members() => return Ok(()),
            Kind::Consumer if classic.has_members() => {
                upgrade(id, classic, settings.migration_policy, &image)?
            }
            kind => StoredAssignedGroup {
                kind,
                ..StoredAssignedGroup::default()
            },
        };
        let converted =
            || AssignedGroup::replacing(id, settings, &state, image.clone(), self.now());
        if classic.has_members() {
            // Try the join on a copy first, so that a rejected member does not disturb the group.
            converted().admit(joining, self.now())?;
        }
        classic.fail_pending_requests();
        self.flush(locked);
        locked.entry().convert(Group::Assigned(converted().into()));
        Ok(())
    }

    /// Creates an empty share group. Fails if a group with this id exists.
    pub async fn create_share_group(self: &Arc<Self>, group: &str) -> Result<(), ResponseError> {
        let response = {
            let mut locked = self.lock(group)?;
            self.check_capacity(&locked, true, 0)?;
            if locked.exists() || locked.group().group_type() != GroupType::Classic {
                return Err(ResponseError::GroupIdNotFound);
            }
            let share = Heartbeat {
                kind: MemberKind::Share,
                ..Heartbeat::default()
            };
            self.convert_classic(&mut locked, &share)
                .map_err(|why| why.error)?;
            self.request(&mut locked, AssignedGroup::store_empty)
        };
        receive(response).await.map(drop).map_err(|why| why.error)
    }

    /// Describes a group with broker-side assignment; `None` if no group of this type has the id.
    pub fn describe_assigned(
        &self,
        group: &str,
        group_type: GroupType,
    ) -> Result<Option<AssignedDescription>, ResponseError> {
        Ok(match self.lock(group)?.group() {
            Group::Assigned(live) if live.state().kind.group_type() == group_type => {
                Some(AssignedDescription {
                    state: live.phase(),
                    assignor: live.assignor(),
                    group_epoch: live.group_epoch(),
                    group: live.state().clone(),
                })
            }
            _ => None,
        })
    }

    /// Checks that a member, or a client without a member id, may fetch a group's offsets.
    pub fn check_fetch(
        &self,
        group: &str,
        member_id: Option<&str>,
        epoch: i32,
    ) -> Result<(), ResponseError> {
        match self.lock(group)?.group() {
            Group::Assigned(live) if live.state().kind.is_share() => {
                Err(ResponseError::GroupIdNotFound)
            }
            Group::Assigned(live) => live.check_fetch(member_id, epoch),
            Group::Classic(_) => Ok(()),
        }
    }
}

async fn receive(response: Receiver<Response>) -> Result<Accepted, Refused> {
    match response.await {
        Ok(Response::Assigned(response)) => response,
        _ => Err(ResponseError::NotCoordinator.into()),
    }
}

fn not_found(locked: &mut Locked<'_>, requested: GroupType) -> Refused {
    let message = if locked.exists() {
        format!("Group {} is not a {} group.", locked.id, requested.name())
    } else {
        format!("Group {} not found.", locked.id)
    };
    Refused::new(ResponseError::GroupIdNotFound, message)
}
