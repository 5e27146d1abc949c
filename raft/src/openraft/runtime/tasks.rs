//! [`Tasks`]: runs all tasks of one replica inside a single future.
//!
//! An entry passes through five of openraft's tasks on the leader. As separate tokio tasks, they
//! wake other worker threads at each step, and move the replica's state between CPU caches. Here a
//! wake-up within the replica only sets a bit.
//!
//! That future, called the *runner*, is a job of the node's [`Scheduler`] or a tokio task. It owns
//! the tasks and exists only while there are any. A runtime that shuts down therefore drops them,
//! as it does with its own tasks.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use drave_storage::Unpoisoned;
use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;

use super::budget;
use super::scheduler::{Kind, Scheduler};

/// The low bits of [`Shared::ready`] mark woken slots. With more slots than this, bits are shared.
const SLOT_BITS: usize = 62;
/// The inbox has new futures.
const SPAWNED: u64 = 1 << SLOT_BITS;
/// The runner is scheduled or running, and will read the bits again without a wake-up.
const ACTIVE: u64 = SPAWNED << 1;
/// The runner yields to other replicas after this many passes over its woken slots.
const PASSES_MAX: usize = 16;

tokio::task_local! {
    static CURRENT: Tasks;
}

/// The tasks of one replica; cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Tasks(Arc<Shared>);

#[derive(Default)]
struct Shared {
    scheduler: Option<Arc<Scheduler>>,
    ready: AtomicU64,
    runner: AtomicWaker,
    /// The futures that the runner has not taken yet. `None` while there is no runner.
    inbox: Mutex<Option<Vec<BoxFuture<'static, ()>>>>,
}

impl Shared {
    fn wake(&self, bit: u64) {
        if self.ready.fetch_or(bit | ACTIVE, Ordering::AcqRel) & ACTIVE == 0 {
            self.runner.wake();
        }
    }
}

impl Tasks {
    /// A set that runs as a job of `scheduler`. The default set runs as a tokio task.
    pub(crate) fn on(scheduler: &Arc<Scheduler>) -> Tasks {
        Tasks(Arc::new(Shared {
            scheduler: Some(scheduler.clone()),
            ..Shared::default()
        }))
    }

    /// Returns the set of the running task or of the enclosing [`Tasks::scope`], or else a new set.
    pub(super) fn current() -> Tasks {
        CURRENT.try_with(Tasks::clone).unwrap_or_default()
    }

    /// Adds the tasks that openraft spawns during `future` to this set.
    pub(crate) fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), future)
    }

    /// Starts a task. A panic in it stops all tasks of the set.
    pub(crate) fn spawn(&self, future: BoxFuture<'static, ()>) {
        let mut inbox = self.0.inbox.lock().unpoisoned();
        let has_runner = inbox.is_some();
        inbox.get_or_insert_default().push(future);
        drop(inbox);
        self.0.wake(SPAWNED);
        if !has_runner {
            let runner = self.scope(Runner {
                shared: self.0.clone(),
                slots: Vec::new(),
                live: 0,
                first: 0,
                owns_inbox: true,
            });
            match &self.0.scheduler {
                Some(scheduler) => tokio::spawn(scheduler.run(Kind::Replica, runner)),
                None => tokio::spawn(runner),
            };
        }
    }
}

struct SlotWaker {
    shared: Arc<Shared>,
    bit: u64,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.shared.wake(self.bit);
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.shared.wake(self.bit);
    }
}

struct Slot {
    future: Option<BoxFuture<'static, ()>>,
    waker: Waker,
}

struct Runner {
    shared: Arc<Shared>,
    slots: Vec<Slot>,
    /// Number of slots with a future.
    live: usize,
    /// The slot at which a pass starts.
    first: usize,
    owns_inbox: bool,
}

fn bit_of(slot: usize) -> u64 {
    1 << (slot % SLOT_BITS)
}

/// Returns the first slot at or after `from` whose bit is set.
fn next_woken(bits: u64, from: usize) -> Option<usize> {
    let (bits, shift) = (bits & (SPAWNED - 1), from % SLOT_BITS);
    let rotated = bits >> shift | bits << (SLOT_BITS - shift);
    (bits != 0).then(|| from + rotated.trailing_zeros() as usize)
}

impl Runner {
    /// Moves new futures into slots, and returns the bits of those slots.
    fn take_inbox(&mut self) -> u64 {
        let mut bits = 0;
        let mut inbox = self.shared.inbox.lock().unpoisoned();
        for future in inbox.iter_mut().flat_map(|inbox| inbox.drain(..)) {
            let free = self.slots.iter().position(|slot| slot.future.is_none());
            let at = free.unwrap_or(self.slots.len());
            if free.is_none() {
                let (shared, bit) = (self.shared.clone(), bit_of(at));
                self.slots.push(Slot {
                    future: None,
                    waker: Arc::new(SlotWaker { shared, bit }).into(),
                });
            }
            self.slots[at].future = Some(future);
            self.live += 1;
            bits |= bit_of(at);
        }
        bits
    }

    /// Polls the slots in `bits`, which share one budget. If a slot exhausts the budget, later
    /// passes start at the next slot. Returns whether any budget is left.
    fn poll_slots(&mut self, bits: u64) -> bool {
        let mut has_budget = true;
        for slots in [self.first..self.slots.len(), 0..self.first] {
            let mut next = slots.start;
            while let Some(at) = next_woken(bits, next).filter(|at| *at < slots.end) {
                next = at + 1;
                let slot = &mut self.slots[at];
                let Some(future) = &mut slot.future else {
                    continue;
                };
                if (future.as_mut().poll(&mut Context::from_waker(&slot.waker))).is_ready() {
                    slot.future = None;
                    self.live -= 1;
                }
                if has_budget && !budget::has_remaining() {
                    (has_budget, self.first) = (false, next);
                }
            }
        }
        has_budget
    }

    /// Releases the inbox unless it contains new futures. The next spawn then starts another
    /// runner.
    fn try_exit(&mut self) -> bool {
        let mut inbox = self.shared.inbox.lock().unpoisoned();
        self.owns_inbox = inbox.take_if(|futures| futures.is_empty()).is_none();
        !self.owns_inbox
    }
}

impl Future for Runner {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.shared.runner.register(context.waker());
        for _ in 0..PASSES_MAX {
            let mut bits = self.shared.ready.swap(ACTIVE, Ordering::AcqRel);
            if bits & SPAWNED != 0 {
                bits |= self.take_inbox();
            }
            let has_budget = self.poll_slots(bits);
            if self.live == 0 && self.try_exit() {
                return Poll::Ready(());
            }
            let ready = &self.shared.ready;
            if (ready.compare_exchange(ACTIVE, 0, Ordering::AcqRel, Ordering::Relaxed)).is_ok() {
                return Poll::Pending;
            }
            if !has_budget {
                break;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        if self.owns_inbox {
            // A future in the inbox can own this set, and would never be dropped.
            let futures = self.shared.inbox.lock().unpoisoned().take();
            drop(futures);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_for_woken_slots_wraps_around_the_shared_bits() {
        for bits in [0, 1, 0b1010, bit_of(61), bit_of(61) | 1, u64::MAX] {
            for from in 0..200 {
                let expected = (from..300).find(|slot| bits & bit_of(*slot) != 0);
                assert_eq!(next_woken(bits | SPAWNED | ACTIVE, from), expected);
            }
        }
    }
}
