//! Restores a group from backups of its replicas' disks that were taken at different times. It
//! operates on the stores of stopped nodes.
//!
//! The most up-to-date backup must lead, but a majority of the other replicas could elect a leader
//! without it. Each replica therefore gets a *floor*: the last entry of the most up-to-date backup.
//! A replica does not campaign until it has that entry, and does not vote for a candidate that
//! lacks it. The floor is permanent, since every later leader has the entry. Entries that the most
//! up-to-date backup lacks are removed from the other replicas, by the operator's decision.

use bytes::Bytes;
use drave_storage::{GroupId, SharedLog, SharedStore, Write};

use crate::codec;
use crate::log::commit_index;
use crate::log::error::LogError;
use crate::log::term_history::TermHistory;
use crate::openraft::entry::{EntryId, entry_id};
use crate::recovery::quorum_loss;
use crate::types::ReplicaId;

/// Key of the floor: index and term, in the key space that the log shares with its state machine.
const KEY: &[u8] = b"raft/floor";
const VERSION: u8 = 1;

/// A replica in the store of a stopped node.
#[derive(Clone, Debug)]
pub struct StoredReplica {
    /// Terms of its log.
    pub term_history: TermHistory,
    /// Index after the last entry that is known to be committed.
    pub committed_end: u64,
    /// The voters of the group: one set, or two during a change.
    pub quorums: Vec<Vec<ReplicaId>>,
    /// The members that do not vote.
    pub learners: Vec<ReplicaId>,
    /// Time of the last command, in ms since 1970, or 0 if the last entries contain no command.
    pub last_ms: i64,
    /// Index and term of the entry that every leader must have, after an earlier recovery.
    pub floor: Option<(u64, u64)>,
}

/// How a replica's log was changed to follow the most up-to-date backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adapted {
    /// The log is unchanged, because the backup has all of its entries.
    Kept,
    /// The log was truncated.
    Cut,
    /// The log was deleted, because the replica had applied entries that the backup lacks.
    Emptied,
}

/// Reads a replica. Returns `None` if the store has no replica of the group.
pub fn read(store: &SharedStore, group: GroupId) -> Result<Option<StoredReplica>, LogError> {
    let log = store.log(group)?;
    let state = log.state();
    if state.last.is_none() {
        return Ok(None);
    }
    let membership = quorum_loss::membership(&log, &state)?;
    let quorums = membership.iter().flat_map(|it| it.get_joint_config());
    Ok(Some(StoredReplica {
        term_history: TermHistory::read(&log, &state)?,
        committed_end: committed_end(&log)?,
        quorums: quorums.map(|it| it.iter().copied().collect()).collect(),
        learners: membership
            .iter()
            .flat_map(|it| it.non_write_voter_ids())
            .collect(),
        last_ms: quorum_loss::last_ms(&log, &state)?,
        floor: stored_floor(&log)?,
    }))
}

/// Index after the last entry that is known to be committed. Blocks.
pub(crate) fn committed_end(log: &SharedLog) -> Result<u64, LogError> {
    let state = log.state();
    let known = commit_index::read(log)?.max(state.checkpoints.last().copied());
    Ok(known.map_or(0, |index| index + 1).min(state.next_index()))
}

/// Makes a replica follow the backup whose last entry is `last` (index and term). `fork` is the
/// index after the last entry that both share.
pub fn follow(
    store: &SharedStore,
    group: GroupId,
    fork: u64,
    last: (u64, u64),
) -> Result<Adapted, LogError> {
    let mut log = store.log(group)?;
    let state = log.state();
    let adapted = if fork >= state.next_index() {
        Adapted::Kept
    } else if fork >= state.first_index() && committed_end(&log)? <= fork {
        let last = fork.checked_sub(1);
        log.submit(Write::Truncate { last }, None);
        Adapted::Cut
    } else {
        log.submit(Write::Drop, None);
        log = store.log(group)?;
        // The replica must keep its vote.
        if let Some(vote) = state.vote {
            log.submit(Write::Vote(vote), None);
        }
        Adapted::Emptied
    };
    let floor = codec::encode(VERSION, &last);
    log.submit(
        Write::Keys(vec![(Bytes::from_static(KEY), Some(floor))]),
        None,
    );
    Ok(adapted)
}

/// Reads the entry that every leader of the group must have. Blocks.
pub(crate) fn floor(log: &SharedLog) -> Result<Option<EntryId>, LogError> {
    Ok(stored_floor(log)?.map(|(index, term)| entry_id(term, index)))
}

fn stored_floor(log: &SharedLog) -> Result<Option<(u64, u64)>, LogError> {
    let stored = log.get(KEY)?.map(|bytes| codec::decode(VERSION, &bytes));
    Ok(stored.transpose()?)
}
