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
//! - A member keeps its assignment until the next one is stored, because a cooperative consumer
//!   continues to read during a rebalance.

#[cfg(any(test, feature = "simulation"))]
mod invariants;
mod join;
mod live;
mod members;
mod rebalance;
mod requests;
mod sessions;
pub(crate) mod stored;
mod subscription;
mod sync;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use drave_primitives::CollectTree;
use kafka_protocol::ResponseError;

use self::members::{Member, Members};
pub use self::requests::{Join, JoinRefused, Joined, JoinedMember, Leave, Response, Sync, Synced};
use super::command::{GroupCommand, GroupRecord, MemberRecord, StoreGroup, TopicCommit};
use super::live_group::{Millis, Token, millis};
pub use super::membership::Identity;
use super::membership::{Committer, Membership};
use super::rebalances::{Cause, Event, Reason};

/// A new member is removed if its join is not complete after this time.
const NEW_MEMBER_JOIN_MS: Millis = 5 * 60 * 1000;
/// Versions 0.6 and 0.7 stored this empty assignment for all members of a paused group, followed by
/// the metadata index of the pause as a big-endian u64, and by one more byte.
const PAUSED_ASSIGNMENT: &[u8] = b"\0\0\0\0\0\0\xff\xff\xff\xff";

/// The metadata index in a [`PAUSED_ASSIGNMENT`].
fn read_pause(assignment: &[u8]) -> Option<u64> {
    match assignment.strip_prefix(PAUSED_ASSIGNMENT)? {
        [index @ .., 0 | 1] => index.try_into().ok().map(u64::from_be_bytes),
        _ => None,
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// `group.initial.rebalance.delay.ms`
    pub initial_rebalance_delay_ms: Millis,
    /// `group.max.size`
    pub members_max: usize,
    /// Maximum size of the members' protocol metadata and, separately, of their assignments.
    pub bytes_max: usize,
    /// Maximum total size of the members in a coordinator's groups. The same limit applies
    /// separately to the coordinator's stored state.
    pub coordinator_bytes_max: usize,
}

/// The continuation that runs when a record's proposal succeeds or fails.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OnStored {
    Nothing,
    /// Send the members their assignments, by member id.
    Assign {
        generation: i32,
        assignments: BTreeMap<String, Bytes>,
    },
    /// Respond to a static member that has rejoined without a rebalance.
    Response(Token, Joined),
}

type Effect = super::live_group::Effect<Response, OnStored>;

/// Kafka's state of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Empty,
    /// Waiting for members to join.
    Preparing {
        /// The deadline for joining. Members that have not joined by then are removed.
        deadline: Millis,
        /// How much longer the first rebalance of an empty group may wait for more members.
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
    /// Ids issued with MEMBER_ID_REQUIRED that no member has used yet, with their expiry times.
    pending: BTreeMap<String, Millis>,
    /// Members that have not sent SyncGroup by then are removed.
    sync_deadline: Option<Millis>,
    stores_in_flight: u32,
    /// The stored state may still be that of a consumer group with members.
    is_downgraded: bool,
    effects: Vec<Effect>,
    events: Vec<Event>,
}

impl ClassicGroup {
    pub(crate) fn new(id: &str, limits: Limits) -> ClassicGroup {
        ClassicGroup::restore(id, limits, &GroupRecord::default(), 0)
    }

    /// Restores a group from its record. The members' session timers restart.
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
            .collect_tree();
        let mut group = ClassicGroup {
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
            is_downgraded: false,
            effects: Vec::new(),
            events: Vec::new(),
        };
        // After a downgrade, a rebalance elects the member that assigns partitions.
        if group.has_members() && group.leader.is_none() {
            group.prepare_rebalance(Reason::ProtocolChanged.into(), now);
        } else if group.members.len() > limits.members_max {
            group.prepare_rebalance(Reason::GroupTooLarge.into(), now);
        } else if group.stored_pause().is_some() {
            // The members would otherwise keep their empty assignments after the resume.
            group.prepare_rebalance(Reason::CoordinatorChanged.into(), now);
        }
        group
    }

    /// Creates a classic group with the members of a downgraded consumer group, and proposes the
    /// record that replaces the consumer group.
    pub(crate) fn downgraded(
        id: &str,
        limits: Limits,
        record: &GroupRecord,
        now: Millis,
    ) -> ClassicGroup {
        let mut group = ClassicGroup::restore(id, limits, record, now);
        group.is_downgraded = true;
        group.store(None, OnStored::Nothing);
        group
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the protocol type: `consumer` for consumers, or empty if no member has ever joined.
    pub(crate) fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// Number of completed rebalances.
    pub(crate) fn generation(&self) -> i32 {
        self.generation
    }

    pub(crate) fn protocol(&self) -> Option<&str> {
        self.protocol.as_deref()
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values().map(Member::record)
    }

    /// The metadata index of the pause, if the members have a [`PAUSED_ASSIGNMENT`].
    pub(crate) fn stored_pause(&self) -> Option<u64> {
        read_pause(&self.members().next()?.assignment)
    }

    /// An unparsable subscription is assumed to include every topic.
    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        self.members.topics().is_none_or(|it| it.contains(topic))
    }

    /// Removes members; returns one result for each, in order.
    pub(crate) fn leave(
        &mut self,
        members: &[Leave],
        now: Millis,
    ) -> Vec<Result<(), ResponseError>> {
        let results = members.iter().map(|Leave { identity, reason }| {
            if identity.instance_id.is_none() && self.pending.remove(&identity.member_id).is_some()
            {
                return Ok(());
            }
            let id = self.find_leaving(identity)?;
            let cause = self.cause(Reason::MemberLeft, &id);
            self.remove_member(&id, cause.with_client_reason(reason.as_deref()), now);
            Ok(())
        });
        let results = results.collect();
        self.complete_join_when_ready(now);
        results
    }

    /// Attributes a reason to a current member.
    fn cause(&self, reason: Reason, id: &str) -> Cause {
        let member = self.members[id].record();
        let instance_id = member.instance_id.as_deref();
        Cause::of_member(
            reason,
            id,
            instance_id,
            &member.client_id,
            &member.client_host,
        )
    }

    fn check_generation(&self, generation: i32) -> Result<(), ResponseError> {
        if generation == self.generation {
            Ok(())
        } else {
            Err(ResponseError::IllegalGeneration)
        }
    }

    fn respond_to_join(&mut self, token: Token, response: Result<Joined, JoinRefused>) {
        self.effects
            .push(Effect::Response(token, Response::Join(response)));
    }

    fn respond_to_sync(&mut self, token: Token, response: Result<Synced, ResponseError>) {
        self.effects
            .push(Effect::Response(token, Response::Sync(response)));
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
        let command = if self.is_downgraded {
            GroupCommand::ReplaceGroup(store)
        } else {
            GroupCommand::StoreGroup(store)
        };
        self.effects.push(Effect::Propose(command, then));
    }
}

impl Membership for ClassicGroup {
    fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    fn has_member(&self, id: &str) -> bool {
        self.members.contains_key(id)
    }

    fn holder_of(&self, instance: &str) -> Option<&String> {
        self.instances.get(instance)
    }

    fn check_member_commit(
        &self,
        committer: Committer<'_>,
        _: &[TopicCommit],
    ) -> Result<(), ResponseError> {
        self.check_member(committer.identity)?;
        self.check_generation(committer.epoch)?;
        match self.phase {
            Phase::Completing { .. } if !committer.is_transactional => {
                Err(ResponseError::RebalanceInProgress)
            }
            _ => Ok(()),
        }
    }
}
