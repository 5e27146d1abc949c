//! Tracks the records before a partition's log start offset that earlier catalogs contained. Does
//! no I/O.
//!
//! Each catalog inherits the history of its predecessor, so the newest catalog alone decides which
//! objects are in use. A history belongs to one log. When another log takes the partition's place,
//! the earlier log and its history stay in the catalog as a deleted topic of the same name.

use std::sync::Arc;

use drave_partition::tiers::manifest::{ChainKind, Manifest};
use serde::{Deserialize, Serialize};

/// Deletions within this fraction of `remote.backup.history.ms` expire together.
const SLOTS: i64 = 8;

/// A partition's deleted records.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct History {
    /// The last deletion time of records that the history no longer covers, in ms since 1970.
    pub(crate) forgotten_at_ms: i64,
    /// When the controller last noticed a compaction, in ms since 1970.
    pub(crate) compacted_at_ms: i64,
    /// The deletions, oldest first. Each ends at the start offset of the next one, or of the log.
    pub(crate) deletions: Vec<Deletion>,
    /// When the controller noticed that this log had replaced another one, in ms since 1970, or 0.
    /// The log says nothing about the partition's records at an earlier time.
    #[serde(skip)]
    pub(crate) replaced_at_ms: i64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Deletion {
    /// When the controller noticed the last part of this deletion, in ms since 1970.
    pub at_ms: i64,
    /// The log start offset before the deletion, and the nodes with the deleted records.
    pub manifest: Arc<Manifest>,
}

impl History {
    pub(crate) fn unknown_before(now_ms: i64) -> History {
        History {
            forgotten_at_ms: now_ms,
            compacted_at_ms: now_ms,
            ..History::default()
        }
    }

    /// The history of a log that has just replaced another one.
    pub(crate) fn replaced_at(now_ms: i64) -> History {
        History {
            replaced_at_ms: now_ms,
            ..History::default()
        }
    }

    /// Adds the records of the `previous` manifest that precede the log's `start`, and forgets the
    /// deletions that are older than `history_ms`.
    pub(crate) fn advance(
        &mut self,
        previous: &Manifest,
        start: i64,
        now_ms: i64,
        history_ms: i64,
    ) {
        if start > previous.start_offset {
            let (part, slot_ms) = (part_before(previous, start), (history_ms / SLOTS).max(1));
            let last = self.deletions.last_mut();
            let last = last.filter(|it| it.at_ms / slot_ms == now_ms / slot_ms);
            if !last.is_some_and(|it| it.extend(&part, now_ms)) {
                self.deletions.push(Deletion {
                    at_ms: now_ms,
                    manifest: part.into(),
                });
            }
        }
        self.expire(now_ms, history_ms);
    }

    /// Forgets the deletions that are older than `history_ms`.
    pub(crate) fn expire(&mut self, now_ms: i64, history_ms: i64) {
        let is_expired = |it: &&Deletion| it.at_ms.saturating_add(history_ms) <= now_ms;
        let expired = self.deletions.iter().take_while(is_expired).count();
        let times = self.deletions.drain(..expired).map(|it| it.at_ms);
        self.forgotten_at_ms = times.fold(self.forgotten_at_ms, i64::max);
    }

    /// The manifests of the records that were deleted after a time.
    pub(crate) fn since(&self, ms: i64) -> impl Iterator<Item = &Arc<Manifest>> {
        let later = self.deletions.iter().skip_while(move |it| it.at_ms <= ms);
        later.map(|it| &it.manifest)
    }
}

impl Deletion {
    /// Appends the nodes of `part` if they continue the chain exactly, or else returns `false`. An
    /// overlapping page could refer to objects that no catalog has kept.
    fn extend(&mut self, part: &Manifest, now_ms: i64) -> bool {
        let (end, nodes) = (self.manifest.end(ChainKind::Stable), &part.stable.nodes);
        let added = &nodes[nodes.partition_point(|it| it.offsets.end <= end)..];
        let continues = self.manifest.unstable.nodes.is_empty()
            && part.unstable.nodes.is_empty()
            && added
                .first()
                .is_none_or(|it| it.offsets.start == end && part.start_offset <= end);
        if continues {
            Arc::make_mut(&mut self.manifest)
                .stable
                .nodes
                .extend_from_slice(added);
            self.at_ms = now_ms;
        }
        continues
    }
}

fn part_before(manifest: &Manifest, offset: i64) -> Manifest {
    let nodes = |kind| {
        let nodes = manifest.chain(kind).nodes.iter();
        nodes
            .filter(|it| it.offsets.start.max(manifest.start(kind)) < offset)
            .cloned()
            .collect()
    };
    let mut part = Manifest::starting_at(manifest.start_offset);
    (part.stable.nodes, part.unstable.nodes) =
        (nodes(ChainKind::Stable), nodes(ChainKind::Unstable));
    part
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::samples::manifest;

    fn ranges(history: &History, ms: i64) -> Vec<(i64, i64)> {
        history
            .since(ms)
            .map(|it| (it.start_offset, it.end(ChainKind::Unstable)))
            .collect()
    }

    #[test]
    fn exactly_the_blocks_with_deleted_records_are_kept() {
        for (start, end) in [(1, 10), (10, 10), (11, 20), (50, 50), (99, 50)] {
            let mut history = History::default();
            history.advance(&manifest(0..50), start, 1, 800);
            assert_eq!(ranges(&history, 0), [(0, end)]);
        }
    }

    #[test]
    fn deletions_are_merged_within_a_slot_and_expire_after_the_last_one() {
        let mut history = History::default();
        for (from, to, now_ms) in [(0, 5, 1), (5, 25, 99), (25, 31, 100), (31, 31, 898)] {
            history.advance(&manifest(from..50), to, now_ms, 800);
        }
        assert_eq!(ranges(&history, 98), [(0, 30), (25, 40)]);
        assert_eq!(
            (ranges(&history, 99), history.forgotten_at_ms),
            (vec![(25, 40)], 0)
        );
        history.advance(&manifest(31..50), 31, 899, 800);
        assert_eq!(
            (ranges(&history, 0), history.forgotten_at_ms),
            (vec![(25, 40)], 99)
        );
        history.advance(&manifest(31..50), 32, 899, 0);
        assert_eq!(
            (ranges(&history, 0), history.forgotten_at_ms),
            (vec![], 899)
        );
    }

    #[test]
    fn the_history_omits_offsets_that_were_in_no_catalog() {
        let mut history = History::default();
        history.advance(&manifest(0..10), 11, 1, 800);
        history.advance(&manifest(11..30), 30, 2, 800);
        assert_eq!(ranges(&history, 0), [(0, 10), (11, 30)]);
    }
}
