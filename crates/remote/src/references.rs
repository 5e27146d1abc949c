//! Finds the objects that manifests refer to, with memory in proportion to the number of objects.
//!
//! Pages are immutable, so one known reference, the *witness*, keeps an object from search to
//! search. For the other objects, a search reads only the pages whose stamps include theirs.

use std::collections::{BTreeMap, BTreeSet};

use drave_partition::tiers::chain::{Extent, Node, ObjectId};
use drave_partition::tiers::manifest::Manifest;
use futures_util::future::join_all;

use crate::bucket::Bucket;
use crate::error::RemoteError;

/// Pages that are read at the same time.
const READS_MAX: usize = 8;

/// For each object, a root above it and the end of its offsets there.
#[derive(Default)]
pub(crate) struct Witnesses(BTreeMap<ObjectId, (Extent, i64)>);

/// The result of a search.
pub(crate) struct Unreferenced {
    pub objects: Vec<ObjectId>,
    /// A missing or corrupt page. All objects that could be below it count as referenced.
    pub damage: Option<RemoteError>,
}

/// The objects without a witness, by stamp.
#[derive(Default)]
struct Unresolved(BTreeMap<u32, BTreeSet<ObjectId>>);

impl Unresolved {
    fn remove(&mut self, object: ObjectId) -> bool {
        let Some(objects) = self.0.get_mut(&object.stamp()) else {
            return false;
        };
        let was_unresolved = objects.remove(&object);
        if objects.is_empty() {
            self.0.remove(&object.stamp());
        }
        was_unresolved
    }

    fn may_be_below(&self, node: &Node) -> bool {
        let first = self.0.range(node.stamps.0..).next();
        node.level > 0 && first.is_some_and(|(stamp, _)| *stamp <= node.stamps.1)
    }
}

impl Witnesses {
    /// Returns the `listed` objects that no manifest refers to or has prepared.
    pub(crate) async fn search(
        &mut self,
        bucket: &Bucket,
        manifests: Vec<&Manifest>,
        mut listed: BTreeSet<ObjectId>,
    ) -> Result<Unreferenced, RemoteError> {
        // A restored topic shares roots with its original, and can start at an earlier offset.
        let mut starts: BTreeMap<Extent, i64> = BTreeMap::new();
        let mut stack = Vec::new();
        for manifest in manifests {
            for object in &manifest.prepared {
                listed.remove(object);
            }
            for (root, start) in manifest.roots() {
                listed.remove(&root.extent.object);
                if root.level > 0 {
                    let known = starts.entry(root.extent).or_insert(start);
                    *known = start.min(*known);
                    stack.push((root.extent, root.clone()));
                }
            }
            tokio::task::yield_now().await;
        }
        self.0
            .retain(|_, (root, end)| starts.get(root).is_some_and(|start| *start < *end));
        let (mut unresolved, mut damage) = (Unresolved::default(), None);
        for object in listed.into_iter().filter(|it| !self.0.contains_key(it)) {
            unresolved
                .0
                .entry(object.stamp())
                .or_default()
                .insert(object);
        }
        while !stack.is_empty() {
            let pages: Vec<_> = std::iter::from_fn(|| stack.pop())
                .filter(|(_, page)| unresolved.may_be_below(page))
                .take(READS_MAX)
                .collect();
            let reads = join_all(pages.iter().map(|(_, page)| bucket.page(page))).await;
            for ((root, page), read) in pages.into_iter().zip(reads) {
                let children = match read {
                    Err(error) if error.is_damage() => {
                        unresolved
                            .0
                            .retain(|stamp, _| !(page.stamps.0..=page.stamps.1).contains(stamp));
                        damage = Some(error);
                        continue;
                    }
                    read => read?,
                };
                for node in children
                    .into_iter()
                    .filter(|it| it.offsets.end > starts[&root])
                {
                    if unresolved.remove(node.extent.object) {
                        self.0.insert(node.extent.object, (root, node.offsets.end));
                    }
                    stack.push((root, node));
                }
            }
        }
        Ok(Unreferenced {
            objects: unresolved.0.into_values().flatten().collect(),
            damage,
        })
    }
}
