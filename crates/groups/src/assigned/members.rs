//! Handles members that join, change their subscription or leave.

use kafka_protocol::ResponseError;

use super::kind::Kind;
use super::requests::{Heartbeat, Refused};
use super::stored::Member;
use super::streams_members::has_any;
use super::{AWAY, AssignedGroup, Session, reconcile};
use crate::assigned::requests::Accepted;
use crate::live_group::{Millis, millis};
use crate::membership::Membership;
use crate::rebalances::{Cause, Reason};

impl AssignedGroup {
    /// Checks a heartbeat, and adds, changes or removes its member.
    pub(crate) fn admit(&mut self, heartbeat: &Heartbeat, now: Millis) -> Result<(), Refused> {
        if heartbeat.epoch < 0 {
            return self.leave(heartbeat);
        }
        let id = &heartbeat.member_id;
        self.check_size(heartbeat)?;
        let (replaced, before) = match heartbeat.epoch {
            0 => self.find_joining(heartbeat)?,
            _ => (None, Some(self.find(heartbeat)?)),
        };
        let is_new = before.is_none();
        let before = before.cloned().unwrap_or_default();
        let subscription = heartbeat.subscription(&before.subscription);
        if subscription.pattern != before.subscription.pattern {
            self.check_pattern(&before.subscription.pattern, &subscription.pattern)?;
        }
        let mut after = Member {
            instance_id: heartbeat.instance_id.clone().or(before.instance_id.clone()),
            rack: heartbeat.rack.clone().or(before.rack.clone()),
            client_id: heartbeat.client_id.clone(),
            client_host: heartbeat.client_host.clone(),
            rebalance_timeout_ms: (heartbeat.rebalance_timeout_ms)
                .unwrap_or(before.rebalance_timeout_ms),
            classic: heartbeat.classic.clone(),
            assignor: heartbeat.assignor.clone().or(before.assignor.clone()),
            subscription,
            streams: heartbeat
                .streams()
                .map(|it| it.client(before.streams.as_ref())),
            ..before.clone()
        };
        if after.streams != before.streams || after.subscription != before.subscription {
            self.check_capacity(&before, &after)?;
        }
        if let Some(request) = heartbeat.streams() {
            self.record_streams_heartbeat(id, request, now)?;
        }
        if replaced.is_some() || before.epoch == AWAY {
            (after.epoch, after.previous_epoch) = (self.state.epoch, 0);
        }
        if heartbeat.streams().is_some() && heartbeat.epoch == 0 {
            // A joining streams member owns no tasks, regardless of its previous assignment.
            (after.assigned, after.revoking) = Default::default();
        }
        let starts_epoch = self.starts_epoch(&before, &after);
        let assignor = (after.assignor != before.assignor).then(|| self.assignor());
        let cause = change_cause(heartbeat, (!is_new).then_some(&before), &after);
        if after.subscription.pattern != before.subscription.pattern {
            (self.needs_target, self.target_cause) = (true, Some(cause.clone()));
        }
        if let Some(replaced) = &replaced {
            self.put(replaced, None);
        }
        self.awaited.remove(id);
        if !after.subscription.pattern.is_empty() {
            let known = self
                .permissions
                .insert(id.clone(), heartbeat.permissions.clone());
            self.needs_target |= known.is_none();
        }
        self.put(id, Some(after));
        if starts_epoch || assignor.is_some_and(|before| before != self.assignor()) {
            self.bump_epoch(cause);
        }
        if !self.sessions.contains_key(id) {
            self.begin_session(id, now);
        }
        if replaced.is_some()
            && let Some(session) = self.sessions.get_mut(id)
        {
            session.replaced = replaced;
        }
        Ok(())
    }

    /// Refuses a new member of a full group. As in Kafka, a lowered limit evicts no member.
    fn check_size(&self, heartbeat: &Heartbeat) -> Result<(), Refused> {
        let members_max = match self.state.kind {
            Kind::Share => self.settings.share_members_max,
            Kind::Streams(_) => self.settings.streams_members_max,
            Kind::Consumer => self.settings.members_max,
        };
        let instance = heartbeat.instance_id.as_ref();
        let is_known = self.has_member(&heartbeat.member_id)
            || instance.is_some_and(|it| self.holder_of(it).is_some());
        if is_known || self.state.members.len() < members_max {
            return Ok(());
        }
        let kind = self.state.kind.group_type().name();
        let message =
            format!("The {kind} group has reached its maximum capacity of {members_max} members.");
        Err(Refused::new(ResponseError::GroupMaxSizeReached, message))
    }

    /// Finds the joining member, if it is already in the group. A restarted static member has a new
    /// id; the id of the member that it replaces is returned too.
    fn find_joining(
        &self,
        heartbeat: &Heartbeat,
    ) -> Result<(Option<String>, Option<&Member>), Refused> {
        let id = &heartbeat.member_id;
        let instance = heartbeat.instance_id.as_ref();
        if heartbeat.rejoins && instance.is_some() {
            return Ok((None, Some(self.find_by_id(heartbeat)?)));
        }
        let holder = instance.and_then(|instance| self.instances.get(instance));
        let Some(holder) = holder.filter(|holder| *holder != id) else {
            return Ok((None, self.state.members.get(id)));
        };
        let member = &self.state.members[holder];
        // A static classic member sends no leave request.
        let may_replace = member.classic.is_some() || heartbeat.classic.is_some();
        if member.epoch != AWAY && !may_replace {
            let message = format!(
                "The instance id is still in use by member {holder}, which has not left the group."
            );
            return Err(Refused::new(ResponseError::UnreleasedInstanceId, message));
        }
        let session = self.sessions.get(holder);
        if member.epoch != AWAY && session.is_some_and(|it| it.replaced.as_ref() == Some(id)) {
            let message = format!("Member {id} was replaced by member {holder}.");
            return Err(Refused::new(ResponseError::FencedInstanceId, message));
        }
        Ok((Some(holder.clone()), Some(member)))
    }

    /// Finds the sender of a heartbeat, and validates its epoch.
    fn find(&self, heartbeat: &Heartbeat) -> Result<&Member, Refused> {
        let member = self.find_by_id(heartbeat)?;
        let knows_previous = || {
            let owned = heartbeat.owned.as_ref();
            heartbeat.epoch == member.previous_epoch
                && owned.is_some_and(|owned| reconcile::may_own(member, owned))
        };
        if heartbeat.epoch == member.epoch || (heartbeat.epoch < member.epoch && knows_previous()) {
            return Ok(member);
        }
        let (epoch, known) = (heartbeat.epoch, member.epoch);
        let kind = self.state.kind.group_type().name();
        let order = if epoch > known { "greater" } else { "smaller" };
        let message = format!(
            "The {kind} group member has a {order} member epoch ({epoch}) than the one known by \
             the group coordinator ({known}). The member must abandon all its partitions and \
             rejoin."
        );
        Err(Refused::new(ResponseError::FencedMemberEpoch, message))
    }

    fn find_by_id(&self, heartbeat: &Heartbeat) -> Result<&Member, Refused> {
        let id = &heartbeat.member_id;
        let instance = heartbeat.instance_id.as_deref();
        self.check_ids(id, instance).map_err(|error| {
            let message = match instance.map(|it| (it, self.holder_of(it))) {
                Some((it, Some(holder))) => {
                    format!("Instance id {it} now belongs to member {holder}.")
                }
                Some((it, None)) => format!("No member has the instance id {it}."),
                None => format!("Member {id} is not a member of group {}.", self.id),
            };
            Refused::new(error, message)
        })?;
        Ok(&self.state.members[id])
    }

    /// Removes a member, or marks a static member as temporarily away.
    fn leave(&mut self, heartbeat: &Heartbeat) -> Result<(), Refused> {
        let member = self.find_by_id(heartbeat)?;
        if heartbeat.epoch == AWAY {
            let away = Member {
                epoch: AWAY,
                // The member's process has exited.
                revoking: Default::default(),
                ..member.clone()
            };
            self.put(&heartbeat.member_id, Some(away));
        } else {
            let cause = member.cause(Reason::MemberLeft, &heartbeat.member_id);
            let cause = cause.with_client_reason(heartbeat.reason.as_deref());
            self.remove(&heartbeat.member_id, cause);
        }
        if let Some(request) = heartbeat.streams() {
            self.record_shutdown_request(&heartbeat.member_id, request);
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, id: &str, cause: Cause) {
        self.put(id, None);
        self.bump_epoch(cause);
        if self.state.members.is_empty() {
            self.state.epoch = self.group_epoch;
            (self.needs_target, self.last_target_at) = (false, None);
        }
    }

    /// Checks that the group stays within its size limit when a member changes.
    fn check_capacity(&self, before: &Member, after: &Member) -> Result<(), Refused> {
        let (old, new) = (&before.subscription.topics, &after.subscription.topics);
        let lists = self.state.lists.bytes_after(old, new);
        let chosen = self.index.chosen_bytes + after.chosen_bytes() - before.chosen_bytes();
        if lists + chosen > self.settings.bytes_max {
            Err(Refused::full("subscriptions"))
        } else {
            Ok(())
        }
    }

    /// Moves the member of an admitted heartbeat towards its target, and returns the response.
    pub(super) fn respond(
        &mut self,
        heartbeat: &Heartbeat,
        now: Millis,
    ) -> Result<Accepted, Refused> {
        let id = &heartbeat.member_id;
        if heartbeat.epoch < 0 {
            return Ok(Accepted {
                member_id: id.clone(),
                epoch: heartbeat.epoch,
                assignment: None,
                streams: None,
            });
        }
        self.trim_target(id);
        let before = self.find_by_id(heartbeat)?;
        if before.epoch == AWAY {
            // The member has left later in this batch. A step would undo that.
            let message = format!("Member {id} has left the group.");
            return Err(Refused::new(ResponseError::FencedMemberEpoch, message));
        }
        let threads = self.same_process(id, before);
        let is_free = |topic, partition| {
            let owner = self.owners.get(&(topic, partition));
            owner.is_none_or(|owner| owner == id) && !has_any(&threads, topic, partition)
        };
        let owned = heartbeat.owned.as_ref();
        let after = reconcile::step(before, self.state.epoch, owned, is_free);
        let may_lack = heartbeat.may_have_missed(&after.assigned)
            || self.sessions.get(id).is_some_and(|it| it.lacks_tasks);
        let postpones = heartbeat.streams().is_some() && self.needs_target;
        let may_not_know =
            heartbeat.epoch == 0 || heartbeat.epoch != before.epoch || may_lack && !postpones;
        let accepted = Accepted {
            member_id: id.clone(),
            epoch: after.epoch,
            assignment: (may_not_know || after.assigned != before.assigned)
                .then(|| after.assigned.clone()),
            streams: None,
        };
        let assert_progress = after.revoking == before.revoking;
        self.put(id, Some(after));
        if let Some(session) = self.sessions.get_mut(id) {
            session.lacks_tasks = may_lack && accepted.assignment.is_none();
        }
        if !assert_progress || heartbeat.classic.is_some() {
            self.watch_revocation(id, now);
        }
        Ok(accepted)
    }

    pub(super) fn begin_session(&mut self, id: &str, now: Millis) {
        let session = Session {
            ends_at: now + self.session_timeout_ms(id),
            ..Session::default()
        };
        self.sessions.insert(id.to_owned(), session);
    }

    /// Sets the deadline by which the member must revoke its partitions.
    pub(super) fn watch_revocation(&mut self, id: &str, now: Millis) {
        let (Some(member), Some(session)) = (self.state.members.get(id), self.sessions.get_mut(id))
        else {
            return;
        };
        let timeout_ms = millis(member.rebalance_timeout_ms);
        session.revoked_by = (!member.revoking.is_empty()).then_some(now + timeout_ms);
    }
}

/// The cause to report if a heartbeat's change to its member starts a rebalance.
fn change_cause(heartbeat: &Heartbeat, before: Option<&Member>, after: &Member) -> Cause {
    let reason = match before {
        None => Reason::MemberJoined,
        Some(before) if before.subscription != after.subscription => Reason::SubscriptionChanged,
        Some(_) => Reason::MemberChanged,
    };
    let cause = after.cause(reason, &heartbeat.member_id);
    cause.with_client_reason(heartbeat.reason.as_deref())
}
