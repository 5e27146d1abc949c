//! Rebuilds the checkpoint of an earlier state, so that a log can be purged between two regular
//! checkpoints.
//!
//! State machines are deterministic. Applying the following entries to the previous checkpoint
//! therefore yields the checkpoint that the group would have stored at that index. The live state
//! machine is not involved, and the key-value pairs of these entries are already in the store.

use std::io;

use drave_storage::{Checkpoint, Entry, SharedLog, StorageError, Write};
use tokio::sync::oneshot;

use crate::blocking;
use crate::machine::checkpoint::{self, StoredMembership};
use crate::machine::checkpoints::Checkpoints;
use crate::machine::state_machine::AnyMachine;
use crate::openraft::RaftEntry;
use crate::openraft::entry::LogEntry;

/// Returns the checkpoint after the entry at `index`. Restores the empty `machine` from the
/// checkpoint at `base`, if any, and applies the following entries up to `index`. `read` returns
/// the entries that start at a given index. Blocks.
pub(crate) fn replay(
    log: &SharedLog,
    base: Option<u64>,
    index: u64,
    machine: &mut dyn AnyMachine,
    read: impl Fn(u64) -> Result<Vec<Entry>, StorageError>,
) -> io::Result<Checkpoint> {
    let purged = |at: u64| io::Error::new(io::ErrorKind::NotFound, format!("index {at} is purged"));
    let mut membership = StoredMembership::default();
    if let Some(base) = base {
        let stored = log.checkpoint(base).map_err(io::Error::other)?;
        let stored = stored.ok_or_else(|| purged(base))?;
        (membership, _) = checkpoint::restore(log, &stored, machine).map_err(io::Error::other)?;
    }
    let (mut next, mut term) = (base.map_or(0, |base| base + 1), 0);
    while next <= index {
        let entries = read(next).map_err(io::Error::other)?;
        if entries.is_empty() {
            return Err(purged(next));
        }
        for entry in entries.into_iter().map(LogEntry::from) {
            let applied = entry.applied();
            assert_eq!(applied.index, next, "an entry is replayed out of order");
            if let Some(members) = entry.get_membership() {
                membership = StoredMembership::new(Some(entry.log_id()), members);
            }
            (machine.apply(applied, entry.command())).map_err(io::Error::other)?;
            (next, term) = (next + 1, applied.term);
        }
        machine.take_keys();
        machine.applied_batch();
    }
    assert_eq!(
        next,
        index + 1,
        "the replay did not end at the requested index"
    );
    Ok(Checkpoint {
        index,
        term,
        bytes: checkpoint::encode(&membership, Some(&machine.checkpoint())),
    })
}

/// Stores a rebuilt checkpoint, and waits until it can become the purge boundary.
pub(crate) async fn store(
    log: &SharedLog,
    checkpoints: &Checkpoints,
    checkpoint: Checkpoint,
) -> io::Result<()> {
    let index = checkpoint.index;
    let writing = checkpoints.writing.lock().await;
    if !checkpoints.insert(index) {
        return Ok(());
    }
    let write = Write::Checkpoint {
        checkpoint,
        // The purge deletes the earlier checkpoints. Until then, one of them is the snapshot.
        keep: log.state().checkpoints.to_vec(),
        keys: Vec::new(),
    };
    let (done, stored) = oneshot::channel();
    let done = Box::new(move |result| drop(done.send(result)));
    blocking::submit(log, write, Some(done)).await?;
    drop(writing);
    stored.await.map_err(io::Error::other)??;
    checkpoints.mark_stored(index);
    Ok(())
}
