//! The packer rewrites small entries as packs ([`crate::pack`]), on its own thread
//! ([`crate::background::pack_thread`]).
//!
//! A *pass* visits every open log that has changed. The packer takes a chunk of entries from the
//! tail cache, appends their packs to a pack segment, and syncs it. It then queues a change that
//! replaces the keys of the entries, and continues with the next logs. Garbage collection
//! ([`crate::background::collector`]) later frees the old copies. The packer reads the disk only
//! for entries that have left the cache, as after a restart.
//!
//! Packs are stored in dedicated segments. Journal segments that hold only small entries therefore
//! become entirely dead, and no payload needs to be moved. The packer pauses under disk pressure.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use drave_primitives::Unpoisoned;

use crate::background::pack_batch::{Batch, Stop, visit_log};
use crate::background::pack_schedule::Logs;
use crate::background::pack_segment::PackSegment;
use crate::background::rewrite::Rewrite;
use crate::background::slices::Progress;
use crate::engine::group_log::GroupLog;
use crate::engine::shared::Shared;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::change::PackChange;
use crate::index::reader::io_error;
use crate::journal::disk_reads::observe_device_reads;
use crate::planted_bugs::last_step;
use crate::space::ledger::Pressure;

/// Full packs per chunk. A log gets one chunk in each round trip through the journal.
const CHUNK_PACKS: usize = 4;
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

/// The payload bytes that were appended since the packer last reached the end of a log.
fn grown_bytes(group: &GroupLog) -> u64 {
    let inner = group.lock();
    inner.end.saturating_sub(inner.packer_end)
}

/// The state of the packer between its steps.
#[derive(Default)]
pub(crate) struct Packer {
    /// The logs that the pass has not visited yet.
    pending: VecDeque<Arc<GroupLog>>,
    /// The version of each log at the time when the packer reached its end.
    finished: HashMap<GroupId, (Arc<GroupLog>, Version)>,
    /// Whether a log must be visited again even without further writes.
    needs_pass: bool,
    /// The index that each unfinished search for a last blob has reached.
    blob_searches: HashMap<GroupId, u64>,
    /// The logs whose last visit has ended with an error.
    failed: HashSet<GroupId>,
    /// The chunk that the next step writes.
    chunk: Vec<Batch>,
    /// Whether the last chunk was read from the device.
    is_cold: bool,
    segment: PackSegment,
    unflushed_packs: usize,
}

impl Shared {
    /// Releases the producers and the segments that wait for the packer, until its next step.
    pub(super) fn pause_packing(&self) {
        if !self.pack_schedule.set_paused(true) {
            self.writer.check_pause();
            self.end_deferrals();
        }
    }

    /// Lets garbage collection examine the segments that it has left to the packer.
    fn end_deferrals(&self) {
        self.index.occupancy().end_deferrals();
        self.housekeeper.request_upkeep();
    }
}

impl Packer {
    /// Adds logs to the current pass.
    pub(crate) fn begin_pass(&mut self, shared: &Shared, logs: Logs) {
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
        let changed = groups.len();
        if logs == Logs::Busy {
            groups.retain(|group| grown_bytes(group) >= shared.sizes.small_piece_bytes() as u64);
        }
        self.needs_pass = groups.len() < changed;
        groups.sort_unstable_by_key(|group| group.id);
        self.pending.extend(groups);
        // A pass that has fallen behind may never finish.
        shared.end_deferrals();
        if self.pending.is_empty() {
            shared.pack_schedule.end_pass();
        }
    }

    pub(crate) fn is_in_pass(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether the next step writes a chunk, which another rewrite of its logs would invalidate.
    pub(crate) fn has_chunk(&self) -> bool {
        !self.chunk.is_empty()
    }

    /// The ticket of the last change that the packer has queued.
    pub(super) fn last_ticket(&self) -> u64 {
        self.segment.last_ticket
    }

    /// Seals the pack segment.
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
    ) -> Result<Progress, StorageError> {
        let chunk = std::mem::take(&mut self.chunk);
        if pressure > Pressure::None || !self.segment.has_space(shared) {
            shared.pause_packing();
            chunk.iter().for_each(|it| self.retry(it.rewrite.group.id));
            // Garbage collection may then free the dead parts of the segment.
            if !self.segment.seal(shared) {
                return Ok(Progress::Idle);
            }
            shared.housekeeper.request_upkeep();
            return Ok(Progress::Worked);
        }
        shared.pack_schedule.set_paused(false);
        if !chunk.is_empty() {
            return self.write(shared, chunk);
        }
        if self.pending.is_empty() {
            return Ok(Progress::Idle);
        }
        if self.unflushed_packs >= UNFLUSHED_PACKS_MAX {
            self.unflushed_packs = 0;
            let flushed = shared.index.flush();
            flushed.map_err(|it| io_error(shared.index.db.path(), "writing tables", it))?;
            return Ok(Progress::Worked);
        }
        let (read, is_cold) = observe_device_reads(|| self.read(shared));
        self.is_cold = is_cold;
        if is_cold {
            shared.pack_schedule.forget_backlog();
        }
        if self.pending.is_empty() {
            shared.pack_schedule.end_pass();
            shared.end_deferrals();
        }
        read
    }

    /// Defers a log to the next pass.
    fn retry(&mut self, group: GroupId) {
        self.finished.remove(&group);
        self.needs_pass = true;
    }

    /// The work after which a chunk ends with its current pack.
    fn chunk_bytes(&self, shared: &Shared) -> usize {
        let bytes_min = shared.sizes.small_piece_bytes();
        // Reads from the device are slow, and other jobs may be waiting for the packer's lock.
        if self.is_cold {
            return bytes_min;
        }
        // Chunks shrink towards the end of a segment, so that little of it stays unused.
        let bytes = self.segment.free_bytes(shared) / 2;
        bytes.clamp(bytes_min, CHUNK_PACKS * shared.sizes.pack_bytes)
    }

    fn read(&mut self, shared: &Shared) -> Result<Progress, StorageError> {
        let limit = self.chunk_bytes(shared);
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
            let visited = visit_log(shared, rewrite, limit - work, &mut self.blob_searches);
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
            match visit.stop {
                Stop::EndOfLog => drop(self.finished.insert(group.id, (group, before))),
                Stop::EndOfIndex => self.needs_pass = true,
                // The other logs are packed while this log's change is queued.
                Stop::Limit => {
                    self.pending.push_back(group);
                    break;
                }
            }
        }
        shared.pack_schedule.worked(work);
        self.chunk = batches;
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
        for Batch { rewrite, extents } in batches {
            self.unflushed_packs += extents.len();
            let group = rewrite.group.id;
            let (ticket, is_queued) = rewrite.queue(shared);
            self.segment.last_ticket = ticket;
            if !is_queued {
                self.retry(group);
            }
        }
        Ok(Progress::Worked)
    }

    /// Writes and syncs the extents of a chunk, and sets the disk locations of its packs.
    fn append(&mut self, shared: &Shared, batches: &mut [Batch]) -> Result<(), StorageError> {
        let extents: Vec<_> = batches.iter().flat_map(|batch| &batch.extents).collect();
        let groups: Vec<_> = batches.iter().map(|it| it.rewrite.group.id).collect();
        let bytes = extents.iter().map(|it| it.len() as u64).sum();
        let Some(mut at) = self.segment.append(shared, &groups, &extents)? else {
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
