//! [`Process`]: the tasks of a simulated node. While the process is paused, none of its tasks runs.
//! Timers still expire and messages still arrive, as for a process that has received SIGSTOP.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinHandle};

thread_local! {
    /// The process of the running task. Tasks that it spawns belong to the same process.
    static CURRENT: RefCell<Option<Process>> = const { RefCell::new(None) };
}

/// A set of tasks that can be paused together.
#[derive(Clone, Debug, Default)]
pub struct Process(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    is_stopped: bool,
    /// Wakers of the tasks that were woken during the pause.
    woken: Vec<Waker>,
}

impl Process {
    /// Runs a future, and all tasks that it spawns, as parts of this process.
    pub fn run<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        Task {
            process: Some(self.clone()),
            future: Box::pin(future),
        }
    }

    /// Pauses all tasks of the process.
    pub fn stop(&self) {
        self.state().is_stopped = true;
    }

    /// Resumes the paused tasks.
    pub fn resume(&self) {
        let mut state = self.state();
        state.is_stopped = false;
        let woken = std::mem::take(&mut state.woken);
        drop(state);
        woken.into_iter().for_each(Waker::wake);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Task<F> {
    process: Option<Process>,
    future: Pin<Box<F>>,
}

impl<F: Future> Task<F> {
    /// Creates a task of the current process, if there is one.
    fn new(future: F) -> Task<F> {
        Task {
            process: CURRENT.with_borrow(Clone::clone),
            future: Box::pin(future),
        }
    }
}

impl<F: Future> Future for Task<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        if let Some(process) = &self.process {
            let mut state = process.state();
            if state.is_stopped {
                state.woken.push(cx.waker().clone());
                return Poll::Pending;
            }
        }
        let outer = CURRENT.replace(self.process.clone());
        let polled = self.future.as_mut().poll(cx);
        CURRENT.set(outer);
        polled
    }
}

/// Spawns a task of the current process.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(Task::new(future))
}

/// tokio's `JoinSet`, whose tasks belong to the process that spawns them.
#[derive(Debug)]
pub struct JoinSet<T>(tokio::task::JoinSet<T>);

impl<T: Send + 'static> JoinSet<T> {
    /// Creates an empty set.
    pub fn new() -> JoinSet<T> {
        JoinSet(tokio::task::JoinSet::new())
    }

    /// Spawns a task.
    pub fn spawn<F>(&mut self, future: F) -> AbortHandle
    where
        F: Future<Output = T> + Send + 'static,
    {
        self.0.spawn(Task::new(future))
    }

    /// Spawns a task on another runtime.
    pub fn spawn_on<F>(&mut self, future: F, runtime: &Handle) -> AbortHandle
    where
        F: Future<Output = T> + Send + 'static,
    {
        self.0.spawn_on(Task::new(future), runtime)
    }

    /// Waits for all tasks.
    pub async fn join_all(self) -> Vec<T> {
        self.0.join_all().await
    }
}

impl<T: Send + 'static> Default for JoinSet<T> {
    fn default() -> JoinSet<T> {
        JoinSet::new()
    }
}

impl<T> Deref for JoinSet<T> {
    type Target = tokio::task::JoinSet<T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> DerefMut for JoinSet<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::sync::oneshot;
    use tokio::task::yield_now;

    use super::*;

    /// Increments `turns` from a nested task.
    async fn count(turns: Arc<AtomicU32>) {
        let counting = spawn(async move {
            loop {
                turns.fetch_add(1, Ordering::Relaxed);
                yield_now().await;
            }
        });
        counting.await.expect("it never ends");
    }

    async fn let_others_run() {
        for _ in 0..100 {
            yield_now().await;
        }
    }

    #[tokio::test]
    async fn pausing_a_process_pauses_all_its_tasks_and_no_others() {
        let turns = [Arc::<AtomicU32>::default(), Arc::default()];
        let process = Process::default();
        spawn(process.run(count(turns[0].clone())));
        spawn(count(turns[1].clone()));
        let new_turns = async || {
            let count = || turns.each_ref().map(|turns| turns.load(Ordering::Relaxed));
            let before = count();
            let_others_run().await;
            let after = count();
            [after[0] > before[0], after[1] > before[1]]
        };
        assert_eq!(new_turns().await, [true, true]);
        process.stop();
        assert_eq!(new_turns().await, [false, true]);
        process.resume();
        assert_eq!(new_turns().await, [true, true]);
    }

    #[tokio::test]
    async fn messages_sent_during_a_pause_are_received_after_it() {
        let process = Process::default();
        let (sender, receiver) = oneshot::channel();
        let waiting = spawn(process.run(receiver));
        let_others_run().await;
        process.stop();
        sender.send(7).expect("it waits");
        let_others_run().await;
        assert!(!waiting.is_finished());
        process.resume();
        assert_eq!(waiting.await.expect("it ends"), Ok(7));
    }
}
