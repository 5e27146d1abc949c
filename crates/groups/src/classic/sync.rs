//! SyncGroup: commits the group leader's assignments to the log, then sends each member its
//! assignment.

use kafka_protocol::ResponseError;

use super::{ClassicGroup, OnStored, Phase, Sync, Synced, read_pause};
use crate::live_group::{Millis, Token};
use crate::membership::Membership;

impl ClassicGroup {
    /// Handles SyncGroup. The response is emitted as an effect, now or when the leader's
    /// assignments are stored.
    pub(crate) fn sync(&mut self, sync: Sync, token: Token, now: Millis) {
        if let Err(error) = self.try_sync(sync, token, now) {
            self.respond_to_sync(token, Err(error));
        }
    }

    fn try_sync(&mut self, sync: Sync, token: Token, now: Millis) -> Result<(), ResponseError> {
        self.check_member(&sync.identity)?;
        self.check_generation(sync.generation)?;
        let other_type = sync
            .protocol_type
            .is_some_and(|protocol_type| protocol_type != self.protocol_type);
        let other_protocol = sync.protocol.is_some() && sync.protocol != self.protocol;
        if other_type || other_protocol {
            return Err(ResponseError::InconsistentGroupProtocol);
        }
        let id = sync.identity.member_id;
        match self.phase {
            Phase::Empty => Err(ResponseError::UnknownMemberId),
            Phase::Preparing { .. } => Err(ResponseError::RebalanceInProgress),
            Phase::Stable => {
                self.record_sync(&id, None, now);
                let synced = self.synced(&id);
                self.respond_to_sync(token, Ok(synced));
                Ok(())
            }
            Phase::Completing { storing } => {
                let leads = self.leader.as_deref() == Some(&id);
                if leads {
                    let bytes: usize = sync.assignments.values().map(|bytes| bytes.len()).sum();
                    // The coordinator would take such an assignment for a stored pause.
                    let is_reserved = sync.assignments.values().any(|it| read_pause(it).is_some());
                    if bytes > self.limits.bytes_max || is_reserved {
                        return Err(ResponseError::UnknownServerError);
                    }
                }
                self.record_sync(&id, Some(token), now);
                if leads && !storing {
                    self.phase = Phase::Completing { storing: true };
                    let mut assignments = sync.assignments;
                    assignments.retain(|id, _| self.members.contains_key(id));
                    let generation = self.generation;
                    self.store(
                        Some(&assignments.clone()),
                        OnStored::Assign {
                            generation,
                            assignments,
                        },
                    );
                }
                Ok(())
            }
        }
    }

    pub(super) fn respond_to_syncs(&mut self, now: Millis) {
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            let waiter = self
                .members
                .get_mut(&id)
                .and_then(|member| member.sync_waiter.take());
            if let Some(token) = waiter {
                self.extend_session(&id, now);
                let synced = self.synced(&id);
                self.respond_to_sync(token, Ok(synced));
            }
        }
    }

    /// Records a member's SyncGroup. `waiter` is the request that awaits the assignment.
    fn record_sync(&mut self, id: &str, waiter: Option<Token>, now: Millis) {
        self.extend_session(id, now);
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        member.synced = true;
        let earlier = std::mem::replace(&mut member.sync_waiter, waiter);
        if let Some(token) = earlier {
            self.respond_to_sync(token, Err(ResponseError::RebalanceInProgress));
        }
        if self.members.values().all(|member| member.synced) {
            self.sync_deadline = None;
        }
    }

    fn synced(&self, id: &str) -> Synced {
        let assignment = self
            .members
            .get(id)
            .map(|member| member.record().assignment.clone());
        Synced {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone().unwrap_or_default(),
            assignment: assignment.unwrap_or_default(),
        }
    }
}
