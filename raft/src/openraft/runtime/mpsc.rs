//! A bounded channel whose memory use is proportional to its length.
//!
//! A tokio channel keeps up to three blocks of 32 messages and cycles through all their slots.
//! openraft's messages are large and each replica has four channels, so thousands of replicas hold
//! hundreds of MB and miss the CPU cache on every message. This channel reuses the first slots of
//! one small buffer. Senders that wait for capacity proceed in any order.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};

use drave_storage::Unpoisoned;
use openraft_rt::{MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};

use super::budget;

/// A buffer with more slots than this is freed when the channel becomes empty.
const IDLE_SLOTS_MAX: usize = 8;

pub(crate) struct Mpsc;

struct State<T> {
    messages: VecDeque<T>,
    capacity: usize,
    senders: usize,
    has_receiver: bool,
    waiting_receiver: Option<Waker>,
    waiting_senders: Vec<Waker>,
}

pub(crate) struct Sender<T>(Arc<Mutex<State<T>>>);
pub(crate) struct WeakSender<T>(Arc<Mutex<State<T>>>);
pub(crate) struct Receiver<T>(Arc<Mutex<State<T>>>);

/// Creates a channel that holds up to `capacity` messages.
pub(crate) fn channel<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let state = Arc::new(Mutex::new(State {
        messages: VecDeque::new(),
        capacity,
        senders: 1,
        has_receiver: true,
        waiting_receiver: None,
        waiting_senders: Vec::new(),
    }));
    (Sender(state.clone()), Receiver(state))
}

impl openraft_rt::Mpsc for Mpsc {
    type Sender<T: Send> = Sender<T>;
    type Receiver<T: Send> = Receiver<T>;
    type WeakSender<T: Send> = WeakSender<T>;

    fn channel<T: Send>(capacity: usize) -> (Sender<T>, Receiver<T>) {
        channel(capacity)
    }
}

fn unlock_and_wake_receiver<T>(mut state: MutexGuard<'_, State<T>>) {
    let waker = state.waiting_receiver.take();
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl<T> State<T> {
    fn pop(&mut self) -> Result<T, TryRecvError> {
        let Some(message) = self.messages.pop_front() else {
            return Err(match self.senders {
                0 => TryRecvError::Disconnected,
                _ => TryRecvError::Empty,
            });
        };
        if self.messages.is_empty() {
            // Moves the ring's head back to the first slot.
            self.messages.clear();
            if self.messages.capacity() > IDLE_SLOTS_MAX {
                self.messages = VecDeque::new();
            }
        }
        if !self.waiting_senders.is_empty() {
            // Wake all waiting senders, because any of them may have been cancelled.
            self.waiting_senders.drain(..).for_each(Waker::wake);
        }
        Ok(message)
    }
}

impl<T> Sender<T> {
    /// Sends without waiting. Returns the message if the channel is full or closed.
    pub(crate) fn try_send(&self, message: T) -> Result<(), T> {
        let mut state = self.0.lock().unpoisoned();
        if !state.has_receiver || state.messages.len() >= state.capacity {
            return Err(message);
        }
        state.messages.push_back(message);
        unlock_and_wake_receiver(state);
        Ok(())
    }

    pub(crate) fn is_closed(&self) -> bool {
        !self.0.lock().unpoisoned().has_receiver
    }
}

impl<T: Send> MpscSender<Mpsc, T> for Sender<T> {
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        let mut message = Some(message);
        poll_fn(move |context| {
            ready!(budget::poll_consume(context));
            let mut state = self.0.lock().unpoisoned();
            if state.messages.len() >= state.capacity {
                let waker = context.waker();
                if !state.waiting_senders.iter().any(|it| it.will_wake(waker)) {
                    state.waiting_senders.push(waker.clone());
                }
                return Poll::Pending;
            }
            let message = message.take().expect("a completed send is not polled");
            if !state.has_receiver {
                return Poll::Ready(Err(SendError(message)));
            }
            state.messages.push_back(message);
            unlock_and_wake_receiver(state);
            Poll::Ready(Ok(()))
        })
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(self.0.clone())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.lock().unpoisoned().senders += 1;
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock().unpoisoned();
        state.senders -= 1;
        if state.senders == 0 {
            unlock_and_wake_receiver(state);
        }
    }
}

impl<T: Send> MpscWeakSender<Mpsc, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut state = self.0.lock().unpoisoned();
        (state.senders > 0).then(|| {
            state.senders += 1;
            Sender(self.0.clone())
        })
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        WeakSender(self.0.clone())
    }
}

impl<T> Receiver<T> {
    /// Polls for the next message. Returns `None` once the channel is empty and has no senders.
    pub(crate) fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<T>> {
        let mut state = self.0.lock().unpoisoned();
        if state.messages.is_empty() && state.senders > 0 {
            match &mut state.waiting_receiver {
                Some(waker) => waker.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }
            return Poll::Pending;
        }
        ready!(budget::poll_consume(context));
        Poll::Ready(state.pop().ok())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().unpoisoned().messages.is_empty()
    }
}

impl<T: Send> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        poll_fn(|context| self.poll_recv(context))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.lock().unpoisoned().pop()
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock().unpoisoned();
        state.has_receiver = false;
        let senders = std::mem::take(&mut state.waiting_senders);
        // Dropped after the lock is released, because a message can own a sender.
        let _messages = std::mem::take(&mut state.messages);
        drop(state);
        senders.into_iter().for_each(Waker::wake);
    }
}
