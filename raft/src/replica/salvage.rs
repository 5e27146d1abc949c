//! Stores a checkpoint after corrupt entries that no replica can supply, so that they can be
//! purged.
//!
//! The ordinary [rebuild](crate::machine::rebuild) applies every entry. This one skips the corrupt
//! entries, which yields a wrong state. The group's owner corrects that state before it is stored.

use std::io;

use bytes::Bytes;
use drave_storage::{Entry, StorageError};

use crate::blocking;
use crate::limits::APPLY_READ_BYTES_MAX;
use crate::machine::state_machine::{Erased, StateMachine};
use crate::machine::{checkpoint, rebuild};
use crate::openraft::entry::{LogEntry, TAG_MEMBERSHIP, entry_id};
use crate::replica::handle::Replica;

impl Replica {
    /// Whether an unrepairable corrupt entry lies between the purge boundary and the entry at
    /// `index`. A new replica would need that entry.
    pub fn has_lost_entry_before(&self, index: u64) -> bool {
        let mut lost = self.inner.repairs.unrepaired(self.id()).into_iter();
        lost.any(|lost| self.purge_boundary() < Some(lost) && lost < index)
    }

    /// Whether the entry at `index` is corrupt, and the last attempt to repair it has failed.
    pub fn is_unrepaired(&self, index: u64) -> bool {
        self.inner.repairs.unrepaired(self.id()).contains(&index)
    }

    /// Returns the index and the state of the first checkpoint at or after `index`. Blocks.
    pub fn checkpoint_from(&self, index: u64) -> io::Result<Option<(u64, Bytes)>> {
        let state = self.log().state();
        for &at in state.checkpoints.iter().filter(|at| **at >= index) {
            if let Some(stored) = self.log().checkpoint(at).map_err(io::Error::other)? {
                let record = checkpoint::decode(&stored.bytes).map_err(io::Error::other)?;
                return Ok(record
                    .state
                    .map(|state| (at, stored.bytes.slice_ref(state))));
            }
        }
        Ok(None)
    }

    /// Like [`Replica::rebuild_checkpoint`], but skips corrupt entries. `correct` gets the
    /// resulting state, and may block. It must return a state from which the entries after `index`
    /// lead to the state of the other replicas.
    pub async fn salvage_checkpoint<M: StateMachine>(
        &self,
        index: u64,
        machine: M,
        correct: impl FnOnce(&[u8]) -> io::Result<Bytes> + Send + 'static,
    ) -> io::Result<()> {
        let inner = &self.inner;
        let checkpoints = &inner.progress.checkpoints;
        let base = checkpoints.newest_before(index + 1);
        if Some(index) > inner.progress.applied() || base.max(checkpoints.boundary()) >= Some(index)
        {
            return Ok(());
        }
        let replica = self.clone();
        let salvaged = blocking::run(inner.log.never_blocks(), move || {
            let (log, mut machine) = (replica.log(), Erased(machine));
            let memberships = log.tagged(base.map_or(0, |base| base + 1), TAG_MEMBERSHIP);
            let memberships = memberships.map_err(io::Error::other)?;
            let read = |from| replica.read_or_skip(from, index + 1, &memberships);
            let mut salvaged = rebuild::replay(log, base, index, &mut machine, read)?;
            let state = correct(&machine.0.checkpoint())?;
            let record = checkpoint::decode(&salvaged.bytes).map_err(io::Error::other)?;
            salvaged.bytes = checkpoint::encode(&record.membership, Some(&state));
            io::Result::Ok(salvaged)
        });
        let salvaged = salvaged.await??;
        if inner.is_closed() {
            return Ok(());
        }
        rebuild::store(&inner.log, checkpoints, salvaged).await
    }

    /// Reads the entries in `from..to`, and substitutes a blank entry for each corrupt command.
    /// Blocks.
    fn read_or_skip(
        &self,
        from: u64,
        to: u64,
        memberships: &[u64],
    ) -> Result<Vec<Entry>, StorageError> {
        match self.log().read(from, to, APPLY_READ_BYTES_MAX) {
            Err(StorageError::Corrupt { index, .. })
                if index == from && !memberships.contains(&from) =>
            {
                let term = self.log().state().term_at(from);
                let blank = term.map(|term| LogEntry::blank(entry_id(term, from)).into_stored());
                Ok(Vec::from_iter(blank))
            }
            read => read,
        }
    }
}
