//! Runs a compaction round on this replica: reads the current prefix and the Raft log, and writes
//! the next prefix.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use drave_base::planted_bugs::{crash_after, last_step};
use drave_primitives::CollectTree;
use drave_storage::Entry;

use super::cleaner::Cleaner;
use super::key_map::KeyMap;
use super::worker::{DirtyKeys, Worker};
use crate::limits::{CLEANER_ABORTED_OFFSETS, CLEANER_READ_BYTES};
use crate::replica::compaction::space::{Allowance, on_disk};
use crate::replica::compaction::throttle::{CompactionTotals, Meter};
use crate::state::compaction::round::{InputBatch, Order, Round, Source};
use crate::state::log::batch::LogBatch;
use crate::state::log::position::{Offset, Position};
use crate::state::log::prefix::Prefix;
use crate::state::log::prefix_writer::PrefixBuilder;
use crate::state::log::raft_log::RaftLog;
use crate::state::log::scan::ReadSource;
use crate::state::log::{PartitionLog, ReadError};
use crate::state::view::PartitionView;

/// A smaller dirty part is not worth a second thread.
pub(super) const READ_AHEAD_BYTES_MIN: u64 = 16 << 20;

/// Returns the offset to which the prefix of `round` is trimmed as it is written. This is the log
/// start offset, unless a later round was ordered that reads the prefix from an earlier offset.
pub(super) fn trim_offset(view: &PartitionView, round: &Round) -> i64 {
    let shared = view.read();
    if shared.rounds.last() == round.order.round {
        shared.log.start_offset()
    } else {
        round.start_offset
    }
}

/// What counts against the capacity of the key map.
#[derive(Clone, Copy)]
pub(super) enum KeyLimit {
    /// The end of the round is already fixed.
    None,
    Keys,
}

/// One round on this replica.
pub(super) struct Job<'a, R> {
    log: &'a PartitionLog<R>,
    /// The prefix of the previous round.
    prefix: &'a Prefix,
    round: &'a Round,
    /// Key of the hash function for record keys.
    secret: [u8; 16],
    worker: &'a Worker,
}

impl<'a, R: RaftLog + Sync> Job<'a, R> {
    pub(super) fn new(
        log: &'a PartitionLog<R>,
        prefix: &'a Prefix,
        round: &'a Round,
        worker: &'a Worker,
    ) -> Job<'a, R> {
        Job {
            log,
            prefix,
            round,
            secret: rand::random(),
            worker,
        }
    }

    /// Bytes that the round reads, which is roughly an upper bound of its output. Blocks.
    pub(super) fn input_bytes(&self) -> Result<u64, ReadError> {
        let Dirty { start, end, .. } = self.dirty()?;
        let compacted = self.prefix.retained_bytes(self.round.start_offset);
        Ok(compacted + self.log.bytes_between(start, end.max(start))?)
    }

    /// Runs the round without writing. Returns the description of the next prefix. Blocks.
    pub(super) fn dry_run(&self) -> Result<Prefix, ReadError> {
        let mut meter = self.worker.meter();
        let keys = self.keys()?;
        self.describe(&keys.map, &mut meter)
    }

    /// Returns a partial round for a round that does not fit on the disk. `estimate` is the dry run
    /// of the full round. The partial round rewrites only the oldest part of the log, where few
    /// records remain, and writes at most `free_bytes`. Blocks.
    pub(super) fn partial_order(
        &self,
        estimate: &Prefix,
        free_bytes: u64,
    ) -> Result<Option<Order>, ReadError> {
        let (start, start_offset) = (self.dirty()?.start, self.round.start_offset);
        let compacted = self.prefix.retained_bytes(start_offset);
        let trimmed = estimate.bytes - estimate.retained_bytes(start_offset);
        let mut budget = estimate.bytes - trimmed;
        while budget > 0 {
            budget /= 2;
            let fitting =
                (estimate.points).partition_point(|it| it.bytes_before <= trimmed + budget);
            let point = fitting.checked_sub(1).map(|last| estimate.points[last]);
            let Some(point) = point.filter(|point| point.base_offset > start.base_offset) else {
                break;
            };
            let end = self.log.end_before(point.base_offset.0)?;
            let left = point.bytes_before.saturating_sub(trimmed);
            if end.base_offset > start.base_offset
                && 2 * left <= compacted + self.log.bytes_between(start, end)?
                && on_disk(left) <= free_bytes
                && Allowance::reserve(self.worker.pace.space(), left).is_ok()
            {
                self.worker.pace.keep_space(left);
                let keys_end = Some(estimate.end);
                return Ok(Some(Order {
                    end,
                    keys_end,
                    ..self.round.order
                }));
            }
        }
        Ok(None)
    }

    /// Runs the round. Returns the next prefix, which is not served yet. `start_offset` is the
    /// round's [`trim_offset`]. Blocks.
    ///
    /// Fails with [`ReadError::NoSpace`] before the first write if the prefix does not fit on the
    /// disk. `estimate` caches the result of a dry run. This function sets it if the input size is
    /// too coarse an upper bound, so that a later attempt can fail without reading the log.
    pub(super) fn run(
        &self,
        start_offset: i64,
        estimate: &mut Option<Arc<Prefix>>,
    ) -> Result<Prefix, ReadError> {
        let space = self.worker.pace.space();
        let mut kept = Some(self.worker.pace.pending_reservation.take());
        let kept_bytes = kept.as_ref().map_or(0, |kept| kept.bytes);
        let mut reserve = |bytes| {
            drop(kept.take());
            Allowance::reserve(space, bytes)
        };
        let allowance = match estimate {
            Some(estimate) => Some(reserve(estimate.retained_bytes(start_offset))?),
            None => Some(self.input_bytes()?)
                .filter(|bytes| space.can_spare(on_disk(*bytes).saturating_sub(kept_bytes)))
                .and_then(|bytes| reserve(bytes).ok()),
        };
        let mut meter = self.worker.meter();
        let keys = self.keys()?;
        crash_after(last_step::READ);
        let allowance = match allowance {
            Some(allowance) => allowance,
            None => {
                let next = estimate.insert(Arc::new(self.describe(&keys.map, &mut meter)?));
                reserve(next.retained_bytes(start_offset))?
            }
        };
        let written = self.write(&keys.map, &mut meter, Offset(start_offset), allowance);
        written.inspect_err(|_| self.log.delete_next_run(self.round.order.round))
    }

    /// Returns the dirty part of the log. Fails if a trim has deleted input batches of the prefix.
    fn dirty(&self) -> Result<Dirty<'_, R>, ReadError> {
        let offset = Offset(self.round.start_offset);
        self.log.check_untrimmed(self.prefix, offset)?;
        #[cfg(test)]
        let offset = if super::restart_tests::SKIPS_FIRST_RECORD.get() && offset.0 > 0 {
            Offset(offset.0 + 1)
        } else {
            offset
        };
        // An earlier entry is deleted, and may be corrupt.
        let start = self.log.entry_at(offset)?;
        Ok(Dirty {
            log: self.log,
            start: start.max(self.prefix.end),
            end: self.round.order.end,
        })
    }

    /// Returns all keys of the dirty part.
    fn keys(&self) -> Result<Arc<DirtyKeys>, ReadError> {
        let order = &self.round.order;
        let end = order.keys_end.unwrap_or(order.end).base_offset.0;
        match &self.worker.keys {
            Some(keys) if keys.range == (order.round, self.round.start_offset, end) => {
                Ok(Arc::clone(keys))
            }
            _ => self.read_keys(KeyLimit::None).map(Arc::new),
        }
    }

    /// Records the latest offset of each key in the dirty part, up to the end of the entry that
    /// reaches the `limit`. Blocks.
    pub(super) fn read_keys(&self, limit: KeyLimit) -> Result<DirtyKeys, ReadError> {
        let (mut dirty, keys_max) = (self.dirty()?, self.worker.keys_max);
        dirty.end = self.round.order.keys_end.unwrap_or(dirty.end);
        let offsets = (dirty.end.base_offset - dirty.start.base_offset).max(0) as usize;
        let mut map = KeyMap::new(offsets.min(keys_max), &self.secret);
        let mut meter = self.worker.meter();
        let end = dirty.visit(|batch| {
            map.add(&batch);
            meter.add(batch.batch.bytes.len())?;
            let is_full = match limit {
                KeyLimit::None => false,
                KeyLimit::Keys => map.keys() >= keys_max,
            };
            Ok(is_full && batch.end_offset() > self.round.start_offset)
        })?;
        let range = (self.round.order.round, self.round.start_offset, end.0);
        Ok(DirtyKeys { range, map })
    }

    fn describe(&self, keys: &KeyMap, meter: &mut Meter<'_>) -> Result<Prefix, ReadError> {
        let order = &self.round.order;
        let mut builder = PrefixBuilder::new(order.round, order.end);
        let (digest, _) = self.clean(keys, meter, |left, _| {
            builder.add(&left);
            Ok(())
        })?;
        Ok(builder.finish(order.now_ms, digest))
    }

    fn write(
        &self,
        keys: &KeyMap,
        meter: &mut Meter<'_>,
        start: Offset,
        mut allowance: Allowance<'_>,
    ) -> Result<Prefix, ReadError> {
        let order = &self.round.order;
        let mut writer = self.log.begin_prefix(order.round, order.end, start)?;
        let mut spend = |bytes| allowance.spend(bytes);
        let (digest, read_bytes) = self.clean(keys, meter, |left, meter| {
            meter.add(left.len())?;
            writer.push(left, &mut spend)
        })?;
        let next = writer.finish(&mut spend)?.finish(order.now_ms, digest);
        self.worker.pace.finished(CompactionTotals {
            read_bytes,
            left_bytes: next.bytes,
            rounds: 1,
        });
        Ok(next)
    }

    /// Calls `keep` with each retained batch. Returns their digest, and the bytes read.
    fn clean(
        &self,
        keys: &KeyMap,
        meter: &mut Meter<'_>,
        mut keep: impl FnMut(Vec<u8>, &mut Meter<'_>) -> Result<(), ReadError>,
    ) -> Result<(u64, u64), ReadError> {
        let mut cleaner = Cleaner::new(self.round, keys);
        let mut read_bytes = 0;
        let mut clean = |batch: InputBatch<'_>| {
            read_bytes += batch.batch.bytes.len() as u64;
            meter.add(batch.batch.bytes.len())?;
            match cleaner.clean(&batch) {
                Some(left) => keep(left, meter),
                None => Ok(()),
            }
        };
        let from = Offset(self.round.start_offset);
        let mut cleaned = Ok(());
        let scanned = (self.log).scan_prefix(self.prefix, from, CLEANER_READ_BYTES, |batch| {
            cleaned = clean(uncleaned(&batch, Source::Compacted));
            until_error(&cleaned)
        });
        scanned.and(cleaned)?;
        self.dirty()?.visit(|batch| clean(batch).map(|()| false))?;
        Ok((cleaner.digest(), read_bytes))
    }
}

fn until_error<T>(result: &Result<T, ReadError>) -> ControlFlow<()> {
    match result {
        Ok(_) => ControlFlow::Continue(()),
        Err(_) => ControlFlow::Break(()),
    }
}

fn uncleaned<'a>(logged: &LogBatch<'a>, source: Source) -> InputBatch<'a> {
    InputBatch {
        base_offset: logged.base_offset.0,
        leader_epoch: logged.leader_epoch,
        batch: logged.batch,
        source,
    }
}

/// The part of the Raft log that a round compacts for the first time.
struct Dirty<'a, R> {
    log: &'a PartitionLog<R>,
    start: Position,
    end: Position,
}

impl<R: RaftLog + Sync> Dirty<'_, R> {
    /// Calls `visitor` with each batch, until it returns `true` for the last batch of an entry.
    /// Returns the offset after the visited batches. Fails if a batch is missing.
    fn visit(
        &self,
        mut visitor: impl FnMut(InputBatch<'_>) -> Result<bool, ReadError>,
    ) -> Result<Offset, ReadError> {
        let Dirty { log, start, end } = self;
        let (mut next, mut last_entry, mut is_enough) = (start.base_offset, None, Ok(false));
        let (mut aborted, source) = (AbortedWindow::default(), ReadSource::Disk);
        let visit = |entry: &Entry, logged: LogBatch<'_>| {
            let is_first = last_entry.replace(entry.index) != Some(entry.index);
            if is_first && matches!(is_enough, Ok(true)) {
                return ControlFlow::Break(());
            }
            next = logged.end_offset();
            let read = aborted.read(log, logged.base_offset.0, end.base_offset.0);
            let aborted = aborted.contains(&logged);
            is_enough = read.and_then(|()| visitor(uncleaned(&logged, Source::Log { aborted })));
            until_error(&is_enough)
        };
        if log.bytes_between(*start, *end.max(start))? >= READ_AHEAD_BYTES_MIN {
            log.scan_ahead(*start, end.index, CLEANER_READ_BYTES, visit)?;
        } else {
            log.scan_entries(*start, end.index, source, CLEANER_READ_BYTES, visit)?;
        }
        if is_enough? || next >= end.base_offset {
            Ok(next)
        } else {
            Err(ReadError::OutOfRange {
                offset: next.0,
                start: start.base_offset.0,
                end: end.base_offset.0,
            })
        }
    }
}

/// Aborted transactions with records in a range of offsets.
#[derive(Default)]
struct AbortedWindow {
    end_offset: i64,
    /// Offsets of the markers by producer and first offset.
    markers: BTreeMap<(i64, i64), i64>,
}

impl AbortedWindow {
    /// Loads the next range if `offset` is beyond the current range. Blocks.
    fn read<R: RaftLog>(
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

    /// Whether a batch in the range belongs to an aborted transaction.
    fn contains(&self, logged: &LogBatch<'_>) -> bool {
        let (producer_id, offset) = (logged.batch.producer_id(), logged.base_offset.0);
        let begun = (self.markers).range((producer_id, 0)..=(producer_id, offset));
        let last = begun.last();
        logged.batch.is_transactional() && last.is_some_and(|(_, marker)| *marker > offset)
    }
}
