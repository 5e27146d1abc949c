//! Visits each node of several manifests of a partition once, without a set of the visited nodes.
//!
//! Nodes wait in the order of their offsets, and a node is visited only after all pages that could
//! be above it. All references to the node have been merged by then.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use drave_partition::tiers::chain::{Extent, Node};
use drave_partition::tiers::manifest::Manifest;
use futures_util::future::join_all;

use crate::bucket::Pages;
use crate::error::RemoteError;

/// Maximum number of concurrent page reads.
const READS_MAX: usize = 16;
/// Maximum number of nodes in one step.
const STEP_NODES: usize = 256;

/// Two sets of manifests of one partition.
pub(super) type Sides<'a> = [&'a [Arc<Manifest>]; 2];

pub(super) struct Visit {
    /// The index of the partition in the walk.
    pub partition: usize,
    pub node: Node,
    /// The first offset of the node that each side uses.
    pub starts: [Option<i64>; 2],
    /// The total length of the pages above the node on the first side.
    pub ancestor_bytes: u32,
    /// The error that prevented the walk from visiting this page's children.
    pub corruption: Option<RemoteError>,
}

pub(super) struct Walk<'a> {
    pages: &'a dyn Pages,
    partitions: std::iter::Enumerate<std::vec::IntoIter<Sides<'a>>>,
    waiting: BTreeMap<(usize, i64, Reverse<u8>, Extent, i64), Visit>,
}

impl<'a> Walk<'a> {
    pub(super) fn new(pages: &'a dyn Pages, partitions: Vec<Sides<'a>>) -> Walk<'a> {
        Walk {
            pages,
            partitions: partitions.into_iter().enumerate(),
            waiting: BTreeMap::new(),
        }
    }

    /// Returns the next nodes, or `None` at the end. Skips the nodes that are not wanted, together
    /// with those below them.
    pub(super) async fn step(
        &mut self,
        is_wanted: impl Fn(&Visit) -> bool,
    ) -> Result<Option<Vec<Visit>>, RemoteError> {
        tokio::task::yield_now().await;
        self.add_roots();
        if self.waiting.is_empty() {
            return Ok(None);
        }
        let (mut visits, mut pages, mut deferred) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..STEP_NODES {
            let Some((_, visit)) = self.waiting.pop_first() else {
                break;
            };
            let is_above = |it: &Visit| {
                it.partition == visit.partition
                    && it.node.level > visit.node.level
                    && it.node.offsets.end > visit.node.offsets.start
            };
            if pages.iter().chain(&deferred).any(is_above) {
                deferred.push(visit);
            } else if is_wanted(&visit) {
                match visit.node.level {
                    0 => visits.push(visit),
                    _ => pages.push(visit),
                }
            }
            if pages.len() == READS_MAX {
                break;
            }
        }
        for visit in deferred {
            self.add(
                visit.partition,
                visit.node,
                visit.starts,
                visit.ancestor_bytes,
            );
        }
        let reads = Vec::from_iter(pages.iter().map(|it| self.pages.children(&it.node)));
        let reads = join_all(reads).await;
        for (mut page, read) in pages.into_iter().zip(reads) {
            let above = page.ancestor_bytes.saturating_add(page.node.extent.length);
            match read {
                Err(error) if error.is_corruption() => page.corruption = Some(error),
                read => read?
                    .into_iter()
                    .for_each(|it| self.add(page.partition, it, page.starts, above)),
            }
            visits.push(page);
        }
        Ok(Some(visits))
    }

    fn add_roots(&mut self) {
        while self.waiting.len() < STEP_NODES
            && let Some((partition, sides)) = self.partitions.next()
        {
            for (side, manifests) in sides.into_iter().enumerate() {
                for (root, start) in manifests.iter().flat_map(|it| it.roots()) {
                    self.add(
                        partition,
                        root.clone(),
                        [0, 1].map(|it| (it == side).then_some(start)),
                        0,
                    );
                }
            }
        }
    }

    fn add(&mut self, partition: usize, node: Node, starts: [Option<i64>; 2], above: u32) {
        let (first, end) = (node.offsets.start, node.offsets.end);
        let starts = starts.map(|start| Some(start?.max(first)).filter(|it| *it < end));
        if starts == [None; 2] {
            return;
        }
        let key = (partition, first, Reverse(node.level), node.extent, end);
        let visit = self.waiting.entry(key).or_insert(Visit {
            partition,
            node,
            starts,
            ancestor_bytes: 0,
            corruption: None,
        });
        if starts[0].is_some() {
            visit.ancestor_bytes = visit.ancestor_bytes.max(above);
        }
        for (known, start) in visit.starts.iter_mut().zip(starts) {
            *known = known.iter().copied().chain(start).min();
        }
    }
}
