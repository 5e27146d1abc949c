//! All references to data objects at the time of a search: their changes since the previous search,
//! and their bytes in each object.

use std::collections::BTreeMap;
use std::sync::Arc;

use drave_partition::tiers::manifest::Manifest;
use uuid::Uuid;

use super::ledger::{Batch, Ledger, Rank};
use super::walk::{Visit, Walk};
use crate::bucket::Pages;
use crate::error::RemoteError;

/// A partition of an existing topic.
pub(super) struct Owner {
    pub name: String,
    pub group: u64,
    /// See [`crate::waste::erasure_step_ms`].
    pub erasure_seconds: u32,
}

#[derive(Default)]
pub(super) struct Versions {
    pub owner: Option<Owner>,
    /// The partition's manifests. If the partition has an owner, the first manifest is the current
    /// one.
    pub manifests: Vec<Arc<Manifest>>,
}

/// The references by topic id and partition index.
#[derive(Default)]
pub(super) struct References(pub BTreeMap<(Uuid, usize), Versions>);

impl References {
    /// Marks the objects that have gained or lost a reference as due. Reads only changed pages.
    pub(super) async fn touch_changes(
        &self,
        before: &References,
        pages: &dyn Pages,
        ledger: &mut Ledger,
    ) -> Result<(), RemoteError> {
        let (mut changed, mut has_new_deadlines) = (Vec::new(), false);
        let removed = Vec::from_iter(before.0.keys().filter(|it| !self.0.contains_key(it)));
        for id in self.0.keys().chain(removed) {
            let sides = [before, self].map(|it| it.0.get(id));
            let steps = sides.map(|it| Some(it?.owner.as_ref()?.erasure_seconds));
            has_new_deadlines |= matches!(steps, [Some(old), Some(new)] if new < old);
            let manifests = sides.map(|it| it.map_or(&[][..], |it| &it.manifests));
            changed.extend((manifests[0] != manifests[1]).then_some(manifests));
        }
        if has_new_deadlines {
            ledger.touch_scheduled();
        }
        let mut walk = Walk::new(pages, changed);
        while let Some(visits) = walk.step(|it| it.starts[0] != it.starts[1]).await? {
            for visit in visits {
                if visit.corruption.is_some() {
                    ledger.touch_stamps(visit.node.stamps);
                } else if visit.starts.contains(&None) {
                    ledger.touch(visit.node.extent.object);
                }
            }
        }
        Ok(())
    }

    /// Starts counting the references to the objects in a batch.
    pub(super) fn reference_counter<'a>(
        &'a self,
        pages: &'a dyn Pages,
        batch: &'a mut Batch,
    ) -> ReferenceCounter<'a> {
        let manifests = self.0.values().flat_map(|it| &it.manifests);
        for object in manifests.flat_map(|it| &it.prepared) {
            if let Some(entry) = batch.entry(*object) {
                entry.usage.is_incomplete = true;
            }
        }
        let sides = self
            .0
            .values()
            .map(|it| it.manifests.split_at(it.owner.iter().len()).into());
        ReferenceCounter {
            walk: Walk::new(pages, sides.collect()),
            owners: self.0.values().map(|it| it.owner.as_ref()).collect(),
            batch,
        }
    }
}

/// Counts the references to a batch of objects. Reads only the pages whose stamp range includes one
/// of its objects.
pub(super) struct ReferenceCounter<'a> {
    walk: Walk<'a>,
    owners: Vec<Option<&'a Owner>>,
    batch: &'a mut Batch,
}

impl<'a> ReferenceCounter<'a> {
    /// Counts the next nodes. Returns the nodes of existing topics that seem to be lost, or `None`
    /// when all references have been counted.
    pub(super) async fn step(&mut self) -> Result<Option<Vec<(&'a Owner, Visit)>>, RemoteError> {
        let batch = &mut *self.batch;
        let is_wanted = |it: &Visit| batch.overlaps(&Rank::of_stamps(it.node.stamps));
        let Some(visits) = self.walk.step(is_wanted).await? else {
            return Ok(None);
        };
        let mut suspects = Vec::new();
        for visit in visits {
            let (extent, owner) = (
                visit.node.extent,
                visit.starts[0].and(self.owners[visit.partition]),
            );
            let mut is_suspect = batch.covers(Rank::of(extent.object));
            if let Some(entry) = batch.entry(extent.object) {
                let usage = &mut entry.usage;
                let bytes = match visit.node.level {
                    0 => &mut usage.block_bytes,
                    _ => &mut usage.page_bytes,
                };
                *bytes = bytes.saturating_add(extent.length);
                usage.ancestor_bytes = usage.ancestor_bytes.saturating_add(visit.ancestor_bytes);
                let erasure_at =
                    owner.map(|it| extent.object.stamp().saturating_add(it.erasure_seconds));
                usage.erasure_at = usage.erasure_at.into_iter().chain(erasure_at).min();
                is_suspect = entry.bytes < extent.position.saturating_add(extent.length);
            }
            if visit.corruption.is_some() {
                is_suspect = true;
                for entry in batch.entries_in(&Rank::of_stamps(visit.node.stamps)) {
                    entry.usage.is_incomplete = true;
                }
            }
            suspects.extend(owner.filter(|_| is_suspect).zip(Some(visit)));
        }
        Ok(Some(suspects))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::super::ledger::NEVER;
    use super::*;
    use crate::tree_tests::{Trees, block, manifest, object};
    use crate::waste::Verdict::{self, Delete, Erase, Keep, Repack, Review};

    fn references(manifests: Vec<Manifest>) -> References {
        let versions = Versions {
            owner: Some(Owner {
                name: String::new(),
                group: 1,
                erasure_seconds: 0,
            }),
            manifests: manifests.into_iter().map(Arc::new).collect(),
        };
        References([((Uuid::nil(), 0), versions)].into())
    }

    /// Returns the batch and the suspects of a listing of sparse objects.
    async fn count(
        ledger: &mut Ledger,
        trees: &Trees,
        references: &References,
        listed: impl IntoIterator<Item = u32>,
    ) -> (Batch, Vec<u32>) {
        let mut window = ledger.begin(Rank::FIRST, 9_999, 0);
        for stamp in listed {
            ledger.list(&mut window, object(stamp), 1 << 20);
        }
        let (mut batch, mut suspects) = (ledger.select(window, 0), Vec::new());
        let mut counter = references.reference_counter(trees, &mut batch);
        while let Some(more) = counter.step().await.unwrap() {
            suspects.extend(more.iter().map(|it| it.1.node.extent.object.stamp()));
        }
        (batch, suspects)
    }

    fn verdicts(batch: &Batch) -> Vec<Verdict> {
        batch
            .entries
            .iter()
            .map(|it| it.usage.verdict(it.bytes.into(), 0))
            .collect()
    }

    #[tokio::test]
    async fn an_index_node_is_counted_once_while_any_manifest_references_one_of_its_offsets() {
        let mut trees = Trees::default();
        let blocks = vec![block(1, 0), block(2, 10), block(3, 20)];
        let low = trees.page(4, blocks.clone());
        let high = trees.page(5, vec![low.clone()]);
        for (start, first) in [(9, Keep), (10, Delete)] {
            let mut current = manifest(20, vec![high.clone()]);
            current.prepared.push(object(6));
            let all = references(vec![
                current,
                manifest(start, vec![low.clone()]),
                manifest(19, blocks[1..].to_vec()),
            ]);
            let (batch, suspects) = count(&mut Ledger::default(), &trees, &all, 1..=7).await;
            assert_eq!(
                verdicts(&batch),
                [first, Keep, Repack, Repack, Repack, Review(0), Delete]
            );
            assert!(
                batch
                    .entries
                    .iter()
                    .all(|it| it.usage.block_bytes + it.usage.page_bytes <= 100)
            );
            assert_eq!((suspects, trees.reads.swap(0, Relaxed)), (vec![], 2));
        }
    }

    /// Objects 1 and 2 each have a small block, and old copies of the pages in objects 3 and 4.
    #[tokio::test]
    async fn small_blocks_are_not_repacked_to_free_the_old_copies_of_their_pages() {
        let mut trees = Trees::default();
        let mut page = |stamp, children| {
            let mut page = trees.page(stamp, children);
            page.extent.length = 2_500;
            page
        };
        let low = page(3, vec![block(1, 0), block(2, 10)]);
        let old = page(5, vec![low.clone()]);
        let all = references(vec![
            manifest(0, vec![page(4, vec![low])]),
            manifest(0, vec![page(6, vec![old])]),
        ]);
        let (batch, _) = count(&mut Ledger::default(), &trees, &all, 1..=6).await;
        let usages = Vec::from_iter(batch.entries.iter().map(|it| it.usage));
        let ancestors = Vec::from_iter(usages.iter().map(|it| it.ancestor_bytes));
        assert_eq!(ancestors, [5_000, 5_000, 2_500, 0, 0, 0]);
        assert_eq!(
            [5_120, 5_121].map(|bytes| usages[0].verdict(bytes, 0)),
            [Erase, Repack]
        );
    }

    #[tokio::test]
    async fn an_unreadable_page_protects_all_objects_that_it_could_reference() {
        let page = Trees::default().page(4, vec![block(2, 0)]);
        let all = references(vec![
            manifest(0, vec![page, block(6, 10)]),
            manifest(0, vec![block(7, 0)]),
        ]);
        let (batch, suspects) = count(&mut Ledger::default(), &Trees::default(), &all, 1..=5).await;
        assert_eq!(
            verdicts(&batch),
            [Delete, Review(0), Review(0), Review(0), Delete]
        );
        assert_eq!(suspects, [6, 4]);
    }

    #[tokio::test]
    async fn a_garbage_collection_scan_rereads_only_the_index_pages_near_a_change() {
        let (mut trees, ledger) = (Trees::default(), &mut Ledger::default());
        let roots = Vec::from_iter((0..50).map(|page| {
            let blocks = (0..31).map(|it| block(page * 32 + it, i64::from(page * 31 + it) * 10));
            trees.page(page * 32 + 31, blocks.collect())
        }));
        let mut before = references(vec![manifest(0, roots.clone())]);
        for (start, reads, unreferenced) in [(0, 50, 0), (0, 0, 0), (9, 1, 0), (10, 4, 1)] {
            let now = references(vec![manifest(start, roots.clone())]);
            now.touch_changes(&before, &trees, ledger).await.unwrap();
            let (mut batch, _) = count(ledger, &trees, &now, 0..1_600).await;
            let deleted = verdicts(&batch)
                .into_iter()
                .filter(|it| *it == Delete)
                .count();
            assert_eq!(
                (trees.reads.swap(0, Relaxed), deleted),
                (reads, unreferenced)
            );
            batch.entries.iter_mut().for_each(|it| it.due_at = NEVER);
            ledger.settle(batch);
            before = now;
        }
    }
}
