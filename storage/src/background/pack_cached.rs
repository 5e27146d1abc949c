//! Takes the entries of a new pack from the tail cache, so that the packer need not read them.
//!
//! The cache is ahead of the index, and may hold other entries after a truncation. A cached entry
//! is used only if it matches its piece and its checksum. Otherwise the packer reads the disk.

use crate::engine::group_log::GroupLog;
use crate::index::keys::EntryKey;
use crate::index::piece::Piece;
use crate::log::Entry;
use crate::planted_bugs::PACK_UNVERIFIED_CACHE;

/// Splits consecutive pieces into the first ones, which must be read from disk, and the verified
/// entries of the others. Omits the entries before the index `first`, which is in the first piece.
pub(super) fn split_cached<'a>(
    group: &GroupLog,
    pieces: &'a [Piece],
    first: u64,
) -> (&'a [Piece], Vec<Entry>) {
    let end = pieces.last().map_or(first, |piece| piece.last() + 1);
    let mut entries = Vec::new();
    {
        let tail = &group.lock().tail;
        let from = tail.first_index().map_or(end, |index| index.max(first));
        tail.read(from, end, usize::MAX, &mut 0, &mut entries);
    }
    let (mut on_disk, mut unmatched) = (pieces, entries.len());
    while let [before @ .., piece] = on_disk
        && let count = piece.last() + 1 - piece.first().max(first)
        && let Some(start) = unmatched.checked_sub(count as usize)
        && (entries[start..unmatched]
            .iter()
            .zip(piece.first().max(first)..))
        .all(|(entry, index)| entry.index == index && is_copy(entry, piece))
    {
        (on_disk, unmatched) = (before, start);
    }
    entries.drain(..unmatched);
    (on_disk, entries)
}

fn is_copy(entry: &Entry, piece: &Piece) -> bool {
    let matches = match piece {
        Piece::Inline(key, _) | Piece::Placed(key, _) => {
            EntryKey::of(key.group, entry, key.end) == *key
        }
        Piece::Pack(pack) => entry.term == pack.term,
    };
    let is_intact = || crc_fast::crc32_iscsi(&entry.payload) == entry.checksum;
    matches && (is_intact() || PACK_UNVERIFIED_CACHE.is_planted())
}
