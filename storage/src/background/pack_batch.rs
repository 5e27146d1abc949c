//! The packer's visit of one log: lists its pieces from the cursor on, and encodes the new packs.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;

use crate::background::pack_cached::split_cached;
use crate::background::rewrite::Rewrite;
use crate::engine::shared::Shared;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::change::PackChange;
use crate::index::entries::Collected;
use crate::index::piece::Piece;
use crate::index::reader::Reader;
use crate::legacy::blob_garbage::blob_bytes;
use crate::legacy::last_blob::{self, Search};
use crate::limits::{ENTRY_DISK_OVERHEAD_BYTES, RECORD_OVERHEAD_BYTES};
use crate::pack::plan::Plan;
use crate::pack::{PackCursor, extent};
use crate::planted_bugs::REPORT_DELETED_ENTRIES;

/// The part of a chunk that belongs to one log.
pub(super) struct Batch {
    pub(super) rewrite: Rewrite,
    /// The extents of the new packs in `rewrite`, in the same order.
    pub(super) extents: Vec<Bytes>,
}

/// Why the visit of a log ended.
pub(super) enum Stop {
    EndOfLog,
    /// The newest entries are not in the index yet.
    EndOfIndex,
    /// The visit has made progress, and the log has more work.
    Limit,
}

pub(super) struct Visit {
    pub(super) stop: Stop,
    pub(super) work: usize,
}

/// Processes about `limit` bytes of a log. `searched` holds the progress of each unfinished search
/// for a log's last blob entry.
pub(super) fn visit_log(
    shared: &Shared,
    mut rewrite: Rewrite,
    limit: usize,
    searched: &mut HashMap<GroupId, u64>,
) -> Result<(Batch, Visit), StorageError> {
    let (reader, group) = (Reader::new(&shared.index), rewrite.group.id);
    let (first, end) = (rewrite.state.first_index(), rewrite.state.next_index());
    let unsearched = first..searched.remove(&group).map_or(end, |index| index.min(end));
    if let Some(cursor) = reader.pack_cursor(group)? {
        return read_log(shared, rewrite, cursor.index.max(first), limit);
    }
    if unsearched.is_empty() || blob_bytes(&shared.index.db) == 0 {
        return read_log(shared, rewrite, first, limit);
    }
    match last_blob::search(&reader, group, unsearched, limit)? {
        Search::Found(cursor) => rewrite.packs.push(PackChange::Cursor(Some(cursor))),
        Search::NoneFrom(index) if index <= first => {
            return read_log(shared, rewrite, first, limit);
        }
        Search::NoneFrom(index) => drop(searched.insert(group, index)),
    }
    let (extents, stop) = (Vec::new(), Stop::Limit);
    Ok((Batch { rewrite, extents }, Visit { stop, work: limit }))
}

/// Plans and encodes the packs of a log from the index `from` on.
fn read_log(
    shared: &Shared,
    rewrite: Rewrite,
    from: u64,
    limit: usize,
) -> Result<(Batch, Visit), StorageError> {
    let (reader, group) = (Reader::new(&shared.index), rewrite.group.id);
    let end = rewrite.state.next_index();
    let (mut plan, mut next, mut stop) = (Plan::new(shared.sizes), from, Stop::EndOfLog);
    // The corrupt piece that ends this visit, if any. The next visit continues after it.
    let mut skipped = None;
    let mut iterator = reader.pieces_from(group, from);
    while next < end {
        if plan.is_complete(limit) {
            stop = Stop::Limit;
            break;
        }
        let Some((key, value)) = iterator.item() else {
            stop = Stop::EndOfIndex;
            if let Err(error) = iterator.status() {
                match reader.entry_error(group, next, error.into()) {
                    corrupt @ StorageError::Corrupt { .. } => shared.report_corrupt(corrupt),
                    error => return Err(error),
                }
                plan.close_run();
                let position = plan.pieces.last().map_or(0, Piece::end);
                (stop, skipped) = (Stop::Limit, Some((next, position)));
            }
            break;
        };
        let piece = Piece::decode(group, key, value)?;
        // An earlier release could leave the key of a truncated entry behind, even next to a valid
        // key of the same index and term. Two packs must never include the same index.
        let is_valid =
            piece.last() >= next && rewrite.state.term_at(piece.last()) == Some(piece.term());
        next = piece.last() + 1;
        plan.push(piece, is_valid);
        iterator.next();
    }
    if !matches!(stop, Stop::Limit) {
        plan.end_of_log();
        let mut inner = rewrite.group.lock();
        inner.packer_end = inner.end;
    }
    let mut batch = Batch {
        rewrite,
        extents: Vec::new(),
    };
    for run in &plan.packs {
        if let Some(corrupt) = batch.add_pack(shared, &plan.pieces[run.clone()]) {
            (stop, skipped) = (Stop::Limit, Some((corrupt.last(), corrupt.end())));
            break;
        }
    }
    batch.rewrite.group.lock().packer_index = next;
    let settled = plan.pieces[..plan.settled].last();
    if let Some((last, position)) = skipped.or(settled.map(|it| (it.last(), it.end()))) {
        let cursor = PackCursor {
            index: last + 1,
            position,
        };
        batch.rewrite.packs.push(PackChange::Cursor(Some(cursor)));
    }
    Ok((
        batch,
        Visit {
            stop,
            work: plan.work,
        },
    ))
}

impl Batch {
    /// Adds a pack with the live entries of consecutive pieces. If a piece is corrupt, the pack
    /// ends before it, and the piece is returned.
    fn add_pack<'a>(&mut self, shared: &Shared, mut pieces: &'a [Piece]) -> Option<&'a Piece> {
        let (reader, group) = (Reader::new(&shared.index), self.rewrite.group.id);
        let first = pieces[0].first().max(self.rewrite.state.first_index());
        let (mut out, mut corrupt) = (Collected::new(usize::MAX), None);
        let (on_disk, cached) = split_cached(&self.rewrite.group, pieces, first);
        match reader.read_pieces(on_disk, first..u64::MAX, &mut out) {
            Ok(()) => out.entries.extend(cached),
            Err(failure) => {
                // Garbage collection may have freed an entry that was deleted since the listing.
                if self.rewrite.is_current(failure.index) || REPORT_DELETED_ENTRIES.is_planted() {
                    shared.report_corrupt(reader.entry_error(group, failure.index, failure.reason));
                }
                (corrupt, pieces) = (Some(&pieces[failure.at]), &pieces[..failure.at]);
            }
        }
        let [_, .., last] = pieces else {
            return corrupt;
        };
        let entries = &out.entries[..=(last.last() - first) as usize];
        let encoded = extent::encode(group, entries, last.end());
        assert_eq!(
            encoded.pack.last,
            last.last(),
            "a pack replaces whole pieces"
        );
        let mut displaced = BTreeMap::<u32, u64>::new();
        for piece in pieces {
            let mut table_bytes = RECORD_OVERHEAD_BYTES;
            match piece.place() {
                Some(place) => {
                    *displaced.entry(place.segment).or_default() +=
                        u64::from(place.bytes) + ENTRY_DISK_OVERHEAD_BYTES;
                }
                None => table_bytes = piece.weight(),
            }
            self.rewrite.garbage.table_bytes += table_bytes as u64;
        }
        self.rewrite.packs.push(PackChange::New {
            pack: encoded.pack,
            displaced: displaced.into_iter().collect(),
        });
        self.extents.push(encoded.extent);
        corrupt
    }
}
