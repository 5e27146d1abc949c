//! Reads and verifies a range of entries, wherever their payloads are stored.
//!
//! A read first lists the pieces of the range in the index. It then loads all their extents into
//! memory, so that the device gets several requests at once. Finally it copies and verifies
//! the payloads.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use crate::error::{EntryError, StorageError, verify};
use crate::group_id::GroupId;
use crate::index::keys::EntryKey;
use crate::index::piece::Piece;
use crate::index::reader::{Reader, check};
use crate::journal::Place;
use crate::limits::{RECORD_OVERHEAD_BYTES, SMALL_LOG_BYTES_MAX, SMALL_LOG_ENTRIES_MAX};
use crate::log::{Entry, GroupState};
use crate::pack::Pack;
use crate::pack::extent::{Row, Table};
use crate::planted_bugs::READ_STALE_PLACE;

/// The size of the first read of a pack's table, whose length is unknown in advance.
const TABLE_READ_BYTES: u32 = 8 << 10;

/// Where a read that reaches its limit ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadEnd {
    /// The read ends after the last entry that fits.
    Entry,
    /// Before a pack that does not fit entirely, unless the read would be empty.
    Pack,
}

/// The entries that a read has collected, up to a weight of `bytes_max` but at least one entry.
pub(crate) struct Collected {
    pub(crate) entries: Vec<Entry>,
    /// Weight of the entries.
    pub(crate) bytes: usize,
    pub(crate) bytes_max: usize,
    /// Whether the next entry is known not to fit.
    pub(crate) is_full: bool,
    end: ReadEnd,
}

impl Collected {
    pub(crate) fn new(bytes_max: usize) -> Collected {
        Collected::with_end(bytes_max, ReadEnd::Entry)
    }

    pub(crate) fn with_end(bytes_max: usize, end: ReadEnd) -> Collected {
        Collected {
            entries: Vec::new(),
            bytes: 0,
            bytes_max,
            is_full: false,
            end,
        }
    }

    /// Returns how many entries with these weights fit. Sets `is_full` if some entries do not fit.
    fn fitting(&mut self, weights: impl Iterator<Item = usize>) -> usize {
        let (mut bytes, mut count) = (self.bytes, 0);
        for weight in weights {
            bytes += weight;
            if bytes > self.bytes_max && (count > 0 || !self.entries.is_empty()) {
                self.is_full = true;
                break;
            }
            count += 1;
        }
        count
    }

    fn push(&mut self, entry: Entry) {
        self.bytes += entry.weight();
        self.entries.push(entry);
    }

    fn push_verified(&mut self, key: &EntryKey, payload: Bytes) -> Result<(), EntryError> {
        check(key, &payload)?;
        self.push(Entry {
            index: key.index,
            term: key.term,
            tag: key.tag,
            stamp: key.stamp,
            checksum: key.checksum,
            payload,
        });
        Ok(())
    }
}

/// An entry that cannot be read or verified.
pub(crate) struct Failure {
    /// Position of its piece in the list.
    pub(crate) at: usize,
    pub(crate) index: u64,
    pub(crate) reason: EntryError,
}

/// Consecutive pieces of a log.
#[derive(Default)]
struct Listing {
    pieces: Vec<Piece>,
    /// The list ends before a piece that does not fit.
    is_full: bool,
    /// Why the record after the last piece cannot be read.
    unreadable: Option<EntryError>,
}

impl Reader<'_> {
    /// Lists the pieces that hold the entries of `range`. Stops at a missing index, or when the
    /// pieces would fill `out`.
    fn list(
        &self,
        group: GroupId,
        range: Range<u64>,
        out: &Collected,
    ) -> Result<Listing, StorageError> {
        let mut listing = Listing::default();
        let (mut next, mut bytes) = (range.start, out.bytes);
        let mut iterator = self.pieces_from(group, next);
        while let Some((key, value)) = iterator.item() {
            let piece = Piece::decode(group, key, value)?;
            if !(piece.first()..=piece.last()).contains(&next) {
                break;
            }
            let has_entry = !out.entries.is_empty() || !listing.pieces.is_empty();
            if let Piece::Pack(pack) = &piece {
                bytes += pack.estimated_weight(next);
                if bytes > out.bytes_max && has_entry && out.end == ReadEnd::Pack {
                    listing.is_full = true;
                    break;
                }
            } else {
                bytes += piece.weight();
                if bytes > out.bytes_max && has_entry {
                    // The weight of a part of a pack is only an estimate.
                    listing.is_full = !matches!(listing.pieces.first(), Some(Piece::Pack(_)));
                    break;
                }
            }
            next = piece.last() + 1;
            listing.pieces.push(piece);
            if next >= range.end || bytes > out.bytes_max {
                break;
            }
            iterator.next();
        }
        // An iterator ends at an unreadable payload of a blob file.
        listing.unreadable = iterator.status().err().map(EntryError::Database);
        Ok(listing)
    }

    /// Appends entries from the start of `range` to `out`. Stops before a missing index, and may
    /// stop earlier. A corrupt entry is an error if `out` is empty, and otherwise makes `out` full.
    pub(crate) fn entries(
        &self,
        group: GroupId,
        mut range: Range<u64>,
        out: &mut Collected,
    ) -> Result<(), StorageError> {
        let (index, reason) = loop {
            let listing = self.list(group, range.clone(), out)?;
            let Err(failure) = self.read_pieces(&listing.pieces, range.clone(), out) else {
                out.is_full |= listing.is_full;
                let next = (listing.pieces.last()).map_or(range.start, |piece| piece.last() + 1);
                match listing.unreadable {
                    Some(reason) => break (next, reason),
                    None => return Ok(()),
                }
            };
            // Since the listing, a background job may have moved the entry and freed its old
            // location.
            let current = self.piece(group, failure.index).ok().flatten();
            let has_moved = current.is_some_and(|piece| piece != listing.pieces[failure.at]);
            if !has_moved || READ_STALE_PLACE.is_planted() {
                break (failure.index, failure.reason);
            }
            (range.start, out.is_full) = (failure.index, false);
        };
        if out.entries.is_empty() {
            return Err(self.entry_error(group, index, reason));
        }
        out.is_full = true;
        Ok(())
    }

    /// Returns the whole log of a group if it is small and intact, else no entries.
    pub(crate) fn small_log(&self, group: GroupId, state: &GroupState, end: u64) -> Vec<Entry> {
        let (from, to) = (state.first_index(), state.next_index());
        if from == to || to - from > SMALL_LOG_ENTRIES_MAX || end > SMALL_LOG_BYTES_MAX {
            return Vec::new();
        }
        let mut out = Collected::new(usize::MAX);
        let read = self.entries(group, from..to, &mut out);
        let entries = out.entries;
        let payload_bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
        // The end is an estimate, perhaps too low, if the last entry was corrupt when it was read.
        let is_whole =
            read.is_ok() && entries.len() as u64 == to - from && payload_bytes as u64 <= end;
        let has_term = |entry: &Entry| state.term_at(entry.index) == Some(entry.term);
        if is_whole && entries.iter().all(has_term) {
            entries
        } else {
            Vec::new()
        }
    }

    /// Appends the entries of `range` from consecutive pieces to `out`, until it is full.
    pub(crate) fn read_pieces(
        &self,
        pieces: &[Piece],
        range: Range<u64>,
        out: &mut Collected,
    ) -> Result<(), Failure> {
        self.segments.load(pieces.iter().filter_map(Piece::place));
        // Only the required entries are copied from the first and the last pack.
        let mut bytes = out.bytes;
        let is_whole = pieces.iter().map(|piece| {
            let Piece::Pack(pack) = piece else {
                bytes += piece.weight();
                return true;
            };
            bytes += pack.estimated_weight(pack.first.max(range.start));
            range.start <= pack.first && pack.last < range.end && bytes <= out.bytes_max
        });
        let places: Vec<Option<Place>> = (pieces.iter().zip(is_whole))
            .map(|(piece, is_whole)| piece.place().filter(|_| is_whole))
            .collect();
        let mut extents = (self.segments).payloads(places.iter().flatten().copied().collect());
        let mut next = range.start;
        for (at, (piece, place)) in pieces.iter().zip(&places).enumerate() {
            if !matches!(piece, Piece::Pack(_)) && out.fitting([piece.weight()].into_iter()) == 0 {
                break;
            }
            let before = out.entries.len();
            let extent = place.and_then(|_| extents.next());
            let read = match piece {
                Piece::Inline(key, payload) => out.push_verified(key, payload.clone()),
                Piece::Placed(key, _) => (extent.expect("each place is read"))
                    .map_err(EntryError::Journal)
                    .and_then(|payload| out.push_verified(key, payload)),
                Piece::Pack(pack) => {
                    self.read_pack(pack, extent.and_then(Result::ok), next..range.end, out)
                }
            };
            next += (out.entries.len() - before) as u64;
            read.map_err(|reason| Failure {
                at,
                index: next,
                reason,
            })?;
            if out.is_full {
                break;
            }
        }
        Ok(())
    }

    /// Appends the entries of `range` from a pack. Reads them from disk if the whole `extent` is
    /// not given.
    fn read_pack(
        &self,
        pack: &Pack,
        extent: Option<Bytes>,
        range: Range<u64>,
        out: &mut Collected,
    ) -> Result<(), EntryError> {
        let table = match &extent {
            Some(extent) => Table::decode(pack, extent)?,
            None => self.table(pack)?,
        };
        let rows = table.rows_from(range.start);
        let weights = (rows.iter().zip(range.clone()))
            .map(|(row, _)| RECORD_OVERHEAD_BYTES + row.bytes as usize);
        let rows = &rows[..out.fitting(weights)];
        let (Some(first), Some(last)) = (rows.first(), rows.last()) else {
            return Ok(());
        };
        let span = first.offset..last.offset + last.bytes;
        let is_verified =
            (extent.as_ref()).is_some_and(|it| crc_fast::crc32_iscsi(it) == pack.checksum);
        let payloads = match extent {
            Some(extent) => Some(extent.slice(span.start as usize..span.end as usize)),
            None => self.part_of(pack, span.clone()).ok(),
        };
        out.entries.reserve(rows.len());
        for (index, row) in range.zip(rows) {
            let start = (row.offset - span.start) as usize;
            let payload = match &payloads {
                Some(payloads) => payloads.slice(start..start + row.bytes as usize),
                // An unreadable sector must not affect the other entries.
                None => self.payload_of(pack, row)?,
            };
            if !is_verified {
                verify(&payload, row.checksum)?;
            }
            out.push(Entry {
                index,
                term: pack.term,
                tag: row.tag,
                stamp: row.stamp,
                checksum: row.checksum,
                payload,
            });
        }
        Ok(())
    }

    /// Reads and verifies the table of a pack.
    pub(crate) fn table(&self, pack: &Pack) -> Result<Table, EntryError> {
        let read = |bytes| self.part_of(pack, 0..bytes);
        let start = read(pack.place.bytes.min(TABLE_READ_BYTES))?;
        match Table::bytes(pack, &start) {
            Some(bytes) if bytes as usize > start.len() => Table::decode(pack, &read(bytes)?),
            _ => Table::decode(pack, &start),
        }
    }

    /// Reads a payload of a pack, without verifying it.
    pub(crate) fn payload_of(&self, pack: &Pack, row: &Row) -> Result<Bytes, EntryError> {
        Ok(self.part_of(pack, row.offset..row.offset + row.bytes)?)
    }

    fn part_of(&self, pack: &Pack, bytes: Range<u32>) -> io::Result<Bytes> {
        self.segments.payload(pack.part(bytes))
    }
}
