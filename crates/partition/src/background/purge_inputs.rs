//! [`Inputs`]: how far a replica's log may be purged.
//!
//! A pending compaction round, the reader of a former prefix and a replica that copies a prefix
//! *hold* the log. It is then purged only up to the end of the oldest prefix that is in use.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use drave_base::planted_bugs::PURGE_ROUND_INPUT;

use crate::replica::Partition;
use crate::requests::Partitions;
use crate::requests::erasure::is_replaying;
use crate::state::log::ReadError;
use crate::state::log::position::Position;
use crate::state::log::retained::FirstEntry;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Inputs {
    /// The offset before which records are no longer needed in the Raft log.
    pub start: i64,
    /// The round of the compacted prefix.
    pub round: u64,
    /// For a purge of obsolete records, the end of the deleted records.
    pub deleted_end: Option<i64>,
    /// The position from which the log is held.
    pub held_from: Option<Position>,
    /// If deleted records remain, the index that a later purge has to reach to remove them.
    pub remaining_end: Option<u64>,
    pub is_replaying: bool,
}

impl Inputs {
    pub(super) fn of(replica: &Partition) -> Inputs {
        let is_replaying = is_replaying(replica);
        // Read the offset first, so that a round ordered after the check below can't start earlier.
        let start = replica.view.local_start_offset();
        // Read the prefix first, because it joins the former prefixes before it is replaced.
        let (rounds, prefix) = (replica.view.read().rounds, replica.log.prefix());
        let (read_from, has_round) = (replica.compaction.held_from(), rounds.last() > prefix.round);
        let deleted_end = replica.obsolete.deleted_end();
        let compacted_end = replica.obsolete.compacted_end();
        // The leader's deletion or compacted prefix has not reached this replica yet.
        let is_deletion_ahead = deleted_end > start;
        let is_prefix_ahead = compacted_end > start.max(prefix.end.base_offset.0);
        // This replica has a round to run, but no open round needs the deleted records.
        let is_deletion_released = has_round && start > 0 && deleted_end == start;
        let is_early = is_deletion_ahead || is_prefix_ahead || is_deletion_released;
        let input = if PURGE_ROUND_INPUT.is_planted() {
            rounds.end()
        } else {
            prefix.end
        };
        let held_from =
            (read_from.map(|it| it.min(prefix.end))).or((has_round && !is_early).then_some(input));
        let newest_end = rounds.end().max(prefix.end).index.0;
        let first = prefix.points.first().map_or(0, |it| it.base_offset.0);
        let purged = replica.retention.purged_start.load(Ordering::Relaxed);
        let is_trimmed = start > purged.max(first).max(replica.log.prefix_start());
        let remaining_end = match held_from {
            // Only a later round omits the records before `start`.
            Some(_) if is_trimmed => Some(newest_end + 1),
            _ if rounds.last_confirmed() > prefix.round => Some(newest_end),
            Some(held) if held < prefix.end => Some(prefix.end.index.0),
            Some(_) if start > prefix.end.base_offset.0 && replica.log.may_have_slack(start) => {
                Some(newest_end + 1)
            }
            _ => None,
        };
        Inputs {
            start: if is_early {
                deleted_end.max(compacted_end)
            } else {
                start
            },
            round: prefix.round,
            deleted_end: is_early.then_some(deleted_end),
            held_from,
            remaining_end,
            is_replaying,
        }
    }

    /// Trims the prefix unless it is held, and returns the first entry to keep.
    pub(super) async fn first_entry(
        self,
        partitions: &Partitions,
        replica: &Partition,
    ) -> Result<Option<FirstEntry>, ReadError> {
        if let Some(held) = self.held_from {
            return Ok(replica.log.entry_after_prefix(held));
        }
        let (log, deleted_end) = (
            Arc::clone(&replica.log),
            self.deleted_end.unwrap_or(self.start),
        );
        let first = partitions.run_blocking(move || {
            log.trim_prefix(deleted_end)?;
            log.first_entry(self.start)
        });
        let first = first.await?;
        (replica.retention.purged_start).store(deleted_end, Ordering::Relaxed);
        Ok(first)
    }

    /// Whether the purge removes all entries before the log start offset.
    pub(super) fn reaches_start(self) -> bool {
        (self.held_from).is_none_or(|it| self.start <= it.base_offset.0)
    }

    /// An early purge keeps the index, because a gap in it would cause wrong reads. The index
    /// before the log start offset may already be deleted.
    pub(super) fn deletes_index(self) -> bool {
        self.deleted_end.is_none() && self.reaches_start()
    }
}
