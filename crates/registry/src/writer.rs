//! Appends records with optimistic concurrency control: an append succeeds only if the log is
//! unchanged since the snapshot that the write was planned on.
//!
//! The first attempt is planned without a lock, so a slow schema delays no other write. The request
//! then holds the broker's write lock across retries, so conflicts occur only between brokers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout};

use crate::error::{ApiError, OUTCOME_UNKNOWN, Result, TOO_LARGE};
use crate::follower::{Follower, Local};
use crate::log::{APPEND_BYTES_MAX, Appended, Head, Log, Record, Unavailable};
use crate::planted_bugs::UNCONDITIONAL_REGISTRATION;
use crate::record::Entry;

/// The partition leader wins every conflict. To avoid starving other brokers, a broker backs off
/// for this long after writing continuously for [`STREAK_MAX`].
const PAUSE: Duration = Duration::from_millis(100);
const STREAK_MAX: Duration = Duration::from_secs(2);
/// Maximum wait for this broker to apply the committed batch, which may be from a conflicting
/// write.
const APPLY_WAIT_MAX: Duration = Duration::from_millis(200);

/// The times of the first and the last append in a period of continuous writing.
type Streak = Option<(Instant, Instant)>;

pub(crate) struct Writer {
    log: Arc<dyn Log>,
    turn: Mutex<Streak>,
    conflicts: AtomicU64,
}

/// One request's attempts to write.
pub(crate) struct Write<'a> {
    writer: &'a Writer,
    follower: &'a Follower,
    turn: Option<MutexGuard<'a, Streak>>,
}

impl Writer {
    pub(crate) fn new(log: Arc<dyn Log>) -> Writer {
        Writer {
            log,
            turn: Mutex::default(),
            conflicts: AtomicU64::new(0),
        }
    }

    pub(crate) fn begin<'a>(&'a self, follower: &'a Follower) -> Write<'a> {
        Write {
            writer: self,
            follower,
            turn: None,
        }
    }

    pub(crate) fn conflicts(&self) -> u64 {
        self.conflicts.load(Ordering::Relaxed)
    }

    async fn append_unconditionally(&self, records: Vec<Record>) -> Result<(), Unavailable> {
        loop {
            let head = self.log.head().await?;
            if self.log.append(head, records.clone()).await? == Appended::Committed {
                return Ok(());
            }
        }
    }
}

impl Write<'_> {
    /// Appends the entries that were planned at `head`. Returns false if the log has changed; the
    /// caller must then catch up and plan again.
    pub(crate) async fn commit(&mut self, head: Head, entries: &[Entry]) -> Result<bool> {
        if entries.is_empty() {
            return Ok(true);
        }
        let records = encode(entries).await?;
        let writer = self.writer;
        let streak = match &mut self.turn {
            Some(turn) => turn,
            turn => turn.insert(writer.turn.lock().await),
        };
        if UNCONDITIONAL_REGISTRATION.is_planted() {
            let appended = writer.append_unconditionally(records).await;
            return appended.map(|()| true).map_err(outcome_unknown);
        }
        let is_past = |local: &Local| local.log_id == head.log_id && local.offset > head.end_offset;
        if is_past(&self.follower.local()) {
            return Ok(false);
        }
        let began = match **streak {
            Some((first, last)) if last.elapsed() < PAUSE => first,
            _ => Instant::now(),
        };
        if began.elapsed() > STREAK_MAX {
            **streak = None;
            sleep(PAUSE).await;
            return Ok(false);
        }
        let appended = writer.log.append(head, records).await;
        let is_committed = appended.map_err(outcome_unknown)? == Appended::Committed;
        // The append that creates the topic does not count as a conflict.
        if head.log_id == 0 {
            tokio::task::yield_now().await;
            return Ok(is_committed);
        }
        (writer.conflicts).fetch_add(u64::from(!is_committed), Ordering::Relaxed);
        // Only an optimization, because every request that needs the batch catches up.
        drop(timeout(APPLY_WAIT_MAX, self.follower.wait_for(is_past)).await);
        **streak = is_committed.then(|| (began, Instant::now()));
        Ok(is_committed)
    }
}

async fn encode(entries: &[Entry]) -> Result<Vec<Record>> {
    let (mut records, mut bytes) = (Vec::with_capacity(entries.len()), 0);
    for entry in entries {
        let record = entry.encode().map_err(ApiError::internal)?;
        // A record that cannot be decoded would stop the registry on every broker.
        Entry::decode(&record).map_err(ApiError::internal)?;
        bytes += record.key.len() + record.value.len();
        if bytes > APPEND_BYTES_MAX {
            let message = format!(
                "The change exceeds {APPEND_BYTES_MAX} bytes. To delete a subject of this size, \
                 delete its versions individually."
            );
            return Err(ApiError::new(TOO_LARGE, message));
        }
        records.push(record);
        tokio::task::coop::consume_budget().await;
    }
    Ok(records)
}

fn outcome_unknown(error: Unavailable) -> ApiError {
    let message = format!("The change may or may not have been stored; retry the request: {error}");
    ApiError::new(OUTCOME_UNKNOWN, message)
}
