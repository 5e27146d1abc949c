//! Decides whether a follower stores the entries of an append. Called by the transport's reader
//! tasks: this module must not block.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_storage::{Priority, Unpoisoned};
use tokio::time::Instant;
use tracing::debug;

use crate::limits::{BULK_APPEND_BYTES_MIN, RECORDS_APPEND_BYTES_MIN, SMALL_ENTRIES_EXTRA_BYTES};
use crate::node::state::NodeInner;
use crate::openraft::entry::LogEntry;
use crate::replica::inner::ReplicaInner;
use crate::replication::history_requests::is_shared;
use crate::replication::messages::Append;
use crate::types::ReplicaId;

/// Time after which the leader knows that a follower's disk is full, and rejects produce requests.
const AWAITED_AFTER: Duration = Duration::from_secs(3);

/// Returns whether an append with entries may be stored. A refused append gets no response, and the
/// leader sends it again.
pub(crate) fn admits(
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
    let new = new.map(|entry| (entry.index, entry.payload.len() as u64));
    let new_bytes = new.clone().map(|(_, bytes)| bytes).sum();
    let commit = append.leader_commit.as_ref().map(|it| it.index);
    let refused_for = |index| refused_for(group, index);
    let priority = priority_of(new, commit, log.next_index(), refused_for);
    take_space(node, new_bytes, priority)
}

/// Returns the priority of an append for a log that ends before `next_index`. `new` has the index
/// and the payload size of each new entry.
///
/// Uncommitted records must leave the most free space, as a margin for the appends in flight.
/// Committed entries in the same append do not raise their priority. Otherwise two full followers
/// would take turns committing entries, and use up that margin.
///
/// An entry that is still uncommitted after [`AWAITED_AFTER`] may use the margin. In that case the
/// group has no majority without this replica, and the entry blocks the commit of any later
/// deletion.
fn priority_of(
    new: impl Iterator<Item = (u64, u64)> + Clone,
    commit: Option<u64>,
    next_index: u64,
    refused_for: impl FnOnce(u64) -> Duration,
) -> Priority {
    let is_contiguous = (new.clone().next()).is_some_and(|(first, _)| first <= next_index);
    let mut uncommitted = new.filter(|(index, _)| Some(*index) > commit);
    let uncommitted_bytes: u64 = uncommitted.clone().map(|(_, bytes)| bytes).sum();
    match uncommitted.next() {
        Some((index, _)) if is_contiguous && refused_for(index) >= AWAITED_AFTER => {
            Priority::Cleaning
        }
        _ if uncommitted_bytes < BULK_APPEND_BYTES_MIN => Priority::Replication,
        _ => Priority::Uncommitted,
    }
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

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// The log ends before index 10, and entry 11 has been refused for `refused_for`.
    fn priority(new: Range<u64>, commit: u64, refused_for: Duration) -> Priority {
        let new = new.map(|index| (index, BULK_APPEND_BYTES_MIN));
        priority_of(new, Some(commit), 10, |index| match index {
            11 => refused_for,
            _ => Duration::ZERO,
        })
    }

    #[test]
    fn committed_entries_do_not_raise_the_priority_of_the_uncommitted_entries_after_them() {
        assert_eq!(priority(10..11, 9, Duration::ZERO), Priority::Uncommitted);
        assert_eq!(priority(10..12, 10, Duration::ZERO), Priority::Uncommitted);
        assert_eq!(priority(10..12, 11, Duration::ZERO), Priority::Replication);
    }

    #[test]
    fn a_small_uncommitted_entry_does_not_delay_the_committed_entries_before_it() {
        let new = [(10, BULK_APPEND_BYTES_MIN), (11, BULK_APPEND_BYTES_MIN - 1)];
        let priority = priority_of(new.into_iter(), Some(10), 10, |_| Duration::ZERO);
        assert_eq!(priority, Priority::Replication);
    }

    #[test]
    fn only_a_contiguous_append_that_blocks_the_commit_index_may_use_the_margin() {
        assert_eq!(priority(10..13, 10, AWAITED_AFTER), Priority::Cleaning);
        assert_eq!(priority(10..13, 11, AWAITED_AFTER), Priority::Uncommitted);
        assert_eq!(priority(10..12, 11, AWAITED_AFTER), Priority::Replication);
        assert_eq!(priority(11..13, 10, AWAITED_AFTER), Priority::Uncommitted);
    }
}
