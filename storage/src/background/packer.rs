//! The packer rewrites small entries as packs ([`crate::pack`]). It runs on the housekeeping thread.
//!
//! A *pass* visits every open log that has changed. The packer reads a chunk of entries, appends
//! their packs to a pack segment, and syncs it. A journal record then replaces the keys of the
//! entries. Garbage collection ([`crate::background::collector`]) later frees their former places.
//!
//! Packs have segments of their own, so the journal segments of a load of small entries become
//! entirely dead and need no moves. The packer pauses while the disk is under pressure.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::background::collector::Progress;
use crate::background::pack_batch::{Batch, Stop, visit_log};
use crate::background::rewrite::Rewrite;
use crate::engine::group_log::GroupLog;
use crate::engine::shared::Shared;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::change::PackChange;
use crate::index::reader::io_error;
use crate::journal::PackWriter;
use crate::planted_bugs::{PACK_INTO_OLD_SEGMENT, last_step};
use crate::poison::Unpoisoned;
use crate::space::ledger::{Pressure, Priority};

/// Full packs per chunk. A sync of the journal can wait for one chunk.
const CHUNK_PACKS: usize = 2;
/// Full packs per chunk while the packer is behind.
const CHUNK_PACKS_URGENT: usize = 4;
/// A log gives way to the others after this many full packs.
const TURN_PACKS: usize = 32;
/// The index is flushed after this many packs. Each adds a range tombstone to the memtable, and the
/// next read sorts all of them again.
const UNFLUSHED_PACKS_MAX: usize = 1_000;
/// The work of visiting a log, in bytes of work for its entries.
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
    /// The logs that the pass has still to visit.
    pending: VecDeque<Arc<GroupLog>>,
    /// Bytes of work for the first of them in its current turn.
    turn_bytes: usize,
    /// The version of each log whose end was reached.
    finished: HashMap<GroupId, (Arc<GroupLog>, Version)>,
    /// Whether a log must be visited again although nothing more is written to it.
    needs_pass: bool,
    /// The index that each unfinished search for a last blob has reached.
    blob_searches: HashMap<GroupId, u64>,
    phase: Phase,
    writer: Option<PackWriter>,
    has_format: bool,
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
        groups.retain(|it| !pending.contains(&it.id) && !self.finished.contains_key(&it.id));
        groups.sort_unstable_by_key(|group| group.id);
        self.pending.extend(groups);
        self.needs_pass = false;
    }

    pub(crate) fn is_in_pass(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether the next step writes a chunk. Another rewrite of its logs would outdate the chunk.
    pub(crate) fn has_chunk(&self) -> bool {
        matches!(self.phase, Phase::Read(_))
    }

    /// Whether the last pass has left work for another one.
    pub(crate) fn needs_pass(&self) -> bool {
        self.needs_pass
    }

    pub(crate) fn step(
        &mut self,
        shared: &Shared,
        pressure: Pressure,
        is_urgent: bool,
    ) -> Result<Progress, StorageError> {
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
                let was_open = self.seal(shared);
                Ok(if was_open {
                    Progress::Worked
                } else {
                    Progress::Idle
                })
            }
            // A new segment must not cause the pressure that would seal it at once.
            _ if self.writer.is_none() && !has_space_for_segments(shared) => Ok(Progress::Idle),
            _ if self.pending.is_empty() => Ok(Progress::Idle),
            _ if self.unflushed_packs >= UNFLUSHED_PACKS_MAX => {
                self.unflushed_packs = 0;
                (shared.index.flush())
                    .map_err(|it| io_error(shared.index.db.path(), "writing tables", it))?;
                Ok(Progress::Worked)
            }
            _ => self.read(shared, is_urgent),
        }
    }

    /// Leaves a log to the next pass.
    fn retry(&mut self, group: GroupId) {
        self.finished.remove(&group);
        self.needs_pass = true;
    }

    /// Ends the writes to the pack segment. No change that refers to it may be queued.
    fn seal(&mut self, shared: &Shared) -> bool {
        let was_open = self.writer.take().is_some();
        if was_open {
            shared.index.occupancy().seal_packs();
        }
        was_open
    }

    /// Reads the next chunk.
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
            let visited = visit_log(shared, rewrite, limit - work, &mut self.blob_searches);
            let (batch, visit) = match visited {
                Ok(read) => read,
                Err(error) => {
                    batches
                        .iter()
                        .for_each(|it: &Batch| self.retry(it.rewrite.group.id));
                    self.retry(group.id);
                    return Err(error);
                }
            };
            batches.extend(Some(batch).filter(|batch| !batch.rewrite.packs.is_empty()));
            work += VISIT_BYTES + visit.work;
            let turn_bytes = std::mem::take(&mut self.turn_bytes) + visit.work;
            match visit.stop {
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
        let written = self.require_format(shared).and_then(|()| {
            self.append(shared, &mut batches)
                .map_err(|source| StorageError::Io {
                    doing: "writing packs",
                    source,
                })
        });
        if let Err(error) = written {
            // A failed sync may have lost any of the new pages.
            self.seal(shared);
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

    fn require_format(&mut self, shared: &Shared) -> Result<(), StorageError> {
        if !self.has_format {
            (shared.index.require_format_with_packs())
                .map_err(|it| io_error(shared.index.db.path(), "writing the format version", it))?;
            self.has_format = true;
        }
        Ok(())
    }

    /// Writes and syncs the extents of a chunk, and sets the places of its packs.
    fn append(&mut self, shared: &Shared, batches: &mut [Batch]) -> io::Result<()> {
        let extents = batches.iter().flat_map(|batch| &batch.extents);
        let chunk = extents.map(|it| &it[..]).collect::<Vec<_>>().concat();
        if chunk.is_empty() {
            return Ok(());
        }
        if !shared
            .ledger
            .take(Priority::Replication, chunk.len() as u64)
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        // The occupancy ignores a group in all segments that began before its deletion.
        let is_usable = |writer: &PackWriter| {
            let occupancy = shared.index.occupancy();
            let is_ignored = |it: &Batch| occupancy.ignores(it.rewrite.group.id, writer.segment());
            writer.has_room(chunk.len())
                && (!batches.iter().any(is_ignored) || PACK_INTO_OLD_SEGMENT.is_planted())
        };
        let writer = match self.writer.take() {
            Some(writer) if is_usable(&writer) => self.writer.insert(writer),
            _ => self.writer.insert(begin_segment(shared)?),
        };
        let bytes = chunk.len() as u64;
        let mut offset = writer.append(chunk)?;
        last_step::PACKED.end_here();
        shared.packed_bytes.fetch_add(bytes, Ordering::Relaxed);
        for change in batches.iter_mut().flat_map(|it| &mut it.rewrite.packs) {
            if let PackChange::New { pack, .. } = change {
                (pack.place.segment, pack.place.offset) = (writer.segment(), offset);
                offset += pack.place.bytes;
            }
        }
        Ok(())
    }
}

fn has_space_for_segments(shared: &Shared) -> bool {
    let bytes = 2 * u64::from(shared.sizes.segment_bytes);
    shared.ledger.pressure_after(bytes) == Pressure::None
}

/// Seals the open pack segment, if there is one, and starts another.
fn begin_segment(shared: &Shared) -> io::Result<PackWriter> {
    let index = &shared.index;
    index.occupancy().seal_packs();
    let after = index.end().segment;
    let writer = PackWriter::begin(&index.segments, after, shared.sizes.segment_bytes)?;
    index.occupancy().open_packs(writer.segment());
    // Every record that refers to a pack segment is in a journal segment with a higher number.
    shared.writer.roll();
    Ok(writer)
}
