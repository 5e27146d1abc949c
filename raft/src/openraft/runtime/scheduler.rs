//! [`Scheduler`]: runs the replicas of a node and its socket writers from one FIFO queue.
//!
//! A Produce request, a sync or a read from a peer wakes many replicas at once. As separate tokio
//! tasks, the replicas would wake other threads, and the first frame and the first entry would each
//! need a separate system call. Here replicas and writers are *jobs*, and the whole burst wakes one
//! tokio task, a *driver*. A writer that the first replica wakes is queued behind the other
//! replicas, so it sends all their frames in one write. The store's committer is woken when the
//! driver pauses.
//!
//! Each job has a tokio task as its *owner*, which sleeps until it is recruited as a driver. The
//! scheduler therefore has no tasks of its own, and dropping an owner drops its job.
//!
//! Invariant: while a job with an owner is queued, at least one owner is a driver. Under a backlog,
//! the scheduler recruits up to one driver per worker thread. If the queue stalls, the scheduler
//! recruits more, because tokio may have queued a driver behind a long-running task.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use drave_storage::{LogStore, SharedStore, Unpoisoned};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::budget;

/// A driver yields to tokio's other tasks after this time.
const SLICE: Duration = Duration::from_millis(1);
/// A driver also yields after this many jobs.
const SLICE_JOBS_MAX: usize = 256;
/// The queue has stalled if no job has started for this many slices.
const STALL_SLICES: u32 = 2;
/// Maximum jobs that run ahead of a queued writer, which also sends the heartbeats.
const AHEAD_OF_WRITER_MAX: usize = 128;

/// Bits of [`Job::state`]. A job is in the queue if only `WOKEN` is set.
const WOKEN: u8 = 1;
const RUNNING: u8 = 2;

/// Determines a job's position in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Replica,
    Writer,
}

struct Queue {
    jobs: VecDeque<Arc<Job>>,
    drivers: usize,
    /// When a job last started, or a driver was recruited.
    progressed: Instant,
}

impl Queue {
    /// Promotes the owner of a queued job to driver. The caller wakes the owner after unlocking.
    fn recruit(&mut self, now: Instant) -> Option<Arc<Job>> {
        let is_free = |job: &&Arc<Job>| job.is_free.load(Ordering::Relaxed);
        let job = self.jobs.iter().find(is_free)?;
        job.is_free.store(false, Ordering::Relaxed);
        (self.drivers, self.progressed) = (self.drivers + 1, now);
        Some(job.clone())
    }

    fn resign(&mut self, driver: &Job) {
        driver.is_free.store(true, Ordering::Relaxed);
        self.drivers -= 1;
    }
}

/// The run queue of one node.
pub(crate) struct Scheduler {
    queue: Mutex<Queue>,
    workers: usize,
    slice: Duration,
    store: OnceLock<Weak<dyn LogStore>>,
}

struct Job {
    scheduler: Arc<Scheduler>,
    kind: Kind,
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    state: AtomicU8,
    /// Whether the owner exists and is not a driver. Guarded by the lock of the queue.
    is_free: AtomicBool,
    recruited: Notify,
}

impl Wake for Job {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, Ordering::AcqRel) == 0 {
            self.scheduler.push(self.clone());
        }
    }
}

impl Job {
    /// Polls the future once. A job that has ended stays `RUNNING`, so it is never queued again.
    fn run(self: Arc<Self>) {
        self.state.swap(RUNNING, Ordering::AcqRel);
        let mut slot = self.future.lock().unpoisoned();
        let Some(future) = slot.as_mut() else { return };
        let waker = Waker::from(self.clone());
        if budget::poll_with_own(future, &mut Context::from_waker(&waker)).is_ready() {
            *slot = None;
            return;
        }
        drop(slot);
        if self.state.fetch_and(!RUNNING, Ordering::AcqRel) & WOKEN != 0 {
            self.scheduler.push(self.clone());
        }
    }
}

/// A guard that drops the job with its owner task. If the owner was a driver, it is replaced.
struct Owner(Arc<Job>);

impl Drop for Owner {
    fn drop(&mut self) {
        let job = &self.0;
        job.state.fetch_or(RUNNING, Ordering::AcqRel);
        let mut queue = job.scheduler.lock();
        if !job.is_free.swap(false, Ordering::Relaxed) {
            queue.drivers -= 1;
        }
        unlock_with_driver(queue, false);
        let future = job.future.lock().unpoisoned().take();
        drop(future);
    }
}

/// Recruits a driver if there is none, or if `needs_more`.
fn unlock_with_driver(mut queue: MutexGuard<'_, Queue>, needs_more: bool) {
    if queue.drivers > 0 && !needs_more {
        return;
    }
    let recruit = queue.recruit(Instant::now());
    if queue.drivers == 0 {
        // No driver could be recruited, so the owners of all queued jobs are gone.
        queue.jobs.clear();
    }
    drop(queue);
    recruit.inspect(|job| job.recruited.notify_one());
}

impl Scheduler {
    /// A scheduler for the current tokio runtime.
    pub(crate) fn new() -> Arc<Scheduler> {
        Scheduler::with_slice(SLICE)
    }

    /// Tests that count wake-ups use a slice that never ends.
    pub(crate) fn with_slice(slice: Duration) -> Arc<Scheduler> {
        Arc::new(Scheduler {
            slice,
            queue: Mutex::new(Queue {
                jobs: VecDeque::new(),
                drivers: 0,
                progressed: Instant::now(),
            }),
            workers: Handle::try_current().map_or(1, |it| it.metrics().num_workers()),
            store: OnceLock::new(),
        })
    }

    /// Sets the store whose writes are batched.
    pub(crate) fn set_store(&self, store: &SharedStore) {
        self.store.get_or_init(|| Arc::downgrade(store));
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unpoisoned()
    }

    /// Runs `future` as a job. The result is its owner, which must be spawned as a tokio task. The
    /// future must not block, and may loop without waiting only if it uses [`budget`].
    pub(crate) fn run<F>(
        self: &Arc<Self>,
        kind: Kind,
        future: F,
    ) -> impl Future<Output = F::Output> + Send + use<F>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let (sender, ended) = oneshot::channel();
        // A panic must reach the job's owner, not its driver.
        let future = AssertUnwindSafe(future).catch_unwind();
        let future = future.map(|output| drop(sender.send(output)));
        let owner = Owner(Arc::new(Job {
            scheduler: self.clone(),
            kind,
            future: Mutex::new(Some(Box::pin(future))),
            state: AtomicU8::new(0),
            is_free: AtomicBool::new(true),
            recruited: Notify::new(),
        }));
        async move {
            let Owner(job) = &owner;
            job.wake_by_ref();
            let output = tokio::select! {
                biased;
                output = ended => output.expect("only the owner drops a job"),
                never = job.scheduler.drive_when_recruited(job) => match never {},
            };
            output.unwrap_or_else(|panic| resume_unwind(panic))
        }
    }

    fn push(&self, job: Arc<Job>) {
        let now = Instant::now();
        let mut queue = self.lock();
        let place = match job.kind {
            Kind::Replica => queue.jobs.len(),
            Kind::Writer => queue.jobs.len().min(AHEAD_OF_WRITER_MAX),
        };
        queue.jobs.insert(place, job);
        self.unlock_and_check_stall(queue, now);
    }

    /// Recruits another driver if the queue has stalled. Must be called periodically, because a job
    /// that is already queued is not pushed again.
    pub(crate) fn check_stall(&self) {
        let now = Instant::now();
        self.unlock_and_check_stall(self.lock(), now);
    }

    fn unlock_and_check_stall(&self, queue: MutexGuard<'_, Queue>, now: Instant) {
        let has_stalled = now > queue.progressed + self.slice * STALL_SLICES;
        unlock_with_driver(queue, has_stalled);
    }

    async fn drive_when_recruited(&self, driver: &Job) -> std::convert::Infallible {
        loop {
            let (mut recruited, mut has_slept) = (pin!(driver.recruited.notified()), false);
            poll_fn(|context| {
                let polled = recruited.poll_unpin(context);
                has_slept |= polled.is_pending();
                polled
            })
            .await;
            // A burst yields before its first slice too, so that ready connections add their jobs.
            // A single job starts at once, because a yield can wake another worker thread.
            let mut yields = !has_slept || self.lock().jobs.len() > 1;
            let mut drives = true;
            while drives {
                if std::mem::replace(&mut yields, true) {
                    yield_now().await;
                }
                let mut slice = || drives = self.drive(driver);
                match self.store.get().and_then(Weak::upgrade) {
                    Some(store) => store.batch(&mut slice),
                    None => slice(),
                }
            }
        }
    }

    /// Runs jobs for one slice. Returns whether the owner of `driver` is still a driver.
    fn drive(&self, driver: &Job) -> bool {
        let began = Instant::now();
        let mut now = began;
        for _ in 0..SLICE_JOBS_MAX {
            let mut queue = self.lock();
            let Some(job) = queue.jobs.pop_front() else {
                queue.resign(driver);
                return false;
            };
            queue.progressed = now;
            drop(queue);
            job.run();
            now = Instant::now();
            if now > began + self.slice {
                break;
            }
        }
        let mut queue = self.lock();
        if queue.jobs.is_empty() || queue.drivers > self.workers {
            queue.resign(driver);
            return false;
        }
        let needs_more = queue.drivers < self.workers;
        unlock_with_driver(queue, needs_more);
        true
    }
}
