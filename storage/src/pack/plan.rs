//! Decides which pieces of a log become packs. The code is pure.
//!
//! A *run* is a sequence of consecutive small pieces of one term. A run becomes a pack when it is
//! full, or when something other than a small piece follows it. At the end of the log, a run below
//! the size of a small piece can still grow. Its single entries become a small pack at once, and
//! its small packs are merged later. The packer therefore writes a byte at most twice.

use std::ops::Range;

use crate::index::piece::Piece;
use crate::limits::SMALL_LOG_ENTRIES_MAX;
use crate::space::sizes::Sizes;

/// The entries at the end of a log are packed if they would take this many device reads.
const PLACED_ENTRIES_MIN: usize = 4;
/// The cost of examining an unchanged piece, in equivalent rewritten bytes.
const SKIPPED_PIECE_BYTES: usize = 256;

/// The packs for a range of one log.
pub(crate) struct Plan {
    /// The pieces that were examined, in log order.
    pub(crate) pieces: Vec<Piece>,
    /// The pieces of each new pack.
    pub(crate) packs: Vec<Range<usize>>,
    /// Index of the first piece that must be examined again. The open run starts at this piece.
    pub(crate) settled: usize,
    /// A measure of the work so far, in bytes.
    pub(crate) work: usize,
    run_weight: usize,
    sizes: Sizes,
}

impl Plan {
    pub(crate) fn new(sizes: Sizes) -> Plan {
        Plan {
            pieces: Vec::new(),
            packs: Vec::new(),
            settled: 0,
            work: 0,
            run_weight: 0,
            sizes,
        }
    }

    /// Adds the next piece of the log. It is never rewritten unless `is_valid`.
    pub(crate) fn push(&mut self, piece: Piece, is_valid: bool) {
        let weight = piece.weight();
        // Payloads in blob files are not packed, because those files are already sorted by log.
        let is_blob = piece.is_blob();
        let is_small = is_valid && !is_blob && weight < self.sizes.small_piece_bytes();
        let follows =
            |last: &Piece| last.term() == piece.term() && last.last() + 1 == piece.first();
        if !is_small || !self.pieces.last().is_some_and(follows) {
            self.close_run();
        }
        let is_read = is_blob || is_small && !matches!(piece, Piece::Pack(_));
        self.pieces.push(piece);
        self.run_weight += weight;
        self.work += if is_read { weight } else { SKIPPED_PIECE_BYTES };
        if !is_small || self.run_weight >= self.sizes.pack_bytes {
            self.close_run();
        }
    }

    /// Whether the plan has reached `work` bytes, and can end without splitting a pack.
    pub(crate) fn is_complete(&self, work: usize) -> bool {
        self.work >= work && self.pieces.len() - self.settled <= 1 && self.settled > 0
    }

    /// Ends the open run, because the next piece cannot be added to it.
    pub(crate) fn close_run(&mut self) {
        let run = self.settled..self.pieces.len();
        (self.settled, self.run_weight) = (run.end, 0);
        if run.len() > 1 {
            let merged = self.pieces[run.clone()]
                .iter()
                .filter(|it| matches!(it, Piece::Pack(_)));
            self.work += merged.map(Piece::weight).sum::<usize>();
            self.packs.push(run);
        }
    }

    /// Plans the open run at the end of the log.
    pub(crate) fn end_of_log(&mut self) {
        if self.run_weight >= self.sizes.small_piece_bytes() {
            return self.close_run();
        }
        let run = self.pieces[self.settled..].iter().rev();
        let entries = run.take_while(|piece| !matches!(piece, Piece::Pack(_)));
        let count = entries.clone().count();
        let placed = entries.filter_map(Piece::place).count();
        if placed >= PLACED_ENTRIES_MIN || count as u64 > SMALL_LOG_ENTRIES_MAX {
            let end = self.pieces.len();
            self.packs.push(end - count..end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group_id::GroupId;
    use crate::index::keys::EntryKey;
    use crate::journal::Place;
    use crate::limits::PLACED_BYTES_MIN;
    use crate::limits::RECORD_OVERHEAD_BYTES;
    use crate::log::Entry;
    use crate::pack::extent;

    const KIB: usize = 1 << 10;

    /// A piece with one entry of this weight.
    fn piece(index: u64, term: u64, weight: usize, is_pack: bool) -> Piece {
        let entry = Entry::of(index, term, vec![0; weight - RECORD_OVERHEAD_BYTES].into());
        let key = EntryKey::of(GroupId(1), &entry, 1 << 30);
        match entry.payload.len() {
            _ if is_pack => Piece::Pack(extent::encode(key.group, &[entry], key.end).pack),
            ..PLACED_BYTES_MIN => Piece::Inline(key, entry.payload),
            bytes => {
                let (segment, offset, bytes) = (1, 0, bytes as u32);
                let place = Place {
                    segment,
                    offset,
                    bytes,
                };
                Piece::Placed(key, place)
            }
        }
    }

    /// Returns the packs, as pairs of first and last piece, and the number of pieces that need not
    /// be examined again.
    fn planned(pieces: impl Iterator<Item = Piece>) -> (Vec<(usize, usize)>, usize) {
        let mut plan = Plan::new(Sizes::of(1 << 40, 16 << 20));
        pieces.for_each(|piece| plan.push(piece, true));
        plan.end_of_log();
        let packs = plan.packs.iter().map(|run| (run.start, run.end - 1));
        (packs.collect(), plan.settled)
    }

    fn entries(weights: &[usize]) -> impl Iterator<Item = Piece> {
        (0..).zip(weights).map(|(at, it)| piece(at, 1, *it, false))
    }

    #[test]
    fn large_entries_and_single_small_entries_are_not_packed() {
        let (large, small) = (64 * KIB, 64 * KIB - 1);
        let weights = [large, large, small, large, small, small, large];
        assert_eq!(planned(entries(&weights)), (vec![(4, 5)], 7));
    }

    #[test]
    fn a_pack_ends_when_it_is_full_and_stays_below_one_mib() {
        let expected = vec![(0, 29), (30, 59), (60, 61)];
        assert_eq!(planned(entries(&[32 * KIB; 62])), (expected, 62));
        assert_eq!(planned(entries(&[64 * KIB - 1; 17])), (vec![(0, 15)], 16));
    }

    #[test]
    fn a_pack_ends_at_a_new_term_and_at_a_gap() {
        let pieces = [(0, 1), (1, 1), (2, 2), (3, 2), (5, 2)];
        let pieces = pieces.map(|(index, term)| piece(index, term, KIB, false));
        assert_eq!(planned(pieces.into_iter()), (vec![(0, 1), (2, 3)], 4));
    }

    #[test]
    fn only_a_few_entries_stay_unpacked_at_the_end_of_a_log() {
        assert_eq!(planned(entries(&[KIB; 3])), (vec![], 0));
        assert_eq!(planned(entries(&[KIB; 4])), (vec![(0, 3)], 0));
        assert_eq!(planned(entries(&[100; 32])), (vec![], 0));
        assert_eq!(planned(entries(&[100; 33])), (vec![(0, 32)], 0));
    }

    #[test]
    fn small_packs_are_merged_only_if_the_result_is_large_enough() {
        let log = |packs: u64| {
            let weight = move |index| if index < packs { 20 * KIB } else { KIB };
            (0..packs + 4).map(move |index| piece(index, 1, weight(index), index < packs))
        };
        assert_eq!(planned(log(2)), (vec![(2, 5)], 0));
        assert_eq!(planned(log(3)), (vec![(0, 6)], 7));
    }
}
