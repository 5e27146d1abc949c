//! Rewrites the state of a group in the store of a stopped node, without appending a log entry.
//!
//! A checkpoint of the modified state replaces the committed prefix of the log. Replicas that all
//! receive the same modification stay consistent, wherever their logs begin.

use drave_storage::{Checkpoint, GroupId, SharedStore, Write};

use crate::log::commit_index;
use crate::log::error::LogError;
use crate::log::term_history::TermHistory;
use crate::machine::checkpoint::{self, StoredMembership};
use crate::machine::state_machine::{AnyMachine, Erased, StateMachine};
use crate::openraft::entry::{LogEntry, TAG_MEMBERSHIP, decode_membership, entry_id};
use crate::recovery::quorum_loss::read_after;

/// Applies the group's known committed entries to `machine`, and further entries until it
/// `is_complete`. Then calls `change` and stores the result durably. `change` must modify only
/// state that no later entry reads or writes.
pub fn rewrite<M: StateMachine>(
    store: &SharedStore,
    group: GroupId,
    machine: M,
    is_complete: impl Fn(&M) -> bool,
    change: impl FnOnce(&mut M),
) -> Result<(), LogError> {
    let mut machine = Erased(machine);
    let log = store.log(group)?;
    let state = log.state();
    let newest = checkpoint::newest(&log, &state)?;
    let committed = commit_index::read(&log)?;
    let mut membership = StoredMembership::default();
    let mut end = None;
    if let Some(newest) = &newest {
        (membership, _) = checkpoint::restore(&log, newest, &mut machine)?;
        end = Some((newest.index, newest.term));
    }
    read_after(&log, &state, newest.as_ref(), |entry| {
        if Some(entry.index) > committed && is_complete(&machine.0) {
            return Ok(());
        }
        let id = entry_id(entry.term, entry.index);
        end = Some((entry.index, entry.term));
        if entry.tag == TAG_MEMBERSHIP {
            membership = StoredMembership::new(Some(id), decode_membership(&entry.payload)?);
        }
        let entry = LogEntry::from(entry);
        machine.apply(entry.applied(), entry.command())?;
        Ok(())
    })?;
    let Some((index, term)) = end.filter(|_| is_complete(&machine.0)) else {
        return Err(LogError::Incomplete);
    };
    change(&mut machine.0);
    let bytes = checkpoint::encode(&membership, Some(&machine.checkpoint()));
    let terms = TermHistory::read(&log, &state)?.purge(index, term);
    let write = Write::Checkpoint {
        checkpoint: Checkpoint { index, term, bytes },
        keep: Vec::new(),
        keys: vec![terms],
    };
    log.submit(write, None);
    log.submit(Write::Purge { index, term }, None);
    Ok(store.flush()?)
}
