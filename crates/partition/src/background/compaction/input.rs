//! Reads the batches that the cleaner filters.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use drave_primitives::CollectTree;
use drave_protocol::batches::Batch;
use drave_storage::Entry;

use crate::limits::{CLEANER_ABORTED_OFFSETS, CLEANER_READ_AHEAD_BYTES_MIN, CLEANER_READ_BYTES};
use crate::state::log::batch::LogBatch;
use crate::state::log::piece::Piece;
use crate::state::log::position::{Offset, Position};
use crate::state::log::raft_log::RaftLog;
use crate::state::log::scan::ReadSource;
use crate::state::log::{PartitionLog, ReadError};

/// Where the cleaner has read a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The prefix.
    Compacted,
    /// The Raft log.
    Log {
        /// Whether the batch's transaction was aborted.
        aborted: bool,
    },
}

/// A batch that the cleaner has read.
#[derive(Clone, Copy, Debug)]
pub(super) struct InputBatch<'a> {
    pub base_offset: i64,
    /// Epoch of the leader that appended the batch.
    pub leader_epoch: i32,
    pub batch: Batch<'a>,
    pub source: Source,
}

impl<'a> InputBatch<'a> {
    fn of(logged: &LogBatch<'a>, source: Source) -> InputBatch<'a> {
        InputBatch {
            base_offset: logged.base_offset.0,
            leader_epoch: logged.leader_epoch,
            batch: logged.batch,
            source,
        }
    }

    pub(super) fn end_offset(&self) -> i64 {
        self.base_offset + self.batch.offset_count()
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.source == Source::Log { aborted: true }
    }

    /// The earliest time at which the batch's tombstones or marker may be removed. Producers can't
    /// set this time.
    pub(super) fn delete_horizon(&self) -> Option<i64> {
        let horizon = self.batch.delete_horizon();
        horizon.filter(|_| self.source == Source::Compacted)
    }
}

/// The result of visiting a batch.
pub(super) type Visit = Result<ControlFlow<()>, ReadError>;

fn flow_of(visit: &Visit) -> ControlFlow<()> {
    *visit.as_ref().unwrap_or(&ControlFlow::Break(()))
}

/// Visits the batches of a piece that overlap `offsets`, until the visitor breaks. Blocks.
pub(super) fn visit_piece<R: RaftLog>(
    log: &PartitionLog<R>,
    piece: &Piece,
    offsets: Range<Offset>,
    mut visitor: impl FnMut(InputBatch<'_>) -> Visit,
) -> Visit {
    let mut visit = Ok(ControlFlow::Continue(()));
    let scanned = log.scan_piece(piece, offsets, CLEANER_READ_BYTES, |logged| {
        visit = visitor(InputBatch::of(&logged, Source::Compacted));
        flow_of(&visit)
    });
    scanned.and(visit)
}

/// Visits the batches of the Raft log between two positions, until the visitor breaks. The first
/// batch of each entry comes with the entry's position. Fails if a batch is missing. Blocks.
pub(super) fn visit_log<R: RaftLog + Sync>(
    log: &PartitionLog<R>,
    Range { start, end }: Range<Position>,
    mut visitor: impl FnMut(Option<Position>, InputBatch<'_>) -> Visit,
) -> Visit {
    let mut visit = Ok(ControlFlow::Continue(()));
    if start.base_offset >= end.base_offset {
        return visit;
    }
    let mut next = start.base_offset;
    let mut last_entry = None;
    let mut aborted = AbortedWindow::default();
    let each = |entry: &Entry, logged: LogBatch<'_>| {
        let is_first = last_entry.replace(entry.index) != Some(entry.index);
        let position = is_first.then_some(Position::new(entry.index, logged.base_offset));
        next = logged.end_offset();
        let read = aborted.read(log, logged.base_offset.0, end.base_offset.0);
        let source = Source::Log {
            aborted: aborted.contains(&logged.batch, logged.base_offset.0),
        };
        visit = read.and_then(|()| visitor(position, InputBatch::of(&logged, source)));
        flow_of(&visit)
    };
    if log.bytes_between(start, end)? >= CLEANER_READ_AHEAD_BYTES_MIN {
        log.scan_ahead(start, end.index, CLEANER_READ_BYTES, each)?;
    } else {
        log.scan_entries(start, end.index, ReadSource::Disk, CLEANER_READ_BYTES, each)?;
    }
    match visit? {
        ControlFlow::Continue(()) if next < end.base_offset => Err(ReadError::Missing {
            index: last_entry.unwrap_or(start.index.0),
        }),
        flow => Ok(flow),
    }
}

/// Aborted transactions with records in a range of offsets.
#[derive(Default)]
pub(super) struct AbortedWindow {
    end_offset: i64,
    /// Offsets of the markers by producer and first offset.
    markers: BTreeMap<(i64, i64), i64>,
}

impl AbortedWindow {
    /// Loads the next range if `offset` is beyond the current range. Blocks.
    pub(super) fn read<R: RaftLog>(
        &mut self,
        log: &PartitionLog<R>,
        offset: i64,
        end_offset: i64,
    ) -> Result<(), ReadError> {
        if offset >= self.end_offset {
            self.end_offset = (offset + CLEANER_ABORTED_OFFSETS).min(end_offset);
            let aborted = log.aborted_between(offset, self.end_offset, ReadSource::Disk)?;
            let aborted = aborted.into_iter();
            self.markers = aborted
                .map(|it| ((it.producer_id, it.first_offset), it.marker_offset))
                .collect_tree();
        }
        Ok(())
    }

    /// Whether the batch at an `offset` in the range belongs to an aborted transaction.
    pub(super) fn contains(&self, batch: &Batch<'_>, offset: i64) -> bool {
        let producer_id = batch.producer_id();
        let begun = (self.markers).range((producer_id, 0)..=(producer_id, offset));
        let last = begun.last();
        batch.is_transactional() && last.is_some_and(|(_, marker)| *marker > offset)
    }
}
