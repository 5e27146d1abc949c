//! Requests of members of classic groups.

use std::sync::Arc;

use kafka_protocol::ResponseError;

use super::Coordinator;
use super::term::Term;
use crate::assigned::AssignedGroup;
use crate::classic::{Answer, ClassicGroup, Identity, Join, JoinRefused, Joined, Sync, Synced};

impl Coordinator {
    /// Joins a group and waits for the rebalance to complete.
    pub async fn join(self: &Arc<Self>, group: &str, join: Join) -> Result<Joined, JoinRefused> {
        if self.uses_consumer_protocol(group, &join)? {
            return self.join_as_classic(group, join).await;
        }
        let member_id = join.identity.member_id.clone();
        let refused = |error| JoinRefused {
            error,
            member_id: member_id.clone(),
        };
        let answer = {
            let mut term = self.serving().map_err(refused)?;
            if !member_id.is_empty() && self.classic_group(&mut term, group).is_none() {
                return Err(refused(ResponseError::UnknownMemberId));
            }
            if !self.has_room(&term, group, &join) {
                return Err(refused(ResponseError::GroupMaxSizeReached));
            }
            if self.classic_group(&mut term, group).is_none() {
                let new = ClassicGroup::new(group, self.limits);
                term.classic.insert(group, new);
            }
            let (token, answer) = term.classic.wait();
            self.with(&mut term, group, |classic: &mut ClassicGroup, now| {
                classic.join(join, token, now)
            });
            answer
        };
        match answer.await {
            Ok(Answer::Join(answer)) => answer,
            _ => Err(refused(ResponseError::NotCoordinator)),
        }
    }

    /// Whether a join fits in `coordinator_bytes_max`. Existing members may use twice as much, so that a full
    /// coordinator refuses only new ones.
    fn has_room(&self, term: &Term, group: &str, join: &Join) -> bool {
        let bytes_max = self.limits.coordinator_bytes_max;
        let is_new = join.identity.member_id.is_empty();
        let state = self.state();
        let fits = if is_new {
            state.groups.contains_key(group) || state.bytes() < bytes_max
        } else {
            true
        };
        let members_max = if is_new { bytes_max } else { bytes_max * 2 };
        let has_room = fits && term.bytes() + join.bytes() <= members_max;
        if !has_room {
            self.refuse_full(group, ResponseError::GroupMaxSizeReached);
        }
        has_room
    }

    /// Returns the member's assignment, and waits for the group's leader to send it.
    pub async fn sync(self: &Arc<Self>, group: &str, sync: Sync) -> Result<Synced, ResponseError> {
        let answer = {
            let mut term = self.serving()?;
            if let Some(consumer) = self.consumer_group(&mut term, group) {
                return consumer.classic_sync(&sync.identity, sync.generation, sync.protocol);
            }
            self.classic_group(&mut term, group)
                .ok_or(ResponseError::UnknownMemberId)?;
            let assigned: usize = sync.assignments.values().map(|bytes| bytes.len()).sum();
            if term.bytes() + assigned > self.limits.coordinator_bytes_max * 2 {
                return Err(self.refuse_full(group, ResponseError::GroupMaxSizeReached));
            }
            let (token, answer) = term.classic.wait();
            self.with(&mut term, group, |classic: &mut ClassicGroup, now| {
                classic.sync(sync, token, now)
            });
            answer
        };
        match answer.await {
            Ok(Answer::Sync(answer)) => answer,
            _ => Err(ResponseError::NotCoordinator),
        }
    }

    /// Extends the session of a member.
    pub fn heartbeat(
        self: &Arc<Self>,
        group: &str,
        identity: &Identity,
        generation: i32,
    ) -> Result<(), ResponseError> {
        let mut term = self.serving()?;
        if let Some(consumer) = self.consumer_group(&mut term, group) {
            consumer.observe(&self.image.borrow());
            let beat = |consumer: &mut AssignedGroup, now| {
                consumer.classic_heartbeat(identity, generation, now)
            };
            let answer = self.with(&mut term, group, beat);
            return answer.unwrap_or(Err(ResponseError::UnknownMemberId));
        }
        let classic = self
            .classic_group(&mut term, group)
            .ok_or(ResponseError::UnknownMemberId)?;
        // A heartbeat only makes a deadline later, so the timer need not be set anew.
        classic.heartbeat(identity, generation, self.now())
    }

    /// Removes members; returns one result for each, in order.
    pub fn leave(
        self: &Arc<Self>,
        group: &str,
        members: &[Identity],
    ) -> Result<Vec<Result<(), ResponseError>>, ResponseError> {
        let mut term = self.serving()?;
        let leave = |identity: &Identity| {
            if let Some(consumer) = self.consumer_group(&mut term, group) {
                let id = consumer.find_leaving(identity)?;
                self.remove_member(&mut term, group, id);
                return Ok(());
            }
            self.classic_group(&mut term, group)
                .ok_or(ResponseError::UnknownMemberId)?;
            self.with(&mut term, group, |classic: &mut ClassicGroup, now| {
                classic.leave(identity, now)
            })
            .unwrap_or(Err(ResponseError::UnknownMemberId))
        };
        Ok(members.iter().map(leave).collect())
    }

    /// The live group, which is restored from its stored record if necessary.
    pub(super) fn classic_group<'a>(
        &self,
        term: &'a mut Term,
        group: &str,
    ) -> Option<&'a mut ClassicGroup> {
        if term.classic.get(group).is_none() {
            let state = self.state();
            let record = state.groups.get(group)?.classic.record.as_ref()?;
            let classic = ClassicGroup::restore(group, self.limits, record, self.now());
            if term.classic.insert(group, classic) {
                self.rescheduled.notify_one();
            }
        }
        term.classic.get_mut(group)
    }
}
