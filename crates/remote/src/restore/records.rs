//! Attaches and imports the records of the restored partitions that this broker leads.
//!
//! Each attempt continues at the end of the local log. The imports end only when all partitions
//! are copied, because the strict check of new producers lasts for a limited time after that.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_api::restore::Gap;
use drave_config::memory::Memory;
use drave_metadata::state::image::Image;
use drave_metadata::state::remote::{RemoteChange, Restore, Step};
use drave_partition::Partition;
use drave_partition::import::entries::entries;
use drave_partition::import::leader::ImportError;
use drave_partition::irreversible::Trim;
use drave_partition::share::stored::ShareChange;
use drave_partition::tiers::chain::Node;
use drave_partition::tiers::manifest::Manifest;
use drave_protocol::batches::{Batch, Batches};
use drave_protocol::gap;
use drave_raft::Selection;
use drave_storage::Unpoisoned;
use futures_util::future::{join, try_join_all};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::survey::{Subject, Survey};
use super::walk::{Part, Walk, or_gap};
use super::{RETRY_PAUSE, catalog_of, current_image, gaps, markers, refused, report, unavailable};
use crate::bucket::Bucket;
use crate::error::RemoteError;
use crate::format::Block;
use crate::limits::{MIRROR_GAP_MAX, REMOTE_BLOCK_BYTES_MAX};
use crate::upload::shape::mergeable;
use crate::{Remote, TICK};

/// Blocks per download window. A partition also holds the previous window while importing it.
const WINDOW_BLOCKS: usize = 4;
/// Maximum number of partitions that are copied concurrently. The memory budget can lower it.
const PARTITIONS_MAX: usize = 16;
/// Maximum number of offsets in one window. This bounds the memory of its gap batches.
const SPAN_MAX: i64 = 64 * MIRROR_GAP_MAX;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest pause between the surveys of a partition with gaps.
const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(60);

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
        let started = Instant::now();
        let outcome = match self.restore.step {
            _ if self.replica.has_import_ended() => Ok(()),
            Step::Records => self.copy().await,
            _ => commit(async { self.replica.end_import().await?.committed().await }).await,
        };
        drop(permit);
        if report(&self.remote, self.replica.group(), outcome) {
            return None;
        }
        let pause_max = if self.recorded_gaps().is_empty() {
            RETRY_PAUSE
        } else {
            SURVEY_PAUSE_MAX
        };
        sleep((4 * started.elapsed()).clamp(RETRY_PAUSE, pause_max)).await;
        Some(self.replica)
    }

    async fn copy(&self) -> Result<(), RemoteError> {
        let (replica, catalog) = (
            &self.replica,
            catalog_of(&self.remote, &self.restore).await?,
        );
        let topic = &catalog.topics[&self.restore.topics[&*replica.topic].source_id];
        let Some(backup) = topic.partitions.get(replica.index as usize) else {
            return Ok(());
        };
        let imported = self.imported();
        let image = self.image_after_import(imported.end).await?;
        let mut recorded = image.remote.gaps(replica.group().0).to_vec();
        let options = image.remote.losses.options;
        let subject = Subject {
            backup,
            is_deleted: topic.deleted_at_ms.is_some(),
            has_backup: catalog.cluster.is_some(),
            until_ms: self.restore.request.until_ms,
            skipped: gaps::skipped(&recorded, options.skip_missing, imported.end),
            imported,
        };
        let mut survey = subject.survey(&self.remote).await?;
        if !survey.gaps.is_empty() {
            self.record_gaps(&mut recorded, &survey.gaps).await?;
        }
        let (offset, point) = (survey.offsets.start, backup.point.as_ref());
        if topic.is_tiered && self.restore.may_attach && self.position().is_none() {
            let gaps = survey
                .gaps
                .iter()
                .map(|it| it.offsets.start)
                .filter(|it| *it >= offset);
            let end = gaps.fold(point.map_or(i64::MAX, |it| it.stable_offset), i64::min);
            let nodes = attachable(&self.remote.bucket, survey.manifests[0], offset..end).await?;
            if !nodes.is_empty() {
                self.record_gaps(&mut recorded, &survey.gaps).await?;
                replica.attach(offset, nodes).await.map_err(unavailable)?;
            }
        }
        let point_end = point.map_or(i64::MAX, |it| it.end_offset);
        self.download(&mut survey, &mut recorded, point_end).await?;
        self.record_gaps(&mut recorded, &survey.gaps).await?;
        // Another leader may have imported the offsets of a gap since the survey.
        let offset = offset.min(survey.log_start(&self.imported()));
        if offset > replica.view.log_start_offset() {
            let decision = replica.decide(Trim { offset }, &self.remote.metadata.image());
            let trim = self.remote.partitions.confirm(decision).await?;
            replica
                .delete_before(trim, COMMIT_TIMEOUT)
                .await
                .map_err(unavailable)?;
        }
        for (group, offset) in &backup.share_offsets {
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

    fn imported(&self) -> Range<i64> {
        let shared = self.replica.view.read();
        shared.log_start_offset()..shared.log.next_offset()
    }

    /// The log end offset and the CRC of the last batch, if the import has begun.
    fn position(&self) -> Option<(i64, u32)> {
        let shared = self.replica.view.read();
        let last = shared.import.as_ref()?.last;
        Some((shared.log.next_offset(), last.map_or(0, |it| it.crc)))
    }

    /// The image in which to look up the gaps before `imported_end`. The local image may lack the
    /// `--skip-missing` that let an earlier leader import past a gap.
    async fn image_after_import(&self, imported_end: i64) -> Result<Arc<Image>, RemoteError> {
        let image = self.remote.metadata.image();
        let gaps = image.remote.gaps(self.replica.group().0);
        if gaps.iter().any(|it| it.offsets.start < imported_end) {
            current_image(&self.remote).await
        } else {
            Ok(image)
        }
    }

    fn recorded_gaps(&self) -> Vec<Gap> {
        self.remote
            .metadata
            .image()
            .remote
            .gaps(self.replica.group().0)
            .to_vec()
    }

    /// Stores the gaps in the metadata. Fails if the operator has not accepted all of them.
    async fn record_gaps(&self, recorded: &mut Vec<Gap>, gaps: &[Gap]) -> Result<(), RemoteError> {
        let image = self.remote.metadata.image();
        if recorded != gaps {
            let change = RemoteChange::SetGaps {
                restore: self.restore.id,
                group: self.replica.group().0,
                before: std::mem::replace(recorded, gaps.to_vec()),
                after: gaps.to_vec(),
            };
            self.remote.change(change).await?;
        }
        match gaps.first() {
            Some(gap) if !image.remote.losses.options.skip_missing => Err(refused(gap.to_string())),
            _ => Ok(()),
        }
    }

    /// Imports the rest of the log, and aborts the transactions that commit from `point_end` on.
    async fn download(
        &self,
        survey: &mut Survey<'_>,
        recorded: &mut Vec<Gap>,
        point_end: i64,
    ) -> Result<(), RemoteError> {
        let (bucket, Range { start, end }) = (&self.remote.bucket, survey.offsets.clone());
        let from = self.replica.view.log_end().max(start);
        let mut walk = Walk::new(bucket, &survey.manifests, from..end);
        let (mut parts, mut aborted) = (read_window(bucket, &mut walk).await?, Vec::new());
        while !parts.is_empty() {
            let import = async {
                let mut blocks = Vec::new();
                for part in parts {
                    match part {
                        Ok(block) => {
                            // Otherwise a later attempt would treat a repaired gap as skipped.
                            let last = Batches::of(&block.batches).last();
                            let end = last
                                .map_or(0, |it| it.base_offset().saturating_add(it.offset_count()));
                            if recorded.iter().any(|it| it.offsets.start < end) {
                                self.record_gaps(recorded, &survey.gaps).await?;
                            }
                            aborted = block.aborted;
                            blocks.push(markers::abort_from(point_end, block.batches));
                        }
                        Err(gap) => {
                            if gaps::is_loss(&gap, point_end) {
                                gaps::add(&mut survey.gaps, gap.clone());
                            }
                            self.record_gaps(recorded, &survey.gaps).await?;
                            self.import(&blocks, start).await?;
                            blocks = vec![markers::abort_open(
                                &self.replica.view.read(),
                                gap.offsets,
                                &aborted,
                            )];
                        }
                    }
                }
                self.import(&blocks, start).await
            };
            let (imported, next) = join(import, read_window(bucket, &mut walk)).await;
            parts = imported.and(next)?;
        }
        // Begins the import of an empty partition, and covers final offsets without a batch.
        let mut rest = Vec::new();
        let offsets = self.replica.view.log_end().max(start)..end;
        if offsets.end - offsets.start > SPAN_MAX {
            return Err(RemoteError::Uncovered(offsets.start));
        }
        gap::fill(offsets, &mut rest);
        self.import(&[rest.into()], start).await
    }

    /// Appends the batches that the log lacks.
    async fn import(&self, blocks: &[Bytes], start: i64) -> Result<(), RemoteError> {
        let (replica, position) = (&self.replica, self.position());
        let batches = select(blocks, start, position.map_or(0, |it| it.0))?;
        // The log start offset can be within a batch.
        let first = batches
            .first()
            .map_or(start, |it| it.base_offset().min(start));
        let (next, last_crc) = position.unwrap_or((first, 0));
        let registry = self.remote.partitions.registry();
        let topic = registry.by_name(&replica.topic).map(Arc::as_ref);
        let slot = topic.and_then(|it| it.partition(replica.index));
        commit(async {
            if position.is_none() {
                replica.begin_import(next).await?.committed().await?;
            }
            let mut pending = Vec::new();
            for entry in entries(topic, &batches, next, last_crc) {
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
        Ok(())
    }
}

async fn commit(work: impl Future<Output = Result<(), ImportError>>) -> Result<(), RemoteError> {
    let outcome = timeout(COMMIT_TIMEOUT, work).await;
    outcome
        .map_err(|_| unavailable("the replicas have not committed the records in time"))?
        .map_err(unavailable)
}

/// The batches that continue a log at `next`.
fn select(blocks: &[Bytes], start: i64, mut next: i64) -> Result<Vec<Batch<'_>>, RemoteError> {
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
        if base < next || end > end_max || !has_valid_count || !batch.has_valid_checksum() {
            return Err(refused(format!(
                "the backup has an invalid batch at offset {next}"
            )));
        }
        next = end;
        batches.push(batch);
    }
    Ok(batches)
}

/// The nodes of `offsets` that can stay in the source bucket.
async fn attachable(
    bucket: &Bucket,
    manifest: &Manifest,
    offsets: Range<i64>,
) -> Result<Vec<Node>, RemoteError> {
    let chain = &manifest.stable;
    if chain.first_round != chain.synced.round || !manifest.rebuilt.nodes.is_empty() {
        return Ok(Vec::new());
    }
    // The original cluster may still be running, and would merge its newest small blocks.
    let mut nodes = chain.nodes[..chain.nodes.len() - mergeable(&chain.nodes).len()].to_vec();
    let overlaps = |it: &Node| it.offsets.end > offsets.start && it.offsets.start < offsets.end;
    nodes.retain(overlaps);
    // Unreadable nodes are skipped here. The download reports them later.
    while let Some(last) = nodes.pop() {
        if last.level > 0 {
            nodes.extend(or_gap(&last, bucket.page(&last).await)?.unwrap_or_default());
            nodes.retain(overlaps);
            continue;
        }
        // An aborted transaction across the boundary would be listed twice, or lack its marker.
        // Consumers would then skip later transactions with its producer id.
        if last.offsets.end <= offsets.end
            && let Ok(block) = or_gap(&last, bucket.block(&last).await)?
            && block
                .aborted
                .iter()
                .all(|it| it.marker_offset < last.offsets.end)
        {
            nodes.push(last);
            break;
        }
    }
    Ok(nodes)
}

/// Reads the next blocks. The result is empty at the end.
async fn read_window(
    bucket: &Bucket,
    walk: &mut Walk<'_>,
) -> Result<Vec<Part<Block>>, RemoteError> {
    let bytes = (WINDOW_BLOCKS * REMOTE_BLOCK_BYTES_MAX) as u64;
    let read = |part| async move {
        match part {
            Ok(node) => or_gap(&node, bucket.block(&node).await),
            Err(gap) => Ok(Err(gap)),
        }
    };
    try_join_all(
        walk.window(WINDOW_BLOCKS, bytes)
            .await?
            .into_iter()
            .map(read),
    )
    .await
}
