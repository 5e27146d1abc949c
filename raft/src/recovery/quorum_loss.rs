//! Recovers a group that has permanently lost a majority of its voters, by making surviving
//! replicas its only voters.
//!
//! Raft never does this, because the lost voters may have acknowledged entries that the survivor
//! lacks. An operator makes the decision, and the change is applied to the store of a stopped node.

use std::collections::BTreeSet;

use drave_storage::{
    Checkpoint, Entry, GroupId, GroupState, SharedLog, SharedStore, StorageError, Write,
};

use crate::limits::OFFLINE_READ_BYTES_MAX;
use crate::log::error::LogError;
use crate::machine::checkpoint;
use crate::machine::state_machine::{AnyMachine, COMMAND_TAG_MIN, Erased, StateMachine};
use crate::openraft::entry::{
    GroupMembership, LogEntry, TAG_MEMBERSHIP, decode_membership, membership_entry,
};
use crate::replication::messages::{self, RaftVote};
use crate::types::ReplicaId;

/// Entries searched, from the end of the log, for the last command. Each election and each wake
/// of a parked leader appends an entry that is not a command.
const LAST_ENTRIES: usize = 1 << 12;
/// The margin by which the new term exceeds that of the last entry. A lost replica that does return
/// then finds a newer leader, regardless of its votes in the meantime.
pub const TERMS_AHEAD: u64 = 1 << 16;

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
    // Other payloads are not read, because they may be corrupt.
    let checkpointed = newest.map_or(0, |newest| newest.index + 1);
    if let Some(&index) = log.tagged(checkpointed, TAG_MEMBERSHIP)?.last() {
        let entry = log.read(index, index + 1, OFFLINE_READ_BYTES_MAX)?.pop();
        let entry = entry.filter(|entry| entry.tag == TAG_MEMBERSHIP);
        let entry = entry.ok_or(LogError::MissingEntry(index))?;
        membership = Some(decode_membership(&entry.payload)?);
    }
    Ok(membership)
}

/// Returns the index of the first corrupt entry after the newest checkpoint. A replica cannot serve
/// until another replica has supplied that entry. Blocks.
pub fn first_corrupt_entry(log: &SharedLog) -> Result<Option<u64>, LogError> {
    let state = log.state();
    let newest = checkpoint::newest(log, &state)?;
    match read_after(log, &state, newest.as_ref(), |_| Ok(())) {
        Err(LogError::Storage(StorageError::Corrupt { index, .. })) => Ok(Some(index)),
        read => read.map(|()| None),
    }
}

/// Returns the time of the last command in ms since 1970, or 0 if the last entries contain none.
pub(crate) fn last_ms(log: &SharedLog, state: &GroupState) -> Result<i64, LogError> {
    let end = state.next_index();
    for index in (state.first_index()..end).rev().take(LAST_ENTRIES) {
        let entry = match log.read(index, index + 1, OFFLINE_READ_BYTES_MAX) {
            Err(StorageError::Corrupt { .. }) => continue,
            read => read?,
        };
        if let Some(entry) = entry.first()
            && entry.tag >= COMMAND_TAG_MIN
        {
            return Ok(entry.stamp);
        }
    }
    Ok(0)
}

/// Appends an entry of `term` that makes `voters` the only members of a group. `replica` is the one
/// on this node. The leader adds the other replicas again. The caller flushes the store.
///
/// `term` exceeds the term of the last entry by [`TERMS_AHEAD`], and does not depend on votes. If
/// several voters each append such an entry, the order of their logs therefore stays the same, and
/// they still elect the most up-to-date one.
pub fn replace_voters(
    store: &SharedStore,
    group: GroupId,
    replica: ReplicaId,
    voters: BTreeSet<ReplicaId>,
    term: u64,
) -> Result<(), LogError> {
    let log = store.log(group)?;
    let state = log.state();
    let last_term = state.last.map(|(_, term)| term);
    assert!(Some(term) > last_term, "the terms of a log must not fall");
    let entry = membership_entry(state.next_index(), term, voters)?;
    vote_in(store, group, replica, term)?;
    log.submit(Write::Append(vec![entry]), None);
    Ok(())
}

/// Stores a vote for `replica` itself, unless it has voted in `term` or later. The caller flushes
/// the store.
pub fn vote_in(
    store: &SharedStore,
    group: GroupId,
    replica: ReplicaId,
    term: u64,
) -> Result<(), LogError> {
    let log = store.log(group)?;
    let last_vote = log.state().vote.as_deref().map(messages::decode_vote);
    if last_vote.transpose()?.map(|vote| vote.leader_id.term) < Some(term) {
        let vote = messages::encode_vote(&RaftVote::new(term, replica));
        log.submit(Write::Vote(vote), None);
    }
    Ok(())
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
