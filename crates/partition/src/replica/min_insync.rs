//! Enforces a `min.insync.replicas` that is greater than a majority.
//!
//! A committed entry is held back until that many replicas have synced it. Only then does the high
//! watermark advance and a producer with acks=all get its response. One task per partition tracks
//! the replicas' progress, from the first append of a term until the replica stops leading. If a
//! majority is enough, nothing waits, and the check costs an append a few atomic loads.
//!
//! A new leader must also hold back the records that the previous leader held back. It identifies
//! those records in two ways:
//!
//! - The leader knows which entries its voters lacked at the election. An entry that too many
//!   voters lacked can't have been visible to consumers.
//! - An unreachable replica may have had every entry, so the first check is not sufficient. When
//!   records have waited for 1 second, a leader therefore writes a *hold* with their first offset
//!   to the partition's log ([`Command::Withhold`]). The high watermark does not pass that offset
//!   until a later entry ends the hold.
//!
//! All other entries may have been visible to consumers, so they remain visible.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use drave_raft::{Group, blocking};
use drave_storage::Unpoisoned;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use crate::state::command::Command;
use crate::state::log::PartitionLog;
use crate::state::machine::PartitionMachine;
use crate::state::view::PartitionView;

/// How long a record waits before the hold is written to the log. Most replicas that have not
/// synced a record are only briefly delayed.
const HOLD_AFTER: Duration = Duration::from_secs(1);
/// Delay before retrying a hold command that was not committed.
const HOLD_RETRY: Duration = Duration::from_millis(100);

/// A response that waits for replicas to sync its entry.
struct Waiting<T> {
    index: u64,
    term: u64,
    reply: oneshot::Sender<T>,
    response: T,
}

impl<T> Waiting<T> {
    fn send(self) {
        // The client may have disconnected or timed out.
        self.reply.send(self.response).ok();
    }
}

/// A partition's required number of synced replicas, and the responses that wait for them.
pub(crate) struct MinInsync<T> {
    group: Group<PartitionMachine>,
    log: Arc<PartitionLog>,
    view: Arc<PartitionView>,
    /// Newest term in which clients are served.
    served_term: AtomicU64,
    /// The newest term in which this leader began to restore the previous leader's hold.
    hold_restored_in: AtomicU64,
    /// The required number of replicas; 0 if a majority is enough.
    needed: AtomicUsize,
    altered: Notify,
    /// Pending responses, in log order.
    waiting: Mutex<VecDeque<Waiting<T>>>,
}

impl<T: Send + 'static> MinInsync<T> {
    pub(crate) fn new(
        group: Group<PartitionMachine>,
        log: Arc<PartitionLog>,
        view: Arc<PartitionView>,
    ) -> Arc<MinInsync<T>> {
        Arc::new(MinInsync {
            group,
            log,
            view,
            served_term: AtomicU64::new(0),
            hold_restored_in: AtomicU64::new(0),
            needed: AtomicUsize::new(0),
            altered: Notify::new(),
            waiting: Mutex::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Waiting<T>>> {
        self.waiting.lock().unpoisoned()
    }

    /// How many replicas have to sync a record; 0 where a majority is enough.
    pub(crate) fn needed(&self) -> usize {
        self.needed.load(Ordering::Relaxed)
    }

    pub(crate) fn set_needed(&self, needed: usize) {
        if self.needed.swap(needed, Ordering::Relaxed) != needed {
            self.altered.notify_one();
        }
    }

    /// Whether this replica, as the leader of `term`, may serve clients. Returns `false` until it
    /// has held back the entries that the previous leader held back.
    pub(crate) fn serves(self: &Arc<Self>, term: u64) -> bool {
        if self.served_term.load(Ordering::Acquire) >= term {
            return true;
        }
        let lacked = match self.needed() {
            0 => None,
            needed => self.group.first_underreplicated_index(term, needed),
        };
        if lacked.is_none() && self.view.read().withheld.is_none() {
            self.served_term.fetch_max(term, Ordering::AcqRel);
            return true;
        }
        if self.hold_restored_in.fetch_max(term, Ordering::AcqRel) < term {
            tokio::spawn(Arc::clone(self).take_back(term, lacked));
        }
        false
    }

    /// Holds back the records covered by the hold in the log, and the entries from index `lacked`
    /// on, until enough replicas have synced them.
    async fn take_back(self: Arc<Self>, term: u64, lacked: Option<u64>) {
        if self.needed() == 0 {
            self.note(None).await;
            self.served_term.fetch_max(term, Ordering::AcqRel);
            return;
        }
        let mut first = self.view.read().withheld.map(|noted| noted.offset);
        if let Some(index) = lacked {
            let log = Arc::clone(&self.log);
            let never_blocks = log.store().never_blocks();
            match blocking::run(never_blocks, move || log.offset_at(index)).await {
                Ok(Ok(offset)) => first = Some(first.map_or(offset.0, |it| it.min(offset.0))),
                // The records are committed, so exposing them is better than blocking clients.
                Ok(Err(error)) => {
                    warn!(
                        group = %self.group.id(), %error,
                        "can't enforce min.insync.replicas for committed records; consumers may \
                         read records that have fewer replicas"
                    );
                }
                Err(_) => return,
            }
        }
        if let Some(offset) = first {
            self.view.take_back(term, offset);
        }
        self.served_term.fetch_max(term, Ordering::AcqRel);
        if first.is_some() {
            self.follow(term).await;
        }
    }

    /// Commits a hold at offset `from`, or ends the hold. Returns whether the commit succeeded.
    async fn note(&self, from: Option<i64>) -> bool {
        let command = Command::Withhold { from };
        let noted = async { self.group.submit(command).await?.await };
        noted.await.is_ok()
    }

    /// Called before an entry with records is proposed. Returns `false` on a follower.
    pub(crate) fn prepare(self: &Arc<Self>) -> bool {
        if self.needed() == 0 {
            return true;
        }
        let Some(term) = self.group.ready_term().filter(|term| self.serves(*term)) else {
            return false;
        };
        if self.view.withheld.begin(term) {
            tokio::spawn(Arc::clone(self).follow(term));
        }
        true
    }

    /// Sends `response` as soon as enough replicas have synced the committed entry.
    pub(crate) fn send(&self, index: u64, term: u64, reply: oneshot::Sender<T>, response: T) {
        let entry = Waiting {
            index,
            term,
            reply,
            response,
        };
        if self.needed() == 0 {
            return entry.send();
        }
        let mut waiting = self.lock();
        // Checked under the lock: the task that releases the entry sends the responses afterwards.
        match self.view.withheld.is_released(index, term) {
            Some(false) => {}
            Some(true) => {
                drop(waiting);
                return entry.send();
            }
            // The term has changed. The producer gets no acknowledgement, and retries.
            None => return,
        }
        while (waiting.front()).is_some_and(|oldest| oldest.reply.is_closed()) {
            waiting.pop_front();
        }
        waiting.push_back(entry);
    }

    /// Releases entries as enough replicas sync them. Runs while this replica leads `term` and
    /// `min.insync.replicas` exceeds a majority.
    async fn follow(self: Arc<Self>, term: u64) {
        let mut synced = self.group.synced();
        // An earlier leader may have held back any entry that precedes this term.
        let inherited_end = self.view.read().log.applied_end().0;
        // The oldest held entry, and the time at which it began to wait.
        let mut oldest: Option<(u64, Instant)> = None;
        let leads = loop {
            let needed = self.needed();
            let Some(end) = synced.end(term, needed) else {
                break false;
            };
            let noted = self.view.read().withheld;
            let next_note = match noted {
                Some(_) if needed == 0 => Some(None),
                Some(noted) => (end > noted.index && end >= inherited_end).then_some(None),
                None if needed == 0 => break true,
                None => {
                    self.view.release(term, end);
                    self.take(|it| it.term == term && it.index < end)
                        .for_each(Waiting::send);
                    let waits = self.view.withheld.oldest().map(|index| match oldest {
                        Some((it, since)) if it == index => (index, since),
                        _ => (index, Instant::now()),
                    });
                    oldest = waits;
                    let is_late = oldest.is_some_and(|(_, since)| since.elapsed() >= HOLD_AFTER);
                    is_late.then(|| Some(self.view.high_watermark()))
                }
            };
            if let Some(from) = next_note {
                if !self.note(from).await {
                    sleep(HOLD_RETRY).await;
                }
                continue;
            }
            let is_late_at = oldest.map(|(_, since)| since + HOLD_AFTER);
            let is_late_at = is_late_at.filter(|at| noted.is_none() && *at > Instant::now());
            tokio::select! {
                assert_progress = synced.changed() => if !assert_progress { break false },
                () = self.altered.notified() => {}
                () = sleep_until(is_late_at.unwrap_or_else(Instant::now)), if is_late_at.is_some() => {}
            }
        };
        self.view.release_all(term);
        let left = self.take(|it| it.term == term);
        if leads {
            left.for_each(Waiting::send);
        }
        // An unacknowledged producer retries with the next leader, which detects the duplicate.
    }

    /// Removes the oldest pending responses for which `which` is true.
    fn take(&self, which: impl Fn(&Waiting<T>) -> bool) -> impl Iterator<Item = Waiting<T>> {
        let mut waiting = self.lock();
        let count = waiting.iter().take_while(|it| which(it)).count();
        waiting.drain(..count).collect::<Vec<_>>().into_iter()
    }
}
