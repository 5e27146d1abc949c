//! Attaches and imports the records of the restored partitions that this broker leads.
//!
//! Each attempt continues at the end of the local log. The imports end only when all partitions
//! are copied, because the strict check of new producers lasts for a limited time after that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_base::limits::{MIRROR_GAP_MAX, REMOTE_BLOCK_BYTES_MAX};
use drave_config::memory::Memory;
use drave_metadata::state::remote::{Restore, Step};
use drave_partition::Partition;
use drave_partition::import::entries::entries;
use drave_partition::import::leader::ImportError;
use drave_partition::irreversible::Trim;
use drave_partition::share::stored::ShareChange;
use drave_partition::tiers::chain::Node;
use drave_partition::tiers::manifest::{ChainKind, Manifest};
use drave_protocol::batches::{Batch, Batches};
use drave_protocol::gap;
use drave_raft::Selection;
use drave_storage::Unpoisoned;
use futures_util::future::{join, join_all};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{RETRY_PAUSE, catalog_of, refused, report, unavailable};
use crate::bucket::Bucket;
use crate::catalog::PartitionBackup;
use crate::error::RemoteError;
use crate::upload::shape::mergeable;
use crate::{Remote, TICK};

/// The blocks that a partition downloads at once, while it imports as many and their copies.
const WINDOW_BLOCKS: usize = 4;
/// Partitions that are copied at the same time, if the memory budget allows that many.
const PARTITIONS_MAX: usize = 16;
/// The offsets of one window. This bounds the memory of its gap batches.
const SPAN_MAX: i64 = 64 * MIRROR_GAP_MAX;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs one task for each partition. Dropped when the step changes.
pub(super) async fn run(remote: &Arc<Remote>, restore: &Arc<Restore>) {
    let memory = Memory::of(&remote.bucket.settings()).remote_uploads;
    let permits = Arc::new(Semaphore::new(match restore.step {
        Step::Records => {
            (memory / (3 * WINDOW_BLOCKS * REMOTE_BLOCK_BYTES_MAX)).clamp(1, PARTITIONS_MAX)
        }
        Step::Offsets => 8 * PARTITIONS_MAX,
        _ => return,
    }));
    let (mut tasks, mut started) = (JoinSet::new(), BTreeSet::new());
    loop {
        for (topic, replica) in remote.partitions.registry().led(&Selection::All) {
            if restore.has(&topic.topic.name, topic.topic.id) && started.insert(replica.group()) {
                let task = Task {
                    remote: remote.clone(),
                    restore: restore.clone(),
                    replica,
                };
                tasks.spawn(task.run(permits.clone()));
            }
        }
        sleep(TICK).await;
        while let Some(ended) = tasks.try_join_next() {
            if let Some(failed) = ended.expect("a task is never aborted and does not panic") {
                started.remove(&failed.group());
            }
        }
    }
}

struct Task {
    remote: Arc<Remote>,
    restore: Arc<Restore>,
    replica: Arc<Partition>,
}

impl Task {
    /// Returns the replica if it needs another attempt.
    async fn run(self, permits: Arc<Semaphore>) -> Option<Arc<Partition>> {
        let permit = permits.acquire().await;
        if self.replica.serving_epoch().is_none() {
            return Some(self.replica);
        }
        let outcome = match self.restore.step {
            _ if self.replica.has_import_ended() => Ok(()),
            Step::Records => self.copy().await,
            _ => commit(async { self.replica.end_import().await?.committed().await }).await,
        };
        drop(permit);
        if report(&self.remote, self.replica.group(), outcome) {
            return None;
        }
        sleep(RETRY_PAUSE).await;
        Some(self.replica)
    }

    async fn copy(&self) -> Result<(), RemoteError> {
        let (replica, catalog) = (
            &self.replica,
            catalog_of(&self.remote, &self.restore).await?,
        );
        let topic = &catalog.topics[&self.restore.topics[&*replica.topic].source_id];
        let Some(PartitionBackup {
            manifest,
            share_offsets,
            ..
        }) = topic.partitions.get(replica.index as usize)
        else {
            return Ok(());
        };
        let offset = manifest.start_offset;
        if topic.is_tiered && self.restore.may_attach && self.position().is_none() {
            let nodes = attachable(&self.remote.bucket, manifest).await?;
            if !nodes.is_empty() {
                replica.attach(offset, nodes).await.map_err(unavailable)?;
            }
        }
        self.download(manifest).await?;
        if offset > replica.view.log_start_offset() {
            let decision = replica.decide(Trim { offset }, &self.remote.metadata.image());
            let trim = self.remote.partitions.confirm(decision).await?;
            replica
                .delete_before(trim, COMMIT_TIMEOUT)
                .await
                .map_err(unavailable)?;
        }
        for (group, offset) in share_offsets {
            let start_offset = replica.view.log_end().min(*offset);
            let reset = replica
                .shares
                .change(group, ShareChange::Reset { start_offset })
                .await;
            reset.map_err(|error| {
                unavailable(format!("cannot restore share group {group}: {error:?}"))
            })?;
        }
        Ok(())
    }

    /// The log end offset and the CRC of the last batch, if the import has begun.
    fn position(&self) -> Option<(i64, u32)> {
        let shared = self.replica.view.read();
        let last = shared.import.as_ref()?.last;
        Some((shared.log.next_offset(), last.map_or(0, |it| it.crc)))
    }

    async fn download(&self, manifest: &Manifest) -> Result<(), RemoteError> {
        let (start, nodes) = (
            manifest.start_offset,
            manifest.stable.nodes.iter().chain(&manifest.unstable.nodes),
        );
        let mut walk = Walk {
            bucket: &self.remote.bucket,
            stack: nodes.rev().cloned().collect(),
            offset: self.replica.view.log_end().max(start),
            until_ms: self.restore.request.until_ms.unwrap_or(i64::MAX),
        };
        let mut blocks = walk.next().await?;
        while !blocks.is_empty() {
            let (is_cut, next) = join(self.import(&blocks, start), walk.next()).await;
            if is_cut? {
                return Ok(());
            }
            blocks = next?;
        }
        // Begins the import of an empty partition, and covers final offsets without a batch.
        let mut rest = Vec::new();
        let offsets = self.replica.view.log_end().max(start)..manifest.end(ChainKind::Unstable);
        if offsets.end - offsets.start > SPAN_MAX {
            return Err(RemoteError::Uncovered(offsets.start));
        }
        gap::fill(offsets, &mut rest);
        self.import(&[rest.into()], start).await.map(drop)
    }

    /// Appends the batches that the log lacks. Returns whether the point in time is reached.
    async fn import(&self, blocks: &[Bytes], start: i64) -> Result<bool, RemoteError> {
        let (replica, position) = (&self.replica, self.position());
        let (batches, is_cut) = select(
            blocks,
            start,
            position.map_or(0, |it| it.0),
            self.restore.request.until_ms,
        )?;
        // The log start offset can be within a batch.
        let first = batches
            .first()
            .map_or(start, |it| it.base_offset().min(start));
        let (next, last_crc) = position.unwrap_or((first, 0));
        let registry = self.remote.partitions.registry();
        let slot = registry
            .by_name(&replica.topic)
            .and_then(|it| it.partition(replica.index));
        commit(async {
            if position.is_none() {
                replica.begin_import(next).await?.committed().await?;
            }
            let mut pending = Vec::new();
            for entry in entries(&batches, next, last_crc) {
                self.remote
                    .partitions
                    .admit_import(slot.ok_or(ImportError::Outdated)?, entry.len())?;
                pending.push(replica.import(entry).await?);
            }
            for entry in pending {
                entry.committed().await?;
            }
            Ok(())
        })
        .await?;
        if !batches.is_empty() {
            self.remote
                .restore
                .outcomes
                .lock()
                .unpoisoned()
                .remove(&replica.group());
        }
        Ok(is_cut)
    }
}

async fn commit(work: impl Future<Output = Result<(), ImportError>>) -> Result<(), RemoteError> {
    let outcome = timeout(COMMIT_TIMEOUT, work).await;
    outcome
        .map_err(|_| unavailable("the replicas have not committed the records in time"))?
        .map_err(unavailable)
}

/// The batches that continue a log at `next`, and whether a batch after `until_ms` follows them.
fn select(
    blocks: &[Bytes],
    start: i64,
    mut next: i64,
    until_ms: Option<i64>,
) -> Result<(Vec<Batch<'_>>, bool), RemoteError> {
    let (mut batches, end_max) = (Vec::new(), next.max(start) + SPAN_MAX);
    for batch in blocks.iter().flat_map(|it| Batches::of(it)) {
        let (base, end) = (
            batch.base_offset(),
            batch.base_offset().saturating_add(batch.offset_count()),
        );
        if end <= next.max(start) || (base < next && batch.record_count() == 0) {
            continue;
        }
        let has_valid_count = (0..=batch.offset_count()).contains(&batch.record_count().into());
        if base < next || end > end_max || !has_valid_count || !batch.is_sound() {
            return Err(refused(format!(
                "the backup has an invalid batch at offset {next}"
            )));
        }
        if until_ms.is_some_and(|it| batch.timestamp_max() > it) {
            return Ok((batches, true));
        }
        next = end;
        batches.push(batch);
    }
    Ok((batches, false))
}

/// The nodes that can stay in the source bucket.
async fn attachable(bucket: &Bucket, manifest: &Manifest) -> Result<Vec<Node>, RemoteError> {
    let chain = &manifest.stable;
    if chain.first_round != chain.synced.round || !manifest.rebuilt.nodes.is_empty() {
        return Ok(Vec::new());
    }
    // A running original replaces its newest small blocks.
    let mut nodes = chain.nodes[..chain.nodes.len() - mergeable(&chain.nodes).len()].to_vec();
    while let Some(last) = nodes.pop() {
        if last.level > 0 {
            nodes.extend(bucket.page(&last).await?);
            nodes.retain(|it| it.offsets.end > manifest.start_offset);
            continue;
        }
        // An aborted transaction across the boundary would be listed twice, or lack its marker.
        // Consumers would then skip later transactions with its producer id.
        let aborted = bucket.block(&last).await?.aborted;
        if aborted.iter().all(|it| it.marker_offset < last.offsets.end) {
            nodes.push(last);
            break;
        }
    }
    Ok(nodes)
}

/// Reads blocks in the order of their offsets.
struct Walk<'a> {
    bucket: &'a Bucket,
    /// The next node is the last.
    stack: Vec<Node>,
    /// The end of the blocks so far.
    offset: i64,
    until_ms: i64,
}

impl Walk<'_> {
    /// The batches of the next blocks, or none at the end.
    async fn next(&mut self) -> Result<Vec<Bytes>, RemoteError> {
        let (mut nodes, mut bytes) = (Vec::new(), 0);
        while let Some(node) = self.stack.pop() {
            if node.offsets.end <= self.offset {
                continue;
            } else if node.offsets.start > self.offset {
                return Err(RemoteError::Uncovered(self.offset));
            } else if node.level > 0 {
                self.stack
                    .extend(self.bucket.page(&node).await?.into_iter().rev());
                continue;
            }
            (self.offset, bytes) = (node.offsets.end, bytes + node.bytes as usize);
            // Damage after the point in time must not stall the restore.
            let is_last = node.timestamp_max > self.until_ms
                || bytes >= WINDOW_BLOCKS * REMOTE_BLOCK_BYTES_MAX;
            nodes.push(node);
            if is_last || nodes.len() == WINDOW_BLOCKS {
                break;
            }
        }
        let blocks = join_all(nodes.iter().map(|it| self.bucket.block(it))).await;
        blocks.into_iter().map(|it| Ok(it?.batches)).collect()
    }
}
