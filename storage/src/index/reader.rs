//! Reads the database: entries, state records, and whole groups when they are opened.

use std::io;
use std::ops::{Range, RangeInclusive};
use std::path::Path;

use bytes::Bytes;
use rocksdb::{ColumnFamilyRef, DB, DBRawIterator, Error, ErrorKind, ReadOptions};

use crate::error::{StorageError, proves_damage, wrong_checksum};
use crate::group_id::GroupId;
use crate::index::keys::{self, EntryKey, Kind};
use crate::index::log_ends::LogEnd;
use crate::index::{Index, family};
use crate::journal::{Place, Segments};
use crate::limits::{
    READ_AHEAD_BYTES, RECORD_OVERHEAD_BYTES, SMALL_LOG_BYTES_MAX, SMALL_LOG_ENTRIES_MAX,
};
use crate::log::{Entry, GroupState};
use crate::planted_bugs::READ_STALE_PLACE;

/// What is on disk at an index of a log.
#[derive(Debug)]
pub(crate) enum StoredEntry {
    Missing,
    /// An entry with an intact payload of `bytes`.
    Sound {
        header: EntryKey,
        bytes: u64,
    },
    /// An entry whose payload differs from what was written.
    WrongChecksum {
        header: EntryKey,
        reason: String,
    },
    /// An entry whose payload can't be read. Its key can't be read either.
    Unreadable {
        reason: String,
    },
}

/// Whether an error is about a table, which has the keys of many entries. A blob file has only payloads.
fn is_table_error(reason: &str) -> bool {
    reason.contains(".sst")
}

/// Reads from the database and the journal. Cheap to create.
pub(crate) struct Reader<'a> {
    pub(crate) db: &'a DB,
    pub(crate) segments: &'a Segments,
    pub(crate) log: ColumnFamilyRef<'a>,
    state: ColumnFamilyRef<'a>,
}

/// Converts an error of RocksDB; corruption becomes [`StorageError::Damaged`].
pub(crate) fn io_error(path: &Path, doing: &'static str, error: rocksdb::Error) -> StorageError {
    match error.kind() {
        ErrorKind::Corruption if proves_damage(error.as_ref()) => StorageError::Damaged {
            path: path.display().to_string(),
            reason: format!("{doing}: {error}"),
        },
        _ => StorageError::Io {
            doing,
            source: std::io::Error::other(error.into_string()),
        },
    }
}

impl<'a> Reader<'a> {
    pub(crate) fn new(index: &'a Index) -> Reader<'a> {
        Reader {
            db: &index.db,
            segments: &index.segments,
            log: family(&index.db, keys::LOG),
            state: family(&index.db, keys::STATE),
        }
    }

    /// Describes an entry that can't be served.
    pub(crate) fn damaged(&self, group: GroupId, index: u64, reason: String) -> StorageError {
        let file = self.db.path().display().to_string();
        if is_table_error(&reason) {
            if !proves_damage(&reason) {
                return StorageError::Io {
                    doing: "reading a table",
                    source: std::io::Error::other(reason),
                };
            }
            return StorageError::Damaged { path: file, reason };
        }
        StorageError::Corrupt {
            group,
            index,
            file,
            reason,
        }
    }

    /// Reads the entry at `index`.
    pub(crate) fn entry(&self, group: GroupId, index: u64) -> StoredEntry {
        let lower = keys::entry_bound(group, index);
        let upper = keys::entry_bound(group, index + 1);
        let mut iterator = self.iterate(&self.log, &lower, &upper, 0);
        iterator.seek_to_first();
        let Some((key, value)) = iterator.item() else {
            return match iterator.status() {
                Ok(()) => StoredEntry::Missing,
                Err(error) => StoredEntry::Unreadable {
                    reason: error.into_string(),
                },
            };
        };
        let Some(header) = EntryKey::decode(key) else {
            return StoredEntry::Unreadable {
                reason: "its key can't be decoded".to_owned(),
            };
        };
        let checked = match place_of(key, value) {
            Some(place) => (self.verified(&header, place, self.segments.payload(place)))
                .map(|payload| payload.len() as u64),
            None => check(&header, value),
        };
        match checked {
            Ok(bytes) => StoredEntry::Sound { header, bytes },
            Err(reason) => StoredEntry::WrongChecksum { header, reason },
        }
    }

    /// Verifies a payload that was `read` at `place`. Garbage collection may have moved the payload
    /// and freed that place since the index was read, so a failure counts only at the current place.
    pub(crate) fn verified(
        &self,
        header: &EntryKey,
        mut place: Place,
        mut read: io::Result<Bytes>,
    ) -> Result<Bytes, String> {
        loop {
            let reason = match read.map(|payload| check(header, &payload).map(|_| payload)) {
                Ok(Ok(payload)) => return Ok(payload),
                Ok(Err(reason)) => reason,
                Err(error) => error.to_string(),
            };
            match self.placed(header.group, header.index) {
                _ if READ_STALE_PLACE.is_planted() => return Err(reason),
                Some((now, moved)) if now == *header && moved != place => place = moved,
                _ => return Err(reason),
            }
            read = self.segments.payload(place);
        }
    }

    /// Calls `visit` for each entry of `indexes` whose payload is in `segment`, in index order.
    pub(crate) fn visit_placed(
        &self,
        segment: u32,
        group: GroupId,
        indexes: RangeInclusive<u64>,
        mut visit: impl FnMut(EntryKey, Place),
    ) -> Result<(), StorageError> {
        let lower = keys::entry_bound(group, *indexes.start());
        let upper = keys::entry_bound(group, indexes.end().saturating_add(1));
        let is_few = indexes.end() - indexes.start() < SMALL_LOG_ENTRIES_MAX;
        let read_ahead = if is_few { 0 } else { READ_AHEAD_BYTES };
        let mut iterator = self.iterate(&self.log, &lower, &upper, read_ahead);
        iterator.seek_to_first();
        while let Some((key, value)) = iterator.item() {
            if let Some(place) = place_of(key, value).filter(|place| place.segment == segment) {
                visit(entry_key(group, key)?, place);
            }
            iterator.next();
        }
        (iterator.status()).map_err(|error| self.failed("listing a segment's payloads", error))
    }

    /// Header of the entry at `index`, and where its payload lies if that is in the journal.
    pub(crate) fn placed(&self, group: GroupId, index: u64) -> Option<(EntryKey, Place)> {
        let lower = keys::entry_bound(group, index);
        let upper = keys::entry_bound(group, index + 1);
        let mut iterator = self.iterate(&self.log, &lower, &upper, 0);
        iterator.seek_to_first();
        let (key, value) = iterator.item()?;
        Some((EntryKey::decode(key)?, place_of(key, value)?))
    }

    pub(crate) fn iterate(
        &self,
        cf: &ColumnFamilyRef<'_>,
        from: &[u8],
        to: &[u8],
        read_ahead: usize,
    ) -> DBRawIterator<'a> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        options.fill_cache(read_ahead == 0);
        if read_ahead > 0 {
            options.set_readahead_size(read_ahead);
        }
        self.db.raw_iterator_cf_opt(cf, options)
    }

    pub(crate) fn failed(&self, doing: &'static str, error: rocksdb::Error) -> StorageError {
        io_error(self.db.path(), doing, error)
    }

    /// Appends entries of `from..to` to `out` until it weighs `bytes_max`, but at least one if
    /// `out` is empty. Stops before a missing index, and before a damaged entry, which is an error
    /// only if `out` is empty. Returns whether the read is complete: there is no point in going on.
    pub(crate) fn entries(
        &self,
        group: GroupId,
        from: u64,
        to: u64,
        bytes_max: usize,
        bytes: &mut usize,
        out: &mut Vec<Entry>,
    ) -> Result<bool, StorageError> {
        let (lower, upper) = (keys::entry_bound(group, from), keys::entry_bound(group, to));
        // Few entries lie in one block, which the neighbours need too.
        let is_few = to - from <= SMALL_LOG_ENTRIES_MAX;
        let read_ahead = if is_few { 0 } else { READ_AHEAD_BYTES };
        let mut iterator = self.iterate(&self.log, &lower, &upper, read_ahead);
        iterator.seek_to_first();
        let mut found = Vec::new();
        let (mut next, mut is_full) = (from, false);
        while let Some((key, value)) = iterator.item() {
            let header = entry_key(group, key)?;
            if header.index != next {
                break;
            }
            let payload = match place_of(key, value) {
                Some(place) => Stored::Journal(place),
                None => Stored::Database(Bytes::copy_from_slice(value)),
            };
            let weight = RECORD_OVERHEAD_BYTES + payload.len();
            is_full = !(out.is_empty() && found.is_empty()) && *bytes + weight > bytes_max;
            if is_full {
                break;
            }
            *bytes += weight;
            found.push((header, payload));
            next += 1;
            iterator.next();
        }
        // An iterator ends at an unreadable payload of a blob file.
        let unreadable = iterator.status().err().map(Error::into_string);
        let places = found.iter().filter_map(|(_, payload)| payload.place());
        let mut payloads = self.segments.payloads(places.collect());
        for (header, payload) in found {
            let checked = match payload {
                Stored::Database(payload) => check(&header, &payload).map(|_| payload),
                Stored::Journal(place) => {
                    let read = payloads
                        .next()
                        .expect("one payload was read for each journal location");
                    self.verified(&header, place, read)
                }
            };
            match checked {
                Ok(payload) => out.push(Entry {
                    index: header.index,
                    term: header.term,
                    tag: header.tag,
                    stamp: header.stamp,
                    checksum: header.checksum,
                    payload,
                }),
                Err(_) if !out.is_empty() => return Ok(true),
                Err(reason) => return Err(self.damaged(group, header.index, reason)),
            }
        }
        match unreadable {
            None => Ok(is_full),
            Some(_) if !out.is_empty() => Ok(true),
            Some(reason) => Err(self.damaged(group, next, reason)),
        }
    }

    /// Returns the indexes of a range's entries that have this tag. Reads only the keys.
    pub(crate) fn tagged(
        &self,
        group: GroupId,
        range: Range<u64>,
        tag: u8,
    ) -> Result<Vec<u64>, StorageError> {
        let mut tagged = Vec::new();
        if range.is_empty() {
            return Ok(tagged);
        }
        let lower = keys::entry_bound(group, range.start);
        let upper = keys::entry_bound(group, range.end);
        let mut iterator = self.iterate(&self.log, &lower, &upper, 0);
        iterator.seek_to_first();
        while let Some(key) = iterator.key() {
            let header = entry_key(group, key)?;
            if header.tag == tag {
                tagged.push(header.index);
            }
            iterator.next();
        }
        iterator
            .status()
            .map_err(|error| self.failed("reading the headers of entries", error))?;
        Ok(tagged)
    }

    /// Returns the whole log of a group if it is small and sound, else no entries.
    pub(crate) fn small_log(&self, group: GroupId, state: &GroupState, end: u64) -> Vec<Entry> {
        let (from, to) = (state.first_index(), state.next_index());
        if to - from > SMALL_LOG_ENTRIES_MAX || end > SMALL_LOG_BYTES_MAX {
            return Vec::new();
        }
        let (mut bytes, mut entries) = (0, Vec::new());
        let read = self.entries(group, from, to, usize::MAX, &mut bytes, &mut entries);
        let payload_bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
        // The end is an estimate, perhaps too low, if the last entry was damaged when it was read.
        let is_whole =
            read.is_ok() && entries.len() as u64 == to - from && payload_bytes as u64 <= end;
        let has_term = |entry: &Entry| state.term_at(entry.index) == Some(entry.term);
        if is_whole && entries.iter().all(has_term) {
            entries
        } else {
            Vec::new()
        }
    }

    /// Byte positions where the payload of an entry starts and ends.
    pub(crate) fn position(
        &self,
        group: GroupId,
        index: u64,
    ) -> Result<Option<(u64, u64)>, StorageError> {
        if let Some((header, place)) = self.placed(group, index) {
            let start = header.end.saturating_sub(u64::from(place.bytes));
            return Ok(Some((start, header.end)));
        }
        match self.entry(group, index) {
            StoredEntry::Missing => Ok(None),
            StoredEntry::Sound { header, bytes } => {
                Ok(Some((header.end.saturating_sub(bytes), header.end)))
            }
            StoredEntry::WrongChecksum { reason, .. } | StoredEntry::Unreadable { reason } => {
                Err(self.damaged(group, index, reason))
            }
        }
    }

    /// Loads a group. Returns its state and the byte position of its end, which is read from disk
    /// unless it is `known`.
    pub(crate) fn group(
        &self,
        group: GroupId,
        known: Option<LogEnd>,
    ) -> Result<(GroupState, u64), StorageError> {
        let format = |what| StorageError::Format { group, what };
        let mut state = GroupState::default();
        let from = keys::state_start(group);
        // The owner's pairs come last and are not read.
        let to = keys::kind_start(group, Kind::Own);
        let mut iterator = self.iterate(&self.state, &from, &to, 0);
        iterator.seek_to_first();
        while let Some((key, value)) = iterator.item() {
            match key.get(8) {
                Some(kind) if *kind == Kind::Vote as u8 => {
                    state.vote = Some(Bytes::copy_from_slice(value));
                }
                Some(kind) if *kind == Kind::Purged as u8 => {
                    state.purged = Some(keys::decode_purged(value).ok_or(format("purge"))?);
                }
                Some(kind) if *kind == Kind::TermStart as u8 => {
                    let start = keys::decode_term_start(key, value).ok_or(format("term start"))?;
                    state.term_starts.push(start);
                }
                Some(kind) if *kind == Kind::Checkpoint as u8 => {
                    let index = keys::number_of(key).ok_or(format("checkpoint"))?;
                    state.checkpoints.push(index);
                }
                _ => return Err(format("state")),
            }
            iterator.next();
        }
        iterator
            .status()
            .map_err(|error| self.failed("reading a group's state", error))?;

        let found = match known {
            Some(known) => Some(known),
            None => self.log_end(group, &state)?,
        };
        state.last = found.map_or(state.purged, |last| Some((last.index, last.term)));
        let end = found.map_or(0, |last| last.end);
        let newest = state.term_starts.last().map(|start| start.term);
        let expected = (state.last != state.purged)
            .then_some(state.last)
            .flatten()
            .map(|(_, term)| term);
        if newest != expected {
            return Err(format("term start"));
        }
        Ok((state, end))
    }

    /// Returns the last entry of a log, if there is one.
    fn log_end(&self, group: GroupId, state: &GroupState) -> Result<Option<LogEnd>, StorageError> {
        let lower = keys::entry_bound(group, state.first_index());
        let mut iterator = self.iterate(&self.log, &lower, &keys::entries_end(group), 0);
        iterator.seek_to_last();
        match (iterator.key(), iterator.status()) {
            (Some(key), _) => {
                let EntryKey {
                    index, term, end, ..
                } = entry_key(group, key)?;
                Ok(Some(LogEnd { index, term, end }))
            }
            (None, Ok(())) => Ok(None),
            (None, Err(error)) => {
                let reason = error.into_string();
                if is_table_error(&reason) {
                    return Err(self.damaged(group, 0, reason));
                }
                let (index, term) = self.last_unreadable(group, state)?;
                let end = self.estimated_end(group, index, state.first_index());
                Ok(Some(LogEnd { index, term, end }))
            }
        }
    }

    /// Bytes that the database has only in memory.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        let of = |family: &ColumnFamilyRef<'_>| {
            let found = (self.db).property_int_value_cf(family, "rocksdb.cur-size-all-mem-tables");
            found.ok().flatten().unwrap_or(0)
        };
        of(&self.log) + of(&self.state) + self.runs().as_ref().map_or(0, of)
    }

    /// Returns every group with a state record. A group with entries has one.
    pub(crate) fn groups(&self) -> Result<Vec<GroupId>, StorageError> {
        let mut iterator = self.db.raw_iterator_cf(&self.state);
        let mut groups = Vec::new();
        iterator.seek_to_first();
        while let Some(key) = iterator.key() {
            let group = keys::group_of(key).ok_or(StorageError::Format {
                group: GroupId(0),
                what: "state key",
            })?;
            groups.push(group);
            iterator.seek(keys::state_end(group));
        }
        iterator
            .status()
            .map_err(|error| self.failed("listing groups", error))?;
        Ok(groups)
    }

    /// Returns a record of the state column family.
    pub(crate) fn state(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let value = self
            .db
            .get_pinned_cf(&self.state, key)
            .map_err(|error| self.failed("reading a state record", error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Returns the last of the owner's pairs with a key `<= key` that starts with `prefix`.
    pub(crate) fn own_at_or_before(
        &self,
        group: GroupId,
        prefix: &[u8],
        key: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>, StorageError> {
        let from = keys::own(group, prefix);
        let to = keys::kind_end(group, Kind::Own);
        let mut iterator = self.iterate(&self.state, &from, &to, 0);
        iterator.seek_for_prev(keys::own(group, key));
        let found = iterator
            .item()
            .filter(|(found, _)| found.starts_with(&from))
            .map(own_pair);
        iterator
            .status()
            .map_err(|error| self.failed("reading a key", error))?;
        Ok(found)
    }

    /// Returns the owner's pairs with `from <= key < to`, at most `count_max`.
    pub(crate) fn own_scan(
        &self,
        group: GroupId,
        from: &[u8],
        to: &[u8],
        count_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        let mut pairs = Vec::new();
        if from >= to {
            return Ok(pairs);
        }
        let (from, to) = (keys::own(group, from), keys::own(group, to));
        let mut iterator = self.iterate(&self.state, &from, &to, 0);
        iterator.seek_to_first();
        while pairs.len() < count_max
            && let Some(item) = iterator.item()
        {
            pairs.push(own_pair(item));
            iterator.next();
        }
        iterator
            .status()
            .map_err(|error| self.failed("scanning keys", error))?;
        Ok(pairs)
    }
}

/// The payload of an entry, or where it is.
enum Stored {
    Database(Bytes),
    Journal(Place),
}

impl Stored {
    fn len(&self) -> usize {
        match self {
            Stored::Database(payload) => payload.len(),
            Stored::Journal(place) => place.bytes as usize,
        }
    }

    fn place(&self) -> Option<Place> {
        match self {
            Stored::Database(_) => None,
            Stored::Journal(place) => Some(*place),
        }
    }
}

/// Where the payload of an entry lies, if it is in the journal.
pub(crate) fn place_of(key: &[u8], value: &[u8]) -> Option<Place> {
    keys::has_place(key).then(|| Place::decode(value)).flatten()
}

/// Returns how long a payload is, or why it is not the one that was written.
pub(crate) fn check(header: &EntryKey, payload: &[u8]) -> Result<u64, String> {
    match crc32c::crc32c(payload) {
        sum if sum == header.checksum => Ok(payload.len() as u64),
        sum => Err(wrong_checksum(sum, header.checksum)),
    }
}

fn own_pair((key, value): (&[u8], &[u8])) -> (Bytes, Bytes) {
    (
        Bytes::copy_from_slice(key.get(9..).unwrap_or_default()),
        Bytes::copy_from_slice(value),
    )
}

pub(crate) fn entry_key(group: GroupId, key: &[u8]) -> Result<EntryKey, StorageError> {
    EntryKey::decode(key).ok_or(StorageError::Format {
        group,
        what: "entry key",
    })
}
