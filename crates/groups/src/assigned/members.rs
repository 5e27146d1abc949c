//! Handles members that join, change their subscription or leave.

use std::collections::BTreeSet;

use drave_base::limits::GROUP_PATTERNS_MAX;
use drave_base::pattern::Pattern;
use kafka_protocol::ResponseError;

use super::kind::Kind;
use super::requests::{Heartbeat, Refused};
use super::stored::{Member, Subscription};
use super::streams_members::has_any;
use super::{AWAY, AssignedGroup, Session, reconcile};
use crate::assigned::requests::Accepted;
use crate::live_group::Millis;

impl AssignedGroup {
    /// Checks a heartbeat, and adds, changes or removes its member.
    pub(super) fn admit(&mut self, heartbeat: &Heartbeat, now: Millis) -> Result<(), Refused> {
        if heartbeat.epoch < 0 {
            return self.leave(heartbeat);
        }
        let id = &heartbeat.member_id;
        let members = &self.state.members;
        let members_max = match self.state.kind {
            Kind::Share => self.settings.share_members_max,
            Kind::Streams(_) => self.settings.streams_members_max,
            Kind::Consumer => self.settings.members_max,
        };
        if members.len() >= members_max && !members.contains_key(id) {
            return Err(Refused::full("members"));
        }
        let (replaced, before) = match heartbeat.epoch {
            0 => self.find_joining(heartbeat)?,
            _ => (None, Some(self.find(heartbeat)?)),
        };
        let is_new = before.is_none();
        let before = before.cloned().unwrap_or_default();
        if let Some(told) = heartbeat.streams() {
            self.hear(id, told, now)?;
        }
        let subscription = heartbeat.subscription(&before.subscription);
        if subscription != before.subscription {
            self.check_subscription(id, &subscription)?;
        }
        let mut after = Member {
            instance_id: heartbeat.instance_id.clone().or(before.instance_id),
            rack: heartbeat.rack.clone().or(before.rack),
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
            ..before
        };
        if after.streams != before.streams {
            self.check_room(id, after.chosen_bytes())?;
        }
        if heartbeat.streams().is_some() && heartbeat.epoch == 0 {
            // Its process has no tasks, whatever it had before.
            (after.assigned, after.revoking) = Default::default();
        }
        let is_elsewhere = match (&before.streams, &after.streams) {
            (Some(before), Some(after)) => !after.is_placed_as(before),
            _ => false,
        };
        self.needs_target |= is_new
            || is_elsewhere
            || after.subscription != before.subscription
            || after.assignor != before.assignor;
        if let Some(replaced) = replaced {
            self.put(&replaced, None);
        }
        if !after.subscription.pattern.is_empty() {
            let known = self.rights.insert(id.clone(), heartbeat.rights.clone());
            self.needs_target |= known.is_none();
        }
        self.put(id, Some(after));
        if !self.sessions.contains_key(id) {
            self.begin_session(id, now);
        }
        Ok(())
    }

    /// The member that joins, if the group has it. A static member that has restarted comes with another id, and
    /// replaces the one with the id that is returned.
    fn find_joining(
        &self,
        heartbeat: &Heartbeat,
    ) -> Result<(Option<String>, Option<&Member>), Refused> {
        let id = &heartbeat.member_id;
        let instance = heartbeat.instance_id.as_ref();
        let holder = instance.and_then(|instance| self.instances.get(instance));
        let Some(holder) = holder.filter(|holder| *holder != id) else {
            return Ok((None, self.state.members.get(id)));
        };
        let member = &self.state.members[holder];
        // Classic members don't say that they go.
        let may_replace = member.classic.is_some() || heartbeat.classic.is_some();
        if member.epoch != AWAY && !may_replace {
            let message = format!(
                "The instance id is still in use by member {holder}, which has not left the group."
            );
            return Err(Refused::new(ResponseError::UnreleasedInstanceId, message));
        }
        Ok((Some(holder.clone()), Some(member)))
    }

    /// The member that sends a heartbeat, if it may go on with its epoch.
    fn find(&self, heartbeat: &Heartbeat) -> Result<&Member, Refused> {
        let member = self.find_by_id(heartbeat)?;
        let knows_previous = || {
            let owned = heartbeat.owned.as_ref();
            heartbeat.epoch == member.previous_epoch
                && owned.is_some_and(|owned| owned.is_within(&member.assigned))
        };
        if heartbeat.epoch == member.epoch || (heartbeat.epoch < member.epoch && knows_previous()) {
            return Ok(member);
        }
        let (epoch, known) = (heartbeat.epoch, member.epoch);
        let message = format!(
            "The member's epoch is {known}, not {epoch}. The member must abandon all its \
             partitions and rejoin."
        );
        Err(Refused::new(ResponseError::FencedMemberEpoch, message))
    }

    fn find_by_id(&self, heartbeat: &Heartbeat) -> Result<&Member, Refused> {
        let id = &heartbeat.member_id;
        let unknown = |message: String| Refused::new(ResponseError::UnknownMemberId, message);
        if let Some(instance) = &heartbeat.instance_id {
            match self.instances.get(instance) {
                None => {
                    return Err(unknown(format!(
                        "No member has the instance id {instance}."
                    )));
                }
                Some(holder) if holder != id => {
                    let message = format!("Instance id {instance} now belongs to member {holder}.");
                    return Err(Refused::new(ResponseError::FencedInstanceId, message));
                }
                Some(_) => {}
            }
        }
        let member = self.state.members.get(id);
        member.ok_or_else(|| unknown(format!("Member {id} is not in group {}.", self.id)))
    }

    /// Removes a member, or notes that a static one will come back.
    fn leave(&mut self, heartbeat: &Heartbeat) -> Result<(), Refused> {
        let member = self.find_by_id(heartbeat)?;
        if heartbeat.epoch == AWAY {
            let away = Member {
                epoch: AWAY,
                // Its process has ended.
                revoking: Default::default(),
                ..member.clone()
            };
            self.put(&heartbeat.member_id, Some(away));
        } else {
            self.remove(&heartbeat.member_id);
        }
        if let Some(told) = heartbeat.streams() {
            self.note_end(&heartbeat.member_id, told);
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.put(id, None);
        self.needs_target = true;
    }

    /// Checks that a member with so many chosen bytes fits into the group.
    fn check_room(&self, id: &str, bytes: usize) -> Result<(), Refused> {
        let others = self.state.members.iter().filter(|(other, _)| *other != id);
        let others = others.map(|(_, member)| member.chosen_bytes());
        if others.sum::<usize>() + bytes > self.settings.bytes_max {
            Err(Refused::full("subscriptions"))
        } else {
            Ok(())
        }
    }

    fn check_subscription(&self, id: &str, subscription: &Subscription) -> Result<(), Refused> {
        let others = self.state.members.iter().filter(|(other, _)| *other != id);
        let others = others.map(|(_, member)| &member.subscription);
        self.check_room(id, subscription.bytes())?;
        let pattern = &subscription.pattern;
        if pattern.is_empty() {
            return Ok(());
        }
        if Pattern::parse(pattern).is_err() {
            let message =
                format!("`{pattern}` is not a valid regular expression, or is too large.");
            return Err(Refused::new(
                ResponseError::InvalidRegularExpression,
                message,
            ));
        }
        let patterns: BTreeSet<&String> = others.map(|other| &other.pattern).collect();
        if patterns.contains(pattern) || patterns.len() < GROUP_PATTERNS_MAX {
            Ok(())
        } else {
            Err(Refused::full("regular expressions"))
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
        let before = self.find_by_id(heartbeat)?;
        let threads = self.same_process(id, before);
        let is_free = |topic, partition| {
            let owner = self.owners.get(&(topic, partition));
            owner.is_none_or(|owner| owner == id) && !has_any(&threads, topic, partition)
        };
        let owned = heartbeat.owned.as_ref();
        let after = reconcile::step(before, self.state.epoch, owned, is_free);
        let may_not_know = heartbeat.epoch != before.epoch || heartbeat.is_full();
        let mut accepted = Accepted {
            member_id: id.clone(),
            epoch: after.epoch,
            assignment: (may_not_know || after.assigned != before.assigned)
                .then(|| after.assigned.clone()),
            streams: None,
        };
        let goes_on = after.revoking == before.revoking;
        self.put(id, Some(after));
        if !goes_on || heartbeat.classic.is_some() {
            self.watch_revocation(id, now);
        }
        accepted.streams = self.streams_answer(heartbeat);
        Ok(accepted)
    }

    pub(super) fn begin_session(&mut self, id: &str, now: Millis) {
        let session = Session {
            ends_at: now + self.session_timeout_ms(id),
            revoked_by: None,
        };
        self.sessions.insert(id.to_owned(), session);
    }

    /// Sets the deadline by which the member must revoke its partitions.
    pub(super) fn watch_revocation(&mut self, id: &str, now: Millis) {
        let (Some(member), Some(session)) = (self.state.members.get(id), self.sessions.get_mut(id))
        else {
            return;
        };
        let timeout_ms = Millis::try_from(member.rebalance_timeout_ms).unwrap_or(0);
        session.revoked_by = (!member.revoking.is_empty()).then_some(now + timeout_ms.max(1));
    }
}
