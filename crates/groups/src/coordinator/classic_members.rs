//! Handles classic-protocol members of a group that uses the consumer protocol.

use std::sync::Arc;

use kafka_protocol::ResponseError;

use super::Coordinator;
use super::term::Term;
use crate::assigned::classic_members::CONSUMER;
use crate::assigned::{AssignedGroup, Heartbeat, LEAVE};
use crate::classic::{Join, JoinRefused, Joined};
use crate::group_type::GroupType;
use crate::live_group::LiveGroup;

impl Coordinator {
    /// Whether a group has members with the consumer protocol.
    pub(super) fn uses_consumer_protocol(
        &self,
        group: &str,
        join: &Join,
    ) -> Result<bool, JoinRefused> {
        let refused = |error| JoinRefused {
            error,
            member_id: join.identity.member_id.clone(),
        };
        let mut term = self.serving().map_err(refused)?;
        match self.consumer_group(&mut term, group) {
            Some(consumer) if consumer.state().kind.is_share() => {
                Err(refused(ResponseError::InconsistentGroupProtocol))
            }
            Some(consumer) if !consumer.state().members.is_empty() => {
                let is_consumer = consumer.state().kind.group_type() == GroupType::Consumer;
                if is_consumer && self.consumer_settings.converts {
                    Ok(true)
                } else {
                    Err(refused(ResponseError::InconsistentGroupProtocol))
                }
            }
            // Its last member has left, and that is not stored yet.
            Some(consumer) if !consumer.is_idle() => {
                Err(refused(ResponseError::CoordinatorLoadInProgress))
            }
            _ => {
                term.consumer.settle(group);
                Ok(false)
            }
        }
    }

    /// Joins a group with the consumer protocol. The response does not wait for other members.
    pub(super) async fn join_as_classic(
        self: &Arc<Self>,
        group: &str,
        join: Join,
    ) -> Result<Joined, JoinRefused> {
        let is_new = join.identity.member_id.is_empty();
        let id = if is_new {
            join.fresh_id.clone()
        } else {
            join.identity.member_id.clone()
        };
        let refused = |error| JoinRefused {
            error,
            member_id: id.clone(),
        };
        let needs_id =
            is_new && join.knows_member_id_required && join.identity.instance_id.is_none();
        let protocol = join.protocols.first().map(|(name, _)| name.clone());
        let answer = {
            let mut term = self.serving().map_err(refused)?;
            if !self.has_room_for_member(&term, group) {
                let error = self.refuse_full(group, ResponseError::GroupMaxSizeReached);
                return Err(refused(error));
            }
            let consumer = self.consumer_group(&mut term, group);
            let consumer =
                consumer.ok_or_else(|| refused(ResponseError::CoordinatorLoadInProgress))?;
            consumer.observe(&self.image.borrow());
            let heartbeat = consumer.as_heartbeat(&id, join).map_err(refused)?;
            if needs_id {
                return Err(refused(ResponseError::MemberIdRequired));
            }
            let (token, answer) = term.consumer.wait();
            self.with(&mut term, group, |consumer: &mut AssignedGroup, now| {
                consumer.heartbeat(heartbeat, token, now)
            });
            answer
        };
        let accepted = match answer.await {
            Ok(answer) => answer.map_err(|why| refused(why.error))?,
            Err(_) => return Err(refused(ResponseError::NotCoordinator)),
        };
        Ok(Joined {
            generation: accepted.epoch,
            protocol_type: CONSUMER.to_owned(),
            protocol: protocol.unwrap_or_default(),
            // The broker assigns partitions.
            leader: String::new(),
            member_id: accepted.member_id,
            skip_assignment: false,
            members: Vec::new(),
        })
    }

    /// Removes a member of a group with the consumer protocol, without a response.
    pub(super) fn remove_member(self: &Arc<Self>, term: &mut Term, group: &str, member_id: String) {
        let (token, _) = term.consumer.wait();
        let leave = Heartbeat {
            member_id,
            epoch: LEAVE,
            ..Heartbeat::default()
        };
        self.with(term, group, |consumer: &mut AssignedGroup, now| {
            consumer.heartbeat(leave, token, now)
        });
    }
}
