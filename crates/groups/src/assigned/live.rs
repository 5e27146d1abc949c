//! [`LiveGroup`] for groups with broker-side assignment: heartbeats, deadlines, and persisting
//! changes.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use drave_primitives::CollectTree;
use kafka_protocol::ResponseError;

use super::kind::Kind;
use super::stored::Changes;
use super::{Accepted, AssignedGroup, Effect, Heartbeat, Response, Responses, reconcile};
use crate::command::{ChangeMembers, GroupCommand};
use crate::live_group::{LiveGroup, Millis, Token};
use crate::rebalances::{Event, Reason};

/// Backoff after a failed write.
const RETRY_MS: Millis = 100;

impl AssignedGroup {
    /// Handles a heartbeat that leaves the group unchanged. Returns `None` if the heartbeat may
    /// change the group.
    pub(crate) fn keep_alive(&mut self, heartbeat: &Heartbeat, now: Millis) -> Option<Accepted> {
        let id = &heartbeat.member_id;
        let member = self.state.members.get(id)?;
        let is_known = heartbeat.is_plain()
            && !heartbeat.may_have_missed(&member.assigned)
            && !self.sessions.get(id)?.lacks_tasks
            && member.classic.is_none()
            && heartbeat.epoch == member.epoch
            && (heartbeat.instance_id.is_none() || heartbeat.instance_id == member.instance_id)
            && heartbeat.client_id == member.client_id
            && heartbeat.client_host == member.client_host
            && (member.subscription.pattern.is_empty() || self.permissions.contains_key(id));
        let has_work = self.needs_target
            || self.topics_changed
            || !self.queue.is_empty()
            || self.awaits_matches();
        // The group cannot change during a match job, so a reconciled member need not wait for it.
        let is_settled = self.is_saved() && (!has_work || self.patterns.is_matching);
        if !is_known || !is_settled || !reconcile::is_reconciled(member, self.state.epoch) {
            return None;
        }
        self.extend_session(id, now);
        Some(Accepted {
            member_id: id.clone(),
            epoch: heartbeat.epoch,
            assignment: None,
            streams: self.streams_response(heartbeat, &OnceCell::new()),
        })
    }

    /// Handles a heartbeat. The response is emitted as an effect once its changes are stored.
    pub(crate) fn heartbeat(&mut self, heartbeat: Heartbeat, token: Token, now: Millis) {
        self.extend_session(&heartbeat.member_id, now);
        if self.patterns.is_matching && self.queue_bytes >= self.settings.bytes_max {
            let busy = ResponseError::CoordinatorLoadInProgress;
            return self.send(vec![(token, Err(busy.into()))]);
        }
        self.queue_bytes += heartbeat.bytes();
        self.queue.push((token, heartbeat));
        self.advance(false, now);
    }

    pub(super) fn extend_session(&mut self, id: &str, now: Millis) {
        let timeout_ms = self.session_timeout_ms(id);
        if let Some(session) = self.sessions.get_mut(id) {
            session.ends_at = now + timeout_ms;
        }
    }

    /// Handles the queued heartbeats and stores the changes, unless a write is in flight. If
    /// `assigns` is set, a due target assignment is computed even without a heartbeat.
    pub(super) fn advance(&mut self, mut assigns: bool, now: Millis) {
        if self.is_writing() {
            return;
        }
        if self.awaits_matches() {
            return self.save();
        }
        let ready = self
            .queue
            .iter()
            .take_while(|(_, it)| self.patterns.unmatched(it).is_none());
        let later = self.queue.split_off(ready.count());
        self.queue_bytes = later.iter().map(|(_, it)| it.bytes()).sum();
        let heartbeats = std::mem::replace(&mut self.queue, later).into_iter();
        let admitted: Vec<_> = heartbeats
            .map(|(token, heartbeat)| {
                let admitted = self.admit(&heartbeat, now);
                assigns |= admitted.is_ok() && heartbeat.epoch >= 0;
                (token, heartbeat, admitted)
            })
            .collect();
        self.drop_unused_matches();
        if assigns {
            self.update_target(now);
        }
        let responses = admitted.into_iter().map(|(token, heartbeat, admitted)| {
            let response = admitted.and_then(|()| self.respond(&heartbeat, now));
            (token, heartbeat, response)
        });
        let endpoints = OnceCell::new();
        for (token, heartbeat, mut response) in responses.collect::<Vec<_>>() {
            if let Ok(accepted) = &mut response
                && heartbeat.epoch >= 0
            {
                accepted.streams = self.streams_response(&heartbeat, &endpoints);
            }
            self.responses.push((token, response));
        }
        self.save();
    }

    /// Stores a new group without members, and then responds.
    pub(crate) fn store_empty(&mut self, token: Token) {
        self.needs_full_write = true;
        self.responses.push((token, Ok(Accepted::default())));
        self.save();
    }

    /// Whether a proposal is in flight, or waits for its retry.
    pub(super) fn is_writing(&self) -> bool {
        self.is_storing || self.retry_at.is_some()
    }

    pub(crate) fn is_saved(&self) -> bool {
        !self.is_storing && !self.needs_full_write && self.unsaved.is_empty()
    }

    /// Proposes the unsaved changes. Responses wait until they are stored.
    fn save(&mut self) {
        let responses = std::mem::take(&mut self.responses);
        if self.is_saved() {
            return self.send(responses);
        }
        let mut unsaved = std::mem::take(&mut self.unsaved);
        let resubscribed = std::mem::take(&mut self.resubscribed);
        let is_whole = self.needs_full_write || self.was_empty;
        self.was_empty = self.state.members.is_empty();
        let mut same_topics = &unsaved - &resubscribed;
        if is_whole {
            unsaved = self.state.members.keys().cloned().collect_tree();
            same_topics.clear();
        }
        let members = unsaved.into_iter().map(|id| {
            let member = self.state.members.get(&id).cloned();
            (id, member)
        });
        let members: BTreeMap<_, _> = members.collect_tree();
        self.state.revision += 1;
        let kind = match &self.state.kind {
            Kind::Consumer => None,
            Kind::Share => Some(Kind::Share),
            // The topology is large, so only a full record includes it.
            streams @ Kind::Streams(_) => is_whole.then(|| streams.clone()),
        };
        let changes = Changes {
            revision: self.state.revision,
            is_whole,
            epoch: self.state.epoch,
            metadata_index: self.state.metadata_index,
            members,
            kind,
            has_details: true,
            same_topics,
        };
        self.is_storing = true;
        let command = GroupCommand::ChangeMembers(ChangeMembers {
            group: self.id.clone(),
            changes,
        });
        self.effects.push(Effect::Propose(command, responses));
    }

    fn send(&mut self, responses: Responses) {
        let responses = responses.into_iter();
        self.effects
            .extend(responses.map(|(token, response)| Effect::Response(token, response)));
    }

    /// Removes members whose session or revocation timeout has expired.
    pub(super) fn expire_sessions(&mut self, now: Millis) {
        let is_expired = |session: &super::Session| {
            session.ends_at <= now || session.revoked_by.is_some_and(|by| by <= now)
        };
        let sessions = self.sessions.iter();
        let expired = sessions.filter(|(_, session)| is_expired(session));
        let expired: Vec<String> = expired.map(|(id, _)| id.clone()).collect();
        for id in expired {
            let reason = if self.sessions[&id].ends_at <= now {
                Reason::SessionTimeout
            } else {
                Reason::RebalanceTimeout
            };
            self.remove(&id, self.state.members[&id].cause(reason, &id));
        }
    }
}

impl LiveGroup for AssignedGroup {
    type Response = Response;
    type OnStored = Responses;

    fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    fn stored(&mut self, responses: Responses, outcome: Result<(), ResponseError>, now: Millis) {
        self.is_storing = false;
        match outcome {
            Ok(()) => {
                self.needs_full_write = false;
                self.send(responses);
            }
            Err(error) => {
                // The members retry, and their heartbeats are handled against the current state.
                self.needs_full_write = true;
                self.retry_at = Some(now + RETRY_MS);
                let refused = responses.into_iter();
                self.send(
                    refused
                        .map(|(token, _)| (token, Err(error.into())))
                        .collect(),
                );
            }
        }
        self.advance(false, now);
    }

    fn revision(&self) -> u64 {
        self.state.revision
    }

    fn continue_after(&mut self, revision: u64) {
        self.state.revision = self.state.revision.max(revision);
    }

    fn next_deadline(&self) -> Option<Millis> {
        if self.is_writing() || self.patterns.is_matching {
            return self.retry_at;
        }
        let sessions = self.sessions.values();
        sessions
            .flat_map(|session| [Some(session.ends_at), session.revoked_by])
            .flatten()
            .chain(self.streams.assigns_at.filter(|_| self.needs_target))
            .min()
    }

    fn tick(&mut self, now: Millis) {
        if self.is_storing || self.patterns.is_matching || self.retry_at.is_some_and(|at| at > now)
        {
            return;
        }
        if self.retry_at.take().is_none() {
            self.expire_sessions(now);
        }
        let is_delay_over = self.streams.assigns_at.take_if(|at| *at <= now).is_some();
        self.advance(is_delay_over, now);
    }

    fn is_idle(&self) -> bool {
        self.state.members.is_empty() && self.is_saved() && self.queue.is_empty()
    }

    fn bytes(&self) -> usize {
        // Heartbeats wait only briefly for a write, but can wait long for a match job.
        let held = if self.patterns.is_matching {
            self.queue_bytes
        } else {
            0
        };
        self.state.bytes() + self.patterns.bytes() + held
    }
}
