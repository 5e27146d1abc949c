//! Classic-protocol members of a group that uses the consumer protocol. They let a group migrate
//! between the protocols during a rolling restart of its members.
//!
//! A classic member reconciles its assignment by rejoining. The heartbeat response tells the member
//! when to rejoin.

use std::collections::BTreeSet;

use drave_metadata::state::image::Image;
use kafka_protocol::ResponseError;

use super::embedded::{identified, read_assignment, read_subscription, write_assignment};
use super::partitions::Partitions;
use super::stored::{ClassicMember, Member, StoredAssignedGroup, Subscription};
use super::{AssignedGroup, Heartbeat};
use crate::classic::{ClassicGroup, Identity, Join, Synced};
use crate::live_group::Millis;

/// Kafka's protocol type of consumers.
pub(crate) const CONSUMER: &str = "consumer";

impl AssignedGroup {
    /// Translates JoinGroup of a member with this id.
    pub(crate) fn as_heartbeat(&self, id: &str, join: Join) -> Result<Heartbeat, ResponseError> {
        self.check_image()?;
        let metadata = join.protocols.first().map(|(_, metadata)| metadata.clone());
        let subscription = metadata
            .filter(|_| join.protocol_type == CONSUMER)
            .and_then(read_subscription)
            .ok_or(ResponseError::InconsistentGroupProtocol)?;
        let protocols: Vec<String> = join.protocols.into_iter().map(|(name, _)| name).collect();
        let others = self.state.members.iter().filter(|(other, _)| *other != id);
        let others: Vec<_> = others
            .filter_map(|(_, member)| member.classic.as_ref())
            .collect();
        let is_common = |name: &String| others.iter().all(|other| other.protocols.contains(name));
        if !protocols.iter().any(is_common) {
            return Err(ResponseError::InconsistentGroupProtocol);
        }
        Ok(Heartbeat {
            member_id: id.to_owned(),
            epoch: 0,
            instance_id: join.identity.instance_id,
            client_id: join.client_id,
            client_host: join.client_host,
            rebalance_timeout_ms: Some(join.rebalance_timeout_ms),
            topics: Some(subscription.topics),
            pattern: Some(String::new()),
            owned: Some(identified(&subscription.owned, &self.image)),
            classic: Some(ClassicMember {
                session_timeout_ms: join.session_timeout_ms,
                protocols,
            }),
            ..Heartbeat::default()
        })
    }

    /// Extends the session of a classic member. REBALANCE_IN_PROGRESS tells it to join again.
    pub(crate) fn classic_heartbeat(
        &mut self,
        identity: &Identity,
        generation: i32,
        now: Millis,
    ) -> Result<(), ResponseError> {
        self.advance(now);
        let member = self.find_classic(identity, generation)?;
        let missing = member.target.without(&member.assigned);
        let is_free = |partition| !self.owners.contains_key(&partition);
        let would_get_more = !missing.is_empty() && missing.iter().all(is_free);
        let follows = member.epoch == self.state.epoch && member.revoking.is_empty();
        let timeout_ms = Millis::try_from(member.rebalance_timeout_ms).unwrap_or(0);
        self.extend_session(&identity.member_id, now);
        if follows && !would_get_more {
            return Ok(());
        }
        if let Some(session) = self.sessions.get_mut(&identity.member_id) {
            session.revoked_by.get_or_insert(now + timeout_ms.max(1));
        }
        Err(ResponseError::RebalanceInProgress)
    }

    /// Returns the assignment of a classic member that has joined.
    pub(crate) fn classic_sync(
        &self,
        identity: &Identity,
        generation: i32,
        protocol: Option<String>,
    ) -> Result<Synced, ResponseError> {
        self.check_image()?;
        let member = self.find_classic(identity, generation)?;
        if member.epoch < self.state.epoch && member.revoking.is_empty() {
            Err(ResponseError::RebalanceInProgress)
        } else {
            Ok(Synced {
                protocol_type: CONSUMER.to_owned(),
                protocol: protocol.unwrap_or_default(),
                assignment: write_assignment(&member.assigned, &self.image),
            })
        }
    }

    /// The id of a member that leaves by LeaveGroup. A tool may name a static one by its instance id alone.
    pub(crate) fn find_leaving(&self, identity: &Identity) -> Result<String, ResponseError> {
        let id = match &identity.instance_id {
            Some(instance) => self.instances.get(instance),
            None => Some(&identity.member_id),
        };
        let id = id.filter(|id| self.state.members.contains_key(*id));
        let id = id.ok_or(ResponseError::UnknownMemberId)?;
        if identity.member_id.is_empty() || *id == identity.member_id {
            Ok(id.clone())
        } else {
            Err(ResponseError::FencedInstanceId)
        }
    }

    /// Checks that the names of all assigned topics are known: classic members use those.
    fn check_image(&self) -> Result<(), ResponseError> {
        if self.image.applied_index < self.state.metadata_index {
            Err(ResponseError::CoordinatorNotAvailable)
        } else {
            Ok(())
        }
    }

    fn find_classic(&self, identity: &Identity, generation: i32) -> Result<&Member, ResponseError> {
        if let Some(instance) = &identity.instance_id {
            match self.instances.get(instance) {
                None => return Err(ResponseError::UnknownMemberId),
                Some(holder) if *holder != identity.member_id => {
                    return Err(ResponseError::FencedInstanceId);
                }
                Some(_) => {}
            }
        }
        let member = self.state.members.get(&identity.member_id);
        let member = member.filter(|member| member.classic.is_some());
        match member.ok_or(ResponseError::UnknownMemberId)? {
            member if member.epoch == generation => Ok(member),
            _ => Err(ResponseError::IllegalGeneration),
        }
    }
}

/// The state of a classic group with the consumer protocol. `None` if its members are no consumers, or use an assignor
/// of their own that keeps data in assignments.
pub(crate) fn convert(classic: &ClassicGroup, image: &Image) -> Option<StoredAssignedGroup> {
    if classic.protocol_type() != CONSUMER {
        return None;
    }
    let mut taken = BTreeSet::new();
    let epoch = classic.generation().max(1);
    let members = classic.members().map(|record| {
        let (_, metadata) = record.protocols.first()?;
        let subscription = read_subscription(metadata.clone())?;
        let assigned = identified(&read_assignment(record.assignment.clone())?, image);
        // Nothing has kept a client's assignor from giving a partition to two members.
        let assigned = assigned.iter().filter(|partition| taken.insert(*partition));
        let assigned: Partitions = assigned.collect();
        let mut topics = subscription.topics;
        topics.sort();
        topics.dedup();
        let member = Member {
            instance_id: record.instance_id.clone(),
            client_id: record.client_id.clone(),
            client_host: record.client_host.clone(),
            rebalance_timeout_ms: record.rebalance_timeout_ms,
            subscription: Subscription {
                topics,
                pattern: String::new(),
            },
            epoch,
            previous_epoch: epoch,
            target: assigned.clone(),
            assigned,
            classic: Some(ClassicMember {
                session_timeout_ms: record.session_timeout_ms,
                protocols: record
                    .protocols
                    .iter()
                    .map(|(name, _)| name.clone())
                    .collect(),
            }),
            ..Member::default()
        };
        Some((record.id.clone(), member))
    });
    Some(StoredAssignedGroup {
        epoch,
        members: members.collect::<Option<_>>()?,
        ..StoredAssignedGroup::default()
    })
}
