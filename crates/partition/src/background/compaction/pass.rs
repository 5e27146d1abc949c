//! [`Pass`]: compacts one replica from its log start up to where its key map is full.
//!
//! A pass advances in short blocking steps. After each, the prefix is valid and durable, so a pass
//! can be abandoned at any time. The clean point advances only when it is finished.

use drave_base::planted_bugs::{crash_after, last_step};
use drave_storage::StorageError;

use super::cleaner::Rules;
use super::dirty_keys::DirtyKeys;
use super::rewriter::{Layout, Replacement, Rewriter};
use crate::replica::compaction::throttle::Meter;
use crate::state::compaction::permit::Permit;
use crate::state::log::position::{Offset, Position};
use crate::state::log::prefix::Prefix;
use crate::state::log::raft_log::RaftLog;
use crate::state::log::{PartitionLog, ReadError};

/// How far a replica may compact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub permit: Permit,
    /// The end of the permit, or the end of this replica's stable records if that is earlier.
    pub end: Position,
}

/// What the caller of [`Pass::advance`] does next.
#[derive(Debug)]
pub(super) enum Next {
    Advance,
    /// Reserve the space, and call [`Pass::install`].
    Install(Replacement),
    Finished {
        /// The size of the batches that were filtered.
        input_bytes: u64,
    },
}

enum Phase {
    Mapping(DirtyKeys),
    /// Filters the log up to this offset, which becomes the clean point.
    Rewriting(Box<Rewriter>, Offset),
    Finished,
}

pub(super) struct Pass {
    /// Nothing expires after this replica's own clean point.
    permit: Permit,
    layout: Layout,
    /// The greatest log start offset before which the pass has skipped records.
    start: Offset,
    phase: Phase,
}

impl Pass {
    /// Begins a pass on a log that starts at `start`, and discards an unfinished copy. Blocks.
    pub(super) fn begin<R: RaftLog>(
        log: &PartitionLog<R>,
        target: Target,
        start: Offset,
        keys_max: usize,
        layout: Layout,
    ) -> Result<Pass, ReadError> {
        if log.prefix().origin.is_some() {
            let copied = log.prefix().end.base_offset..Offset(i64::MAX);
            log.replace_batches(copied, Vec::new(), |prefix| prefix.origin = None)?;
        }
        log.trim_prefix(start.0)?;
        let prefix = log.prefix();
        let mut permit = target.permit;
        permit.expired.end_offset = permit.expired.end_offset.min(prefix.status.clean_offset);
        Ok(Pass {
            permit,
            layout,
            start: start.max(Offset(prefix.status.start_offset)),
            phase: Phase::Mapping(DirtyKeys::new(&prefix, target.end, keys_max)),
        })
    }

    /// Takes the next step. `log_start` returns the offset before which records are deleted, and
    /// may be purged during the step. Blocks.
    pub(super) fn advance<R: RaftLog + Sync>(
        &mut self,
        log: &PartitionLog<R>,
        log_start: impl Fn() -> Offset,
        meter: &mut Meter<'_>,
    ) -> Result<Next, ReadError> {
        self.start = self.start.max(log_start());
        match self.step(log, meter) {
            Err(ReadError::Missing { .. } | ReadError::Storage(StorageError::Corrupt { .. }))
                if log_start() > self.start =>
            {
                Ok(Next::Advance)
            }
            next => next,
        }
    }

    fn step<R: RaftLog + Sync>(
        &mut self,
        log: &PartitionLog<R>,
        meter: &mut Meter<'_>,
    ) -> Result<Next, ReadError> {
        match &mut self.phase {
            Phase::Mapping(keys) if !keys.is_finished() => {
                keys.read_more(log, self.start, meter)?
            }
            Phase::Rewriting(rewriter, _) => {
                if let Some(replacement) = rewriter.take_ready() {
                    meter.add(replacement.bytes as usize)?;
                    return Ok(Next::Install(replacement));
                }
                if rewriter.is_finished() {
                    return self.end_phase(log);
                }
                rewriter.read_more(log, self.start, meter)?;
            }
            _ => return self.end_phase(log),
        }
        Ok(Next::Advance)
    }

    fn end_phase<R: RaftLog>(&mut self, log: &PartitionLog<R>) -> Result<Next, ReadError> {
        match std::mem::replace(&mut self.phase, Phase::Finished) {
            Phase::Mapping(keys) => {
                crash_after(last_step::READ);
                let end = keys.end;
                let prefix_end = log.prefix().end.base_offset;
                let rules = self.rules(log, end.max(prefix_end));
                let rewriter = Rewriter::new(keys, rules, prefix_end, self.layout);
                self.phase = Phase::Rewriting(Box::new(rewriter), end);
                Ok(Next::Advance)
            }
            Phase::Rewriting(rewriter, end) => {
                self.finish(log, end)?;
                let input_bytes = rewriter.input_bytes;
                Ok(Next::Finished { input_bytes })
            }
            Phase::Finished => Ok(Next::Finished { input_bytes: 0 }),
        }
    }

    /// The rules for a pass after which the prefix ends at `end`.
    fn rules<R: RaftLog>(&self, log: &PartitionLog<R>, end: Offset) -> Rules {
        let mut kept_offsets = log.last_offsets_of_producers(end);
        kept_offsets.push(end.0 - 1);
        Rules {
            permit: self.permit,
            start_offset: self.start.0,
            kept_offsets,
        }
    }

    /// Replaces a range of the log durably. Blocks.
    pub(super) fn install<R: RaftLog>(
        &self,
        log: &PartitionLog<R>,
        replacement: Replacement,
    ) -> Result<(), ReadError> {
        log.replace_batches(replacement.offsets, replacement.records, |prefix| {
            prefix.end = replacement.log_end.unwrap_or(prefix.end);
            self.note_removals(prefix);
        })
    }

    fn finish<R: RaftLog>(&self, log: &PartitionLog<R>, end: Offset) -> Result<(), ReadError> {
        log.update_prefix(|prefix| {
            self.note_removals(prefix);
            let status = &mut prefix.status;
            status.clean_offset = status.clean_offset.max(end.0);
            // A copy's source may have removed a record under a later permit, although the copy still
            // has the record that it replaces. Only a pass under that permit finds the latter.
            let is_latest = status.begun.number == self.permit.number;
            if is_latest && status.clean_offset >= self.permit.end_offset() {
                status.completed = status.completed.later(self.permit);
            }
        })?;
        crash_after(last_step::COMPLETE);
        Ok(())
    }

    fn note_removals(&self, prefix: &mut Prefix) {
        let status = &mut prefix.status;
        status.start_offset = status.start_offset.max(self.start.0);
        status.begun = status.begun.later(self.permit);
        status.expired_offset = status.expired_offset.max(self.permit.expired.end_offset);
    }
}
