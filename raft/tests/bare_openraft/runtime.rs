//! A runtime on the test's thread, with a manual clock.
//!
//! Tasks run only inside [`settle`], in the order in which they were woken. When it returns, every
//! task waits for the test or for the clock. A test can therefore assert that something does not
//! happen, without waiting for a duration.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use tokio::sync::oneshot;

pub(crate) const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);
/// Tasks that are still running after this many polls are in a busy loop.
const POLLS_MAX: usize = 100_000;

thread_local! {
    static WOKEN: RefCell<VecDeque<Arc<Task>>> = RefCell::default();
    static SLEEPING: RefCell<Vec<Waker>> = RefCell::default();
    static NOW: Cell<Instant> = const { Cell::new(Instant(YEAR)) };
    static SHORT_SLEEPS: Cell<usize> = const { Cell::new(0) };
}

/// The future is `None` once it has completed.
struct Task(Mutex<Option<BoxFuture<'static, ()>>>);

impl Task {
    fn poll(self: &Arc<Self>) {
        let waker = Waker::from(self.clone());
        let mut context = Context::from_waker(&waker);
        let mut future = self.0.lock().unwrap();
        future.take_if(|future| future.poll_unpin(&mut context).is_ready());
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        // An error means that the thread is exiting.
        WOKEN.try_with(|it| it.borrow_mut().push_back(self)).ok();
    }
}

/// Runs the tasks until all of them wait. Returns whether any task ran.
pub(crate) fn settle() -> bool {
    for polls in 0..POLLS_MAX {
        match WOKEN.with_borrow_mut(VecDeque::pop_front) {
            Some(task) => task.poll(),
            None => return polls > 0,
        }
    }
    panic!("the tasks are in a busy loop");
}

/// Runs `future` and the tasks until all of them wait. Returns the output if there is one by then.
pub(crate) fn attempt<F: Future>(future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    for _ in 0..POLLS_MAX {
        let output = future.as_mut().now_or_never();
        let has_run = settle();
        if output.is_some() || !has_run {
            return output;
        }
    }
    panic!("the future is in a busy loop");
}

/// Like [`attempt`], for a future that must complete.
#[track_caller]
pub(crate) fn finish<F: Future>(future: F) -> F::Output {
    attempt(future).expect("the call completes")
}

/// Advances the clock, and runs the tasks whose sleep has ended.
pub(crate) fn advance(duration: Duration) {
    NOW.set(NOW.get() + duration);
    SLEEPING.take().into_iter().for_each(Waker::wake);
    settle();
}

/// The number of sleeps below a millisecond so far. They end at once, as they do in drave.
pub(crate) fn short_sleeps() -> usize {
    SHORT_SLEEPS.get()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(Duration);

impl openraft_rt::Instant for Instant {
    fn now() -> Instant {
        NOW.get()
    }

    fn checked_add(&self, duration: Duration) -> Option<Instant> {
        self.0.checked_add(duration).map(Instant)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Instant> {
        self.0.checked_sub(duration).map(Instant)
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, duration: Duration) -> Instant {
        Instant(self.0 + duration)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    fn sub(self, duration: Duration) -> Instant {
        Instant(self.0 - duration)
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Instant) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

pub(crate) struct Sleep {
    deadline: Instant,
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if NOW.get() >= self.deadline {
            return Poll::Ready(());
        }
        SLEEPING.with_borrow_mut(|wakers| wakers.push(context.waker().clone()));
        Poll::Pending
    }
}

pub(crate) struct Timeout<F> {
    future: Pin<Box<F>>,
    sleep: Sleep,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, &'static str>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.future.poll_unpin(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => self.sleep.poll_unpin(context).map(|()| Err("timed out")),
        }
    }
}

/// Uses the channels of openraft's own runtime. A panic in a task fails the test.
#[derive(Debug)]
pub(crate) struct Runtime;

impl AsyncRuntime for Runtime {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: OptionalSend + 'static> = oneshot::Receiver<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = &'static str;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let future = future.map(|output| drop(sender.send(output)));
        Arc::new(Task(Mutex::new(Some(future.boxed())))).wake();
        receiver
    }

    fn sleep(duration: Duration) -> Sleep {
        Self::sleep_until(NOW.get() + duration)
    }

    fn sleep_until(deadline: Instant) -> Sleep {
        let now = NOW.get();
        if now < deadline && deadline < now + Duration::from_millis(1) {
            SHORT_SLEEPS.set(SHORT_SLEEPS.get() + 1);
            return Sleep { deadline: now };
        }
        Sleep { deadline }
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Timeout<F> {
        Self::timeout_at(NOW.get() + duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Instant,
        future: F,
    ) -> Timeout<F> {
        Timeout {
            future: Box::pin(future),
            sleep: Sleep { deadline },
        }
    }

    fn is_panic(_: &Self::JoinError) -> bool {
        false
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(_threads: usize) -> Runtime {
        Runtime
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        finish(future)
    }
}
