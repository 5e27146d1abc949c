//! Reads the database: entries, state records, and whole groups when they are opened.

use std::ops::{Range, RangeInclusive};
use std::path::Path;

use bytes::Bytes;
use rocksdb::{ColumnFamilyRef, DB, DBRawIterator, ErrorKind, ReadOptions};

use crate::error::{EntryError, ReadFailure, StorageError, is_table_error, verify};
use crate::group_id::GroupId;
use crate::index::keys::{self, EntryKey, Kind};
use crate::index::log_ends::LogEnd;
use crate::index::piece::Piece;
use crate::index::unreadable::UnreadableTables;
use crate::index::{Index, family};
use crate::journal::{Place, Segments};
use crate::log::GroupState;
use crate::pack::extent::Table;
use crate::pack::{Pack, PackCursor};
use crate::planted_bugs::RESUME_AT_NEXT_KEY;

/// The stored state of one index of a log.
#[derive(Debug)]
pub(crate) enum StoredEntry {
    Missing,
    /// An entry with an intact payload of `bytes`.
    Intact {
        header: EntryKey,
        bytes: u64,
    },
    /// An entry whose payload fails its checksum.
    WrongChecksum {
        header: EntryKey,
    },
    /// An entry whose header cannot be read.
    Unreadable,
}

/// The table of a pack, or why it is corrupt.
type TableRead = Result<Table, EntryError>;

/// Reads from the database and the journal. Cheap to create.
pub(crate) struct Reader<'a> {
    pub(crate) db: &'a DB,
    pub(crate) segments: &'a Segments,
    pub(crate) log: ColumnFamilyRef<'a>,
    state: ColumnFamilyRef<'a>,
    unreadable: &'a UnreadableTables,
}

/// Converts an error of RocksDB; corruption becomes [`StorageError::DatabaseCorrupt`].
pub(crate) fn io_error(
    path: &Path,
    operation: &'static str,
    error: rocksdb::Error,
) -> StorageError {
    match (error.kind(), ReadFailure::of_rocksdb(error.as_ref())) {
        (ErrorKind::Corruption, ReadFailure::Corrupt) => StorageError::DatabaseCorrupt {
            path: path.display().to_string(),
            reason: format!("{operation}: {error}"),
        },
        _ => StorageError::Io {
            operation,
            source: std::io::Error::other(error),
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
            unreadable: &index.unreadable,
        }
    }

    /// Describes an entry that can't be served.
    pub(crate) fn entry_error(
        &self,
        group: GroupId,
        index: u64,
        cause: EntryError,
    ) -> StorageError {
        let file = self.db.path().display().to_string();
        match cause {
            EntryError::Database(error) if is_table_error(&error) => {
                if ReadFailure::of_rocksdb(error.as_ref()) != ReadFailure::Corrupt {
                    return self.failed("reading a table", error);
                }
                let reason = error.into_string();
                StorageError::DatabaseCorrupt { path: file, reason }
            }
            cause => StorageError::Corrupt {
                group,
                index,
                file,
                reason: cause.to_string(),
            },
        }
    }

    /// An iterator at the piece that holds `index`, or else at the next piece of the group.
    pub(crate) fn pieces_from(&self, group: GroupId, index: u64) -> DBRawIterator<'a> {
        let lower = keys::entry_bound(group, index);
        let mut iterator = self.iterate(&self.log, &lower, &keys::entries_end(group), 0);
        iterator.seek_to_first();
        iterator
    }

    /// Returns the piece that holds `index`. [`StorageError::Corrupt`] means that it is a single
    /// entry with an unreadable payload in a blob file.
    pub(crate) fn piece(&self, group: GroupId, index: u64) -> Result<Option<Piece>, StorageError> {
        let iterator = self.pieces_from(group, index);
        (iterator.status()).map_err(|error| self.entry_error(group, index, error.into()))?;
        let piece = (iterator.item()).map(|(key, value)| Piece::decode(group, key, value));
        Ok(piece.transpose()?.filter(|piece| piece.first() <= index))
    }

    /// Returns the table of the pack that holds `index`, and follows the pack if it is moved
    /// meanwhile. `None` if no pack holds `index`.
    fn current_table(
        &self,
        mut pack: Pack,
        index: u64,
    ) -> Result<Option<(Pack, TableRead)>, StorageError> {
        loop {
            let table = self.table(&pack);
            if table.is_ok() {
                return Ok(Some((pack, table)));
            }
            match self.piece(pack.group, index)? {
                Some(Piece::Pack(current)) if current == pack => return Ok(Some((pack, table))),
                Some(Piece::Pack(current)) => pack = current,
                _ => return Ok(None),
            }
        }
    }

    /// Reads the entry at `index`. An entry that is moved meanwhile can appear to be corrupt.
    pub(crate) fn entry(&self, group: GroupId, index: u64) -> StoredEntry {
        let (header, payload) = match self.piece(group, index) {
            Ok(None) => return StoredEntry::Missing,
            Err(_) => return StoredEntry::Unreadable,
            Ok(Some(Piece::Inline(header, payload))) => (header, Some(payload)),
            Ok(Some(Piece::Placed(header, place))) => (header, self.segments.payload(place).ok()),
            Ok(Some(Piece::Pack(pack))) => {
                let Ok(table) = self.table(&pack) else {
                    return StoredEntry::Unreadable;
                };
                let row = table.rows_from(index)[0];
                let header = EntryKey {
                    group,
                    index,
                    term: pack.term,
                    tag: row.tag,
                    stamp: row.stamp,
                    checksum: row.checksum,
                    end: table.positions(index).end,
                };
                (header, self.payload_of(&pack, &row).ok())
            }
        };
        match payload.map(|payload| check(&header, &payload)) {
            Some(Ok(bytes)) => StoredEntry::Intact { header, bytes },
            _ => StoredEntry::WrongChecksum { header },
        }
    }

    /// Calls `visit` for each piece in `segment` whose last entry is in `indexes`, in index order.
    pub(crate) fn visit_placed(
        &self,
        segment: u32,
        group: GroupId,
        indexes: RangeInclusive<u64>,
        visit: impl FnMut(Piece, Place),
    ) -> Result<(), StorageError> {
        let mut unlimited = usize::MAX;
        (self.visit_some_placed(segment, group, indexes, &mut unlimited, visit)).map(drop)
    }

    /// Like [`Reader::visit_placed`], but stops once `keys_left` is exhausted. Returns the index
    /// after the last key read, if more keys follow.
    pub(crate) fn visit_some_placed(
        &self,
        segment: u32,
        group: GroupId,
        indexes: RangeInclusive<u64>,
        keys_left: &mut usize,
        mut visit: impl FnMut(Piece, Place),
    ) -> Result<Option<u64>, StorageError> {
        let mut next = *indexes.start();
        let lower = keys::entry_bound(group, *indexes.start());
        let upper = keys::entry_bound(group, indexes.end().saturating_add(1));
        let mut iterator = self.iterate(&self.log, &lower, &upper, 0);
        iterator.seek_to_first();
        while let Some((key, value)) = iterator.item() {
            // An earlier release could leave two keys with the same index.
            if let Some(index) = keys::index_of(key).filter(|index| *index >= next) {
                if *keys_left == 0 {
                    return Ok(Some(if RESUME_AT_NEXT_KEY.is_planted() {
                        index
                    } else {
                        next
                    }));
                }
                (next, *keys_left) = (index.saturating_add(1), *keys_left - 1);
            }
            if key.len() != keys::ENTRY_KEY_BYTES {
                let piece = Piece::decode(group, key, value)?;
                if let Some(place) = piece.place().filter(|place| place.segment == segment) {
                    visit(piece, place);
                }
            }
            iterator.next();
        }
        (iterator.status()).map_err(|error| self.failed("listing a segment's payloads", error))?;
        Ok(None)
    }

    /// Returns the packer's progress in a log.
    pub(crate) fn pack_cursor(&self, group: GroupId) -> Result<Option<PackCursor>, StorageError> {
        let value = self.state(&keys::kind_start(group, Kind::PackCursor))?;
        Ok(value.and_then(|value| PackCursor::decode(&value)))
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

    pub(crate) fn failed(&self, operation: &'static str, error: rocksdb::Error) -> StorageError {
        self.unreadable.note(error.as_ref());
        io_error(self.db.path(), operation, error)
    }

    /// Returns the indexes of a range's entries that have this tag. Reads no payload.
    pub(crate) fn tagged(
        &self,
        group: GroupId,
        range: Range<u64>,
        tag: u8,
    ) -> Result<Vec<u64>, StorageError> {
        let (mut tagged, mut next) = (Vec::new(), range.start);
        let mut iterator = self.pieces_from(group, next);
        while next < range.end
            && let Some((key, value)) = iterator.item()
        {
            match Piece::decode(group, key, value)? {
                Piece::Inline(header, _) | Piece::Placed(header, _) => {
                    tagged.extend((header.tag == tag).then_some(header.index));
                    next = header.index + 1;
                }
                Piece::Pack(pack) if pack.may_have_tag(tag) => {
                    let from = next.max(pack.first);
                    if let Some((pack, table)) = self.current_table(pack, from)? {
                        let table =
                            table.map_err(|reason| self.entry_error(group, from, reason))?;
                        let rows = (from..).zip(table.rows_from(from));
                        tagged.extend(rows.filter(|(_, it)| it.tag == tag).map(|(at, _)| at));
                        next = pack.last + 1;
                    }
                    // The pieces that follow may have changed too.
                    iterator = self.pieces_from(group, next);
                    continue;
                }
                Piece::Pack(pack) => next = pack.last + 1,
            }
            if next < range.end {
                iterator.next();
            }
        }
        if next < range.end {
            (iterator.status()).map_err(|it| self.failed("reading the headers of entries", it))?;
        }
        tagged.retain(|index| range.contains(index));
        Ok(tagged)
    }

    /// Byte positions where the payload of an entry starts and ends. They are estimates if the
    /// entry is in a pack with a corrupt table.
    pub(crate) fn position(
        &self,
        group: GroupId,
        index: u64,
    ) -> Result<Option<(u64, u64)>, StorageError> {
        let (header, bytes) = match self.piece(group, index)? {
            None => return Ok(None),
            Some(Piece::Placed(header, place)) => (header, u64::from(place.bytes)),
            Some(Piece::Inline(header, payload)) => {
                let bytes = check(&header, &payload);
                (
                    header,
                    bytes.map_err(|it| self.entry_error(group, index, it))?,
                )
            }
            Some(Piece::Pack(pack)) => {
                let positions = match self.current_table(pack, index)? {
                    None => return self.position(group, index),
                    Some((_, Ok(table))) => table.positions(index),
                    Some((pack, Err(_))) => {
                        pack.estimated_start(index)..pack.estimated_start(index + 1)
                    }
                };
                return Ok(Some((positions.start, positions.end)));
            }
        };
        Ok(Some((header.end.saturating_sub(bytes), header.end)))
    }

    /// Loads a group. Returns its state without the checkpoints, and the byte position of its end,
    /// which is read from disk unless it is `known`.
    pub(crate) fn group(
        &self,
        group: GroupId,
        known: Option<LogEnd>,
    ) -> Result<(GroupState, u64), StorageError> {
        let format = |what| StorageError::Format { group, what };
        let mut state = GroupState::default();
        let from = keys::state_start(group);
        let to = keys::kind_start(group, Kind::Checkpoint);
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
        match (iterator.item(), iterator.status()) {
            (Some((key, value)), _) => {
                let piece = Piece::decode(group, key, value)?;
                let (index, term, end) = (piece.last(), piece.term(), piece.end());
                Ok(Some(LogEnd { index, term, end }))
            }
            (None, Ok(())) => Ok(None),
            (None, Err(error)) => {
                if is_table_error(&error) {
                    return Err(self.entry_error(group, 0, error.into()));
                }
                let (index, term) = self.last_unreadable(group, state)?;
                let end = self.estimated_end(group, index, state.first_index());
                Ok(Some(LogEnd { index, term, end }))
            }
        }
    }

    /// Returns the bytes that the database holds only in memory.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        let of = |family: &ColumnFamilyRef<'_>| {
            let found = (self.db).property_int_value_cf(family, "rocksdb.cur-size-all-mem-tables");
            found.ok().flatten().unwrap_or(0)
        };
        of(&self.log) + of(&self.state) + self.runs().as_ref().map_or(0, of)
    }

    /// Returns every group with a state record. Every group with entries has such a record.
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

/// Verifies a payload, and returns its length.
pub(crate) fn check(header: &EntryKey, payload: &[u8]) -> Result<u64, EntryError> {
    verify(payload, header.checksum).map(|()| payload.len() as u64)
}

fn own_pair((key, value): (&[u8], &[u8])) -> (Bytes, Bytes) {
    (
        Bytes::copy_from_slice(key.get(9..).unwrap_or_default()),
        Bytes::copy_from_slice(value),
    )
}
