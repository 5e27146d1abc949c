//! Reconstructs the checkpoint before the first retained entry if a deleted entry is lost.
//!
//! A purge and a new replica both need that checkpoint, which is normally rebuilt by applying the
//! deleted entries. If one of those entries is lost, the checkpoint is inferred from a later state,
//! the *reference*: the next stored checkpoint, or else the live state.
//!
//! The inferred state is used only if replaying the retained entries accepts exactly the same
//! batches and results in the reference state. A replica that starts from the inferred state
//! therefore has the same offsets as the other replicas, and the same state by the time that it can
//! become leader.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use drave_metadata::limits::LOG_READ_BYTES_MIN;
use drave_protocol::batches::Batches;
use drave_raft::{Applied, COMMAND_TAG_MIN, Command as _, StateMachine};
use drave_storage::Entry;

use super::dead::DeadBatches;
use super::keys::Keys;
use super::position::{Position, RaftIndex};
use super::raft_log::RaftLog;
use super::retained::FirstEntry;
use super::scan::ReadSource;
use super::{PartitionLog, ReadError};
use crate::state::command::{Command, has_batches};
use crate::state::machine::{PartitionMachine, StatePart, decode, encode};
use crate::state::producers::rewind::ActiveProducers;
use crate::state::view::{PartitionView, Shared};

/// The result of a reconstruction.
#[derive(Debug)]
pub(super) enum Salvage {
    Verified(Bytes),
    /// The records before this offset depend on the lost entry.
    DependsUntil(i64),
}

impl PartitionLog {
    /// Whether [`PartitionLog::checkpoint_before`] would need a lost entry.
    pub(crate) fn has_lost_entry_before(&self, first: FirstEntry) -> bool {
        self.raft.has_lost_entry_before(first.0.index.0)
    }

    /// Like [`PartitionLog::checkpoint_before`], but does not need the lost entries.
    pub(crate) async fn salvage_before(self: &Arc<Self>, first: FirstEntry) -> io::Result<()> {
        let Some(RaftIndex(last)) = first.0.index.previous() else {
            return Ok(());
        };
        let log = Arc::clone(self);
        let correct = move |replayed: &[u8]| {
            let (index, reference) = log.raft.checkpoint_from(last)?.unwrap_or_else(|| {
                let live = log.view.read();
                (live.log.applied_end().0 - 1, encode(&live))
            });
            let is_deleted = log.view.log_start_offset() >= first.0.base_offset.0;
            match log.salvage(first.0, replayed, index, &reference) {
                Ok(Salvage::Verified(state)) => Ok(state),
                Ok(Salvage::DependsUntil(offset)) if is_deleted => Err(io::Error::other(format!(
                    "the records before offset {offset} depend on a corrupt entry that was \
                     deleted; see \"Corrupt records\" in docs/MAINTENANCE.md"
                ))),
                Ok(Salvage::DependsUntil(_)) => Err(io::Error::other(
                    "a corrupt entry remains until it is repaired, or purged with later entries",
                )),
                Err(error) => Err(io::Error::other(error)),
            }
        };
        let machine = PartitionMachine::new(Arc::default());
        self.raft.salvage_checkpoint(last, machine, correct).await
    }
}

impl<R: RaftLog> PartitionLog<R> {
    /// Infers the state before `first`. `replayed` is the result of the earlier entries without the
    /// lost entries, and `reference` is the state after the entry at `index`. Blocks.
    pub(super) fn salvage(
        &self,
        first: Position,
        replayed: &[u8],
        index: u64,
        reference: &[u8],
    ) -> Result<Salvage, ReadError> {
        let replayed = decode(first.index.0 - 1, replayed, &mut Keys::new())?;
        let mut state = decode(index, reference, &mut Keys::new())?;
        let end = state.log.end();
        state.log.clear_index();
        let expected = encode(&state);
        // The lost entry may have triggered the last expiry of producers.
        let sweeps = [state.producers.swept_at, replayed.producers.swept_at];
        self.rewind(&mut state, first, replayed)?;
        for swept_at in sweeps {
            state.producers.swept_at = swept_at;
            let candidate = encode(&state);
            if self.leads_to(&candidate, first.index..end.index, &expected)? {
                return Ok(Salvage::Verified(candidate));
            }
        }
        Ok(Salvage::DependsUntil(end.base_offset.0))
    }

    /// Rewinds the reference state to an approximation of the state before `first`. The parts that
    /// no later command has changed are exact. The other parts are taken from `replayed`.
    fn rewind(
        &self,
        state: &mut Shared,
        first: Position,
        replayed: Shared,
    ) -> Result<(), ReadError> {
        let (clock, mut start_offset) = (state.clock, state.log.start_offset());
        let (mut active, mut shares) = (ActiveProducers::default(), Some(replayed.shares));
        self.visit(
            first.index..state.log.applied_end(),
            |entry, command, dead| {
                if has_batches(entry) {
                    if entry.stamp == clock {
                        // This entry has advanced the clock.
                        state.clock = replayed.clock;
                    }
                    let batches = Batches::of(&entry.payload).enumerate();
                    let live =
                        batches.filter(|(place, _)| !dead.is_some_and(|it| it.contains(*place)));
                    live.for_each(|(_, batch)| active.add(&batch));
                }
                match command.and_then(StatePart::changed_by) {
                    None => {}
                    Some(StatePart::Start) => {
                        start_offset = replayed.log.start_offset();
                        state.manifest.clone_from(&replayed.manifest);
                    }
                    Some(StatePart::Import) => state.import.clone_from(&replayed.import),
                    Some(StatePart::Compaction) => {
                        state.permits.clone_from(&replayed.permits);
                        state.rounds = replayed.rounds;
                    }
                    Some(StatePart::ProducerBound) => {
                        state.producers.bound = replayed.producers.bound
                    }
                    Some(StatePart::Withheld) => state.withheld = replayed.withheld,
                    Some(StatePart::Shares) => {
                        if let Some(shares) = shares.take() {
                            state.shares = shares;
                        }
                    }
                }
            },
        )?;
        let offset = first.base_offset.0;
        let aborted = self.aborted_between(offset, offset, ReadSource::Disk)?;
        state.producers.rewind(offset, &active, &aborted, clock);
        state.conditions.rewind(offset);
        state.log.rewind(first, start_offset, &replayed.log);
        Ok(())
    }

    /// Whether applying `entries` to `state` rejects the same batches as this replica did, and ends
    /// in the `expected` state.
    fn leads_to(
        &self,
        state: &[u8],
        entries: Range<RaftIndex>,
        expected: &[u8],
    ) -> Result<bool, ReadError> {
        let view = Arc::<PartitionView>::default();
        let mut machine = PartitionMachine::new(Arc::clone(&view));
        #[cfg(any(test, feature = "simulation"))]
        {
            machine.is_unchecked = true;
        }
        machine.restore(entries.start.0 - 1, state)?;
        let mut is_same = true;
        self.visit(entries, |entry, command, dead| {
            let applied = Applied {
                index: entry.index,
                term: entry.term,
                stamp: entry.stamp,
            };
            match command {
                Some(command) => drop(machine.apply(applied, command)),
                None => machine.pass(applied),
            }
            let index = RaftIndex(entry.index);
            is_same &= view
                .read()
                .log
                .dead_in_memory(index, index.next())
                .get(&index)
                == dead;
            machine.take_keys();
            machine.applied_batch();
        })?;
        view.write().log.clear_index();
        Ok(is_same && machine.checkpoint() == expected)
    }

    /// Visits each entry with its command and its dead batches.
    fn visit(
        &self,
        mut range: Range<RaftIndex>,
        mut visitor: impl FnMut(&Entry, Option<Command>, Option<&DeadBatches>),
    ) -> Result<(), ReadError> {
        while !range.is_empty() {
            let entries = self
                .raft
                .entries(range.start, range.end, LOG_READ_BYTES_MIN)?;
            let missing = ReadError::Missing {
                index: range.start.0,
            };
            let next = RaftIndex(entries.last().ok_or(missing)?.index).next();
            let dead = self.dead_batches(range.start, next, ReadSource::Disk)?;
            for entry in &entries {
                let command = (entry.tag >= COMMAND_TAG_MIN)
                    .then(|| Command::decode(entry.tag, &entry.payload));
                visitor(
                    entry,
                    command.transpose()?,
                    dead.get(&RaftIndex(entry.index)),
                );
            }
            range.start = next;
        }
        Ok(())
    }
}
