//! Enforces a `min.insync.replicas` that is greater than a majority.
//!
//! A committed entry is held back until that many replicas have synced it. Only then does the high
//! watermark advance and a producer with acks=all get its response. One task per partition tracks
//! the replicas' progress, from the first append of a term until the replica stops leading. If a
//! majority is enough, nothing waits, and the check costs an append a few atomic loads.
//!
//! A new leader must also hold back the records that its predecessor held back. It has two sources
//! for that:
//!
//! - The leader knows which entries its voters lacked at the election. An entry that too many of
//!   them lacked can't have been visible.
//! - An unreachable replica may have had every entry. So when records have waited for 1 second, a
//!   leader writes their first offset to the partition's log ([`Command::Withhold`]). It exposes
//!   none of them until a later entry ends the hold.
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

use super::appenders::Appenders;
use super::command::Command;
use super::log::PartitionLog;
use super::machine::PartitionMachine;
use super::view::PartitionView;

/// For so long a record waits before the log says so: most replicas that are missing are only late.
const NOTED_AFTER: Duration = Duration::from_secs(1);
/// Before a note that was not committed is tried again.
const NOTE_RETRY: Duration = Duration::from_millis(100);

/// An answer that waits for replicas.
struct Waiting<T> {
    index: u64,
    term: u64,
    reply: oneshot::Sender<T>,
    answer: T,
}

impl<T> Waiting<T> {
    fn send(self) {
        // The client may have disconnected, or its time is up.
        self.reply.send(self.answer).ok();
    }
}

/// How many replicas of a partition have to sync its records, and what waits for that.
pub(crate) struct MinInsync<T> {
    group: Group<PartitionMachine>,
    log: Arc<PartitionLog>,
    view: Arc<PartitionView>,
    appenders: Arc<Appenders>,
    /// Newest term in which clients are served.
    served_term: AtomicU64,
    /// Newest term in which something is taken back from readers first.
    taken_back_in: AtomicU64,
    /// 0 where a majority is enough.
    needed: AtomicUsize,
    altered: Notify,
    /// In the order of the log.
    waiting: Mutex<VecDeque<Waiting<T>>>,
}

impl<T: Send + 'static> MinInsync<T> {
    pub(crate) fn new(
        group: Group<PartitionMachine>,
        log: Arc<PartitionLog>,
        view: Arc<PartitionView>,
        appenders: Arc<Appenders>,
    ) -> Arc<MinInsync<T>> {
        Arc::new(MinInsync {
            group,
            log,
            view,
            appenders,
            served_term: AtomicU64::new(0),
            taken_back_in: AtomicU64::new(0),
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

    /// Whether clients may be served in `term`, which this replica leads. Else they soon may: entries that the last leader has withheld
    /// are taken back from readers first.
    pub(crate) fn serves(self: &Arc<Self>, term: u64) -> bool {
        if self.served_term.load(Ordering::Acquire) >= term {
            return true;
        }
        let lacked = match self.needed() {
            0 => None,
            needed => self.group.never_common_from(term, needed),
        };
        if lacked.is_none() && self.view.read().withheld.is_none() {
            self.served_term.fetch_max(term, Ordering::AcqRel);
            return true;
        }
        if self.taken_back_in.fetch_max(term, Ordering::AcqRel) < term {
            tokio::spawn(Arc::clone(self).take_back(term, lacked));
        }
        false
    }

    /// Takes back from readers, until enough replicas have them, what the log says is withheld, and the entries from `lacked` on.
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
                // They are committed, and better read than refused for good.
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

    /// Has the log say from which offset on records are withheld, if any are. Returns whether it does.
    async fn note(&self, from: Option<i64>) -> bool {
        let command = Command::Withhold { from };
        let noted = async { self.group.submit(command).await?.await };
        noted.await.is_ok()
    }

    /// Called before an entry with records is proposed. Returns `false` if this replica doesn't lead.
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

    /// Sends `answer` as soon as enough replicas have synced the entry, which is committed.
    pub(crate) fn send(&self, index: u64, term: u64, reply: oneshot::Sender<T>, answer: T) {
        let entry = Waiting {
            index,
            term,
            reply,
            answer,
        };
        if self.needed() == 0 {
            return entry.send();
        }
        let mut waiting = self.lock();
        // Under the lock: whoever releases the entry sends the answers after that.
        match self.view.withheld.is_released(index, term) {
            Some(false) => {}
            Some(true) => {
                drop(waiting);
                return entry.send();
            }
            // Another term has begun meanwhile. Without an answer the producer asks again.
            None => return,
        }
        while (waiting.front()).is_some_and(|oldest| oldest.reply.is_closed()) {
            waiting.pop_front();
        }
        waiting.push_back(entry);
    }

    /// Releases what enough replicas have synced, while this replica leads `term` and has to wait for them.
    async fn follow(self: Arc<Self>, term: u64) {
        let mut synced = self.group.synced();
        // An earlier leader may have withheld all that was there before this one.
        let inherited_end = self.view.read().log.applied_end().0;
        // The oldest entry that waits, and since when.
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
                    let is_late = oldest.is_some_and(|(_, since)| since.elapsed() >= NOTED_AFTER);
                    let may_note = self.appenders.may_note_withheld.load(Ordering::Relaxed);
                    (is_late && may_note).then(|| Some(self.view.high_watermark()))
                }
            };
            if let Some(from) = next_note {
                if !self.note(from).await {
                    sleep(NOTE_RETRY).await;
                }
                continue;
            }
            let is_late_at = oldest.map(|(_, since)| since + NOTED_AFTER);
            let is_late_at = is_late_at.filter(|at| noted.is_none() && *at > Instant::now());
            tokio::select! {
                goes_on = synced.changed() => if !goes_on { break false },
                () = self.altered.notified() => {}
                () = sleep_until(is_late_at.unwrap_or_else(Instant::now)), if is_late_at.is_some() => {}
            }
        };
        self.view.release_all(term);
        let left = self.take(|it| it.term == term);
        if leads {
            left.for_each(Waiting::send);
        }
        // Without an answer a producer asks the next leader, which knows the batch.
    }

    /// Takes the answers out that `which` is true for; they are the oldest ones.
    fn take(&self, which: impl Fn(&Waiting<T>) -> bool) -> impl Iterator<Item = Waiting<T>> {
        let mut waiting = self.lock();
        let count = waiting.iter().take_while(|it| which(it)).count();
        waiting.drain(..count).collect::<Vec<_>>().into_iter()
    }
}
