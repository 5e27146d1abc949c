//! Persists the commit index of each log, so that a restarted replica knows which entries no leader
//! may truncate.
//!
//! One task per node writes the commit indexes, at most once per log and [`INTERVAL`]. Nothing
//! waits for these writes to be synced. Entries after the last commit index that reached the disk
//! are not protected.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use drave_storage::{GroupId, SharedLog, StorageError, Unpoisoned, Write};

/// Key of the commit index: a big-endian u64, in the key space that the log shares with its state
/// machine.
const KEY: &[u8] = b"raft/committed";
/// Time between two rounds, and the longest delay before a commit index is written.
const INTERVAL: Duration = Duration::from_secs(1);

/// The key-value pair that records that a log is committed up to `index`.
pub(crate) fn pair(index: u64) -> (Bytes, Option<Bytes>) {
    let value = Bytes::copy_from_slice(&index.to_be_bytes());
    (Bytes::from_static(KEY), Some(value))
}

/// Reads the last persisted commit index of a log. Blocks.
pub(crate) fn read(log: &SharedLog) -> Result<Option<u64>, StorageError> {
    let noted = log.get(KEY)?;
    Ok(noted.and_then(|noted| Some(u64::from_be_bytes(noted[..].try_into().ok()?))))
}

/// The pending commit index write of one log.
pub(crate) struct PendingCommitIndex {
    group: GroupId,
    log: SharedLog,
    /// Index of the last committed entry, if it is not written yet.
    due: Mutex<Option<u64>>,
}

impl PendingCommitIndex {
    pub(crate) fn new(group: GroupId, log: SharedLog) -> Arc<PendingCommitIndex> {
        let due = Mutex::default();
        Arc::new(PendingCommitIndex { group, log, due })
    }

    /// Writes the commit index, unless the store's queue is full. Returns whether it was written.
    fn try_write(&self) -> bool {
        let mut due = self.due.lock().unpoisoned();
        let Some(index) = *due else {
            return true;
        };
        let write = Write::Keys(vec![pair(index)]);
        let is_written = self.log.try_submit(write, None).is_ok();
        due.take_if(|_| is_written);
        is_written
    }
}

/// The logs of this node whose commit index is ahead of the persisted one.
#[derive(Default)]
pub(crate) struct CommitIndexWriter {
    due: Mutex<Vec<Arc<PendingCommitIndex>>>,
}

impl CommitIndexWriter {
    /// Schedules the write of a log's commit index for the next round.
    pub(crate) fn add(&self, pending: &Arc<PendingCommitIndex>, index: u64) {
        let before = pending.due.lock().unpoisoned().replace(index);
        if before.is_none() {
            self.due.lock().unpoisoned().push(pending.clone());
        }
    }

    /// Writes the pending commit index of a closed group. This module then no longer writes to its
    /// log.
    pub(crate) fn finish(&self, group: GroupId) {
        let mut due = self.due.lock().unpoisoned();
        for pending in due.extract_if(.., |pending| pending.group == group) {
            pending.try_write();
        }
    }

    /// Writes pending commit indexes for as long as the node runs. A write that the store cannot
    /// accept is retried in the next round.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let mut due = self.due.lock().unpoisoned();
            due.retain(|pending| !pending.try_write());
        }
    }
}
