//! openraft's asynchronous runtime: tokio, with tasks and channels that suit thousands of replicas.

pub(crate) mod budget;
pub(crate) mod mpsc;
pub(crate) mod scheduler;
mod tasks;
#[cfg(test)]
mod tests;
mod watch;

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use tokio::sync::oneshot;

pub(crate) use tasks::Tasks;

#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("the task panicked")]
    Panicked,
    #[error("the task was cancelled")]
    Cancelled,
}

/// The result of a task. Dropping the handle detaches the task.
pub(crate) struct JoinHandle<T>(oneshot::Receiver<Result<T, JoinError>>);

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let received = self.0.poll_unpin(context);
        received.map(|result| result.unwrap_or(Err(JoinError::Cancelled)))
    }
}

/// The runtime. A sleep below a millisecond is a yield.
///
/// openraft's forwarder of completed I/O sleeps for a microsecond to batch
/// completions, which tokio's timer rounds up to about a millisecond.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

/// A sleep, or a yield.
pub(crate) type Sleep = Pin<Box<dyn Future<Output = ()> + Send>>;

impl AsyncRuntime for Runtime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = mpsc::Mpsc;
    type Watch = watch::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        // Unlike an async block, `map` stores the future once, and drops it before sending.
        let task = AssertUnwindSafe(future).catch_unwind().map(|result| {
            drop(sender.send(result.map_err(|_| JoinError::Panicked)));
        });
        Tasks::current().spawn(Box::pin(task));
        JoinHandle(receiver)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        if duration < Duration::from_millis(1) {
            Box::pin(tokio::task::yield_now())
        } else {
            Box::pin(TokioRuntime::sleep(duration))
        }
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        let now = <Self::Instant as openraft_rt::Instant>::now();
        if deadline < now + Duration::from_millis(1) {
            Box::pin(tokio::task::yield_now())
        } else {
            Box::pin(TokioRuntime::sleep_until(deadline))
        }
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        matches!(join_error, JoinError::Panicked)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Runtime(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}
