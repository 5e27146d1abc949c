//! The state machine's rules for the boundary between the tiers. Pure and deterministic.

use std::sync::Arc;

use drave_base::planted_bugs;

use super::chain::{Chain, Node};
use super::manifest::{ChainKind, Edit, Manifest, PREPARED_MAX, TierChange, Upload};
use crate::state::compaction::permit::Permit;
use crate::state::log::keys::Keys;
use crate::state::view::Shared;

impl Shared {
    /// The manifest, which is empty if the partition has never used remote storage.
    pub fn current_manifest(&self) -> Arc<Manifest> {
        let empty = || Arc::new(Manifest::starting_at(self.log.start_offset()));
        self.manifest.clone().unwrap_or_else(empty)
    }

    /// The offset up to which local records can be evicted. Nothing is evictable while the stable
    /// chain predates a compaction, because it contains records that the compaction removed.
    pub fn evictable_end(&self) -> i64 {
        match &self.manifest {
            Some(it)
                if planted_bugs::EVICT_BEFORE_COMMIT.is_planted() && !it.prepared.is_empty() =>
            {
                self.offsets().last_stable_offset
            }
            Some(it) if it.stable.first_round == self.compaction_number() => {
                it.end(ChainKind::Stable)
            }
            _ => self.log.start_offset(),
        }
    }

    /// Deletes the records before `offset` from both tiers. Returns the log start offset.
    pub(crate) fn trim(&mut self, offset: i64) -> i64 {
        let local_start = self.log.trim(offset);
        if let Some(manifest) = &mut self.manifest {
            Arc::make_mut(manifest).trim(offset.min(local_start));
        }
        let start_offset = self.log_start_offset();
        self.shares.trim(start_offset, &mut self.discarded_letters);
        start_offset
    }

    /// Called for each permit and each round of compaction.
    pub(crate) fn note_compaction(&mut self, permit: &Permit) {
        if let Some(manifest) = self.manifest.as_mut().map(Arc::make_mut) {
            let is_behind = manifest.stable.synced.round + 1 < permit.number
                || !manifest.rebuilt.nodes.is_empty()
                || !manifest.prepared.is_empty();
            let earlier = manifest.tombstone_ms_min.filter(|_| is_behind);
            let ms = permit.delete_retention_ms();
            manifest.tombstone_ms_min = Some(ms.min(earlier.unwrap_or(ms)));
        }
    }

    pub(crate) fn abort_uploads(&mut self) {
        if let Some(manifest) = &mut self.manifest {
            Arc::make_mut(manifest).prepared.clear();
        }
    }

    /// Returns whether the change took effect.
    pub(crate) fn change_tiers(&mut self, change: TierChange, keys: &mut Keys) -> bool {
        let mut next = Arc::unwrap_or_clone(self.current_manifest());
        let is_valid = match change {
            TierChange::Attach {
                start_offset,
                nodes,
            } => {
                next = Manifest::starting_at(start_offset);
                self.attach(&mut next, nodes, keys)
            }
            // An import may still choose the start of an unused log.
            _ if self.log.next_offset() == 0 => false,
            TierChange::Prepare(object) => {
                next.prepared.insert(0, object);
                next.prepared.truncate(PREPARED_MAX);
                true
            }
            TierChange::Commit(upload) => self.commit(&mut next, &upload),
            TierChange::Rewind { after, nodes } => {
                next.last_object == after && self.rewind(&mut next, nodes)
            }
            TierChange::Abort => {
                next.prepared.clear();
                true
            }
            TierChange::Evict { offset } => {
                let before = self.log.start_offset();
                let has_moved = self.log.trim(offset.min(self.evictable_end())) > before;
                // Drop the rebuilt chain, which needs the evicted records and is now redundant.
                if has_moved && !next.rebuilt.nodes.is_empty() {
                    next.rebuilt = Chain {
                        nodes: Vec::new(),
                        ..next.stable
                    };
                }
                true
            }
            TierChange::Clear => {
                next = Manifest::starting_at(next.start_offset);
                next.start_offset == self.log.start_offset()
            }
        };
        if is_valid {
            self.manifest = Some(Arc::new(next));
        }
        is_valid
    }

    fn commit(&self, next: &mut Manifest, upload: &Upload) -> bool {
        match next.prepared.iter().position(|it| *it == upload.object) {
            Some(place) => next.prepared.truncate(place),
            None if planted_bugs::COMMIT_LATE_UPLOAD.is_planted() => {}
            None => return false,
        }
        let offsets = self.offsets();
        next.last_object.replace(upload.object) == upload.after
            && upload.edits.iter().all(|edit| next.edit(edit))
            && next.end(ChainKind::Stable) <= offsets.last_stable_offset
            && next.end(ChainKind::Unstable) <= offsets.high_watermark
    }

    fn rewind(&self, next: &mut Manifest, nodes: Vec<Node>) -> bool {
        let ends = self.log.start_offset()..=next.end(ChainKind::Stable);
        next.stable.nodes.clear();
        next.unstable.nodes.clear();
        next.rebuilt.nodes.clear();
        next.prepared.clear();
        next.last_object = None;
        nodes
            .into_iter()
            .all(|it| next.edit(&Edit::Put(ChainKind::Stable, it)))
            && ends.contains(&next.end(ChainKind::Stable))
    }

    fn attach(&mut self, next: &mut Manifest, nodes: Vec<Node>, keys: &mut Keys) -> bool {
        let is_unused = self.import.is_none() && self.log.next_offset() == 0;
        let is_valid = is_unused
            && next.start_offset >= 0
            && nodes
                .into_iter()
                .all(|it| next.edit(&Edit::Put(ChainKind::Stable, it)))
            && !next.stable.nodes.is_empty();
        if is_valid {
            next.attached_end = next.end(ChainKind::Stable);
            self.log.start_at(next.attached_end, keys);
            self.shares
                .trim(next.start_offset, &mut self.discarded_letters);
            self.import = Some(Box::default());
        }
        is_valid
    }
}
