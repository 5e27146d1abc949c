//! Applies the log to the state, and provides snapshots that are up to date.
//!
//! One task runs [`Follower::run`] and publishes the state after each read. A read that has gaps
//! lacks records that compaction has removed, and their replacements can be anywhere up to the end
//! of the log. The state is then incomplete until it reaches an end offset that was requested after
//! that read. [`Follower::catch_up`] returns only complete states.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::limits::{CATCH_UP_TIMEOUT, INLINE_BYTES_MAX};
use crate::log::{Fetched, Head, Log, Record, Unavailable};
use crate::record::{Entry, FormatError};
use crate::state::State;

const READ_RETRY_DELAY: Duration = Duration::from_millis(100);
const FORMAT_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The state that this broker has applied. It can be stale or incomplete.
#[derive(Clone, Default)]
pub(crate) struct Local {
    pub(crate) state: Arc<State>,
    pub(crate) log_id: u128,
    pub(crate) offset: i64,
    /// Counts the changes of `state`.
    pub(crate) revision: u64,
    /// Counts the reads that had gaps.
    gaps: u64,
    /// The number of requested reloads that the follower has started.
    reloads: u64,
    /// Why the record at or after `offset` cannot be applied.
    failure: Option<Unavailable>,
}

impl Local {
    fn clear(&mut self, log_id: u128) {
        self.state = Arc::default();
        (self.log_id, self.offset, self.failure) = (log_id, 0, None);
        self.revision += 1;
    }

    /// Applies all of the records or none.
    async fn apply(&mut self, fetched: Fetched, has_threads: bool) -> Result<(), FormatError> {
        if fetched.log_id != self.log_id {
            self.clear(fetched.log_id);
        }
        let count = fetched.records.len();
        let mut state = State::clone(&self.state);
        let chunks = chunks(fetched.records);
        if has_threads && chunks.len() > 1 {
            // Decoding and indexing take about the same time, so they overlap.
            let (sender, mut decoded) = mpsc::channel(chunks.len());
            let send = move |chunk: &Vec<Record>| sender.try_send(decode(chunk)).is_ok();
            let decoder = tokio::task::spawn_blocking(move || chunks.iter().all(send));
            while let Some(entries) = decoded.recv().await {
                entries?.into_iter().for_each(|entry| state.apply(entry));
                tokio::task::yield_now().await;
            }
            if let Err(error) = decoder.await {
                // A runtime that is shutting down cancels the decoder, and then drops this task.
                assert!(error.is_cancelled(), "{error}");
                std::future::pending::<()>().await;
            }
        } else {
            for (number, chunk) in chunks.iter().enumerate() {
                if number > 0 {
                    tokio::task::yield_now().await;
                }
                decode(chunk)?.into_iter().for_each(|it| state.apply(it));
            }
        }
        if count > 0 {
            self.state = Arc::new(state);
            self.revision += 1;
        }
        self.gaps += u64::from(fetched.next_offset - self.offset != count as i64);
        (self.offset, self.failure) = (fetched.next_offset, None);
        Ok(())
    }
}

/// Splits records into chunks of about [`INLINE_BYTES_MAX`].
fn chunks(records: Vec<Record>) -> Vec<Vec<Record>> {
    let (mut chunks, mut chunk, mut bytes) = (Vec::new(), Vec::new(), 0);
    for record in records {
        if bytes > INLINE_BYTES_MAX {
            bytes = 0;
            chunks.push(std::mem::take(&mut chunk));
        }
        bytes += record.key.len() + record.value.len();
        chunk.push(record);
    }
    chunks.push(chunk);
    chunks
}

fn decode(records: &[Record]) -> Result<Vec<Entry>, FormatError> {
    records.iter().map(Entry::decode).collect()
}

/// The complete state of the log at `head`.
#[derive(Clone)]
pub(crate) struct Snapshot {
    pub(crate) head: Head,
    pub(crate) state: Arc<State>,
}

/// What the attempts to catch up have found. They run one at a time.
#[derive(Default)]
struct Attempts {
    /// The number and the result of the last one that has finished.
    last: Option<(u64, Result<Snapshot, Unavailable>)>,
    /// The log's `history` value for the local state. It starts at 0, because the follower may have
    /// read the log, and the log may have lost records, before the first catch-up attempt.
    history: u128,
}

pub(crate) struct Follower {
    log: Arc<dyn Log>,
    local: watch::Sender<Local>,
    /// Counts the requests to load the log again from its beginning.
    reloads: watch::Sender<u64>,
    attempts_started: AtomicU64,
    attempts: Mutex<Attempts>,
}

impl Follower {
    pub(crate) fn new(log: Arc<dyn Log>) -> Follower {
        Follower {
            log,
            local: watch::Sender::default(),
            reloads: watch::Sender::default(),
            attempts_started: AtomicU64::new(0),
            attempts: Mutex::default(),
        }
    }

    pub(crate) fn local(&self) -> Local {
        self.local.borrow().clone()
    }

    pub(crate) fn state(&self) -> Arc<State> {
        self.local.borrow().state.clone()
    }

    pub(crate) fn revision(&self) -> u64 {
        self.local.borrow().revision
    }

    /// Waits until the local state meets a condition.
    pub(crate) async fn wait_for(&self, condition: impl Fn(&Local) -> bool) -> Local {
        let mut changes = self.local.subscribe();
        let local = changes.wait_for(condition).await;
        local.expect("the follower owns the sender").clone()
    }

    pub(crate) async fn run(&self) {
        let (mut local, mut reloads) = (self.local(), self.reloads.subscribe());
        loop {
            let requested = *reloads.borrow_and_update();
            if local.reloads != requested {
                local.reloads = requested;
                local.clear(0);
                self.local.send_replace(local.clone());
            }
            let fetched = tokio::select! {
                biased;
                _ = reloads.changed() => continue,
                fetched = self.log.read(local.log_id, local.offset) => fetched,
            };
            let applied = match fetched {
                Ok(fetched) => local.apply(fetched, !self.log.never_blocks()).await,
                Err(error) => {
                    tracing::debug!(%error, "cannot read the schema registry's log");
                    sleep(READ_RETRY_DELAY).await;
                    continue;
                }
            };
            if let (Err(error), None) = (&applied, &local.failure) {
                let offset = local.offset;
                tracing::error!(%error, offset, "cannot decode a record of the schema registry");
                local.failure = Some(Unavailable(format!(
                    "this broker cannot decode a record at or after offset {offset} of the \
                     registry's topic ({error}); if a newer version wrote it, upgrade the broker"
                )));
            }
            self.local.send_replace(local.clone());
            match applied {
                Ok(()) => tokio::task::yield_now().await,
                Err(_) => sleep(FORMAT_RETRY_DELAY).await,
            }
        }
    }

    /// Returns a state with every write that was acknowledged before the call.
    pub(crate) async fn catch_up(&self) -> Result<Snapshot, Unavailable> {
        let started_before = self.attempts_started.load(Ordering::SeqCst);
        let mut attempts = self.attempts.lock().await;
        if let Some((number, result)) = &attempts.last
            && *number > started_before
        {
            return result.clone();
        }
        let number = self.attempts_started.fetch_add(1, Ordering::SeqCst) + 1;
        let result = timeout(CATCH_UP_TIMEOUT, self.attempt(&mut attempts.history)).await;
        let result = result.unwrap_or_else(|_| {
            let reason = "this broker has not caught up with the registry's topic in time";
            Err(Unavailable(reason.to_owned()))
        });
        attempts.last = Some((number, result.clone()));
        result
    }

    async fn attempt(&self, history: &mut u128) -> Result<Snapshot, Unavailable> {
        loop {
            let before = self.local();
            let mut head = self.log.head().await?;
            let has_shrunk = before.offset > head.end_offset
                && (head.log_id == before.log_id || head.end_offset == 0)
                && before.reloads == *self.reloads.borrow();
            let has_new_history = std::mem::replace(history, head.history) != head.history;
            // In both cases the local state can have records that the log has lost.
            if has_shrunk || has_new_history {
                self.reloads.send_modify(|count| *count += 1);
            }
            let reloads = *self.reloads.borrow();
            let local = self.wait_for(|local| {
                let has_progressed = if local.log_id == head.log_id {
                    local.offset >= head.end_offset
                } else {
                    local.log_id != before.log_id || head.end_offset == 0
                };
                local.reloads == reloads && (has_progressed || local.failure.is_some())
            });
            let local = local.await;
            if head.end_offset == 0 {
                let state = Arc::default();
                return Ok(Snapshot { head, state });
            }
            if let Some(failure) = local.failure {
                return Err(failure);
            }
            if local.log_id == head.log_id && local.gaps == before.gaps {
                head.end_offset = local.offset;
                let state = local.state;
                return Ok(Snapshot { head, state });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::record::Counter;

    const RECORDS: u32 = 5_000;

    fn counters() -> Fetched {
        let counter = |next_id| Counter {
            next_id,
            history: 0,
        };
        let records = (1..=RECORDS).map(|id| Entry::Counter(counter(id)).encode().unwrap());
        Fetched {
            log_id: 0,
            records: records.collect(),
            next_offset: RECORDS.into(),
        }
    }

    #[test]
    fn a_shutdown_during_a_read_neither_panics_nor_applies_records() {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let handle = runtime.unwrap().handle().clone();
        let _stopped_runtime = handle.enter();
        let mut local = Local::default();
        assert!(local.apply(counters(), true).now_or_never().is_none());
        assert_eq!(local.offset, 0);
    }

    #[tokio::test]
    async fn a_read_of_several_chunks_is_applied_in_order_or_not_at_all() {
        assert!(chunks(counters().records).len() > 2);
        for has_threads in [false, true] {
            let (mut local, mut corrupt) = (Local::default(), counters());
            corrupt.records[RECORDS as usize - 2].value = "{".into();
            assert!(local.apply(corrupt, has_threads).await.is_err());
            assert_eq!((local.offset, local.state.counter.next_id), (0, 1));

            local.apply(counters(), has_threads).await.unwrap();
            assert_eq!(local.state.counter.next_id, RECORDS);
            assert_eq!((local.offset, local.gaps), (RECORDS.into(), 0));
        }
    }
}
