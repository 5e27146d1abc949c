//! The groups of an engine. Writes are applied to memory and queued for the database, and reads
//! combine both.
//!
//! A write takes effect in memory under its group's lock before it is queued. Memory is therefore
//! always ahead of the database, and every entry that is not in a group's tail cache is in the
//! database.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use bytes::Bytes;
use drave_primitives::Unpoisoned;
use rocksdb::Options;

use crate::background::failures::Failures;
use crate::background::housekeeper::Housekeeper;
use crate::background::pack_schedule::PackSchedule;
use crate::engine::backlog::Backlog;
use crate::engine::group_log::{GroupLog, Inner};
use crate::engine::writer::Writer;
use crate::error::{EntryError, StorageError};
use crate::group_id::GroupId;
use crate::index::Index;
use crate::index::change::{Change, Garbage, Preread};
use crate::index::checkpoint_list;
use crate::index::entries::{Collected, ReadEnd};
use crate::index::keys;
use crate::index::log_ends::LogEnd;
use crate::index::reader::{Reader, io_error};
use crate::index::repair::Repair;
use crate::index::run_table::RunTable;
use crate::journal::{Ballast, Device};
use crate::limits::{CORRUPT_ENTRIES_REPORTED_MAX, PLACED_BYTES_MIN, RECORD_OVERHEAD_BYTES};
use crate::log::{Completion, Entry, GroupState, WouldBlock, Write};
use crate::space::ledger::Ledger;
use crate::space::sizes::Sizes;

/// State that the engine shares with its threads.
pub(crate) struct Shared {
    pub(crate) index: Index,
    /// Options of the column family of the runs.
    pub(crate) runs_options: Options,
    pub(crate) groups: RwLock<HashMap<GroupId, Arc<GroupLog>>>,
    /// Counts the drops of groups, so that a load can tell whether its result is stale.
    pub(crate) drops: AtomicU64,
    /// Ends of the groups that have not been loaded since the last clean stop.
    pub(crate) unloaded_ends: Mutex<HashMap<GroupId, LogEnd>>,
    /// Bytes that garbage collection has moved.
    pub(crate) moved_bytes: AtomicU64,
    /// Bytes that the packer has written.
    pub(crate) packed_bytes: AtomicU64,
    pub(crate) failures: Failures,
    /// Corrupt entries that a background job has found, until the owner takes them.
    pub(crate) corrupt: Mutex<Vec<StorageError>>,
    pub(crate) sizes: Sizes,
    pub(crate) device: Arc<dyn Device>,
    pub(crate) ballast: Arc<Ballast>,
    /// A second ballast, which only a startup deletes.
    pub(crate) startup_reserve: Ballast,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) writer: Writer,
    pub(crate) backlog: Backlog,
    pub(crate) housekeeper: Housekeeper,
    pub(crate) pack_schedule: PackSchedule,
}

impl Shared {
    /// Returns a group, loading it if it is not open.
    pub(crate) fn group(&self, id: GroupId) -> Result<Arc<GroupLog>, StorageError> {
        loop {
            if let Some(group) = self.try_load(id)? {
                return Ok(group);
            }
        }
    }

    /// Returns `None` if another thread may have loaded and dropped the group during the load.
    fn try_load(&self, id: GroupId) -> Result<Option<Arc<GroupLog>>, StorageError> {
        let drops = self.drops.load(Ordering::SeqCst);
        let known = self.groups.read().unpoisoned().get(&id).cloned();
        if let Some(group) = known {
            let drop_ticket = {
                let inner = group.lock();
                inner.dropped.then_some(inner.state_ticket)
            };
            match drop_ticket {
                None => return Ok(Some(group)),
                // Until the drop is written, the database still has the old data.
                Some(ticket) => self.writer.wait_written(ticket),
            }
        }
        let known = self.unloaded_ends.lock().unpoisoned().remove(&id);
        let reader = Reader::new(&self.index);
        let (mut state, end) = reader.group(id, known)?;
        let (checkpoints, corrections) = checkpoint_list::read(&reader, id)?;
        state.checkpoints = Arc::new(checkpoints);
        let start = (state.last == state.purged).then_some(end);
        let entries = reader.small_log(id, &state, end);
        let group = GroupLog::new(id, state, start, end);
        group.lock().tail.load(entries, end);
        group.lock().marker_corrections = corrections;
        let mut groups = self.groups.write().unpoisoned();
        match groups.get(&id) {
            // Another thread has loaded the group in the meantime.
            Some(loaded) if !loaded.lock().dropped => Ok(Some(loaded.clone())),
            _ if self.drops.load(Ordering::SeqCst) != drops => Ok(None),
            _ => {
                groups.insert(id, group.clone());
                Ok(Some(group))
            }
        }
    }

    /// Returns the ends of all logs. Called when nothing is being written.
    pub(crate) fn log_ends(&self) -> HashMap<GroupId, LogEnd> {
        let mut ends = self.unloaded_ends.lock().unpoisoned().clone();
        for (id, group) in self.groups.read().unpoisoned().iter() {
            let inner = group.lock();
            if let Some((index, term)) = inner.state.last
                && inner.state.last != inner.state.purged
            {
                let end = inner.end;
                ends.insert(*id, LogEnd { index, term, end });
            }
        }
        ends
    }

    /// Called after a change is written: queues the space that it frees for reclaiming.
    pub(crate) fn removed(&self, change: &Change) {
        match change.write {
            Write::Repair(_) if !change.is_move => self.index.occupancy().unpin_all(),
            Write::Drop => self.close_dropped(change),
            _ => {}
        }
        if change.garbage != Garbage::default() {
            self.housekeeper.add_garbage(change.garbage);
        }
    }

    /// Removes a dropped group from memory, unless it was opened again.
    fn close_dropped(&self, change: &Change) {
        let id = change.group.id;
        let mut groups = self.groups.write().unpoisoned();
        if (groups.get(&id)).is_some_and(|group| Arc::ptr_eq(group, &change.group)) {
            groups.remove(&id);
        }
    }

    pub(crate) fn submit(
        &self,
        group: &Arc<GroupLog>,
        mut write: Write,
        completion: Option<Completion>,
    ) -> Result<(), StorageError> {
        let table = match &mut write {
            Write::Run { run, records } if RunTable::is_large_enough(records, &self.sizes) => {
                self.settle_run(group, *run)?;
                let (id, records) = ((group.id, *run), std::mem::take(records));
                let written =
                    RunTable::write(self.index.db.path(), &self.runs_options, id, &records);
                Some(written?)
            }
            _ => None,
        };
        let bytes = weight(&write);
        self.writer.reserve(bytes);
        self.submit_reserved(group, write, table, completion, bytes)
    }

    /// Flushes the deletions in a run to the database's files. An ingested table is durable
    /// immediately, so replaying an earlier deletion at startup would delete the table's records
    /// too.
    fn settle_run(&self, group: &GroupLog, run: u64) -> Result<(), StorageError> {
        let ticket = {
            let mut inner = group.lock();
            if inner.settled_runs_start.is_some_and(|start| start <= run) {
                return Ok(());
            }
            inner.settled_runs_start = Some(0);
            inner.state_ticket
        };
        self.writer.wait_written(ticket);
        let flushed = self.index.flush();
        flushed.map_err(|error| io_error(self.index.db.path(), "writing tables", error))
    }

    /// Like [`Shared::submit`], but returns the write instead of waiting for the queue or the disk.
    pub(crate) fn try_submit(
        &self,
        group: &Arc<GroupLog>,
        write: Write,
        completion: Option<Completion>,
    ) -> Result<Result<(), StorageError>, WouldBlock> {
        let bytes = weight(&write);
        if needs_disk(&write) || !self.writer.try_reserve(bytes) {
            return Err((write, completion));
        }
        Ok(self.submit_reserved(group, write, None, completion, bytes))
    }

    /// Applies and queues a write for which `bytes` are already reserved in the queue.
    fn submit_reserved(
        &self,
        group: &Arc<GroupLog>,
        write: Write,
        table: Option<RunTable>,
        completion: Option<Completion>,
        bytes: usize,
    ) -> Result<(), StorageError> {
        if let Write::Run { .. } = write {
            self.create_runs()?;
        }
        loop {
            let preread = self.preread(group, &write)?;
            let mut inner = group.lock();
            if inner.dropped {
                // The log was dropped, so the write is discarded and only completes.
                self.writer.push(None, completion, bytes);
                return Ok(());
            }
            if preread
                .as_ref()
                .is_some_and(|preread| !preread.is_current(&inner))
            {
                continue;
            }
            let truncations = inner.truncations;
            let change = Change {
                table,
                ..self.apply(group, &mut inner, write, preread)
            };
            let is_append = matches!(change.write, Write::Append(_));
            let ticket = self.writer.push(Some(change), completion, bytes);
            if !is_append {
                inner.state_ticket = ticket;
            }
            if inner.truncations != truncations {
                inner.rewrites += 1;
                inner.rewrite_ticket = ticket;
            }
            return Ok(());
        }
    }

    /// Creates the column family of the runs, unless it exists.
    fn create_runs(&self) -> Result<(), StorageError> {
        let exists = || self.index.db.cf_handle(keys::RUNS).is_some();
        if exists() {
            return Ok(());
        }
        match self.index.db.create_cf(keys::RUNS, &self.runs_options) {
            // Another thread may have created it concurrently.
            Err(error) if !exists() => Err(io_error(
                self.index.db.path(),
                "creating a column family",
                error,
            )),
            _ => Ok(()),
        }
    }

    /// Applies a write to the group's memory.
    fn apply(
        &self,
        group: &Arc<GroupLog>,
        inner: &mut Inner,
        write: Write,
        preread: Option<Preread>,
    ) -> Change {
        let (first, next) = (inner.state.first_index(), inner.state.next_index());
        let effects = inner.state.apply(group.id, &write);
        inner.submission += 1;
        let end = inner.end;
        let payload_bytes = end.saturating_sub(inner.start.unwrap_or(0));
        let mut garbage = Garbage::default();
        match &write {
            Write::Append(entries) => {
                for entry in entries {
                    inner.end += entry.payload.len() as u64;
                    inner.tail.push(entry.clone(), inner.end, inner.submission);
                }
            }
            Write::Truncate { .. } => {
                if let Some((next, _)) = effects.entries_removed {
                    inner.truncations += 1;
                    let first = inner.state.first_index();
                    match &preread {
                        Some(preread) if next > first => inner.end = preread.end,
                        _ => inner.start = Some(inner.end),
                    }
                    inner.tail.truncate(next);
                }
            }
            Write::Purge { index, .. } if effects.entries_removed.is_some() => {
                garbage =
                    entries_garbage(inner.state.first_index().min(next) - first, payload_bytes);
                inner.tail.purge(*index);
                let empty = inner.state.last == inner.state.purged;
                inner.start = empty.then_some(inner.end);
            }
            Write::TrimRun { run, .. } => {
                if let Some(start) = &mut inner.settled_runs_start {
                    *start = run.saturating_add(1).max(*start);
                }
                // The size of a run is unknown here.
                garbage.table_bytes = self.sizes.table_bytes / 16;
            }
            Write::Repair(_) => {
                // A repaired entry may be at another byte position than before.
                let last = preread.as_ref().and_then(|preread| preread.repairs.last());
                if let Some(Repair { key, .. }) = last {
                    inner.truncations += 1;
                    inner.start = None;
                    if key.index + 1 == inner.state.next_index() {
                        inner.end = key.end;
                    }
                }
            }
            Write::Drop => {
                self.drops.fetch_add(1, Ordering::SeqCst);
                inner.dropped = true;
                inner.truncations += 1;
                inner.tail.clear();
                garbage = entries_garbage(next - first, payload_bytes);
                garbage.table_bytes += self.sizes.table_bytes / 16;
                garbage.has_drop = true;
                inner.end = 0;
                inner.start = Some(0);
            }
            _ => {}
        }
        let (repairs, packs) = preread.map(|it| (it.repairs, it.packs)).unwrap_or_default();
        Change {
            group: group.clone(),
            marker_corrections: (inner.marker_corrections)
                .take_if(|_| !matches!(write, Write::Append(_))),
            is_move: false,
            empties_tables: garbage.table_bytes >= self.sizes.table_bytes / 2,
            write,
            effects,
            repairs,
            packs,
            end,
            garbage,
            submission: inner.submission,
            table: None,
        }
    }

    /// Byte positions where an entry of the log starts and ends.
    pub(super) fn position(
        &self,
        group: &GroupLog,
        index: u64,
    ) -> Result<(u64, u64), StorageError> {
        if let Some(position) = group.lock().tail.position(index) {
            return Ok(position);
        }
        // Entries that are not in the tail cache are written.
        let found = Reader::new(&self.index).position(group.id, index)?;
        found.ok_or(StorageError::Format {
            group: group.id,
            what: "log (an entry is missing)",
        })
    }

    /// Byte positions where the entries from `index` on start and end.
    pub(crate) fn extent_from(
        &self,
        group: &GroupLog,
        index: u64,
    ) -> Result<(u64, u64), StorageError> {
        loop {
            let (from, truncations) = {
                let inner = group.lock();
                let from = index.max(inner.state.first_index());
                if from >= inner.state.next_index() {
                    return Ok((inner.end, inner.end));
                }
                (from, inner.truncations)
            };
            let position = self.position(group, from);
            let mut inner = group.lock();
            let first = inner.state.first_index();
            // Retries if a concurrent truncation or purge may have removed the entry.
            if inner.truncations == truncations && from >= first {
                let (start, _) = position?;
                if from == first {
                    inner.start = Some(start);
                }
                return Ok((start, inner.end));
            }
        }
    }

    pub(crate) fn read(
        &self,
        group: &GroupLog,
        from: u64,
        to: u64,
        bytes_max: usize,
        read_end: ReadEnd,
    ) -> Result<Vec<Entry>, StorageError> {
        let empty = || Collected::with_end(bytes_max, read_end);
        let mut out = empty();
        let mut truncations = group.lock().truncations;
        let mut next = from;
        loop {
            let disk_end;
            {
                let inner = group.lock();
                if inner.truncations != truncations {
                    // Entries may have been replaced concurrently, so restart the read.
                    (truncations, next, out) = (inner.truncations, from, empty());
                }
                let end = to.min(inner.state.next_index());
                if next >= end || next < inner.state.first_index() {
                    return Ok(out.entries);
                }
                if (inner.tail).read(next, end, bytes_max, &mut out.bytes, &mut out.entries) {
                    return Ok(out.entries);
                }
                disk_end = inner.tail.first_index().map_or(end, |first| first.min(end));
            }
            let reader = Reader::new(&self.index);
            let before = out.entries.len();
            let read = reader.entries(group.id, next..disk_end, &mut out);
            let reached = out.entries.last().map_or(from, |entry| entry.index + 1);
            let inner = group.lock();
            if inner.truncations != truncations {
                continue;
            }
            if let Some(stale) = first_stale(&inner.state, &out.entries[before..]) {
                let Entry { index, term, .. } = out.entries[before + stale];
                out.entries.truncate(before + stale);
                if !out.entries.is_empty() {
                    return Ok(out.entries);
                }
                return Err(reader.entry_error(group.id, index, EntryError::Truncated(term)));
            }
            let is_purged = next < inner.state.first_index();
            drop(inner);
            if is_purged && (read.is_err() || reached == next) {
                // The entry was purged concurrently, and its location may have been reused.
                return Ok(out.entries);
            }
            read?;
            if out.is_full {
                return Ok(out.entries);
            }
            if reached == next {
                return Err(StorageError::Format {
                    group: group.id,
                    what: "log (an entry is missing)",
                });
            }
            next = reached;
        }
    }

    /// Queues a corrupt entry that a background job has found, for the owner to repair.
    pub(crate) fn report_corrupt(&self, error: StorageError) {
        let mut reports = self.corrupt.lock().unpoisoned();
        if reports.len() < CORRUPT_ENTRIES_REPORTED_MAX {
            reports.push(error);
        }
    }

    /// Waits until all queued writes of the group, except appends, are in the database.
    pub(crate) fn wait_for_state(&self, group: &GroupLog) {
        let ticket = group.lock().state_ticket;
        self.writer.wait_written(ticket);
    }
}

/// Returns the position of the first entry, among consecutive entries, whose term differs from its
/// term in `state`.
fn first_stale(state: &GroupState, entries: &[Entry]) -> Option<usize> {
    let mut checked = 0;
    for run in entries.chunk_by(|a, b| a.term == b.term) {
        // Terms ascend, so checking both ends of a run covers the entries between them.
        let expected = |entry: &Entry| state.term_at(entry.index);
        let term = Some(run[0].term);
        if expected(&run[0]) != term || expected(&run[run.len() - 1]) != term {
            let is_stale = |entry| expected(entry).is_some_and(|it| Some(it) != term);
            if let Some(stale) = run.iter().position(is_stale) {
                return Some(checked + stale);
            }
        }
        checked += run.len();
    }
    None
}

/// An upper bound for the garbage of `count` deleted entries of a log with `payload_bytes`.
fn entries_garbage(count: u64, payload_bytes: u64) -> Garbage {
    let inline = count
        .saturating_mul(PLACED_BYTES_MIN as u64)
        .min(payload_bytes);
    Garbage {
        table_bytes: inline.saturating_add(count.saturating_mul(RECORD_OVERHEAD_BYTES as u64)),
        payload_bytes,
        has_drop: false,
    }
}

/// Whether the disk has to be read before the write takes effect.
fn needs_disk(write: &Write) -> bool {
    matches!(
        write,
        Write::Truncate { .. } | Write::Repair(_) | Write::Run { .. }
    )
}

/// Returns the bytes that a write counts against the queue's limit.
fn weight(write: &Write) -> usize {
    RECORD_OVERHEAD_BYTES
        + match write {
            Write::Append(entries) | Write::Repair(entries) => {
                entries.iter().map(Entry::weight).sum()
            }
            Write::Vote(vote) => vote.len(),
            Write::Checkpoint {
                checkpoint, keys, ..
            } => checkpoint.bytes.len() + pairs_weight(keys),
            Write::Keys(pairs) => pairs_weight(pairs),
            Write::DeleteKeys { from, to } => from.len() + to.len(),
            Write::Run { records, .. } => (records.iter())
                .map(|record| RECORD_OVERHEAD_BYTES + record.bytes.len())
                .sum(),
            Write::Truncate { .. } | Write::Purge { .. } | Write::TrimRun { .. } | Write::Drop => 0,
        }
}

fn pairs_weight(pairs: &[(Bytes, Option<Bytes>)]) -> usize {
    let pairs = pairs.iter();
    pairs
        .map(|(key, value)| {
            RECORD_OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len)
        })
        .sum()
}
