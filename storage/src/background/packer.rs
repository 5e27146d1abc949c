//! The packer rewrites small entries as packs ([`crate::pack`]), on the housekeeping thread.
//!
//! A *pass* visits every open log that has changed. The packer reads a chunk of entries, appends
//! their packs to a pack segment, and syncs it. A journal record then replaces the keys of the
//! entries. Garbage collection ([`crate::background::collector`]) later frees the old copies.
//!
//! Under heavy writes, an *early pass* runs between two regular passes. An early pass writes only
//! full packs, so it causes no data to be packed twice.
//!
//! Packs are stored in dedicated segments. Journal segments that hold only small entries therefore
//! become entirely dead, and no payload needs to be moved. The packer pauses under disk pressure.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use drave_primitives::Unpoisoned;

use crate::background::pack_batch::{Batch, Pass, Stop, visit_log};
use crate::background::pack_segment::PackSegment;
use crate::background::rewrite::Rewrite;
use crate::background::slices::Progress;
use crate::engine::group_log::GroupLog;
use crate::engine::shared::Shared;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::change::PackChange;
use crate::index::reader::io_error;
use crate::planted_bugs::{EARLY_PASS_FINISHES_LOG, last_step};
use crate::space::ledger::Pressure;

/// Full packs per chunk. A sync of the journal can wait for one chunk.
const CHUNK_PACKS: usize = 2;
/// Full packs per chunk while the packer is behind.
const CHUNK_PACKS_URGENT: usize = 4;
/// The packer switches to the next log after this many full packs.
const TURN_PACKS: usize = 32;
/// The index is flushed after this many packs. Each adds a range tombstone to the memtable, and the
/// next read sorts all of them again.
const UNFLUSHED_PACKS_MAX: usize = 1_000;
/// The fixed cost of visiting a log, in equivalent bytes of entries.
const VISIT_BYTES: usize = 1 << 10;

/// Identifies the contents of a log: its next index and its number of truncations.
type Version = (u64, u64);

fn version(group: &GroupLog) -> Version {
    let inner = group.lock();
    (inner.state.next_index(), inner.truncations)
}

#[derive(Default)]
enum Phase {
    /// The next step reads a chunk.
    #[default]
    Ready,
    Read(Vec<Batch>),
    /// The chunk is queued with this ticket.
    Queued(u64),
}

/// The state of the packer between its steps.
#[derive(Default)]
pub(crate) struct Packer {
    /// The logs that the pass has not visited yet.
    pending: VecDeque<Arc<GroupLog>>,
    pass: Pass,
    /// Bytes of work done on the first pending log in its current turn.
    turn_bytes: usize,
    /// The version of each log at the time when the packer reached its end.
    finished: HashMap<GroupId, (Arc<GroupLog>, Version)>,
    /// Whether a log must be visited again even without further writes.
    needs_pass: bool,
    /// The index that each unfinished search for a last blob has reached.
    blob_searches: HashMap<GroupId, u64>,
    /// The logs whose last visit has ended with an error.
    failed: HashSet<GroupId>,
    phase: Phase,
    segment: PackSegment,
    unflushed_packs: usize,
}

impl Packer {
    /// Adds the logs that have changed to the current pass.
    pub(crate) fn begin_pass(&mut self, shared: &Shared) {
        let mut groups: Vec<_> = (shared.groups.read().unpoisoned().values().cloned()).collect();
        (self.finished).retain(|_, (group, at)| !group.lock().dropped && version(group) == *at);
        self.pending.retain(|group| !group.lock().dropped);
        let pending: HashSet<GroupId> = self.pending.iter().map(|group| group.id).collect();
        self.blob_searches
            .retain(|group, _| pending.contains(group));
        self.failed = (groups.iter().map(|it| it.id))
            .filter(|id| self.failed.contains(id))
            .collect();
        groups.retain(|it| !pending.contains(&it.id) && !self.finished.contains_key(&it.id));
        groups.sort_unstable_by_key(|group| group.id);
        self.pending.extend(groups);
        (self.pass, self.needs_pass) = (Pass::Regular, false);
        // A pass that has fallen behind may never finish.
        shared.index.occupancy().end_deferrals();
    }

    /// Begins a pass over the logs that have grown by at least the size of a pack. Does nothing
    /// during another pass.
    pub(crate) fn begin_early_pass(&mut self, shared: &Shared) {
        if self.is_in_pass() {
            return;
        }
        let mut groups: Vec<_> = (shared.groups.read().unpoisoned().values().cloned()).collect();
        groups.retain(|group| {
            let inner = group.lock();
            let grown = inner.end.saturating_sub(inner.packer_end);
            grown >= shared.sizes.pack_bytes as u64 && !self.failed.contains(&group.id)
        });
        groups.sort_unstable_by_key(|group| group.id);
        (self.pending, self.pass) = (groups.into(), Pass::Early);
    }

    pub(crate) fn is_in_pass(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether the next step writes a chunk, which another rewrite of its logs would invalidate.
    pub(crate) fn has_chunk(&self) -> bool {
        matches!(self.phase, Phase::Read(_))
    }

    /// Seals the pack segment. No chunk may be queued.
    pub(super) fn seal(&mut self, shared: &Shared) {
        self.segment.seal(shared);
    }

    /// Whether the last pass has left work for another one.
    pub(crate) fn needs_pass(&self) -> bool {
        self.needs_pass
    }

    pub(crate) fn has_failed_logs(&self) -> bool {
        !self.failed.is_empty()
    }

    pub(crate) fn step(
        &mut self,
        shared: &Shared,
        pressure: Pressure,
        is_urgent: bool,
    ) -> Result<Progress, StorageError> {
        let is_paused = pressure > Pressure::None || !self.segment.has_space(shared);
        if !shared.is_packing_paused.swap(is_paused, Ordering::Relaxed) && is_paused {
            shared.index.occupancy().end_deferrals();
        }
        match std::mem::take(&mut self.phase) {
            Phase::Queued(ticket) if !shared.writer.is_written(ticket) => {
                self.phase = Phase::Queued(ticket);
                Ok(Progress::Waiting(ticket))
            }
            Phase::Read(batches) if pressure == Pressure::None => self.write(shared, batches),
            Phase::Read(batches) => {
                batches
                    .iter()
                    .for_each(|it| self.retry(it.rewrite.group.id));
                Ok(Progress::Worked)
            }
            _ if pressure > Pressure::None => {
                // Garbage collection may then free the dead parts of the segment.
                let was_open = self.segment.seal(shared);
                Ok(if was_open {
                    Progress::Worked
                } else {
                    Progress::Idle
                })
            }
            _ if is_paused || self.pending.is_empty() => Ok(Progress::Idle),
            _ if self.unflushed_packs >= UNFLUSHED_PACKS_MAX => {
                self.unflushed_packs = 0;
                (shared.index.flush())
                    .map_err(|it| io_error(shared.index.db.path(), "writing tables", it))?;
                Ok(Progress::Worked)
            }
            _ => self.read(shared, is_urgent),
        }
    }

    /// Defers a log to the next pass.
    fn retry(&mut self, group: GroupId) {
        self.finished.remove(&group);
        self.needs_pass = true;
    }

    fn read(&mut self, shared: &Shared, is_urgent: bool) -> Result<Progress, StorageError> {
        let packs = if is_urgent {
            CHUNK_PACKS_URGENT
        } else {
            CHUNK_PACKS
        };
        let limit = packs * shared.sizes.pack_bytes;
        let (mut batches, mut work) = (Vec::new(), 0);
        while work < limit
            && let Some(group) = self.pending.front().cloned()
        {
            let before = version(&group);
            let rewrite = match Rewrite::begin(shared, group.clone()) {
                Ok(rewrite) => rewrite,
                Err(ticket) if batches.is_empty() => return Ok(Progress::Waiting(ticket)),
                Err(_) => break,
            };
            self.pending.pop_front();
            let visited = visit_log(
                shared,
                rewrite,
                self.pass,
                limit - work,
                &mut self.blob_searches,
            );
            let (batch, visit) = match visited {
                Ok(read) => read,
                Err(error) => {
                    batches
                        .iter()
                        .for_each(|it: &Batch| self.retry(it.rewrite.group.id));
                    self.retry(group.id);
                    self.failed.insert(group.id);
                    return Err(error);
                }
            };
            self.failed.remove(&group.id);
            batches.extend(Some(batch).filter(|batch| !batch.rewrite.packs.is_empty()));
            work += VISIT_BYTES + visit.work;
            let turn_bytes = std::mem::take(&mut self.turn_bytes) + visit.work;
            let is_early = self.pass == Pass::Early && !EARLY_PASS_FINISHES_LOG.is_planted();
            match visit.stop {
                Stop::EndOfLog if is_early => self.retry(group.id),
                Stop::EndOfLog => drop(self.finished.insert(group.id, (group, before))),
                Stop::EndOfIndex => self.needs_pass = true,
                Stop::Limit => {
                    if turn_bytes < TURN_PACKS * shared.sizes.pack_bytes {
                        self.turn_bytes = turn_bytes;
                        self.pending.push_front(group);
                    } else {
                        self.pending.push_back(group);
                    }
                    break;
                }
            }
        }
        if self.pending.is_empty() {
            shared.index.occupancy().end_deferrals();
        }
        if !batches.is_empty() {
            self.phase = Phase::Read(batches);
        }
        Ok(Progress::Worked)
    }

    /// Makes a chunk durable, and queues the changes to the index.
    fn write(
        &mut self,
        shared: &Shared,
        mut batches: Vec<Batch>,
    ) -> Result<Progress, StorageError> {
        if let Err(error) = self.append(shared, &mut batches) {
            self.failed
                .extend(batches.iter().map(|it| it.rewrite.group.id));
            batches
                .iter()
                .for_each(|it| self.retry(it.rewrite.group.id));
            return Err(error);
        }
        let mut last_ticket = 0;
        for Batch { rewrite, extents } in batches {
            self.unflushed_packs += extents.len();
            let group = rewrite.group.id;
            let is_queued;
            (last_ticket, is_queued) = rewrite.queue(shared);
            if !is_queued {
                self.retry(group);
            }
        }
        self.phase = Phase::Queued(last_ticket);
        Ok(Progress::Waiting(last_ticket))
    }

    /// Writes and syncs the extents of a chunk, and sets the disk locations of its packs.
    fn append(&mut self, shared: &Shared, batches: &mut [Batch]) -> Result<(), StorageError> {
        let extents = batches.iter().flat_map(|batch| &batch.extents);
        let chunk = extents.map(|it| &it[..]).collect::<Vec<_>>().concat();
        let groups: Vec<_> = batches.iter().map(|it| it.rewrite.group.id).collect();
        let bytes = chunk.len() as u64;
        let Some(mut at) = self.segment.append(shared, &groups, chunk)? else {
            return Ok(());
        };
        last_step::PACKED.crash_here();
        shared.packed_bytes.fetch_add(bytes, Ordering::Relaxed);
        for change in batches.iter_mut().flat_map(|it| &mut it.rewrite.packs) {
            if let PackChange::New { pack, .. } = change {
                (pack.place.segment, pack.place.offset) = (at.segment, at.offset);
                at.offset += pack.place.bytes;
            }
        }
        Ok(())
    }
}
