//! The queue between the threads that submit writes and the committer thread
//! ([`crate::engine::committer`]).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use drave_primitives::Unpoisoned;

use crate::durations::DurationHistogram;
use crate::engine::batch;
use crate::index::change::Change;
use crate::log::Completion;
use crate::store::StoreActivity;

/// An element of the queue. An item without a change only waits for the preceding items.
pub(crate) struct Item {
    pub(crate) change: Option<Change>,
    pub(crate) completion: Option<Completion>,
    pub(crate) bytes: usize,
    /// Whether this item makes the journal begin a new segment.
    pub(crate) rolls: bool,
}

impl Item {
    /// Reports that the write is durable, unless that was reported before.
    pub(crate) fn complete(&mut self) {
        if let Some(completion) = self.completion.take() {
            completion(Ok(()));
        }
    }
}

#[derive(Default)]
struct Queue {
    items: VecDeque<Item>,
    /// Bytes reserved by queued items and by items that are about to be queued.
    bytes: usize,
    /// Ticket of the last item. Tickets are numbered from 1.
    tickets: u64,
    writer_sleeps: bool,
    /// The number of threads that wait for space. A notification costs a system call even without
    /// waiters.
    awaiting_space: usize,
    /// The last ticket for which a thread has waited.
    awaited_ticket: u64,
    closing: bool,
}

#[derive(Default)]
struct Written {
    /// Ticket of the last item in the database.
    ticket: u64,
    /// The number of threads that wait for a later ticket.
    waiting: usize,
}

pub(crate) struct Writer {
    queue: Mutex<Queue>,
    queue_work: Condvar,
    queue_space: Condvar,
    /// Wakes the committer in [`Writer::pause`].
    pause_check: Condvar,
    paused_us: AtomicU64,
    queue_bytes_max: usize,
    written: Mutex<Written>,
    written_more: Condvar,
    /// Bytes that are being written and synced.
    unsynced_bytes: AtomicUsize,
    started: Instant,
    synced_at_ms: AtomicU64,
    sync_floor_us: AtomicU64,
    syncs: DurationHistogram,
    /// In the simulation, a caller that would wait runs a step of the commit path instead.
    #[cfg(test)]
    pub(crate) step: std::sync::OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Writer {
    pub(crate) fn new(queue_bytes_max: usize) -> Writer {
        Writer {
            queue: Mutex::default(),
            queue_work: Condvar::new(),
            queue_space: Condvar::new(),
            pause_check: Condvar::new(),
            paused_us: AtomicU64::new(0),
            queue_bytes_max,
            written: Mutex::default(),
            written_more: Condvar::new(),
            unsynced_bytes: AtomicUsize::new(0),
            started: Instant::now(),
            synced_at_ms: AtomicU64::new(0),
            sync_floor_us: AtomicU64::new(0),
            syncs: DurationHistogram::default(),
            #[cfg(test)]
            step: std::sync::OnceLock::new(),
        }
    }

    /// Reserves space in the queue, waiting if necessary. Every reservation is followed by a push.
    pub(crate) fn reserve(&self, bytes: usize) {
        #[cfg(test)]
        if let Some(step) = self.step.get() {
            while !self.try_reserve(bytes) {
                step();
            }
            return;
        }
        let mut queue = self.queue.lock().unpoisoned();
        while queue.bytes > 0 && queue.bytes + bytes > self.queue_bytes_max {
            self.queue_work.notify_one();
            self.pause_check.notify_one();
            queue.awaiting_space += 1;
            queue = self.queue_space.wait(queue).unpoisoned();
            queue.awaiting_space -= 1;
        }
        queue.bytes += bytes;
    }

    /// Reserves space in the queue if it is available without waiting.
    pub(crate) fn try_reserve(&self, bytes: usize) -> bool {
        let mut queue = self.queue.lock().unpoisoned();
        let fits = queue.bytes == 0 || queue.bytes + bytes <= self.queue_bytes_max;
        if fits {
            queue.bytes += bytes;
        }
        fits
    }

    /// Queues a change for which `bytes` are reserved. Returns its ticket.
    pub(crate) fn push(
        &self,
        change: Option<Change>,
        completion: Option<Completion>,
        bytes: usize,
    ) -> u64 {
        self.push_item(Item {
            change,
            completion,
            bytes,
            rolls: false,
        })
    }

    /// Requests a new segment. Returns the ticket.
    pub(crate) fn roll(&self) -> u64 {
        self.push_item(Item {
            change: None,
            completion: None,
            bytes: 0,
            rolls: true,
        })
    }

    fn push_item(&self, item: Item) -> u64 {
        let mut queue = self.queue.lock().unpoisoned();
        assert!(!queue.closing, "a write was submitted to a closed store");
        assert!(
            queue.bytes >= item.bytes,
            "a write was queued without a reservation"
        );
        queue.tickets += 1;
        queue.items.push_back(item);
        let writer_sleeps = queue.writer_sleeps && !batch::postpone_wake();
        queue.writer_sleeps &= !writer_sleeps;
        let ticket = queue.tickets;
        // Unlocks first, or the committer would wake up only to wait for the lock.
        drop(queue);
        if writer_sleeps {
            self.queue_work.notify_one();
        }
        ticket
    }

    /// Wakes the committer after a [`batch`], whose writes do not wake it.
    pub(crate) fn wake(&self) {
        if std::mem::take(&mut self.queue.lock().unpoisoned().writer_sleeps) {
            self.queue_work.notify_one();
        }
    }

    /// Returns the ticket of the last item in the database.
    pub(crate) fn written_ticket(&self) -> u64 {
        self.written.lock().unpoisoned().ticket
    }

    /// Whether everything up to `ticket` is in the database.
    pub(crate) fn is_written(&self, ticket: u64) -> bool {
        self.written_ticket() >= ticket
    }

    /// Waits until everything up to `ticket` is in the database.
    pub(crate) fn wait_written(&self, ticket: u64) {
        #[cfg(test)]
        while let Some(step) = self.step.get().filter(|_| !self.is_written(ticket)) {
            step();
        }
        if !self.is_written(ticket) {
            // A batch that has postponed its wake-up may be waiting for a lock that this thread
            // holds.
            self.wake();
            let mut queue = self.queue.lock().unpoisoned();
            queue.awaited_ticket = queue.awaited_ticket.max(ticket);
            self.pause_check.notify_one();
        }
        let mut written = self.written.lock().unpoisoned();
        while written.ticket < ticket {
            written.waiting += 1;
            written = self.written_more.wait(written).unpoisoned();
            written.waiting -= 1;
        }
    }

    pub(crate) fn last_sync_age_ms(&self) -> u64 {
        self.now_ms()
            .saturating_sub(self.synced_at_ms.load(Ordering::Relaxed))
    }

    pub(crate) fn sync_floor(&self) -> Duration {
        Duration::from_micros(self.sync_floor_us.load(Ordering::Relaxed))
    }

    pub(crate) fn set_sync_floor(&self, floor: Duration) {
        (self.sync_floor_us).store(floor.as_micros() as u64, Ordering::Relaxed);
    }

    pub(crate) fn activity(&self) -> StoreActivity {
        StoreActivity {
            syncs: self.syncs.counts(),
            queued_bytes: self.queue.lock().unpoisoned().bytes,
            unsynced_bytes: self.unsynced_bytes.load(Ordering::Relaxed),
            pack_wait: Duration::from_micros(self.paused_us.load(Ordering::Relaxed)),
            ..StoreActivity::default()
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Makes the committer exit when the queue is empty.
    pub(crate) fn close(&self) {
        self.queue.lock().unpoisoned().closing = true;
        self.queue_work.notify_one();
    }

    /// Waits for an item or the `deadline`, and may return earlier. Returns `false` if the queue is
    /// empty and closed.
    pub(crate) fn wait_for_items(&self, deadline: Option<Instant>) -> bool {
        let mut queue = self.queue.lock().unpoisoned();
        if queue.items.is_empty() && !queue.closing {
            queue.writer_sleeps = true;
            queue = match deadline.map(|at| at.saturating_duration_since(Instant::now())) {
                Some(timeout) => self.queue_work.wait_timeout(queue, timeout).unpoisoned().0,
                None => self.queue_work.wait(queue).unpoisoned(),
            };
        }
        queue.writer_sleeps = false;
        !queue.items.is_empty() || !queue.closing
    }

    /// Pauses the committer while `is_needed`, for at most `time_max`. The pause ends when a thread
    /// waits for space or for a ticket after `committed`, because the packer may depend on that
    /// thread.
    pub(crate) fn pause(&self, committed: u64, time_max: Duration, is_needed: impl Fn() -> bool) {
        let began = Instant::now();
        let queue = self.queue.lock().unpoisoned();
        let continues = |queue: &mut Queue| {
            queue.awaited_ticket <= committed && queue.awaiting_space == 0 && is_needed()
        };
        let paused = self
            .pause_check
            .wait_timeout_while(queue, time_max, continues);
        drop(paused.unpoisoned());
        let paused_us = began.elapsed().as_micros() as u64;
        self.paused_us.fetch_add(paused_us, Ordering::Relaxed);
    }

    /// Makes a paused committer check whether its pause is still needed.
    pub(crate) fn check_pause(&self) {
        let _queue = self.queue.lock().unpoisoned();
        self.pause_check.notify_one();
    }

    /// Moves all queued items to the end of `items`.
    pub(crate) fn take(&self, items: &mut VecDeque<Item>) {
        let queued = &mut self.queue.lock().unpoisoned().items;
        if items.is_empty() {
            std::mem::swap(queued, items);
        } else {
            items.append(queued);
        }
    }

    /// Records that `bytes` are being written and synced.
    pub(crate) fn writing(&self, bytes: usize) {
        self.unsynced_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn synced(&self, duration: Duration) {
        self.syncs.observe(duration);
        self.synced_at_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    /// Records that the next `count` items are in the database.
    pub(crate) fn applied(&self, count: usize) {
        let mut written = self.written.lock().unpoisoned();
        written.ticket += count as u64;
        if written.waiting > 0 {
            self.written_more.notify_all();
        }
    }

    /// Returns reserved bytes to the queue.
    pub(crate) fn release(&self, bytes: usize) {
        let mut queue = self.queue.lock().unpoisoned();
        assert!(
            queue.bytes >= bytes,
            "more bytes were released than reserved"
        );
        queue.bytes -= bytes;
        if queue.awaiting_space > 0 {
            self.queue_space.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;
    use std::sync::mpsc;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn a_pause_ends_with_its_time_limit() {
        let (writer, limit) = (Writer::new(0), Duration::from_millis(5));
        writer.pause(0, limit, || true);
        assert!(writer.activity().pack_wait >= limit);
    }

    /// Runs `end` during a pause, which must then end long before its time limit.
    fn assert_ends_pause(end: impl FnOnce(&Writer, &AtomicBool) + Send) {
        let writer = Writer::new(1);
        let is_needed = AtomicBool::new(true);
        let (checked, has_begun) = mpsc::channel();
        writer.reserve(1);
        std::thread::scope(|scope| {
            let (writer, is_needed) = (&writer, &is_needed);
            scope.spawn(move || {
                has_begun.recv().expect("a pause");
                end(writer, is_needed);
            });
            writer.pause(0, LONG, || {
                let is_needed = is_needed.load(Ordering::SeqCst);
                checked.send(()).ok();
                is_needed
            });
            writer.applied(1);
            writer.release(1);
        });
        assert!(writer.activity().pack_wait < LONG);
    }

    #[test]
    fn a_pause_ends_when_it_is_no_longer_needed() {
        assert_ends_pause(|writer, is_needed| {
            is_needed.store(false, Ordering::SeqCst);
            writer.check_pause();
        });
    }

    #[test]
    fn a_pause_ends_when_a_thread_waits_for_the_committer() {
        assert_ends_pause(|writer, _| writer.wait_written(writer.roll()));
        assert_ends_pause(|writer, _| writer.reserve(1));
    }
}
