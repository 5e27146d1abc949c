//! Recovers a group that has permanently lost a majority of its voters, by making a surviving
//! replica the only voter.
//!
//! Raft never does this, because the lost voters may have acknowledged entries that the survivor
//! lacks. An operator makes the decision, and the change is applied to the store of a stopped node.

use std::collections::BTreeSet;

use drave_storage::{Checkpoint, Entry, GroupId, GroupState, SharedLog, SharedStore, Write};

use crate::limits::OFFLINE_READ_BYTES_MAX;
use crate::log::entry::{
    GroupMembership, LogEntry, TAG_MEMBERSHIP, decode_membership, membership_entry,
};
use crate::log::error::LogError;
use crate::machine::checkpoint;
use crate::machine::state_machine::{AnyMachine, COMMAND_TAG_MIN, Erased, StateMachine};
use crate::replication::messages::{self, RaftVote};
use crate::types::ReplicaId;

/// Entries searched, from the end of the log, for the last command. Each election and each wake
/// of a parked leader appends an entry that is not a command.
const LAST_ENTRIES: usize = 1 << 12;
/// The margin by which the new term exceeds every locally known term. A lost replica that does
/// return then finds a newer leader, regardless of its votes in the meantime.
const TERMS_AHEAD: u64 = 1 << 16;

/// A group that can no longer elect a leader, as seen by one of its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Orphan {
    /// The replica on this node.
    pub replica: ReplicaId,
    /// The group's voters, including the lost ones.
    pub voters: Vec<ReplicaId>,
    /// Index of the last entry on this replica.
    pub last_index: u64,
    /// Time of the last command, in ms since 1970, or 0 if the last entries contain no command.
    pub last_ms: i64,
}

/// Returns the group if it can't elect a leader without the `lost` brokers, and this node's replica
/// is a voter, or a learner whose voters are all lost.
pub fn orphaned(
    store: &SharedStore,
    group: GroupId,
    node: ReplicaId,
    lost: &[u32],
) -> Result<Option<Orphan>, LogError> {
    let log = store.log(group)?;
    let state = log.state();
    let membership = membership(&log, &state)?;
    let voter_here = |held: &GroupMembership| {
        // If every voter is lost, a learner has the best remaining copy.
        let all_lost = held.voter_ids().all(|voter| lost.contains(&voter.broker));
        let learners = held.non_write_voter_ids().filter(|_| all_lost);
        let mut members = held.voter_ids().chain(learners);
        members.find(|member| member.is_on(node))
    };
    let Some((replica, membership)) = membership.and_then(|held| Some((voter_here(&held)?, held)))
    else {
        return Ok(None);
    };
    let is_decided_without = |voters: &BTreeSet<ReplicaId>| {
        let left = voters.iter().filter(|voter| !lost.contains(&voter.broker));
        left.count() * 2 > voters.len()
    };
    if membership.get_joint_config().iter().all(is_decided_without) {
        return Ok(None);
    }
    Ok(Some(Orphan {
        replica,
        voters: membership.voter_ids().collect(),
        last_index: state.last.map_or(0, |(index, _)| index),
        last_ms: last_ms(&log, &state)?,
    }))
}

/// Reads the last membership in a log, committed or not.
pub(crate) fn membership(
    log: &SharedLog,
    state: &GroupState,
) -> Result<Option<GroupMembership>, LogError> {
    let newest = checkpoint::newest(log, state)?;
    let mut membership = None;
    if let Some(newest) = &newest {
        let stored = checkpoint::decode(&newest.bytes)?.membership;
        membership = Some(stored.membership().clone());
    }
    read_after(log, state, newest.as_ref(), |entry| {
        if entry.tag == TAG_MEMBERSHIP {
            membership = Some(decode_membership(&entry.payload)?);
        }
        Ok(())
    })?;
    Ok(membership)
}

/// Returns the time of the last command in ms since 1970, or 0 if the last entries contain none.
pub(crate) fn last_ms(log: &SharedLog, state: &GroupState) -> Result<i64, LogError> {
    let end = state.next_index();
    for index in (state.first_index()..end).rev().take(LAST_ENTRIES) {
        let entry = log.read(index, index + 1, OFFLINE_READ_BYTES_MAX)?;
        if let Some(entry) = entry.first()
            && entry.tag >= COMMAND_TAG_MIN
        {
            return Ok(entry.stamp);
        }
    }
    Ok(0)
}

/// Durably makes `replica` the only voter of a group. The other replicas are added again once
/// `replica` is the leader.
pub fn make_only_voter(
    store: &SharedStore,
    group: GroupId,
    replica: ReplicaId,
) -> Result<(), LogError> {
    let log = store.log(group)?;
    let state = log.state();
    let last_vote = state.vote.as_deref().map(messages::decode_vote);
    let voted = last_vote.transpose()?.map_or(0, |vote| vote.leader_id.term);
    let (index, written) = state.last.map_or((0, 0), |(index, term)| (index + 1, term));
    let term = voted.max(written) + TERMS_AHEAD;
    let entry = membership_entry(index, term, BTreeSet::from([replica]))?;
    let vote = messages::encode_vote(&RaftVote::new(term, replica));
    log.submit(Write::Vote(vote), None);
    log.submit(Write::Append(vec![entry]), None);
    Ok(store.flush()?)
}

/// Applies the whole log of a group on this node to `machine`, committed or not.
pub fn replay<M: StateMachine>(
    store: &SharedStore,
    group: GroupId,
    machine: M,
) -> Result<(), LogError> {
    let mut machine = Erased(machine);
    let log = store.log(group)?;
    let state = log.state();
    let newest = checkpoint::newest(&log, &state)?;
    if let Some(newest) = &newest {
        checkpoint::restore(&log, newest, &mut machine)?;
    }
    read_after(&log, &state, newest.as_ref(), |entry| {
        let entry = LogEntry::from(entry);
        machine.apply(entry.applied(), entry.command())?;
        Ok(())
    })?;
    machine.applied_batch();
    Ok(())
}

/// Calls `show` with every entry after the newest checkpoint.
pub(crate) fn read_after(
    log: &SharedLog,
    state: &GroupState,
    newest: Option<&Checkpoint>,
    mut show: impl FnMut(Entry) -> Result<(), LogError>,
) -> Result<(), LogError> {
    let checkpointed = newest.map_or(0, |newest| newest.index + 1);
    let mut next = state.first_index().max(checkpointed);
    let end = state.last.map_or(0, |(index, _)| index + 1);
    while next < end {
        let entries = log.read(next, end, OFFLINE_READ_BYTES_MAX)?;
        if entries.is_empty() {
            return Err(LogError::MissingEntry(next));
        }
        for entry in entries {
            next = entry.index + 1;
            show(entry)?;
        }
    }
    Ok(())
}
