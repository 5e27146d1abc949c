//! Converts the pending records of one partition into blocks, pages and manifest edits. Local reads
//! are blocking I/O.
//!
//! A job works on a copy of the manifest, so that it can fill the next object while the previous
//! one is uploaded. The state machine refuses a commit whose predecessor has failed.

use std::sync::Arc;

use drave_config::Config;
use drave_partition::Partition;
use drave_partition::isolation::Isolation;
use drave_partition::log::ReadError;
use drave_partition::log::export::Exported;
use drave_partition::log::prefix::Status;
use drave_partition::registry::TopicHandle;
use drave_partition::tiers::chain::{Node, Synced};
use drave_partition::tiers::manifest::ChainKind::{self, Rebuilt, Stable, Unstable};
use drave_partition::tiers::manifest::{Edit, Manifest, Upload};

use super::lifetime::Lifetime;
use super::object::Object;
use super::shape;
use crate::limits::REMOTE_BLOCK_BYTES_MAX;
use crate::waste::erasure_step_ms;

/// Merged blocks span about this fraction of `retention.ms`, because a block expires as a whole.
const MERGE_RETENTION_FRACTION: i64 = 32;

/// Which records a job uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Records that have reached the topic's copy lag.
    Lagged,
    /// Records below the last stable offset.
    Stable,
    /// Records below the high watermark.
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// All records are in objects.
    Done,
    /// The job has more work to do.
    More,
    /// The log has changed during the job. A new job continues the upload.
    Outdated,
}

/// A request to copy a log again after the intact beginning of its stable chain.
pub(crate) struct Rebuild {
    /// The request is ignored unless the chain still begins with these roots.
    pub roots: Vec<Node>,
    /// The intact nodes among the roots and their descendants.
    pub kept: Vec<Node>,
}

/// The state of a log's compaction, as far as the chains depend on it.
///
/// Each replica compacts by itself, and a chain can have blocks from several leaders. A chain
/// therefore assumes that the last permit has removed records, but counts only on the removals that
/// this replica has completed.
#[derive(Clone, Copy)]
struct Compaction {
    /// The number of the last permit.
    last: u64,
    /// Records before this offset may have replaced older ones.
    end_offset: i64,
    /// What this replica has removed.
    status: Status,
    /// This replica has removed no record from this offset on.
    prefix_end: i64,
}

impl Compaction {
    fn of(replica: &Partition) -> Compaction {
        let prefix = replica.log.prefix();
        let shared = replica.view.read();
        Compaction {
            last: shared.compaction_number(),
            end_offset: shared.compaction_end().base_offset.0,
            status: prefix.status,
            prefix_end: prefix.end.base_offset.0,
        }
    }

    /// Whether compaction has removed no more from a block than this state says. The block begins
    /// at `from`.
    fn describes(&self, exported: &Exported, from: i64) -> bool {
        let status = exported.prefix_status;
        exported.compaction_number == self.last
            && status.begun.number == self.status.begun.number
            && status.expired_offset == self.status.expired_offset
            && (from < self.prefix_end || from >= exported.prefix_end)
    }

    fn completed(&self) -> u64 {
        self.status.completed.number
    }
}

pub(super) struct Job {
    pub replica: Arc<Partition>,
    pub topic: Arc<TopicHandle>,
    pub lifetime: Lifetime,
    /// See [`erasure_step_ms`]. Jobs with different values share no object.
    pub erasure_ms: u64,
    pub has_begun: bool,
    scope: Scope,
    manifest: Manifest,
    stable_end: i64,
    high_watermark: i64,
    now_ms: i64,
    edits: Vec<Edit>,
    /// The initial nodes of a requested rebuild that has not begun yet.
    intact: Option<Vec<Node>>,
}

impl Job {
    /// Returns `None` if the partition is known to have no records to upload.
    pub(super) fn new(
        topic: &Arc<TopicHandle>,
        replica: &Arc<Partition>,
        scope: Scope,
        now_ms: i64,
        config: &Config,
        rebuild: Option<Rebuild>,
    ) -> Option<Job> {
        let (manifest, offsets) = (
            replica.view.read().current_manifest(),
            replica.view.offsets(),
        );
        let intact = rebuild
            .filter(|it| {
                manifest.rebuilt.nodes.is_empty() && manifest.stable.nodes.starts_with(&it.roots)
            })
            .map(|it| it.kept);
        let has_work = intact.is_some()
            || manifest.end(Stable) < offsets.last_stable_offset
            || (scope == Scope::All && manifest.end(Unstable) < offsets.high_watermark)
            || manifest.stable.first_round < replica.log.prefix().status.completed.number
            || !manifest.rebuilt.nodes.is_empty();
        has_work.then(|| Job {
            replica: replica.clone(),
            topic: topic.clone(),
            lifetime: Lifetime::of_partition(topic, replica),
            erasure_ms: erasure_step_ms(config, topic.settings.compaction),
            has_begun: false,
            scope,
            manifest: Arc::unwrap_or_clone(manifest),
            stable_end: offsets.last_stable_offset,
            high_watermark: offsets.high_watermark,
            now_ms,
            edits: Vec::new(),
            intact,
        })
    }

    /// Adds about `bytes` of blocks to the object, or fewer if it becomes full. After an error, the
    /// blocks that were already added are kept.
    pub(super) fn fill(&mut self, object: &mut Object, bytes: usize) -> Result<Turn, ReadError> {
        let turn = self.add_blocks(object, object.bytes.len() + bytes);
        let edits = std::mem::take(&mut self.edits);
        if edits.iter().any(|edit| matches!(edit, Edit::Put(..))) {
            let after = self.manifest.last_object.replace(object.id);
            let new = || {
                (
                    self.replica.clone(),
                    Upload {
                        object: object.id,
                        after,
                        edits: Vec::new(),
                    },
                )
            };
            object
                .uploads
                .entry(self.replica.group())
                .or_insert_with(new)
                .1
                .edits
                .extend(edits);
        }
        match turn {
            Err(ReadError::OutOfRange { .. }) => Ok(Turn::Outdated),
            turn => turn,
        }
    }

    fn add_blocks(&mut self, object: &mut Object, position_max: usize) -> Result<Turn, ReadError> {
        if !std::mem::replace(&mut self.has_begun, true) {
            if let (Scope::Lagged, Some(tiering)) =
                (self.scope, self.topic.settings.remote.tiering())
            {
                self.stable_end = self.stable_end.min(self.replica.end_of_copy_lag(tiering)?);
            }
            self.catch_up(object);
        }
        loop {
            self.manifest.trim(self.replica.view.log_start_offset());
            let compaction = Compaction::of(&self.replica);
            let Some((kind, end)) = self.next_range(compaction)? else {
                return Ok(Turn::Done);
            };
            if object.is_full() || object.bytes.len() >= position_max {
                return Ok(Turn::More);
            }
            if let Some(intact) = self.intact.take() {
                // The tombstones of compacted values may exist only in the lost objects.
                if intact
                    .last()
                    .is_some_and(|it| it.offsets.end >= compaction.end_offset)
                {
                    self.fork(intact);
                }
            } else if kind == Rebuilt
                && self.is_overtaken(compaction)
                && self.manifest.rebuilt.nodes.is_empty()
                && !self.may_miss_tombstones(Stable)
                && !self.is_superseded(compaction.completed())?
            {
                self.fork(self.manifest.stable.nodes.clone());
            }
            let begins = kind != Unstable
                && (self.manifest.chain(kind).nodes.is_empty()
                    || self.may_miss_tombstones(kind)
                    || kind == Rebuilt && self.lags_behind_rebuild(compaction));
            if begins && !self.begin(kind, compaction) {
                return Ok(Turn::Outdated);
            }
            let mark = object.mark();
            let added = self.add_block(object, kind, end, compaction);
            if !matches!(added, Ok(true)) {
                object.rewind(mark);
                return added.map(|_| Turn::Outdated);
            }
            self.fold(object, kind);
            if kind == Rebuilt && self.manifest.end(Rebuilt) >= self.consistent_from(compaction) {
                // The edit has no effect until the rebuilt chain is long enough.
                self.edit(Edit::Replace);
            }
        }
    }

    /// Seals the blocks added so far, and folds the chain's old nodes into pages.
    fn fold(&mut self, object: &mut Object, kind: ChainKind) {
        object.seal();
        while let Some(children) = shape::next_page(&self.manifest.chain(kind).nodes) {
            let page = Edit::Put(kind, object.add_page(children));
            assert!(self.edit(page), "a page covers exactly its children");
        }
    }

    /// Extends a stable chain that compaction has overtaken during a rebuild, so that the backup
    /// does not wait for the rebuild. The chain must reach the end of the last permit in one
    /// commit, or the extension is rolled back.
    fn catch_up(&mut self, object: &mut Object) {
        let compaction = Compaction::of(&self.replica);
        let end = self.consistent_from(compaction);
        if self.manifest.rebuilt.nodes.is_empty()
            || !self.is_overtaken(compaction)
            || !(self.manifest.end(Rebuilt)..end).contains(&self.manifest.end(Stable))
            || self.may_miss_tombstones(Stable)
        {
            return;
        }
        let (manifest, edits, mark) = (self.manifest.clone(), self.edits.len(), object.mark());
        while self.manifest.end(Stable) < end {
            if object.is_full()
                || !matches!(self.add_block(object, Stable, end, compaction), Ok(true))
            {
                self.manifest = manifest;
                self.edits.truncate(edits);
                return object.rewind(mark);
            }
        }
        self.fold(object, Stable);
    }

    /// The end of the last permit. A copy that ends earlier lacks keys that were overwritten later,
    /// so that part is copied into the rebuilt chain, which a restore does not read.
    fn consistent_from(&self, compaction: Compaction) -> i64 {
        self.topic
            .settings
            .compaction
            .map_or(0, |_| compaction.end_offset)
    }

    /// Whether this replica may have removed records that the stable chain has not reached.
    fn is_overtaken(&self, compaction: Compaction) -> bool {
        self.manifest.end(Stable) < self.consistent_from(compaction).min(compaction.prefix_end)
    }

    /// Begins a chain anew. Returns `false` if the log has changed during the job.
    fn begin(&mut self, kind: ChainKind, compaction: Compaction) -> bool {
        let completed = Synced {
            round: compaction.completed(),
            at_ms: self.now_ms,
        };
        let begun = Synced {
            round: compaction.status.begun.number,
            ..completed
        };
        self.edit(Edit::Begin(kind, completed))
            && (begun == completed || self.edit(Edit::Sync(kind, begun)))
            && self.edit(Edit::copy_begun(completed))
    }

    /// Whether an earlier leader began the rebuilt chain without records that this replica still
    /// has. The chain would count them as erased.
    fn lags_behind_rebuild(&self, compaction: Compaction) -> bool {
        let Manifest {
            stable, rebuilt, ..
        } = &self.manifest;
        let continues_stable = rebuilt.first_round == stable.first_round
            && !stable.nodes.is_empty()
            && self.manifest.end(Rebuilt) >= self.manifest.end(Stable);
        rebuilt.first_round > compaction.completed() && !continues_stable
    }

    /// Begins the rebuilt chain with nodes of the stable chain.
    fn fork(&mut self, nodes: Vec<Node>) {
        let stable = self.manifest.stable.clone();
        self.edit(Edit::Begin(
            Rebuilt,
            Synced {
                round: stable.first_round,
                ..stable.synced
            },
        ));
        for node in nodes {
            self.edit(Edit::Put(Rebuilt, node));
        }
        self.edit(Edit::Sync(Rebuilt, stable.synced));
    }

    /// Returns the chain to extend next, and the offset to extend it to.
    fn next_range(&self, compaction: Compaction) -> Result<Option<(ChainKind, i64)>, ReadError> {
        let manifest = &self.manifest;
        if self.topic.settings.compaction.is_none()
            && manifest.stable.first_round > compaction.completed()
            && manifest.end(Stable) < compaction.end_offset
        {
            // An earlier leader began an exact copy, which this replica can continue after its pass.
            return Ok(None);
        }
        let end = manifest.end(Stable).max(self.consistent_from(compaction));
        let rebuild = Some((Rebuilt, end));
        Ok(
            if self.intact.is_some()
                || self.is_overtaken(compaction)
                || self.may_miss_tombstones(Stable)
            {
                rebuild
            } else if manifest.end(Stable) < self.stable_end {
                Some((Stable, self.stable_end))
            } else if self.scope == Scope::All && manifest.end(Unstable) < self.high_watermark {
                Some((Unstable, self.high_watermark))
            } else if !manifest.rebuilt.nodes.is_empty()
                || self.is_erasure_due(compaction.completed())
                || self.is_superseded(compaction.completed())?
            {
                rebuild
            } else {
                None
            },
        )
    }

    /// Whether compaction may have removed a tombstone or marker that the chain has not reached.
    fn may_miss_tombstones(&self, kind: ChainKind) -> bool {
        let status = self.replica.log.prefix().status;
        let current = self.replica.view.read().current_manifest();
        let latest = Synced {
            round: status.begun.number,
            at_ms: status.begun.now_ms,
        };
        self.manifest.chain(kind).may_miss_tombstones(
            latest,
            status.expired_offset,
            current.tombstone_ms_min.unwrap_or(0),
        )
    }

    /// Whether the erasure deadline has passed for compacted records in the stable chain.
    fn is_erasure_due(&self, round: u64) -> bool {
        let (stable, begun) = (&self.manifest.stable, self.manifest.copy_begun());
        let is_abandoned = begun.round != stable.first_round;
        !stable.nodes.is_empty()
            && stable.first_round < round
            && (is_abandoned || self.now_ms.abs_diff(begun.at_ms) >= self.erasure_ms)
    }

    /// Whether compaction justifies uploading the log again. A tiered topic needs an exact copy.
    fn is_superseded(&self, round: u64) -> Result<bool, ReadError> {
        let (stable, start) = (&self.manifest.stable, self.manifest.start_offset);
        if stable.nodes.is_empty() || stable.first_round >= round {
            return Ok(false);
        }
        Ok(self.topic.settings.compaction.is_none()
            || stable.bytes_from(start) > 2 * self.replica.log.bytes_from(start)?)
    }

    /// Adds one block to the object. Returns `false` if the log has changed during the job.
    fn add_block(
        &mut self,
        object: &mut Object,
        kind: ChainKind,
        end: i64,
        compaction: Compaction,
    ) -> Result<bool, ReadError> {
        let (log, position) = (&self.replica.log, object.bytes.len());
        let compacted_end = compaction.end_offset;
        let offset_min = compacted_end.max(self.replica.view.local_start_offset());
        let retention_ms = self.topic.settings.retention_ms;
        let time_min = retention_ms.map_or(0, |ms| self.now_ms - ms / MERGE_RETENTION_FRACTION);
        let merged = shape::merge_start(&self.manifest.chain(kind).nodes, offset_min, time_min);
        let (next, isolation) = (self.manifest.end(kind), Isolation::of(kind != Unstable));
        let mut export = |from| {
            object.bytes.truncate(position);
            log.export(
                from..end,
                isolation,
                REMOTE_BLOCK_BYTES_MAX,
                &mut object.bytes,
            )
        };
        let (from, exported) = match merged.map(|from| (from, export(from))) {
            // An eviction can overtake a merge, and a merge can end before a gap.
            Some((from, Ok(exported))) if exported.end_offset >= next => (from, exported),
            _ => (next, export(next)?),
        };
        let offsets = from..exported.end_offset;
        if offsets.is_empty() || !compaction.describes(&exported, from) {
            return Ok(false);
        }
        let block = object.end_block(position, offsets, &exported.aborted, self.now_ms);
        if !self.edit(Edit::Put(kind, block)) {
            return Ok(false);
        }
        let synced = Synced {
            round: compaction.last,
            at_ms: self.now_ms,
        };
        if compaction.last > 0
            && kind != Unstable
            && exported.end_offset >= compacted_end
            && self.manifest.chain(kind).synced != synced
        {
            self.edit(Edit::Sync(kind, synced));
        }
        Ok(true)
    }

    fn edit(&mut self, edit: Edit) -> bool {
        let is_valid = self.manifest.edit(&edit);
        self.edits.extend(is_valid.then_some(edit));
        is_valid
    }
}
