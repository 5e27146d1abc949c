//! [`Turns`]: assigns the `log.cleaner.threads` of a broker to the replicas that need to read their
//! logs.
//!
//! Replicas are served in order of arrival, but one with many dirty bytes gets a head start. The
//! head start is limited, so that no replica starves.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Each dirty megabyte gives a head start of 1 s, up to this limit.
const HEAD_START_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Queue {
    threads: usize,
    running: usize,
    arrivals: u64,
    waiting: BTreeMap<(Instant, u64), oneshot::Sender<Turn>>,
}

#[derive(Clone, Default)]
pub(crate) struct Turns(Arc<Mutex<Queue>>);

/// The use of one cleaner thread. On drop, it passes to the next replica.
pub(crate) struct Turn(Turns);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.update(|queue| queue.running -= 1);
    }
}

impl Turns {
    pub(crate) fn set_threads(&self, threads: usize) {
        self.update(|queue| queue.threads = threads);
    }

    /// Joins the queue. Dropping the receiver leaves it.
    pub(crate) fn request(&self, dirty_bytes: u64, now: Instant) -> oneshot::Receiver<Turn> {
        let rank = now + HEAD_START_MAX.saturating_sub(Duration::from_micros(dirty_bytes));
        let (sender, receiver) = oneshot::channel();
        self.update(|queue| {
            queue.arrivals += 1;
            queue.waiting.insert((rank, queue.arrivals), sender);
        });
        receiver
    }

    fn update(&self, change: impl FnOnce(&mut Queue)) {
        let (mut queue, mut granted) = (self.0.lock().unpoisoned(), Vec::new());
        change(&mut queue);
        while queue.running < queue.threads
            && let Some((_, next)) = queue.waiting.pop_first()
        {
            if !next.is_closed() {
                queue.running += 1;
                granted.push(next);
            }
        }
        // A failed send drops its turn, which takes the lock.
        drop(queue);
        for next in granted {
            drop(next.send(Turn(self.clone())));
        }
    }
}
