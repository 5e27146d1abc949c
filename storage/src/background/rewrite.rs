//! The protocol by which background jobs relocate entries.
//!
//! A job derives its change from the index, which lags behind the group's memory. The job must not
//! read the index while a rewrite of the log is queued. Its change is discarded if another rewrite
//! was submitted after the read began. Otherwise it could restore truncated entries.

use std::sync::Arc;

use crate::engine::group_log::GroupLog;
use crate::engine::shared::Shared;
use crate::group_state::Effects;
use crate::index::change::{Change, Garbage, PackChange};
use crate::index::repair::Repair;
use crate::journal::{Place, Position};
use crate::limits::RECORD_OVERHEAD_BYTES;
use crate::log::{GroupState, Write};
use crate::planted_bugs::{IGNORE_REWRITES, MOVE_TRUNCATED};

/// A change to the disk locations of one group's entries.
pub(super) struct Rewrite {
    pub(super) group: Arc<GroupLog>,
    /// The group's state before the index was read.
    pub(super) state: GroupState,
    rewrites: u64,
    /// Single entries that are written again.
    pub(super) moves: Vec<Repair>,
    pub(super) packs: Vec<PackChange>,
    pub(super) garbage: Garbage,
}

impl Rewrite {
    /// Starts a rewrite; call it before reading the index. On error, returns a ticket that the
    /// caller must wait for before it retries.
    pub(super) fn begin(shared: &Shared, group: Arc<GroupLog>) -> Result<Rewrite, u64> {
        let (state, rewrites, ticket) = {
            let inner = group.lock();
            (inner.state.clone(), inner.rewrites, inner.rewrite_ticket)
        };
        if !shared.writer.is_written(ticket) && !MOVE_TRUNCATED.is_planted() {
            return Err(ticket);
        }
        Ok(Rewrite {
            group,
            state,
            rewrites,
            moves: Vec::new(),
            packs: Vec::new(),
            garbage: Garbage::default(),
        })
    }

    /// Whether the entry at `index` is still stored where it was when the rewrite began.
    pub(super) fn is_current(&self, index: u64) -> bool {
        let inner = self.group.lock();
        inner.rewrites == self.rewrites && index >= inner.state.first_index()
    }

    /// Returns the bytes that the change counts against the queue's limit.
    pub(super) fn weight(&self) -> usize {
        let moves = self.moves.iter().map(|entry| entry.payload.len());
        let packs = self.packs.iter().map(|change| match change {
            PackChange::Moved(encoded) => 2 * RECORD_OVERHEAD_BYTES + encoded.extent.len(),
            _ => 3 * RECORD_OVERHEAD_BYTES,
        });
        (moves
            .chain(packs)
            .map(|bytes| RECORD_OVERHEAD_BYTES + bytes))
        .sum()
    }

    /// The payloads and packs that the change writes again.
    pub(super) fn moved(&self) -> impl Iterator<Item = &[u8]> {
        let packs = self.packs.iter().filter_map(|change| match change {
            PackChange::Moved(encoded) => Some(&encoded.extent[..]),
            _ => None,
        });
        packs.chain(self.moves.iter().map(|entry| &entry.payload[..]))
    }

    /// Refers to a durable copy of [`Rewrite::moved`] that starts at `at`, instead of writing those
    /// bytes to the journal. Advances `at` to the end of the copy.
    pub(super) fn refer_to_copy(&mut self, at: &mut Position) {
        let mut next_place = |bytes: usize| {
            let (Position { segment, offset }, bytes) = (*at, bytes as u32);
            at.offset += bytes;
            Place {
                segment,
                offset,
                bytes,
            }
        };
        for change in &mut self.packs {
            if let PackChange::Moved(encoded) = change {
                encoded.pack.place = next_place(encoded.extent.len());
                *change = PackChange::CopiedPack(encoded.pack);
            }
        }
        for Repair { key, payload } in self.moves.drain(..) {
            self.packs
                .push(PackChange::CopiedEntry(key, next_place(payload.len())));
        }
    }

    /// Queues the change unless it is outdated. Returns a ticket, and whether the change was
    /// queued. In either case, the ticket completes after every earlier write of the group.
    pub(super) fn queue(mut self, shared: &Shared) -> (u64, bool) {
        let bytes = self.weight();
        shared.writer.reserve(bytes);
        let mut inner = self.group.lock();
        if inner.rewrites != self.rewrites && !IGNORE_REWRITES.is_planted() || inner.dropped {
            return (shared.writer.push(None, None, bytes), false);
        }
        // A purged entry must not get a key again.
        let first = inner.state.first_index();
        self.moves.retain(|entry| entry.key.index >= first);
        self.packs.retain(|change| match change {
            PackChange::New { pack, .. } | PackChange::CopiedPack(pack) => pack.last >= first,
            PackChange::CopiedEntry(key, _) => key.index >= first,
            PackChange::Moved(encoded) => encoded.pack.last >= first,
            PackChange::Split(_) | PackChange::Cursor(_) => true,
        });
        inner.submission += 1;
        inner.rewrites += 1;
        let change = Change {
            group: self.group.clone(),
            write: Write::Repair(Vec::new()),
            effects: Effects::default(),
            repairs: self.moves,
            packs: self.packs,
            is_move: true,
            empties_tables: false,
            end: inner.end,
            garbage: self.garbage,
            submission: inner.submission,
            table: None,
            marker_corrections: None,
        };
        inner.rewrite_ticket = shared.writer.push(Some(change), None, bytes);
        (inner.rewrite_ticket, true)
    }
}
