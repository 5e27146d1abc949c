//! Decides whether a follower stores the entries of an append. Called by the transport's reader
//! tasks: this module must not block.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_storage::{Priority, Unpoisoned};
use tokio::time::Instant;
use tracing::debug;

use crate::limits::{BULK_APPEND_BYTES_MIN, RECORDS_APPEND_BYTES_MIN, SMALL_ENTRIES_EXTRA_BYTES};
use crate::log::entry::LogEntry;
use crate::node::state::NodeInner;
use crate::replica::inner::ReplicaInner;
use crate::replication::history_requests::is_shared;
use crate::replication::messages::Append;
use crate::types::ReplicaId;

/// Time after which the leader knows that a follower's disk is full, and rejects produce requests.
const AWAITED_AFTER: Duration = Duration::from_secs(3);

/// Returns whether an append with entries may be stored. A refused append gets no response, and the
/// leader sends it again.
pub(super) fn admits(
    node: &NodeInner,
    group: &Arc<ReplicaInner>,
    from: ReplicaId,
    append: &Append,
) -> bool {
    // A replica that falls behind is reported as out of sync, and can't become the leader.
    if group.lifecycle.is_blocked() {
        debug!(%from, group = %group.id, "append refused, an earlier entry is corrupt");
        return false;
    }
    let has_space = !group.purged_by_owner || take_space_for_append(node, group, append);
    group.lacks_space.store(!has_space, Ordering::Relaxed);
    if !has_space {
        debug!(%from, group = %group.id, "append refused, the disk is full");
        if !group.history.is_compared() {
            // `Replica::refuses_entries` stays false until the divergence check has run.
            let (group, vote) = (group.clone(), append.vote);
            tokio::spawn(async move { is_shared(&group, from, &vote).await });
        }
    }
    has_space
}

/// Reserves disk space for an append to a partition. Returns whether the append may be written.
///
/// Entries that the replica already has need no space. A new leader sends such entries to find out
/// where the logs match, and could not commit anything if a full replica refused them.
///
/// An append that is still uncommitted after [`AWAITED_AFTER`] may use more of the disk reserve. In
/// that case the group has no majority without this replica, and the append blocks the commit of
/// any later deletion. Before that timeout, uncommitted entries must leave the most free space, as
/// a margin for the appends in flight.
fn take_space_for_append(node: &NodeInner, group: &ReplicaInner, append: &Append) -> bool {
    let entries = || append.entries.iter().map(LogEntry::stored);
    let all_bytes = entries().map(|entry| entry.payload.len() as u64).sum();
    if take_space(node, all_bytes, Priority::Uncommitted) {
        return true;
    }
    let log = group.log.state();
    let new = entries().filter(|entry| {
        entry.index >= log.first_index() && log.term_at(entry.index) != Some(entry.term)
    });
    let new_bytes = new.clone().map(|entry| entry.payload.len() as u64).sum();
    let first_new = new.map(|entry| entry.index).next();
    let commit = append.leader_commit.as_ref().map(|it| it.index);
    let priority = match first_new {
        index if index <= commit => Priority::Replication,
        Some(index) if index <= log.next_index() && refused_for(group, index) >= AWAITED_AFTER => {
            Priority::Cleaning
        }
        _ => Priority::Uncommitted,
    };
    take_space(node, new_bytes, priority)
}

/// Records that the entry at `index` is refused, and returns the time since its first refusal.
fn refused_for(group: &ReplicaInner, index: u64) -> Duration {
    let mut refused = group.refused.lock().unpoisoned();
    refused.take_if(|(known, _)| *known != index);
    refused.get_or_insert((index, Instant::now())).1.elapsed()
}

/// Reserves disk space for new entries with `bytes` of payload. Smaller appends may use more of the
/// reserve, since the command that frees space may be among them.
fn take_space(node: &NodeInner, bytes: u64, bulk: Priority) -> bool {
    let priority = match bytes {
        ..RECORDS_APPEND_BYTES_MIN => return true,
        RECORDS_APPEND_BYTES_MIN..BULK_APPEND_BYTES_MIN => Priority::Control,
        _ => bulk,
    };
    // Small entries are written to the journal and to a table, each time with a key.
    let cost = bytes + bytes.min(SMALL_ENTRIES_EXTRA_BYTES);
    (node.store.ledger()).is_none_or(|ledger| ledger.take(priority, cost))
}
