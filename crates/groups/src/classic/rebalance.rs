//! Rebalances: when one starts, which members it waits for, and how it ends.

use kafka_protocol::ResponseError;

use super::{ClassicGroup, JoinedMember, OnStored, Phase, millis};
use crate::live_group::Millis;
use crate::rebalances::{Cause, Event, Reason};

impl ClassicGroup {
    /// Starts a rebalance unless one is already waiting for members.
    pub(super) fn prepare_rebalance(&mut self, cause: Cause, now: Millis) {
        let (delay_ms, initial_ms_left) = match self.phase {
            Phase::Preparing { .. } => return,
            Phase::Empty => {
                let delay_ms = self.limits.initial_rebalance_delay_ms;
                (
                    delay_ms,
                    Some(self.rebalance_timeout().saturating_sub(delay_ms)),
                )
            }
            Phase::Completing { .. } | Phase::Stable => {
                self.fail_syncs(ResponseError::RebalanceInProgress);
                (self.rebalance_timeout(), None)
            }
        };
        self.report(cause);
        self.sync_deadline = None;
        self.phase = Phase::Preparing {
            deadline: now + delay_ms,
            initial_ms_left,
            grew: false,
        };
    }

    fn report(&mut self, cause: Cause) {
        self.events.push(Event {
            cause,
            epoch: next_generation(self.generation),
            starts_rebalance: !matches!(self.phase, Phase::Preparing { .. }),
        });
    }

    /// Starts the next generation if all members have joined, or the deadline has passed.
    pub(super) fn complete_join_when_ready(&mut self, now: Millis) {
        let Phase::Preparing {
            deadline,
            initial_ms_left,
            grew,
        } = self.phase
        else {
            return;
        };
        let all_joined = self.pending.is_empty()
            && self
                .members
                .values()
                .all(|member| member.join_waiter.is_some());
        match initial_ms_left {
            _ if self.members.is_empty() => self.complete_join(now),
            Some(left_ms) if now >= deadline && grew && left_ms > 0 => {
                let delay_ms = self.limits.initial_rebalance_delay_ms.min(left_ms);
                self.phase = Phase::Preparing {
                    deadline: now + delay_ms,
                    initial_ms_left: Some(left_ms - delay_ms),
                    grew: false,
                };
            }
            Some(_) if now >= deadline => self.complete_join(now),
            None if now >= deadline || all_joined => self.complete_join(now),
            _ => {}
        }
    }

    fn complete_join(&mut self, now: Millis) {
        let missing: Vec<String> = self
            .members
            .values()
            .filter(|member| member.join_waiter.is_none() && member.record().instance_id.is_none())
            .map(|member| member.record().id.clone())
            .collect();
        for id in missing {
            self.evict(&id, Reason::RebalanceTimeout, now);
        }
        if self.members.is_empty() {
            self.generation = next_generation(self.generation);
            self.protocol = None;
            self.leader = None;
            self.phase = Phase::Empty;
            self.store(None, OnStored::Nothing);
            return;
        }
        if !self.elect_joined_leader() {
            // All members are static and have not rejoined. They remain members until their
            // sessions expire.
            let deadline = now + self.rebalance_timeout();
            self.phase = Phase::Preparing {
                deadline,
                initial_ms_left: None,
                grew: false,
            };
            return;
        }
        self.generation = next_generation(self.generation);
        self.protocol = self.select_protocol();
        self.phase = Phase::Completing { storing: false };
        self.sync_deadline = Some(now + self.rebalance_timeout());
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            let joined = self.joined(&id);
            let Some(member) = self.members.get_mut(&id) else {
                continue;
            };
            member.new = false;
            member.synced = false;
            member.deadline = now + millis(member.record().session_timeout_ms);
            if let Some(token) = member.join_waiter.take() {
                self.respond_to_join(token, Ok(joined));
            }
        }
    }

    /// Keeps the leader if it has rejoined, or else elects the first rejoined member. Returns
    /// `false` if no member has rejoined.
    fn elect_joined_leader(&mut self) -> bool {
        let joined = |id: &String| {
            self.members
                .get(id)
                .is_some_and(|m| m.join_waiter.is_some())
        };
        if !self.leader.as_ref().is_some_and(joined) {
            match self.members.keys().find(|id| joined(id)).cloned() {
                Some(first) => self.leader = Some(first),
                None => return false,
            }
        }
        true
    }

    pub(super) fn evict(&mut self, id: &str, reason: Reason, now: Millis) {
        self.remove_member(id, self.cause(reason, id), now);
    }

    /// Removes a member and starts a rebalance. After its last removal, the caller must call
    /// [`Self::complete_join_when_ready`], which scans all members.
    pub(super) fn remove_member(&mut self, id: &str, cause: Cause, now: Millis) {
        self.forget_member(id);
        match self.phase {
            Phase::Preparing { .. } => self.report(cause),
            _ => self.prepare_rebalance(cause, now),
        }
    }

    /// Removes a member without a rebalance.
    fn forget_member(&mut self, id: &str) {
        let Some(member) = self.members.remove(id) else {
            return;
        };
        if let Some(instance) = &member.record().instance_id {
            self.instances.remove(instance);
        }
        if let Some(token) = member.join_waiter {
            self.refuse_join(token, ResponseError::UnknownMemberId, id);
        }
        if let Some(token) = member.sync_waiter {
            self.respond_to_sync(token, Err(ResponseError::UnknownMemberId));
        }
        if self.leader.as_deref() == Some(id) {
            self.leader = self.members.keys().next().cloned();
        }
    }

    /// Removes the members that have joined but not sent SyncGroup.
    pub(super) fn remove_unsynced(&mut self, now: Millis) {
        if self.phase == (Phase::Completing { storing: true }) {
            self.sync_deadline = Some(now + self.rebalance_timeout());
            return;
        }
        self.sync_deadline = None;
        let unsynced: Vec<String> = self
            .members
            .values()
            .filter(|member| !member.synced)
            .map(|member| member.record().id.clone())
            .collect();
        for id in unsynced {
            self.evict(&id, Reason::RebalanceTimeout, now);
        }
        self.complete_join_when_ready(now);
    }

    /// Fails all pending requests with REBALANCE_IN_PROGRESS, because the group changes its
    /// protocol.
    pub(crate) fn fail_pending_requests(&mut self) {
        self.fail_syncs(ResponseError::RebalanceInProgress);
        let members = self.members.values_mut();
        let waiters =
            members.filter_map(|it| Some((it.join_waiter.take()?, it.record().id.clone())));
        for (token, id) in waiters.collect::<Vec<_>>() {
            self.refuse_join(token, ResponseError::RebalanceInProgress, &id);
        }
    }

    /// Responds with an error to all members that wait for their assignment.
    pub(super) fn fail_syncs(&mut self, error: ResponseError) {
        let waiters: Vec<_> = self
            .members
            .values_mut()
            .filter_map(|member| member.sync_waiter.take())
            .collect();
        for token in waiters {
            self.respond_to_sync(token, Err(error));
        }
    }

    /// The protocol that most members prefer, among those that all members support.
    pub(super) fn select_protocol(&self) -> Option<String> {
        let mut votes: Vec<(&str, usize)> = Vec::new();
        for member in self.members.values() {
            let mut names = member
                .record()
                .protocols
                .iter()
                .map(|(name, _)| name.as_str());
            let Some(choice) = names.find(|name| self.members.all_support(name)) else {
                continue;
            };
            match votes.iter_mut().find(|(name, _)| *name == choice) {
                Some((_, count)) => *count += 1,
                None => votes.push((choice, 1)),
            }
        }
        let most = votes.iter().map(|(_, count)| *count).max()?;
        votes
            .iter()
            .find(|(_, count)| *count == most)
            .map(|(name, _)| name.to_string())
    }

    /// All members, with their metadata for the chosen protocol.
    pub(super) fn members_for_leader(&self) -> Vec<JoinedMember> {
        let members = self.members.values().map(|member| JoinedMember {
            member_id: member.record().id.clone(),
            instance_id: member.record().instance_id.clone(),
            metadata: member
                .record()
                .protocols
                .iter()
                .find(|(name, _)| Some(name) == self.protocol.as_ref())
                .map(|(_, metadata)| metadata.clone())
                .unwrap_or_default(),
        });
        members.collect()
    }

    pub(super) fn rebalance_timeout(&self) -> Millis {
        let timeouts = self
            .members
            .values()
            .map(|member| millis(member.record().rebalance_timeout_ms));
        timeouts.max().unwrap_or(1)
    }
}

fn next_generation(generation: i32) -> i32 {
    generation.checked_add(1).unwrap_or(1)
}
