//! The expected contents of the engine: the history of writes, applied to the in-memory model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use drave_primitives::Unpoisoned;

use super::process::Process;
use crate::block::Block;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::journal::simulated_device::Random;
use crate::log::{Completion, Entry, SharedLog, Write};
use crate::memory::{MemoryDisk, Sync};
use crate::store::LogStore;

pub(super) const GROUPS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(3)];
const ALL: usize = usize::MAX;

/// A difference between the engine and its contract.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct Violation(pub(super) String);

impl From<StorageError> for Violation {
    fn from(error: StorageError) -> Violation {
        Violation(error.to_string())
    }
}

pub(super) fn ensure(holds: bool, describe: impl FnOnce() -> String) -> Result<(), Violation> {
    holds.then_some(()).ok_or_else(|| Violation(describe()))
}

pub(super) struct Oracle {
    model: MemoryDisk,
    history: Vec<(GroupId, Write)>,
    /// The number of writes in the history that are acknowledged, or were served after a restart.
    durable: Arc<AtomicUsize>,
    /// The positions in the history of each group's writes, in the order of their completion.
    completed: Arc<Mutex<BTreeMap<GroupId, Vec<usize>>>>,
    /// Entries that may be corrupt, by group, index and checksum.
    pub(super) flipped: BTreeSet<(GroupId, u64, u32)>,
    /// Groups that have had a corrupt pack table. Their byte positions may be estimates.
    pub(super) estimated: BTreeSet<GroupId>,
}

impl Oracle {
    pub(super) fn new() -> Oracle {
        Oracle {
            model: MemoryDisk::new(Sync::Always),
            history: Vec::new(),
            durable: Arc::default(),
            completed: Arc::default(),
            flipped: BTreeSet::new(),
            estimated: BTreeSet::new(),
        }
    }

    pub(super) fn log(&self, group: GroupId) -> SharedLog {
        self.model.log(group).unwrap()
    }

    /// Applies a write to the model. Returns the completion for the engine.
    pub(super) fn record(&mut self, group: GroupId, write: &Write) -> Completion {
        self.log(group).submit(write.clone(), None);
        self.history.push((group, write.clone()));
        let (durable, count) = (self.durable.clone(), self.history.len());
        let completed = self.completed.clone();
        Box::new(move |result| {
            result.unwrap();
            completed
                .lock()
                .unwrap()
                .entry(group)
                .or_default()
                .push(count);
            durable.fetch_max(count, Ordering::Relaxed);
        })
    }

    /// The payloads and run records that a group has had, and no longer has.
    pub(super) fn deleted_payloads(&self, group: GroupId) -> Vec<Bytes> {
        let (log, mut deleted) = (self.log(group), Vec::new());
        for (_, write) in self.history.iter().filter(|it| it.0 == group) {
            match write {
                Write::Append(all) => deleted.extend(all.iter().map(|it| it.payload.clone())),
                Write::Run { records, .. } => {
                    deleted.extend(records.iter().map(|it| it.bytes.clone()))
                }
                _ => {}
            }
        }
        let entries = log.read(log.state().first_index(), u64::MAX, ALL).unwrap();
        let mut live: Vec<Bytes> = entries.into_iter().map(|it| it.payload).collect();
        for run in log.runs().unwrap() {
            live.extend(
                log.read_run(run, 0, ALL)
                    .unwrap()
                    .into_iter()
                    .map(|it| it.bytes),
            );
        }
        deleted.retain(|payload| !live.contains(payload));
        deleted
    }

    /// Checks that a restarted engine holds a prefix of the history with every durable write, and
    /// continues from that prefix.
    pub(super) fn recovered(&mut self, process: &Process) -> Result<(), Violation> {
        let (history, durable) = (
            std::mem::take(&mut self.history),
            self.durable.load(Ordering::Relaxed),
        );
        self.model = MemoryDisk::new(Sync::Always);
        self.completed = Arc::default();
        let mut writes = history.into_iter();
        for (group, write) in writes.by_ref().take(durable) {
            drop(self.record(group, &write));
        }
        let check = |oracle: &Oracle| {
            GROUPS
                .iter()
                .try_for_each(|group| oracle.check(process, *group))
        };
        let first = check(self);
        let mut agrees = first.is_ok();
        while !agrees && let Some((group, write)) = writes.next() {
            drop(self.record(group, &write));
            agrees = check(self).is_ok();
        }
        self.durable.store(self.history.len(), Ordering::Relaxed);
        if agrees { Ok(()) } else { first }
    }

    /// Compares a group with the model, without waiting for any queued write.
    pub(super) fn check(&self, process: &Process, group: GroupId) -> Result<(), Violation> {
        let completed = self.completed.lock().unpoisoned().get(&group).cloned();
        ensure(completed.unwrap_or_default().is_sorted(), || {
            format!("the writes of {group} complete out of order")
        })?;
        let known = process.shared.groups.read().unwrap().get(&group).cloned();
        let (ticket, is_dropped) = known.map_or((0, false), |it| {
            let inner = it.lock();
            (inner.state_ticket, inner.dropped)
        });
        let is_settled = process.shared.writer.is_written(ticket);
        if is_dropped && !is_settled {
            return Ok(());
        }
        let (log, model) = (process.engine.log(group)?, self.log(group));
        let (found, state) = (log.state(), model.state());
        ensure(found == state, || {
            format!("{group} has {found:?}, not {state:?}")
        })?;
        self.check_entries(&log, group)?;
        if !is_settled {
            return Ok(());
        }
        let differs = |what: &'static str| move || format!("{group} has other {what}");
        for &index in state.checkpoints.iter() {
            ensure(
                log.checkpoint(index)? == model.checkpoint(index)?,
                differs("checkpoints"),
            )?;
        }
        ensure(
            log.scan(&[], &[255], ALL)? == model.scan(&[], &[255], ALL)?,
            differs("keys"),
        )?;
        ensure(log.runs()? == model.runs()?, differs("runs"))?;
        for run in model.runs()? {
            ensure(
                log.read_run(run, 0, ALL)? == model.read_run(run, 0, ALL)?,
                differs("run records"),
            )?;
        }
        Ok(())
    }

    /// Compares a random range of an intact group with the model.
    pub(super) fn check_range(
        &self,
        process: &Process,
        group: GroupId,
        random: &mut Random,
    ) -> Result<(), Violation> {
        let model = self.log(group);
        let (first, next) = (model.state().first_index(), model.state().next_index());
        let is_flipped = self.flipped.iter().any(|(flipped, ..)| *flipped == group);
        if first == next || is_flipped || self.estimated.contains(&group) {
            return Ok(());
        }
        let log = process.engine.log(group)?;
        let from = first + random.below(next - first);
        let (to, bytes_max) = (from + 1 + random.below(60), random.below(20_000) as usize);
        let (expected, aligned) = (
            model.read(from, to, bytes_max)?,
            log.read_aligned(from, to, bytes_max)?,
        );
        let is_equal = log.read(from, to, bytes_max)? == expected
            && !aligned.is_empty()
            && expected.starts_with(&aligned)
            && starts_with(
                &model.read(from, to, ALL)?,
                log.read_block(from, to, bytes_max)?,
            )
            && log.bytes_from(from)? == model.bytes_from(from)?
            && log.tagged(from, 4)? == model.tagged(from, 4)?;
        ensure(is_equal, || {
            format!("{group} differs in {from}..{to}, up to {bytes_max} bytes")
        })
    }

    fn check_entries(&self, log: &SharedLog, group: GroupId) -> Result<(), Violation> {
        let model = self.log(group);
        let expected = model.read(model.state().first_index(), u64::MAX, ALL)?;
        let mut rest = expected.as_slice();
        while let Some(first) = rest.first() {
            let count = match log.read(first.index, u64::MAX, ALL) {
                Err(StorageError::Corrupt { .. })
                    if self.flipped.contains(&(group, first.index, first.checksum)) =>
                {
                    1
                }
                Err(error) => return Err(error.into()),
                Ok(found) => {
                    let is_right = !found.is_empty()
                        && rest.starts_with(&found)
                        && starts_with(rest, log.read_block(first.index, u64::MAX, ALL)?);
                    ensure(is_right, || {
                        format!("{group} has other entries from {}", first.index)
                    })?;
                    found.len()
                }
            };
            rest = &rest[count..];
        }
        let (found, bytes) = (log.bytes_from(0)?, model.bytes_from(0)?);
        ensure(found == bytes || self.estimated.contains(&group), || {
            format!("{group} counts {found} bytes, not {bytes}")
        })
    }
}

/// Whether a block has at least one entry, and equals the start of `expected`.
pub(super) fn starts_with(expected: &[Entry], mut block: Block) -> bool {
    let (entries, buffer) = block.parts();
    (1..=expected.len()).contains(&entries.len())
        && entries.iter().zip(expected).all(|(found, entry)| {
            (found.term, found.tag) == (entry.term, entry.tag)
                && buffer[found.payload.clone()] == entry.payload
        })
}
