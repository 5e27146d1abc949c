//! The classic group protocol: the members and rebalances of one group.
//!
//! Each group is a [live group](super::live_group): a pure state machine on the coordinator's
//! leader. Only the [`stored`] record of the last rebalance survives a leader change.
//!
//! Invariants:
//!
//! - Every member in `instances` is in `members`.
//! - From the first completed rebalance on, a group with members has exactly one group leader.
//! - The generation never decreases.
//! - A member has at most one pending JoinGroup and one pending SyncGroup.
//!

mod join;
mod live;
mod members;
mod rebalance;
mod requests;
mod sessions;
pub(crate) mod stored;
pub mod subscription;
mod sync;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::ResponseError;

use self::members::{Member, Members};
pub use self::requests::{Answer, Identity, Join, JoinRefused, Joined, JoinedMember, Sync, Synced};
use super::command::{GroupCommand, GroupRecord, MemberRecord, StoreGroup};
use super::live_group::{Millis, Token};

/// A new member is removed if its join is not complete after this time.
const NEW_MEMBER_JOIN_MS: Millis = 5 * 60 * 1000;

/// Limits of a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// `group.initial.rebalance.delay.ms`
    pub initial_rebalance_delay_ms: Millis,
    /// `group.max.size`
    pub members_max: usize,
    /// Protocol metadata of all members; and, counted apart, their assignments.
    pub bytes_max: usize,
    /// Members of all groups of one coordinator; and, counted apart, what it has stored.
    pub coordinator_bytes_max: usize,
}

/// Continuation after a record is stored, or could not be.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OnStored {
    Nothing,
    /// Send the members their assignments, by member id.
    Assign {
        generation: i32,
        assignments: BTreeMap<String, Bytes>,
    },
    /// Respond to a static member that has rejoined without a rebalance.
    Answer(Token, Joined),
}

type Effect = super::live_group::Effect<Answer, OnStored>;

/// Kafka's state of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Empty,
    /// Waiting for members to join.
    Preparing {
        /// Members that have not joined by then are removed.
        deadline: Millis,
        /// Only in the first rebalance of an empty group: how much longer it may wait for more members.
        initial_ms_left: Option<Millis>,
        /// A member has joined since `deadline` was set.
        grew: bool,
    },
    /// Waiting for the leader's assignments.
    Completing {
        /// The assignments are proposed.
        storing: bool,
    },
    /// All members have an assignment.
    Stable,
}

impl Phase {
    /// Kafka's name of the state.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Phase::Empty => "Empty",
            Phase::Preparing { .. } => "PreparingRebalance",
            Phase::Completing { .. } => "CompletingRebalance",
            Phase::Stable => "Stable",
        }
    }
}

/// A classic group on its coordinator's leader.
#[derive(Debug)]
pub(crate) struct ClassicGroup {
    id: String,
    limits: Limits,
    phase: Phase,
    generation: i32,
    revision: u64,
    protocol_type: String,
    protocol: Option<String>,
    leader: Option<String>,
    members: Members,
    /// Member ids by `group.instance.id`.
    instances: BTreeMap<String, String>,
    /// Ids sent with MEMBER_ID_REQUIRED, with which no member has joined yet, and when they expire.
    pending: BTreeMap<String, Millis>,
    /// Members that have not sent SyncGroup by then are removed.
    sync_deadline: Option<Millis>,
    stores_in_flight: u32,
    effects: Vec<Effect>,
}

impl ClassicGroup {
    /// Creates an empty group.
    pub(crate) fn new(id: &str, limits: Limits) -> ClassicGroup {
        ClassicGroup::restore(id, limits, &GroupRecord::default(), 0)
    }

    /// Restores a group from its record. The sessions of its members start anew.
    pub(crate) fn restore(
        id: &str,
        limits: Limits,
        record: &GroupRecord,
        now: Millis,
    ) -> ClassicGroup {
        let mut members = Members::default();
        for record in &record.members {
            let deadline = now + millis(record.session_timeout_ms);
            let mut member = Member::new(record.clone(), deadline);
            (member.new, member.synced) = (false, true);
            members.insert(member);
        }
        let records = record.members.iter();
        let instances = records
            .filter_map(|record| Some((record.instance_id.clone()?, record.id.clone())))
            .collect();
        ClassicGroup {
            id: id.to_owned(),
            limits,
            phase: if members.is_empty() {
                Phase::Empty
            } else {
                Phase::Stable
            },
            generation: record.generation,
            revision: record.revision,
            protocol_type: record.protocol_type.clone(),
            protocol: record.protocol.clone(),
            leader: record.leader.clone(),
            members,
            instances,
            pending: BTreeMap::new(),
            sync_deadline: None,
            stores_in_flight: 0,
            effects: Vec::new(),
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    /// `consumer` for consumers; empty if no member has ever joined.
    pub(crate) fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// Number of completed rebalances.
    pub(crate) fn generation(&self) -> i32 {
        self.generation
    }

    /// Chosen assignment protocol.
    pub(crate) fn protocol(&self) -> Option<&str> {
        self.protocol.as_deref()
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values().map(Member::record)
    }

    /// Checks that a member, or a consumer that is no member, may commit offsets now.
    pub(crate) fn check_commit(
        &mut self,
        identity: &Identity,
        generation: i32,
        now: Millis,
    ) -> Result<(), ResponseError> {
        let anonymous = identity.member_id.is_empty() && identity.instance_id.is_none();
        if generation < 0 && self.phase == Phase::Empty {
            return Ok(());
        }
        if generation < 0 && anonymous {
            return Err(ResponseError::UnknownMemberId);
        }
        self.check_member(identity)?;
        self.check_generation(generation)?;
        self.extend_session(&identity.member_id, now);
        match self.phase {
            Phase::Completing { .. } => Err(ResponseError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Checks that a member may commit offsets in a transaction. Old clients don't say who they are, and are
    /// trusted. A rebalance in progress does not matter: the member still owns what it has read.
    pub(crate) fn check_transactional_commit(
        &self,
        identity: &Identity,
        generation: i32,
    ) -> Result<(), ResponseError> {
        let is_anonymous = identity.member_id.is_empty() && identity.instance_id.is_none();
        if generation < 0 && (is_anonymous || self.phase == Phase::Empty) {
            return Ok(());
        }
        self.check_member(identity)?;
        self.check_generation(generation)
    }

    /// Removes a member. A tool may name a static one by its instance id alone.
    pub(crate) fn leave(&mut self, identity: &Identity, now: Millis) -> Result<(), ResponseError> {
        if identity.instance_id.is_none() && self.pending.remove(&identity.member_id).is_some() {
            self.complete_join_when_ready(now);
            return Ok(());
        }
        let id = match &identity.instance_id {
            Some(instance) => {
                let id = self
                    .instances
                    .get(instance)
                    .ok_or(ResponseError::UnknownMemberId)?;
                if !identity.member_id.is_empty() && *id != identity.member_id {
                    return Err(ResponseError::FencedInstanceId);
                }
                id.clone()
            }
            None if self.members.contains_key(&identity.member_id) => identity.member_id.clone(),
            None => return Err(ResponseError::UnknownMemberId),
        };
        self.remove_member(&id, now);
        Ok(())
    }

    /// Checks that the member is in the group, and that no other process has taken its instance id.
    fn check_member(&self, identity: &Identity) -> Result<(), ResponseError> {
        if let Some(instance) = &identity.instance_id {
            match self.instances.get(instance) {
                None => return Err(ResponseError::UnknownMemberId),
                Some(id) if *id != identity.member_id => {
                    return Err(ResponseError::FencedInstanceId);
                }
                Some(_) => {}
            }
        }
        if self.members.contains_key(&identity.member_id) {
            Ok(())
        } else {
            Err(ResponseError::UnknownMemberId)
        }
    }

    fn check_generation(&self, generation: i32) -> Result<(), ResponseError> {
        if generation == self.generation {
            Ok(())
        } else {
            Err(ResponseError::IllegalGeneration)
        }
    }

    fn answer_join(&mut self, token: Token, answer: Result<Joined, JoinRefused>) {
        self.effects
            .push(Effect::Answer(token, Answer::Join(answer)));
    }

    fn answer_sync(&mut self, token: Token, answer: Result<Synced, ResponseError>) {
        self.effects
            .push(Effect::Answer(token, Answer::Sync(answer)));
    }

    /// Proposes the group's record, with new assignments if there are any.
    fn store(&mut self, assignments: Option<&BTreeMap<String, Bytes>>, then: OnStored) {
        self.revision += 1;
        self.stores_in_flight += 1;
        let members = self.members.values().map(|member| {
            let mut record = member.record().clone();
            if let Some(assignments) = assignments {
                record.assignment = assignments.get(&record.id).cloned().unwrap_or_default();
            }
            record
        });
        let record = GroupRecord {
            revision: self.revision,
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: members.collect(),
        };
        let store = StoreGroup {
            group: self.id.clone(),
            record,
        };
        self.effects
            .push(Effect::Propose(GroupCommand::StoreGroup(store), then));
    }
}

/// Converts a time-out from a request. At least 1, so that no deadline is due at once again and again.
fn millis(timeout_ms: i32) -> Millis {
    u64::try_from(timeout_ms).unwrap_or(0).max(1)
}
