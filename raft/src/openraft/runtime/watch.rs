//! A watch channel that is cheap to send on without waiters, and cheap to poll repeatedly.
//!
//! openraft has about 20 watch channels per replica. It sends on several for each message, and
//! creates and drops `changed` futures in every loop. A tokio send locks eight waiter lists, and
//! each tokio future links and unlinks itself. Here a receiver stays registered until the next
//! change, so a task can get one spurious wake-up after it has dropped its future.

use std::future::{Future, poll_fn};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};
use std::task::{Context, Poll, Waker, ready};

use drave_storage::Unpoisoned;
use openraft_rt::watch::{RecvError, SendError};
use openraft_rt::{WatchReceiver, WatchSender};

use super::budget;

/// The bit of [`Shared::state`] that is set when the last sender is dropped.
const CLOSED: u64 = 1;
/// The remaining bits are the version of the value.
const VERSION_STEP: u64 = 2;

pub(crate) struct Watch;

struct Shared<T> {
    value: RwLock<T>,
    /// The version changes only under the write lock of `value`.
    state: AtomicU64,
    waiters: Mutex<Waiters>,
    /// Lets a sender skip the lock of `waiters`, and changes only under that lock. A receiver sets
    /// it before it reads `state`, and a sender reads it after it writes `state`. All four accesses
    /// are `SeqCst`, so at least one side sees the other's write.
    has_waiters: AtomicBool,
    senders: AtomicUsize,
    receivers: AtomicUsize,
}

#[derive(Default)]
struct Waiters {
    last_id: u64,
    wakers: Vec<(u64, Waker)>,
    /// [`Shared::state`] when the wakers were registered.
    state: u64,
}

impl Waiters {
    /// Wakes the receivers that have registered at an earlier state.
    fn advance(&mut self, state: &AtomicU64) {
        let state = state.load(Ordering::SeqCst);
        if std::mem::replace(&mut self.state, state) != state {
            self.wakers.drain(..).for_each(|(_, waker)| waker.wake());
        }
    }
}

impl<T> Shared<T> {
    fn version(&self) -> u64 {
        self.state.load(Ordering::Acquire) & !CLOSED
    }

    fn wake(&self) {
        let mut waiters = self.waiters.lock().unpoisoned();
        waiters.advance(&self.state);
        (self.has_waiters).store(!waiters.wakers.is_empty(), Ordering::Relaxed);
    }

    fn receiver(self: &Arc<Self>, seen: u64) -> Receiver<T> {
        self.receivers.fetch_add(1, Ordering::Relaxed);
        Receiver {
            shared: self.clone(),
            seen,
            registration: None,
        }
    }
}

pub(crate) struct Sender<T>(Arc<Shared<T>>);

pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
    registration: Option<Registration>,
}

/// An entry of [`Waiters::wakers`], which exists for as long as the state is `state`.
struct Registration {
    id: u64,
    state: u64,
    waker: Waker,
}

impl openraft_rt::Watch for Watch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared {
            value: RwLock::new(value),
            state: AtomicU64::new(0),
            waiters: Mutex::default(),
            has_waiters: AtomicBool::new(false),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
        });
        let receiver = shared.receiver(0);
        (Sender(shared), receiver)
    }
}

impl<T: Send + Sync> WatchSender<Watch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::Relaxed) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write().unpoisoned();
        if !modify(&mut value) {
            return false;
        }
        // A plain store is enough: this sender holds the lock, and keeps the channel open.
        (self.0.state).store(self.0.version() + VERSION_STEP, Ordering::SeqCst);
        drop(value);
        if self.0.has_waiters.load(Ordering::SeqCst) {
            self.0.wake();
        }
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read().unpoisoned()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.0.receiver(self.0.version())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::Relaxed);
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.state.fetch_or(CLOSED, Ordering::Release);
            self.0.wake();
        }
    }
}

impl<T> Receiver<T> {
    fn poll_changed(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        if self.shared.state.load(Ordering::Acquire) == self.seen && self.register(context.waker())
        {
            return Poll::Pending;
        }
        ready!(budget::poll_consume(context));
        let version = self.shared.version();
        let has_changed = std::mem::replace(&mut self.seen, version) != version;
        Poll::Ready(has_changed.then_some(()).ok_or(RecvError(())))
    }

    /// Registers a wake-up for the next change. Returns `false` if the value has already changed.
    fn register(&mut self, waker: &Waker) -> bool {
        let current = (self.registration.as_ref()).filter(|it| it.state == self.seen);
        if current.is_some_and(|current| current.waker.will_wake(waker)) {
            return true;
        }
        let mut waiters = self.shared.waiters.lock().unpoisoned();
        self.shared.has_waiters.store(true, Ordering::SeqCst);
        // The sender of the seen version may not have woken its waiters yet. It must not remove
        // this registration when it does.
        waiters.advance(&self.shared.state);
        if waiters.state != self.seen {
            return false;
        }
        if let Some(current) = current {
            waiters.wakers.retain(|(id, _)| *id != current.id);
        }
        waiters.last_id += 1;
        let id = waiters.last_id;
        waiters.wakers.push((id, waker.clone()));
        drop(waiters);
        self.registration = Some(Registration {
            id,
            state: self.seen,
            waker: waker.clone(),
        });
        true
    }
}

impl<T: Send + Sync> WatchReceiver<Watch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|context| self.poll_changed(context))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read().unpoisoned()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read().unpoisoned();
        self.seen = self.shared.version();
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.shared.receiver(self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::Relaxed);
        if let Some(registration) = &self.registration {
            let mut waiters = self.shared.waiters.lock().unpoisoned();
            waiters.wakers.retain(|(id, _)| *id != registration.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use openraft_rt::Watch as _;

    use super::*;

    #[test]
    fn a_dropped_receiver_removes_its_waker() {
        let (sender, mut receiver) = Watch::channel(0);
        for _ in 0..3 {
            assert!(receiver.changed().now_or_never().is_none());
            assert!(receiver.clone().changed().now_or_never().is_none());
        }
        assert_eq!(sender.0.waiters.lock().unpoisoned().wakers.len(), 1);
    }

    #[test]
    fn a_late_wake_up_keeps_a_registration_for_the_next_change() {
        let (sender, mut receiver) = Watch::channel(0);
        sender.0.state.store(VERSION_STEP, Ordering::Release);
        assert_eq!(receiver.changed().now_or_never(), Some(Ok(())));
        assert!(receiver.changed().now_or_never().is_none());
        sender.0.wake();
        assert_eq!(sender.0.waiters.lock().unpoisoned().wakers.len(), 1);
    }
}
