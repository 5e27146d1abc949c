//! Reads whole pieces into a [`Block`].
//!
//! A block ends before any piece that cannot be verified as a whole. [`super::entries`] determines
//! whether such a piece has moved or is corrupt.

use std::ops::Range;

use crate::block::{Block, BlockEntry};
use crate::group_id::GroupId;
use crate::index::piece::Piece;
use crate::index::reader::{Reader, check};
use crate::journal::Gather;
use crate::pack::extent::Table;
use crate::planted_bugs::SKIP_BLOCK_CHECKSUM;

/// The expected number of packs in a slab.
const PIECES_EXPECTED: usize = 16;

#[derive(Default)]
struct Plan {
    pieces: Vec<Piece>,
    gather: Gather,
    is_partial: bool,
}

impl Reader<'_> {
    /// Reads entries from the start of `range`, which is not empty. The block may be empty.
    pub(crate) fn block(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Option<Block> {
        let plan = self.plan_block(group, range.clone(), bytes_max);
        let end = range.end.min(plan.pieces.last()?.last() + 1);
        let mut read = self.segments.gather(&plan.gather).ok()?;
        let (memory, mut starts) = (read.buffer.as_mut(), read.starts.into_iter());
        let mut entries = Vec::with_capacity(((end - range.start) as usize).min(memory.len()));
        for piece in &plan.pieces {
            let extent = if let Piece::Inline(_, payload) = piece {
                let extent = read.reserved..read.reserved + payload.len();
                memory[extent.clone()].copy_from_slice(payload);
                read.reserved = extent.end;
                extent
            } else {
                let start = starts.next()?;
                start..start + piece.place()?.bytes as usize
            };
            let indexes = range.start + entries.len() as u64..end;
            if push_verified(&mut entries, piece, indexes, memory, extent).is_none() {
                break;
            }
        }
        Some(Block {
            entries,
            buffer: read.buffer,
            is_partial: plan.is_partial,
        })
    }

    /// Lists consecutive pieces that total about `bytes_max` of payloads, but at least one piece.
    fn plan_block(&self, group: GroupId, range: Range<u64>, bytes_max: usize) -> Plan {
        let (mut plan, mut next, mut bytes) = (Plan::default(), range.start, 0);
        plan.pieces.reserve(PIECES_EXPECTED);
        let mut iterator = self.pieces_from(group, next);
        while let Some((key, value)) = iterator.item()
            && let Ok(piece) = Piece::decode(group, key, value)
            && (piece.first()..=piece.last()).contains(&next)
        {
            bytes += match &piece {
                Piece::Pack(pack) => (pack.end - pack.estimated_start(next)) as usize,
                single => single.weight(),
            };
            if bytes > bytes_max && !plan.pieces.is_empty() {
                break;
            }
            plan.is_partial = !match &piece {
                Piece::Inline(_, payload) => plan.gather.reserve(payload.len()),
                Piece::Placed(_, place) => plan.gather.add(*place),
                Piece::Pack(pack) => plan.gather.add(pack.place),
            };
            if plan.is_partial {
                break;
            }
            next = piece.last() + 1;
            plan.pieces.push(piece);
            if next >= range.end {
                break;
            }
            iterator.next();
        }
        plan
    }
}

/// Verifies the `extent` of a piece in `memory`, and appends the piece's entries that are in
/// `indexes`.
fn push_verified(
    entries: &mut Vec<BlockEntry>,
    piece: &Piece,
    indexes: Range<u64>,
    memory: &[u8],
    extent: Range<usize>,
) -> Option<()> {
    let (term, bytes) = (piece.term(), &memory[extent.clone()]);
    match piece {
        Piece::Inline(key, _) | Piece::Placed(key, _) => {
            check(key, bytes).ok()?;
            entries.push(BlockEntry {
                term,
                tag: key.tag,
                payload: extent,
            });
        }
        Piece::Pack(pack) => {
            if crc_fast::crc32_iscsi(bytes) != pack.checksum && !SKIP_BLOCK_CHECKSUM.is_planted() {
                return None;
            }
            let table = Table::decode(pack, bytes).ok()?;
            let rows = table.rows_from(indexes.start).iter().zip(indexes);
            entries.extend(rows.map(|(row, _)| {
                let start = extent.start + row.offset as usize;
                BlockEntry {
                    term,
                    tag: row.tag,
                    payload: start..start + row.bytes as usize,
                }
            }));
        }
    }
    Some(())
}
