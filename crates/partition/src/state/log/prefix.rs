//! The compacted prefix of a log, which consists of [pieces](super::piece).
//!
//! A replica reads the records before [`Prefix::end`] from the prefix, and later records from the
//! Raft log. The batch headers in a prefix contain their final offsets and leader epochs. There can
//! be offset gaps between the batches.
//!
//! A `Prefix` is immutable. Each change makes a new one, and a reader keeps the one it began with.

use std::ops::Range;
use std::sync::Arc;

use drave_raft::ReplicaId;
use serde::{Deserialize, Serialize};

use super::piece::{Piece, Section};
use super::position::{Offset, Position};
use super::round_prefix::RoundPrefix;
use crate::state::compaction::permit::Permit;

/// The compacted prefix of one replica. The default describes a log that was never compacted.
#[derive(Clone, Debug, Default)]
pub struct Prefix {
    /// The position in the Raft log that follows the prefix.
    pub end: Position,
    /// What compaction has removed so far.
    pub status: Status,
    /// Increases with each change, until the replica is closed.
    pub version: u64,
    /// The copy that has made the last change, apart from trims.
    pub(crate) origin: Option<Origin>,
    /// Ascending. Pieces from `end` on belong to an unfinished copy, and are not served.
    pub(crate) pieces: Vec<Arc<Piece>>,
    /// Set while the prefix is stored in the format of a round.
    pub(crate) round: Option<Arc<RoundPrefix>>,
}

/// Bounds on the records that a prefix has and lacks. Persisted, and sent between brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Records before this offset may have been removed by a committed deletion.
    pub start_offset: i64,
    /// The *clean point*: each key has at most one record before this offset.
    pub clean_offset: i64,
    /// The last permit for which no record remains that a record before its end has replaced.
    pub completed: Permit,
    /// The last permit under which records may have been removed.
    pub begun: Permit,
    /// Tombstones and markers before this offset may have been removed.
    pub expired_offset: i64,
}

/// The source and the progress of a copy. Persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub source: ReplicaId,
    /// The source's status when the copy began.
    pub status: Status,
    /// All batches before this offset are from the source.
    pub next: Offset,
}

impl Prefix {
    /// Whether `offset` is in the prefix's range. Compaction may have removed its record.
    pub(crate) fn covers(&self, offset: Offset) -> bool {
        offset < self.end.base_offset
    }

    /// Whether the prefix is stored in the format of feature level 16.
    pub(crate) fn is_in_pieces(&self) -> bool {
        self.round.is_none() && (self.end != Position::default() || self.origin.is_some())
    }

    /// The served pieces that end after `offset`.
    pub(crate) fn pieces_from(&self, offset: Offset) -> &[Arc<Piece>] {
        let served = &self.pieces[..self.pieces.partition_point(|it| self.covers(it.start))];
        &served[served.partition_point(|it| it.end <= offset)..]
    }

    /// The served sections that end after `offset`, each with its offsets from `offset` on.
    pub(super) fn sections_from(
        &self,
        offset: Offset,
    ) -> impl Iterator<Item = (Range<Offset>, &Section)> {
        self.pieces_from(offset).iter().flat_map(move |piece| {
            let sections = piece.sections.iter().enumerate();
            sections
                .skip(piece.section_at(offset))
                .map(move |(place, it)| (it.start.max(offset)..piece.section_end(place), it))
        })
    }

    /// Returns an offset such that all timestamps between `from` and it are less than `timestamp`.
    pub(super) fn offset_by_time(&self, from: Offset, timestamp: i64) -> Offset {
        let mut found = from;
        for (offsets, section) in self.sections_from(from) {
            found = offsets.start;
            if section.timestamp_max >= timestamp {
                break;
            }
        }
        found
    }

    /// Returns an offset from which the prefix holds at least `bytes`, or else 0.
    pub(super) fn offset_by_bytes(&self, bytes: u64) -> Offset {
        let pieces = self.pieces_from(Offset(0)).iter();
        let mut newest_bytes = 0;
        for section in pieces.flat_map(|it| &it.sections).rev() {
            newest_bytes += section.bytes;
            if newest_bytes >= bytes {
                return section.start;
            }
        }
        Offset(0)
    }

    /// Bytes of the served batches from `offset` on, overestimated by at most one section.
    pub(crate) fn bytes_from(&self, offset: Offset) -> u64 {
        let pieces = self.pieces_from(offset);
        let skipped = pieces.iter().take(1);
        let skipped = skipped.flat_map(|it| &it.sections[..it.section_at(offset)]);
        pieces.iter().map(|it| it.bytes).sum::<u64>() - skipped.map(|it| it.bytes).sum::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two served pieces with 100 bytes, and one of an unfinished copy.
    fn prefix() -> Prefix {
        let section = |start, bytes, timestamp_max| Section {
            start: Offset(start),
            bytes,
            timestamp_max,
        };
        let pieces = [
            Piece::of_sections(1, vec![section(5, 40, 6), section(20, 40, 8)], Offset(25)),
            Piece::of_sections(2, vec![section(31, 20, 7)], Offset(35)),
            Piece::of_sections(3, vec![section(40, 900, 99)], Offset(50)),
        ];
        let mut prefix = Prefix::default();
        prefix.end.base_offset = Offset(40);
        prefix.pieces = pieces.into_iter().flatten().map(Arc::new).collect();
        prefix
    }

    #[test]
    fn a_search_starts_at_the_first_section_that_may_have_its_target() {
        let prefix = prefix();
        let by_time = [0, 6, 7, 8, 9].map(|time| prefix.offset_by_time(Offset(0), time).0);
        assert_eq!(by_time, [5, 5, 20, 20, 31]);
        assert_eq!(prefix.offset_by_time(Offset(22), 0), Offset(22));
        let by_bytes = [1, 20, 21, 60, 61, 100, 101].map(|bytes| prefix.offset_by_bytes(bytes).0);
        assert_eq!(by_bytes, [31, 31, 20, 20, 5, 5, 0]);
        let bytes = [0, 19, 20, 25, 35].map(|offset| prefix.bytes_from(Offset(offset)));
        assert_eq!(bytes, [100, 100, 60, 20, 0]);
    }
}
