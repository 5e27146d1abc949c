//! Member sessions: a heartbeat extends the session, and a member is removed when its session
//! expires.

use kafka_protocol::ResponseError;

use super::{ClassicGroup, Identity, Phase, millis};
use crate::live_group::Millis;
use crate::membership::Membership;
use crate::rebalances::Reason;

impl ClassicGroup {
    /// Extends the session of a member.
    pub(crate) fn heartbeat(
        &mut self,
        identity: &Identity,
        generation: i32,
        now: Millis,
    ) -> Result<(), ResponseError> {
        self.check_member(identity)?;
        self.check_generation(generation)?;
        self.extend_session(&identity.member_id, now);
        match self.phase {
            Phase::Empty => Err(ResponseError::UnknownMemberId),
            Phase::Preparing { .. } => Err(ResponseError::RebalanceInProgress),
            Phase::Completing { .. } | Phase::Stable => Ok(()),
        }
    }

    pub(crate) fn extend_session(&mut self, id: &str, now: Millis) {
        if let Some(member) = self.members.get_mut(id) {
            member.deadline = now + millis(member.record().session_timeout_ms);
        }
    }

    /// Returns the earliest deadline of a session, an unused member id, or a join or sync phase.
    pub(super) fn next_session_end(&self) -> Option<Millis> {
        let phase = match self.phase {
            Phase::Preparing { deadline, .. } => Some(deadline),
            _ => None,
        };
        let members = self.members.values().map(|member| member.deadline);
        let pending = self.pending.values().copied();
        members
            .chain(pending)
            .chain(phase)
            .chain(self.sync_deadline)
            .min()
    }

    /// Expires sessions and unused member ids, and handles the join and sync deadlines.
    pub(super) fn expire_sessions(&mut self, now: Millis) {
        let pending = self.pending.len();
        self.pending.retain(|_, deadline| *deadline > now);
        if self.pending.len() != pending {
            self.complete_join_when_ready(now);
        }
        let expired: Vec<String> = self
            .members
            .values()
            .filter(|member| member.deadline <= now)
            .map(|member| member.record().id.clone())
            .collect();
        for id in expired {
            let Some(member) = self.members.get_mut(&id) else {
                continue;
            };
            let waits = member.join_waiter.is_some() || member.sync_waiter.is_some();
            if waits && !member.new {
                member.deadline = now + millis(member.record().session_timeout_ms);
            } else if waits {
                self.evict(&id, Reason::RebalanceTimeout, now);
            } else {
                self.evict(&id, Reason::SessionTimeout, now);
            }
        }
        if self.sync_deadline.is_some_and(|deadline| deadline <= now) {
            self.remove_unsynced(now);
        }
        self.complete_join_when_ready(now);
    }
}
