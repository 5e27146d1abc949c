//! Reads the pages and blocks of a snapshot, bypassing the consumers' cache.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use drave_api::remote::CheckReport;
use drave_object_store::StoreError;
use drave_partition::tiers::chain::{Extent, Node, ObjectId};
use drave_storage::Unpoisoned;
use futures_util::future::try_join_all;
use tokio::sync::OnceCell;

use super::snapshot::{Fault, PartitionId, References, Snapshot, retry};
use crate::Remote;
use crate::error::RemoteError;
use crate::format::Key;
use crate::rate::RateLimit;

/// Maximum number of requests in flight.
const REQUESTS_MAX: usize = 8;
/// Batch size for rechecking unreadable nodes. The check also stops after this many confirmed
/// faults.
const FAULTS_MAX: usize = 4096;

/// A partition in one snapshot.
pub(super) struct Scope {
    pub id: PartitionId,
    pub topic: String,
    /// The offset ranges to visit; `None` visits all offsets.
    ranges: Option<Vec<Range<i64>>>,
    /// A page of the newer manifest can have roots of the older manifest as children.
    roots: BTreeSet<Extent>,
}

/// A node to read.
pub(super) struct Visit {
    pub scope: Arc<Scope>,
    pub node: Node,
    /// The first offset of the node's chain that is in use.
    start: i64,
}

impl Visit {
    fn roots(id: PartitionId, of: &References, ranges: Option<Vec<Range<i64>>>) -> Vec<Visit> {
        let (mut roots, mut nodes) = (BTreeSet::new(), Vec::new());
        let all = of.manifests.iter().flat_map(|it| it.roots());
        nodes.extend(all.filter(|(node, _)| roots.insert(node.extent)));
        let scope = Arc::new(Scope {
            id,
            topic: of.topic.clone(),
            ranges,
            roots,
        });
        let visit = |(node, start): (&Node, i64)| Visit::wanted(&scope, node.clone(), start);
        nodes.into_iter().filter_map(visit).collect()
    }

    fn wanted(scope: &Arc<Scope>, node: Node, start: i64) -> Option<Visit> {
        let visit = Visit {
            scope: scope.clone(),
            node,
            start,
        };
        let used = visit.offsets();
        let overlaps = |it: &Range<i64>| it.start < used.end && used.start < it.end;
        let is_selected = scope
            .ranges
            .as_ref()
            .is_none_or(|it| it.iter().any(overlaps));
        (is_selected && !used.is_empty()).then_some(visit)
    }

    /// The node's offsets that are in use.
    pub(super) fn offsets(&self) -> Range<i64> {
        self.node.offsets.start.max(self.start)..self.node.offsets.end
    }
}

pub(super) struct Walk<'a> {
    remote: &'a Remote,
    is_quick: bool,
    report: &'a Mutex<CheckReport>,
    rate: RateLimit,
    /// Object sizes for a quick check, because the sizes in a listing can be stale.
    sizes: BTreeMap<ObjectId, OnceCell<u64>>,
    suspects: Vec<(Visit, Fault)>,
    /// The nodes that are referenced and unreadable.
    pub confirmed: Vec<(Visit, Fault)>,
    /// The objects of all visited nodes, each with the total length of its visited nodes.
    pub used: BTreeMap<ObjectId, u64>,
}

impl<'a> Walk<'a> {
    pub(super) fn new(remote: &'a Remote, is_quick: bool, report: &'a Mutex<CheckReport>) -> Self {
        Walk {
            remote,
            is_quick,
            report,
            rate: RateLimit::default(),
            sizes: BTreeMap::new(),
            suspects: Vec::new(),
            confirmed: Vec::new(),
            used: BTreeMap::new(),
        }
    }

    /// Walks the snapshot. Returns `false` if the walk stopped early because of too many faults.
    pub(super) async fn run(&mut self, snapshot: &Snapshot) -> Result<bool, RemoteError> {
        let (mut partitions, mut stack) = (snapshot.partitions.iter(), Vec::new());
        loop {
            while stack.len() < REQUESTS_MAX
                && let Some((id, references)) = partitions.next()
            {
                stack.extend(Visit::roots(*id, references, None));
            }
            while !self.suspects.is_empty()
                && (stack.is_empty() || self.suspects.len() >= FAULTS_MAX)
            {
                self.recheck().await?;
            }
            if stack.is_empty() || self.confirmed.len() >= FAULTS_MAX {
                return Ok(stack.is_empty());
            }
            self.step(&mut stack).await?;
        }
    }

    /// Visits the offsets of the suspect nodes in a new snapshot. If other nodes now hold those
    /// offsets and are unreadable too, they become the next suspects.
    async fn recheck(&mut self) -> Result<(), RemoteError> {
        let (mut failed, mut ranges) = (BTreeSet::new(), BTreeMap::<_, Vec<_>>::new());
        for (visit, _) in std::mem::take(&mut self.suspects) {
            failed.insert(visit.node.extent);
            ranges
                .entry(visit.scope.id)
                .or_default()
                .push(visit.offsets());
            self.sizes.remove(&visit.node.extent.object);
        }
        let (snapshot, mut stack) = (retry(|| Snapshot::take(self.remote)).await?, Vec::new());
        for (id, ranges) in ranges {
            if let Some(references) = snapshot.partitions.get(&id) {
                stack.extend(Visit::roots(id, references, Some(ranges)));
            }
        }
        while !stack.is_empty() {
            self.step(&mut stack).await?;
        }
        failed.extend(self.confirmed.iter().map(|(it, _)| it.node.extent));
        let again = self
            .suspects
            .extract_if(.., |(it, _)| failed.contains(&it.node.extent));
        self.confirmed.extend(again);
        Ok(())
    }

    /// Replaces the top of the stack by its children.
    async fn step(&mut self, stack: &mut Vec<Visit>) -> Result<(), RemoteError> {
        let visits = stack.split_off(stack.len().saturating_sub(REQUESTS_MAX));
        for Visit { node, .. } in &visits {
            *self.used.entry(node.extent.object).or_default() += u64::from(node.extent.length);
            if self.is_quick {
                self.sizes.entry(node.extent.object).or_default();
            }
        }
        let reads = Vec::from_iter(visits.iter().map(|it| retry(|| self.examine(&it.node))));
        let outcomes = try_join_all(reads).await?;
        for (visit, outcome) in visits.into_iter().zip(outcomes) {
            match outcome {
                Err(fault) => self.suspects.push((visit, fault)),
                Ok(_) if visit.node.level == 0 => {
                    self.report.lock().unpoisoned().checked_bytes += visit.node.bytes;
                }
                Ok(mut children) => {
                    children.retain(|it| !visit.scope.roots.contains(&it.extent));
                    let wanted = |node| Visit::wanted(&visit.scope, node, visit.start);
                    stack.extend(children.into_iter().filter_map(wanted));
                }
            }
        }
        // A quick check can run from its cached sizes for a long time.
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Separates a fault of the object from a failure of the store.
    async fn examine(&self, node: &Node) -> Result<Result<Vec<Node>, Fault>, RemoteError> {
        match self.read(node).await {
            Ok(children) => Ok(Ok(children)),
            Err(error) => Fault::of(error).map(Err),
        }
    }

    async fn read(&self, node: &Node) -> Result<Vec<Node>, RemoteError> {
        let (bucket, extent) = (&self.remote.bucket, node.extent);
        if node.level > 0 {
            return bucket.page(node).await;
        } else if let Some(size) = self.sizes.get(&extent.object) {
            let key = Key::Data(extent.object).to_string();
            let store = bucket.store_of(extent.object).await?;
            let size = *size.get_or_try_init(|| store.size(&key)).await?;
            if size < u64::from(extent.position) + u64::from(extent.length) {
                return Err(StoreError::WrongSize(key).into());
            }
        } else {
            let rate = || {
                bucket
                    .settings()
                    .remote_log_manager_fetch_max_bytes_per_second
            };
            self.rate.take(extent.length as usize, rate).await;
            bucket.block(node).await?;
        }
        Ok(Vec::new())
    }
}
