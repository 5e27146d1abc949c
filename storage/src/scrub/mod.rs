//! The scrubber: reads all stored data from the device and verifies its checksums, one step at a
//! time.
//!
//! A pass visits the column families in turn, each in key order: log entries with their payloads,
//! state (votes, checkpoints and the owner's key-value pairs), then runs. The caller drives the
//! steps, limits their rate and persists the [`ScrubCursor`].
//!
//! Payloads in the journal are read with direct I/O. RocksDB reads its tables through the page
//! cache, so a table is evicted from the page cache when the pass reaches its first key. RocksDB
//! cannot bypass its block cache, so a block in that cache is not read from the device.

pub(crate) mod cursor;
mod device;
mod direct;

use std::ops::Range;
use std::sync::Arc;

use rocksdb::{ColumnFamilyRef, LiveFile};

use crate::engine::group_log::GroupLog;
use crate::engine::shared::Shared;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::entries::ReadEnd;
use crate::index::piece::Piece;
use crate::index::reader::{Reader, check};
use crate::index::{family, keys};
use crate::journal::Place;
use crate::limits::{SCRUB_READ_AHEAD_BYTES, SCRUB_STEP_BYTES_MAX, SCRUB_STEP_READS_MAX};
use crate::log::Write;
use cursor::{Family, ScrubCursor, ScrubStep};
use device::{DeviceReader, Fault};

/// A half-open range of keys of one group.
type Keys = Range<Vec<u8>>;

impl Shared {
    /// See [`crate::LogStore::scrub`].
    pub(crate) fn scrub(&self, cursor: &ScrubCursor) -> Result<ScrubStep, StorageError> {
        let reader = Reader::new(&self.index);
        let tables = reader.db.live_files();
        let mut tables = tables.map_err(|error| reader.failed("listing tables", error))?;
        let table_bytes: u64 = tables.iter().map(|table| table.size as u64).sum();
        let mut step = ScrubStep {
            next: cursor.family.following(),
            stored_bytes: self.index.segments.bytes() + table_bytes,
            ..ScrubStep::default()
        };
        let Some(column_family) = reader.db.cf_handle(cursor.family.name()) else {
            return Ok(step);
        };
        let left = self.keys_left(&reader, &column_family, cursor);
        let Some((group, left)) = skip_failed_table(left, &mut step)?.flatten() else {
            return Ok(step);
        };
        tables.retain(|table| table.column_family_name == cursor.family.name());
        let range = enter_tables(&reader, &tables, &cursor.key, &left);
        let end = range.end.clone();
        let key = match cursor.family {
            _ if range.is_empty() => Ok(range.end),
            Family::Log => self.scrub_entries(&reader, group, range, &mut step),
            Family::State | Family::Runs => scrub_values(&reader, &column_family, range, &mut step),
        };
        let key = skip_failed_table(key, &mut step)?.unwrap_or(end);
        step.next = Some(ScrubCursor {
            family: cursor.family,
            key,
            group_end: left.end,
        });
        Ok(step)
    }

    /// Returns the remaining keys of the cursor's group, or else the keys of the next group, if
    /// any.
    fn keys_left(
        &self,
        reader: &Reader<'_>,
        column_family: &ColumnFamilyRef<'_>,
        cursor: &ScrubCursor,
    ) -> Result<Option<(GroupId, Keys)>, StorageError> {
        let current = keys::group_of(&cursor.key);
        if let Some(group) = current.filter(|_| cursor.key < cursor.group_end) {
            return Ok(Some((group, cursor.key.clone()..cursor.group_end.clone())));
        }
        let Some(group) = next_group(reader, current)? else {
            return Ok(None);
        };
        let (start, end) = match cursor.family {
            Family::Log => {
                let state = self.group(group)?.lock().state.clone();
                let bound = |index| keys::entry_bound(group, index).to_vec();
                let entries = bound(state.first_index())..bound(state.next_index());
                return Ok(Some((group, entries)));
            }
            Family::State => (
                keys::state_start(group).to_vec(),
                keys::state_end(group).to_vec(),
            ),
            Family::Runs => (
                keys::run_record(group, 0, 0).to_vec(),
                keys::runs_end(group).to_vec(),
            ),
        };
        let mut iterator = reader.iterate(column_family, &start, &end, SCRUB_READ_AHEAD_BYTES);
        iterator.seek_to_last();
        if iterator.status().is_err() {
            // The step that reaches the last key reports the error.
            return Ok(Some((group, start..end)));
        }
        let after_last = iterator.key().map(|last| [last, &[0]].concat());
        let end = after_last.unwrap_or_else(|| start.clone());
        Ok(Some((group, start..end)))
    }

    /// Verifies log entries from the start of a range. Returns the key at which to continue.
    fn scrub_entries(
        &self,
        reader: &Reader<'_>,
        group: GroupId,
        range: Keys,
        step: &mut ScrubStep,
    ) -> Result<Vec<u8>, StorageError> {
        let log = self.group(group)?;
        let state = log.lock().state.clone();
        let bound = |index| keys::entry_bound(group, index).to_vec();
        let mut device = DeviceReader::new(reader.segments);
        let mut iterator = reader.iterate(
            &reader.log,
            &range.start,
            &range.end,
            SCRUB_READ_AHEAD_BYTES,
        );
        iterator.seek_to_first();
        let start = range.start.get(8..16).and_then(|it| it.try_into().ok());
        let mut next = start.map_or(0, u64::from_be_bytes).max(state.first_index());
        while let Some((key, value)) = iterator.item() {
            if step.bytes >= SCRUB_STEP_BYTES_MAX || device.reads() >= SCRUB_STEP_READS_MAX {
                return Ok(key.to_vec());
            }
            let piece = Piece::decode(group, key, value)?;
            step.bytes += (key.len() + value.len()) as u64;
            step.bytes += piece.place().map_or(0, |place| u64::from(place.bytes));
            let live = piece.first().max(state.first_index())..piece.last() + 1;
            next = live.end;
            let is_of_its_term = state.term_at(piece.last()) == Some(piece.term());
            let corrupt = match (&piece, piece.place()) {
                _ if live.is_empty() => None,
                (_, Some(place)) if is_of_its_term => {
                    match device.fault(&piece, place, live.start)? {
                        Some(fault) => self.expose(reader, &log, &piece, place, fault)?,
                        None => None,
                    }
                }
                (Piece::Inline(header, payload), _)
                    if is_of_its_term && check(header, payload).is_ok() =>
                {
                    None
                }
                // An ordinary read distinguishes corruption from a concurrent truncation or purge.
                _ => match self.read(&log, live.start, next, 1, ReadEnd::Entry) {
                    Ok(_) => None,
                    Err(corrupt @ StorageError::Corrupt { .. }) => Some(corrupt),
                    Err(error) => return Err(error),
                },
            };
            step.corrupt.extend(corrupt);
            iterator.next();
        }
        // The iterator also stops at an unreadable payload in a blob file of an earlier version.
        match (iterator.status()).map_err(|error| reader.entry_error(group, next, error.into())) {
            Ok(()) => Ok(range.end),
            Err(corrupt @ StorageError::Corrupt { .. }) => {
                step.corrupt.push(corrupt);
                Ok(bound(next + 1))
            }
            Err(error) => Err(error),
        }
    }

    /// Makes ordinary reads see a payload that is corrupt on the device, by evicting its cached
    /// copies. An intact cached copy is written back. Returns `None` if the entry was deleted or
    /// moved during the read, because its old location may have been reused.
    fn expose(
        &self,
        reader: &Reader<'_>,
        log: &Arc<GroupLog>,
        piece: &Piece,
        place: Place,
        Fault { index, reason }: Fault,
    ) -> Result<Option<StorageError>, StorageError> {
        let (group, last) = (log.id, piece.last());
        let cached = self
            .read(log, index, last + 1, usize::MAX, ReadEnd::Entry)
            .unwrap_or_default();
        if reader.piece(group, index).ok().flatten().as_ref() != Some(piece) {
            return Ok(None);
        }
        {
            let mut inner = log.lock();
            let is_live = last >= inner.state.first_index()
                && inner.state.term_at(last) == Some(piece.term());
            if !is_live {
                return Ok(None);
            }
            // The database contains this piece, and therefore all earlier entries.
            inner.tail.purge(last);
        }
        let path = reader.segments.get(place.segment).map(|it| it.path.clone());
        if let Some(path) = &path {
            device::evict(path);
        }
        if !cached.is_empty() {
            self.submit(log, Write::Repair(cached), None)?;
        }
        let file = path.as_deref().unwrap_or(reader.db.path());
        Ok(Some(StorageError::Corrupt {
            group,
            index,
            file: file.display().to_string(),
            reason: reason.to_string(),
        }))
    }
}

/// Moves the error of a corrupt or unreadable table into the step, so that the pass continues.
fn skip_failed_table<T>(
    result: Result<T, StorageError>,
    step: &mut ScrubStep,
) -> Result<Option<T>, StorageError> {
    match result {
        Err(error)
            if error.is_unreadable_table()
                || matches!(error, StorageError::DatabaseCorrupt { .. }) =>
        {
            step.failed_table = Some(error);
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Returns the first group after `after`. Every group that is not empty has a state record.
fn next_group(
    reader: &Reader<'_>,
    after: Option<GroupId>,
) -> Result<Option<GroupId>, StorageError> {
    let from = after.map_or(keys::state_start(GroupId(0)), keys::state_end);
    let to = keys::state_end(GroupId(u64::MAX));
    let state = family(reader.db, keys::STATE);
    let mut iterator = reader.iterate(&state, &from, &to, SCRUB_READ_AHEAD_BYTES);
    iterator.seek_to_first();
    (iterator.status()).map_err(|error| reader.failed("listing groups", error))?;
    Ok(iterator.key().and_then(keys::group_of))
}

/// Evicts the tables that start between the last step's end and the start of `left`. Returns the
/// part of `left` before the next table, which therefore starts a step of its own.
fn enter_tables(reader: &Reader<'_>, tables: &[LiveFile], last_end: &[u8], left: &Keys) -> Keys {
    let mut end = left.end.as_slice();
    for table in tables {
        let Some(first) = table.start_key.as_deref() else {
            continue;
        };
        if first > left.start.as_slice() {
            end = end.min(first);
        } else if first >= last_end {
            device::evict(&reader.db.path().join(table.name.trim_start_matches('/')));
        }
    }
    left.start.clone()..end.to_vec()
}

/// Reads values from the start of a range; RocksDB verifies the checksums of their blocks. Returns
/// the key at which to continue.
fn scrub_values(
    reader: &Reader<'_>,
    column_family: &ColumnFamilyRef<'_>,
    range: Keys,
    step: &mut ScrubStep,
) -> Result<Vec<u8>, StorageError> {
    let mut iterator = reader.iterate(
        column_family,
        &range.start,
        &range.end,
        SCRUB_READ_AHEAD_BYTES,
    );
    iterator.seek_to_first();
    while let Some((key, value)) = iterator.item() {
        if step.bytes >= SCRUB_STEP_BYTES_MAX {
            return Ok(key.to_vec());
        }
        step.bytes += (key.len() + value.len()) as u64;
        iterator.next();
    }
    (iterator.status()).map_err(|error| reader.failed("scrubbing a table", error))?;
    Ok(range.end)
}
