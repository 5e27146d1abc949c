//! Reads a [`Block`] from disk, and validates it against the current state of its log.

use std::ops::Range;

use crate::block::Block;
use crate::engine::group_log::GroupLog;
use crate::engine::shared::Shared;
use crate::index::reader::Reader;

impl Shared {
    /// Returns a non-empty block. On `None`, the caller falls back to [`Shared::read`].
    pub(super) fn block(
        &self,
        group: &GroupLog,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Option<Block> {
        let (truncations, on_disk) = {
            let inner = group.lock();
            let cached = inner.tail.first_index().unwrap_or(inner.state.next_index());
            (
                inner.truncations,
                inner.state.first_index()..cached.min(range.end),
            )
        };
        if !on_disk.contains(&range.start) {
            return None;
        }
        let block =
            Reader::new(&self.index).block(group.id, range.start..on_disk.end, bytes_max)?;
        let (inner, mut next) = (group.lock(), range.start);
        // Terms ascend, so checking both ends of a run covers the entries between them.
        let has_terms = block.entries.chunk_by(|a, b| a.term == b.term).all(|run| {
            let first = next;
            next += run.len() as u64;
            [first, next - 1].map(|index| inner.state.term_at(index)) == [Some(run[0].term); 2]
        });
        let is_valid = has_terms && inner.truncations == truncations && next > range.start;
        is_valid.then_some(block)
    }
}
