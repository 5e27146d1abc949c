//! [`Inputs`]: how far a replica's log may be purged.
//!
//! The reader of a former prefix *holds* the log from the end of that prefix on. So does a pending
//! round of compaction, unless the disk is nearly full and another replica has the result.

use std::sync::Arc;

use super::compaction::mode::{has_open_round, has_pending_round};
use crate::replica::Partition;
use crate::requests::Partitions;
use crate::requests::erasure::is_replaying;
use crate::state::log::ReadError;
use crate::state::log::position::Position;
use crate::state::log::retained::FirstEntry;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Inputs {
    /// The offset before which records are deleted.
    pub start: i64,
    /// Whether the replica has not applied that deletion yet.
    is_early: bool,
    pub prefix_end: Position,
    /// A new piece may have deleted records.
    prefix_version: u64,
    /// The position from which the log is held.
    pub held_from: Option<Position>,
    /// Whether a pending round holds the log and the prefix.
    keeps_round_input: bool,
    /// If deleted records remain, the index that a later purge has to reach to remove them.
    pub remaining_end: Option<u64>,
    pub is_replaying: bool,
}

impl Inputs {
    pub(super) fn of(partitions: &Partitions, replica: &Partition) -> Inputs {
        let is_replaying = is_replaying(replica);
        // Read the offset first, so that a round ordered after the check below can't start earlier.
        let start = replica.deleted_end().0;
        let is_early = start > replica.view.local_start_offset();
        // Read the prefix first, because it joins the former prefixes before it is replaced.
        let prefix = replica.log.prefix();
        let read_from = replica.log.held_from().filter(|it| *it < prefix.end);
        let keeps_round_input = has_pending_round(partitions, replica)
            && !is_early
            && (has_open_round(partitions, replica) || !partitions.disk.is_under_pressure());
        let held_from = read_from.or(keeps_round_input.then_some(prefix.end));
        let newest_end = replica.view.read().compaction_end().max(prefix.end).index.0;
        // A purge to the end of the last permit must not count as the erasure of what remains.
        let has_remains = held_from.is_some() || replica.has_pending_compaction();
        let remaining_end = has_remains.then_some(newest_end + 1);
        Inputs {
            start,
            is_early,
            prefix_end: prefix.end,
            prefix_version: prefix.version,
            held_from,
            keeps_round_input,
            remaining_end,
            is_replaying,
        }
    }

    /// Trims the prefix, and returns the first entry to keep.
    pub(super) async fn first_entry(
        self,
        partitions: &Partitions,
        replica: &Partition,
    ) -> Result<Option<FirstEntry>, ReadError> {
        let log = Arc::clone(&replica.log);
        let first = partitions.run_blocking(move || {
            if !self.keeps_round_input {
                log.trim_prefix(self.start)?;
            }
            match self.held_from {
                Some(held) => Ok(log.entry_after_prefix(held)),
                None => log.first_entry(self.start),
            }
        });
        first.await
    }

    /// Whether the purge removes all entries before the log start offset.
    pub(super) fn reaches_start(self) -> bool {
        self.held_from
            .is_none_or(|it| self.start <= it.base_offset.0)
    }

    /// An early purge keeps the index, because a gap in it would cause wrong reads. The index
    /// before the log start offset may already be deleted.
    pub(super) fn deletes_index(self) -> bool {
        !self.is_early && self.reaches_start()
    }
}
