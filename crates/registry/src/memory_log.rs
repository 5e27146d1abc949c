//! A [`Log`] in memory, for tests.

use std::collections::HashSet;

use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::log::{APPEND_BYTES_MAX, Appended, Fetched, Head, Log, Record, Unavailable};

/// The number of batches that one [`Log::read`] returns.
const READ_BATCHES_MAX: usize = 1_000;

/// A log whose topic does not exist until the first append. Clones share the log, and several
/// registries can use it at once.
#[derive(Clone, Default)]
pub struct MemoryLog(watch::Sender<Topic>);

#[derive(Default)]
struct Topic {
    log_id: u128,
    history: u128,
    is_mirrored: bool,
    is_unavailable: bool,
    /// The end offset of each batch, and the records that compaction has left in it.
    batches: Vec<(i64, Vec<Record>)>,
}

impl Topic {
    fn end_offset(&self) -> i64 {
        self.batches.last().map_or(0, |batch| batch.0)
    }

    fn head(&self) -> Result<Head, Unavailable> {
        if self.is_unavailable {
            return Err(Unavailable("the log has no quorum".to_owned()));
        }
        Ok(Head {
            log_id: self.log_id,
            end_offset: self.end_offset(),
            history: self.history,
            is_mirrored: self.is_mirrored,
        })
    }

    fn append(&mut self, head: Head, records: Vec<Record>) -> Result<Appended, Unavailable> {
        let current = self.head()?;
        let bytes = records.iter().map(|it| it.key.len() + it.value.len());
        if bytes.sum::<usize>() > APPEND_BYTES_MAX {
            return Err(Unavailable("the batch is too large".to_owned()));
        }
        self.log_id = self.log_id.max(1);
        if (head.log_id, head.end_offset) != (self.log_id, current.end_offset) {
            return Ok(Appended::Conflict);
        }
        (self.batches).push((current.end_offset + records.len() as i64, records));
        Ok(Appended::Committed)
    }
}

impl MemoryLog {
    /// Sets [`Head::history`].
    pub fn set_history(&self, history: u128) {
        self.0.send_modify(|topic| topic.history = history);
    }

    /// Sets [`Head::is_mirrored`].
    pub fn set_mirrored(&self, is_mirrored: bool) {
        self.0.send_modify(|topic| topic.is_mirrored = is_mirrored);
    }

    /// While the log is unavailable, [`Log::head`] and [`Log::append`] fail, as without a quorum.
    pub fn set_available(&self, is_available: bool) {
        (self.0).send_modify(|topic| topic.is_unavailable = !is_available);
    }

    /// Removes every record that a later record with the same key replaces.
    pub fn compact(&self) {
        self.0.send_modify(|topic| {
            let mut keys = HashSet::new();
            for (_, records) in topic.batches.iter_mut().rev() {
                records.reverse();
                records.retain(|record| keys.insert(record.key.clone()));
                records.reverse();
            }
        });
    }

    /// Loses the batches from `end_offset` on and changes [`Head::history`], as a disaster does.
    pub fn truncate(&self, end_offset: i64) {
        self.0.send_modify(|topic| {
            topic.batches.retain(|batch| batch.0 <= end_offset);
            topic.history += 1;
        });
    }

    /// Replaces the log with an empty one that has another id.
    pub fn recreate(&self) {
        self.0.send_modify(|topic| {
            topic.batches.clear();
            topic.log_id += 1;
        });
    }

    /// As [`Log::read`], with a limit on the number of batches.
    pub async fn read_batches(&self, log_id: u128, offset: i64, batches_max: usize) -> Fetched {
        let mut changes = self.0.subscribe();
        let topic = changes.wait_for(|topic| topic.log_id != log_id || topic.end_offset() > offset);
        let topic = topic.await.expect("the log owns the sender");
        let mut fetched = Fetched {
            log_id: topic.log_id,
            records: Vec::new(),
            next_offset: if topic.log_id == log_id { offset } else { 0 },
        };
        let first = (topic.batches).partition_point(|batch| batch.0 <= fetched.next_offset);
        for (end_offset, records) in topic.batches[first..].iter().take(batches_max) {
            fetched.records.extend(records.iter().cloned());
            fetched.next_offset = *end_offset;
        }
        fetched
    }
}

impl Log for MemoryLog {
    fn head(&self) -> BoxFuture<'_, Result<Head, Unavailable>> {
        Box::pin(async { self.0.borrow().head() })
    }

    fn read(&self, log_id: u128, offset: i64) -> BoxFuture<'_, Result<Fetched, Unavailable>> {
        Box::pin(async move { Ok(self.read_batches(log_id, offset, READ_BATCHES_MAX).await) })
    }

    fn append(
        &self,
        head: Head,
        records: Vec<Record>,
    ) -> BoxFuture<'_, Result<Appended, Unavailable>> {
        Box::pin(async move {
            let mut appended = Ok(Appended::Conflict);
            (self.0).send_modify(|topic| appended = topic.append(head, records));
            appended
        })
    }
}
