//! Handles the requests of the classic protocol, in classic groups and in consumer groups.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use tokio::sync::oneshot::Receiver;

use super::Coordinator;
use super::locked::Locked;
use crate::assigned::classic_members::CONSUMER;
use crate::assigned::{Heartbeat, LEAVE};
use crate::classic::{self, ClassicGroup, Join, JoinRefused, Joined, Leave, Sync, Synced};
use crate::group::{Group, Response};
use crate::group_type::GroupType;
use crate::live_group::LiveGroup;
use crate::membership::Identity;

impl Coordinator {
    /// Joins a group. In a classic group, waits for the rebalance to complete.
    pub async fn join(self: &Arc<Self>, group: &str, join: Join) -> Result<Joined, JoinRefused> {
        let member_id = join.identity.member_id.clone();
        let protocol = join.protocols.first().map(|(name, _)| name.clone());
        match self.begin_join(group, join)?.await {
            Ok(Response::Classic(classic::Response::Join(response))) => response,
            Ok(Response::Assigned(Ok(accepted))) => Ok(Joined {
                generation: accepted.epoch,
                protocol_type: CONSUMER.to_owned(),
                protocol: protocol.unwrap_or_default(),
                // The broker assigns partitions.
                leader: String::new(),
                member_id: accepted.member_id,
                skip_assignment: false,
                members: Vec::new(),
            }),
            Ok(Response::Assigned(Err(refused))) => Err(refused.error.into()),
            _ => Err(JoinRefused {
                error: ResponseError::NotCoordinator,
                member_id,
            }),
        }
    }

    fn begin_join(
        self: &Arc<Self>,
        group: &str,
        join: Join,
    ) -> Result<Receiver<Response>, JoinRefused> {
        let member_id = &join.identity.member_id;
        let refused = |error| JoinRefused {
            error,
            member_id: member_id.clone(),
        };
        let mut locked = self.lock(group).map_err(refused)?;
        self.check_not_paused(&mut locked, true).map_err(refused)?;
        if !member_id.is_empty() && !locked.exists() {
            return Err(refused(ResponseError::UnknownMemberId));
        }
        self.check_capacity(&locked, member_id.is_empty(), join.bytes())
            .map_err(refused)?;
        let live = locked.group();
        match (live.group_type(), live.membership().has_members()) {
            (GroupType::Classic, _) | (GroupType::Consumer, true) => {}
            (GroupType::Share, _) | (GroupType::Streams, true) => {
                return Err(ResponseError::InconsistentGroupProtocol.into());
            }
            // The last member has left, but its departure is not stored yet.
            _ if !live.is_idle() => return Err(refused(ResponseError::CoordinatorLoadInProgress)),
            _ => {
                let classic = ClassicGroup::new(group, self.limits);
                locked.entry().convert(Group::Classic(classic.into()));
            }
        }
        self.observe(&mut locked);
        let entry = locked.entry();
        let (token, response) = entry.wait();
        match &mut entry.group {
            Group::Classic(classic) => classic.join(join, token, self.now()),
            Group::Assigned(consumer) => match consumer.as_heartbeat(join) {
                Ok(heartbeat) => consumer.heartbeat(heartbeat, token, self.now()),
                Err(why) => {
                    entry.respond(token, Response::Classic(classic::Response::Join(Err(why))))
                }
            },
        }
        self.flush(&mut locked);
        Ok(response)
    }

    /// Checks that a member's request fits in `coordinator_bytes_max`. Existing members may use
    /// twice as much, so that a full coordinator refuses only new members.
    pub(super) fn check_capacity(
        &self,
        locked: &Locked<'_>,
        is_new: bool,
        bytes: usize,
    ) -> Result<(), ResponseError> {
        let bytes_max = self.limits.coordinator_bytes_max;
        let state = self.state();
        let fits = !is_new || state.groups.contains_key(locked.id) || state.bytes() < bytes_max;
        let members_max = if is_new { bytes_max } else { bytes_max * 2 };
        if fits && locked.term.bytes() + bytes <= members_max {
            Ok(())
        } else {
            Err(self.refuse_full(locked.id, ResponseError::GroupMaxSizeReached))
        }
    }

    /// Returns the member's assignment. In a classic group, waits for the leader to send it.
    pub async fn sync(self: &Arc<Self>, group: &str, sync: Sync) -> Result<Synced, ResponseError> {
        let response = {
            let mut locked = self.lock(group)?;
            let assigned = sync.assignments.values().map(|bytes| bytes.len()).sum();
            self.check_capacity(&locked, false, assigned)?;
            self.observe(&mut locked);
            let entry = locked.entry();
            let (token, response) = entry.wait();
            match &mut entry.group {
                Group::Classic(classic) => classic.sync(sync, token, self.now()),
                Group::Assigned(consumer) => {
                    let synced = consumer.classic_sync(sync, self.now());
                    entry.respond(token, Response::Classic(classic::Response::Sync(synced)));
                }
            }
            self.flush(&mut locked);
            response
        };
        match response.await {
            Ok(Response::Classic(classic::Response::Sync(response))) => response,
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
        let mut locked = self.lock(group)?;
        self.check_not_paused(&mut locked, false)?;
        self.observe(&mut locked);
        match locked.group() {
            // The heartbeat only postpones a deadline, so the timer needs no update.
            Group::Classic(classic) => classic.heartbeat(identity, generation, self.now()),
            Group::Assigned(consumer) => {
                let response = consumer.classic_heartbeat(identity, generation, self.now());
                self.flush(&mut locked);
                response
            }
        }
    }

    /// Removes members; returns one result for each, in order.
    pub async fn leave(
        self: &Arc<Self>,
        group: &str,
        members: &[Leave],
    ) -> Result<Vec<Result<(), ResponseError>>, ResponseError> {
        let (mut results, mut removals) = (Vec::new(), Vec::new());
        {
            let mut locked = self.lock(group)?;
            if let Group::Classic(classic) = locked.group() {
                let results = classic.leave(members, self.now());
                self.flush(&mut locked);
                return Ok(results);
            }
            let entry = locked.entry();
            for Leave { identity, reason } in members {
                let leaving = entry.group.membership().find_leaving(identity);
                results.push(leaving.map(|member_id| {
                    let (token, removed) = entry.wait();
                    removals.push(removed);
                    let leave = Heartbeat {
                        member_id,
                        epoch: LEAVE,
                        reason: reason.clone(),
                        ..Heartbeat::default()
                    };
                    if let Group::Assigned(consumer) = &mut entry.group {
                        consumer.heartbeat(leave, token, self.now());
                    }
                }));
            }
            self.flush(&mut locked);
        }
        for removed in removals {
            match removed.await.map_err(|_| ResponseError::NotCoordinator)? {
                Response::Assigned(Err(why)) if why.error != ResponseError::UnknownMemberId => {
                    return Err(why.error);
                }
                _ => {}
            }
        }
        Ok(results)
    }
}
