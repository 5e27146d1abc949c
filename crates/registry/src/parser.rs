//! Parses and compares schemas within the registry's [memory budget](crate::budget).
//!
//! A job first runs with a small memory limit. If it reaches that limit, it runs again with the
//! large one, which only one job has at a time. Parsed schemas exist only in jobs and in the cache,
//! so a request that waits holds none.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock, mpsc};

use drave_schema::Schema;
use drave_schema::limits::{charge, within};
use tokio::sync::{Semaphore, oneshot};

use crate::budget::Budgets;
use crate::cache::Cache;
use crate::error::{ApiError, Result, TOO_LARGE_TO_PARSE};
use crate::limits::PARSER_THREADS_MAX;
use crate::source::Source;

type LargeJob = Box<dyn FnOnce() + Send>;

/// The thread of the large jobs, which starts on first use. The allocator keeps freed memory for
/// the thread that has used it, so jobs on alternating threads would multiply the peak.
#[derive(Default)]
struct LargeThread(OnceLock<mpsc::Sender<LargeJob>>);

impl LargeThread {
    fn submit(&self, job: LargeJob) {
        let jobs = self.0.get_or_init(|| {
            let (sender, jobs) = mpsc::channel::<LargeJob>();
            let thread = std::thread::Builder::new().name("schema-parser".to_owned());
            let run = |job| drop(catch_unwind(AssertUnwindSafe(job)));
            drop(thread.spawn(move || jobs.into_iter().for_each(run)));
            sender
        });
        // Without a thread or after a panic, the job's requester sees a closed channel.
        drop(jobs.send(job));
    }
}

pub(crate) struct Parser {
    pub(crate) budgets: Budgets,
    /// `None` in a simulation, where the work runs on the caller's thread.
    threads: Option<Arc<Semaphore>>,
    /// Admits one job to `large_thread`, so that another parser waits for at most one job.
    large_turn: Arc<Semaphore>,
    large_thread: Arc<LargeThread>,
    pub(crate) cache: Arc<Cache>,
}

impl Parser {
    pub(crate) fn new(budgets: Budgets, has_threads: bool) -> Parser {
        Parser {
            budgets,
            threads: has_threads.then(|| Arc::new(Semaphore::new(PARSER_THREADS_MAX))),
            large_turn: Arc::new(Semaphore::new(1)),
            large_thread: Arc::default(),
            cache: Arc::new(Cache::new(budgets.cache_bytes())),
        }
    }

    /// A parser that shares the cache, but does not wait for this parser's small jobs.
    pub(crate) fn with_own_threads(&self) -> Parser {
        Parser {
            cache: self.cache.clone(),
            large_thread: self.large_thread.clone(),
            ..Parser::new(self.budgets, self.threads.is_some())
        }
    }

    /// Keeps all threads busy until the result is dropped.
    #[cfg(test)]
    pub(crate) async fn occupy(&self) -> tokio::sync::SemaphorePermit<'_> {
        let threads = self.threads.as_ref().unwrap();
        threads
            .acquire_many(PARSER_THREADS_MAX as u32)
            .await
            .unwrap()
    }

    /// Runs `work` on a blocking thread. The caller accounts for its memory.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let Some(threads) = self.threads.clone() else {
            return Ok(work());
        };
        let permit = threads.acquire_owned().await;
        // The thread keeps the permit, because it continues if the request is cancelled.
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        task.await.map_err(ApiError::internal)
    }

    async fn run_large<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        if self.threads.is_none() {
            return Ok(work());
        }
        let turn = self.large_turn.clone().acquire_owned().await;
        let (sender, result) = oneshot::channel();
        self.large_thread.submit(Box::new(move || {
            let _turn = turn;
            drop(sender.send(work()));
        }));
        result.await.map_err(ApiError::internal)
    }

    /// Runs a job that parses schemas. The job can run twice. The caller accounts for its result.
    pub(crate) async fn job<T: Send + 'static>(
        &self,
        work: impl Fn() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let limit = self.budgets.small_job_bytes();
        let (result, work) = self.run(move || (within(limit, &work), work)).await?;
        if let Some(result) = result {
            return result;
        }
        let limit = self.budgets.large_job_bytes();
        let result = self.run_large(move || within(limit, work)).await?;
        result.unwrap_or_else(|| {
            let message = format!(
                "Parsing or comparing the schema, with its references, needs more than {limit} \
                 bytes of memory. Simplify the schema, or raise memory.max.bytes on the brokers."
            );
            Err(ApiError::new(TOO_LARGE_TO_PARSE, message))
        })
    }

    /// Runs a job with the parsed forms of `sources`.
    pub(crate) async fn with_schemas<T: Send + 'static, const N: usize>(
        &self,
        sources: [Source; N],
        work: impl Fn([&Schema; N]) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let cache = self.cache.clone();
        let job = move || {
            let mut schemas = Vec::with_capacity(N);
            for source in &sources {
                let held = cache.load(source)?;
                let bytes = held.parsed.parsing_bytes.max(held.parsed.retained_bytes());
                charge(bytes).map_err(ApiError::invalid_schema)?;
                schemas.push(held);
            }
            work(std::array::from_fn(|index| &schemas[index].parsed.schema))
        };
        self.job(job).await
    }
}
