//! Parses and compares schemas within the registry's [memory budget](crate::budget).
//!
//! A job first runs with a small memory limit. If it reaches that limit, it runs again with the
//! large one, which only one job has at a time. Parsed schemas exist only in jobs and in the cache,
//! so a request that waits holds none.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, OnceLock, mpsc};

use drave_primitives::Unpoisoned;
use drave_schema::limits::{IMPORTS_MAX, charge, charged, within};
use drave_schema::{Import, Schema, SchemaType, Strictness};
use tokio::sync::{Semaphore, oneshot};

use crate::budget::Budgets;
use crate::content::{Content, Stored};
use crate::error::{ApiError, Result, TOO_LARGE_TO_PARSE};
use crate::limits::PARSER_THREADS_MAX;
use crate::state::State;

/// The input of a parser: a schema's text and the texts that its references resolve to.
#[derive(Clone)]
pub(crate) struct Source {
    /// The id of a registered schema, for error messages.
    id: Option<u32>,
    kind: SchemaType,
    text: Arc<str>,
    /// Names and texts, each after those that it refers to.
    imports: Vec<(Arc<str>, Arc<str>)>,
    /// A hash of what the references resolve to. A hard deletion or an import can change it.
    pub(crate) resolution: u64,
}

impl PartialEq for Source {
    fn eq(&self, other: &Source) -> bool {
        (self.kind, &self.text, &self.imports) == (other.kind, &other.text, &other.imports)
    }
}

impl Source {
    /// Resolves the direct and indirect references. If several have one name, the reference nearest
    /// to the schema applies.
    pub(crate) fn resolve(state: &State, content: &Content) -> Result<Source> {
        let mut targets: HashMap<&str, &Content> = HashMap::new();
        let mut queue = VecDeque::from([content]);
        let mut resolution = DefaultHasher::new();
        while let Some(referrer) = queue.pop_front() {
            for reference in &referrer.references {
                if targets.contains_key(&*reference.name) {
                    continue;
                }
                let version = state.version(&reference.subject, reference.version);
                let target = version.and_then(|version| state.schema(version.id));
                let Some(target) = target.filter(|it| it.content.kind == content.kind) else {
                    return Err(ApiError::invalid_schema(format_args!(
                        "the reference '{}' needs a schema of type {} in version {} of subject \
                         '{}', and there is none",
                        reference.name,
                        content.kind.name(),
                        reference.version,
                        reference.subject,
                    )));
                };
                if targets.len() == IMPORTS_MAX {
                    return Err(ApiError::invalid_schema(format_args!(
                        "the schema has more than {IMPORTS_MAX} direct and indirect references"
                    )));
                }
                (&reference.name, target.id, target.fingerprint).hash(&mut resolution);
                targets.insert(&reference.name, &target.content);
                queue.push_back(&target.content);
            }
        }
        // Depth first, without recursion. Hard deletions and imports can produce cycles.
        let (mut imports, mut visited) = (Vec::new(), HashSet::new());
        let mut path = vec![(None, content.references.iter())];
        while let Some((import, references)) = path.last_mut() {
            if let Some(next) = references.find(|it| visited.insert(&it.name)) {
                let target = targets[&*next.name];
                let import = (next.name.clone(), target.text.clone());
                path.push((Some(import), target.references.iter()));
            } else {
                imports.extend(import.take());
                path.pop();
            }
        }
        Ok(Source {
            id: None,
            kind: content.kind,
            text: content.text.clone(),
            imports,
            resolution: resolution.finish(),
        })
    }

    /// Resolves the references of a registered schema.
    pub(crate) fn of(state: &State, stored: &Stored) -> Result<Source> {
        let id = Some(stored.id);
        let source = Source::resolve(state, &stored.content);
        let source = source.map_err(|error| unusable(id, error))?;
        Ok(Source { id, ..source })
    }

    /// Blocks the thread.
    pub(crate) fn parse(&self, strictness: Strictness) -> Result<Schema> {
        // The check precedes the copies, which could otherwise take a gigabyte.
        let limit = drave_schema::limits::TOTAL_BYTES_MAX;
        if self.bytes() > limit {
            let reason = format_args!("the schema and its references exceed {limit} bytes");
            return Err(ApiError::invalid_schema(reason));
        }
        charge(self.bytes()).map_err(ApiError::invalid_schema)?;
        let imports = self.imports.iter().map(|(name, text)| Import {
            name: name.to_string(),
            text: text.to_string(),
        });
        let imports: Vec<Import> = imports.collect();
        Schema::parse(self.kind, &self.text, &imports, strictness).map_err(ApiError::invalid_schema)
    }

    /// The same references with another text.
    pub(crate) fn with_text(&self, text: Arc<str>) -> Source {
        Source {
            text,
            ..self.clone()
        }
    }

    pub(crate) fn kind(&self) -> SchemaType {
        self.kind
    }

    pub(crate) fn has_imports(&self) -> bool {
        !self.imports.is_empty()
    }

    fn bytes(&self) -> usize {
        self.text.len() + self.imports.iter().map(|it| it.1.len()).sum::<usize>()
    }

    /// A keyword can also be written with escapes.
    fn may_have_patterns(&self) -> bool {
        let mut texts = self.imports.iter().map(|it| &it.1).chain([&self.text]);
        self.kind == SchemaType::Json
            && texts.any(|it| it.contains("pattern") || it.contains("\\u"))
    }

    fn cache_key(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.kind, &self.text, self.resolution).hash(&mut hasher);
        hasher.finish()
    }
}

fn unusable(id: Option<u32>, error: ApiError) -> ApiError {
    let Some(id) = id else { return error };
    let message = format!("{error} (in the registered schema with id {id})");
    ApiError::new(error.code, message)
}

struct Parsed {
    source: Source,
    schema: Schema,
    /// The charge for parsing the schema, plus `work_bytes`.
    bytes: usize,
    /// The charges for all work on a schema that can keep compiled patterns.
    work_bytes: usize,
}

/// A job removes the entries that it uses, and then inserts them into `recent`. When `recent` is
/// full, it replaces `older`.
#[derive(Default)]
struct Cache {
    bytes_max: usize,
    recent: HashMap<u64, Parsed>,
    recent_bytes: usize,
    older: HashMap<u64, Parsed>,
}

impl Cache {
    /// Charges the entry to the current job. An entry that exceeds the job's limit stays cached.
    fn remove(&mut self, key: u64, source: &Source) -> Result<Option<Parsed>> {
        let entry = self.recent.get(&key).or_else(|| self.older.get(&key));
        let Some(entry) = entry.filter(|it| it.source == *source) else {
            return Ok(None);
        };
        charge(entry.bytes).map_err(ApiError::invalid_schema)?;
        let recent = self.recent.remove(&key);
        self.recent_bytes -= recent.as_ref().map_or(0, |it| it.bytes);
        Ok(recent.or_else(|| self.older.remove(&key)))
    }

    /// Returns the evicted entries, so that they are freed outside the lock.
    fn insert(&mut self, key: u64, entry: Parsed) -> Vec<Parsed> {
        if entry.bytes > self.bytes_max / 2 || self.recent.contains_key(&key) {
            return vec![entry];
        }
        let mut evicted = HashMap::new();
        if self.recent_bytes + entry.bytes > self.bytes_max / 2 {
            self.recent_bytes = 0;
            evicted = std::mem::replace(&mut self.older, std::mem::take(&mut self.recent));
        }
        self.recent_bytes += entry.bytes;
        self.recent.insert(key, entry);
        evicted.into_values().collect()
    }
}

/// Runs `work` with the parsed forms of `sources`, as part of a job.
fn with_cached<T, const N: usize>(
    cache: &Mutex<Cache>,
    sources: &[Source; N],
    work: impl Fn([&Schema; N]) -> Result<T>,
) -> Result<T> {
    let mut entries = Vec::with_capacity(N);
    for source in sources {
        let (key, before) = (source.cache_key(), charged());
        let cached = cache.lock().unpoisoned().remove(key, source)?;
        let entry = match cached {
            Some(entry) => entry,
            None => Parsed {
                schema: (source.parse(Strictness::Stored)).map_err(|it| unusable(source.id, it))?,
                source: source.clone(),
                bytes: charged() - before,
                work_bytes: 0,
            },
        };
        entries.push((key, entry));
    }
    let before = charged();
    let result = work(std::array::from_fn(|index| &entries[index].1.schema));
    // A schema remembers a pattern that has failed to compile for lack of memory.
    charge(0).map_err(ApiError::invalid_schema)?;
    for (key, mut entry) in entries {
        if entry.source.may_have_patterns() {
            entry.bytes += charged() - before;
            entry.work_bytes += charged() - before;
        }
        // Parsing again resets the charge, so that repeated use does not make a job large.
        if entry.work_bytes <= entry.bytes / 2 {
            let evicted = cache.lock().unpoisoned().insert(key, entry);
            drop(evicted);
        }
    }
    result
}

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
    budgets: Budgets,
    /// `None` in a simulation, where the work runs on the caller's thread.
    threads: Option<Arc<Semaphore>>,
    /// Admits one job to `large_thread`, so that another parser waits for at most one job.
    large_turn: Arc<Semaphore>,
    large_thread: Arc<LargeThread>,
    cache: Arc<Mutex<Cache>>,
}

impl Parser {
    pub(crate) fn new(budgets: Budgets, has_threads: bool) -> Parser {
        Parser {
            budgets,
            threads: has_threads.then(|| Arc::new(Semaphore::new(PARSER_THREADS_MAX))),
            large_turn: Arc::new(Semaphore::new(1)),
            large_thread: Arc::default(),
            cache: Arc::new(Mutex::new(Cache {
                bytes_max: budgets.cache_bytes(),
                ..Cache::default()
            })),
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

    /// Runs a job that parses schemas. The job can run twice, and must return no parsed schema.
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
        (self.job(move || with_cached(&cache, &sources, &work))).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_work_does_not_make_a_small_schema_large() {
        for text in ["{}", r#"{"pattern":"a"}"#] {
            let sources = [Source {
                id: None,
                kind: SchemaType::Json,
                text: text.into(),
                imports: Vec::new(),
                resolution: 0,
            }];
            let cache = Mutex::new(Cache {
                bytes_max: usize::MAX,
                ..Cache::default()
            });
            let job = || with_cached(&cache, &sources, |_| Ok(charge(1_000)));
            assert!((0..100).all(|_| within(20_000, job).is_some()));
        }
    }

    #[test]
    fn the_cache_is_bounded_by_parsed_size_and_keeps_recently_used_entries() {
        let source = |number: usize| Source {
            id: None,
            kind: SchemaType::Json,
            text: format!("{{\"enum\":[{}{number}]}}", "[0],".repeat(50)).into(),
            imports: Vec::new(),
            resolution: 0,
        };
        let cache = Mutex::new(Cache {
            bytes_max: 1 << 20,
            ..Cache::default()
        });
        let is_cached = |source: &Source| {
            let (cache, key) = (cache.lock().unpoisoned(), source.cache_key());
            cache.recent.contains_key(&key) || cache.older.contains_key(&key)
        };
        for number in 1..200 {
            let sources = [source(0), source(number)];
            within(usize::MAX, || {
                with_cached(&cache, &sources, |_| Ok(())).unwrap()
            });
            assert!(sources.iter().all(is_cached));
            let cache = cache.lock().unpoisoned();
            let entries = cache.recent.values().chain(cache.older.values());
            assert!(entries.map(|it| it.bytes).sum::<usize>() <= cache.bytes_max);
        }
        assert!(!is_cached(&source(1)));
        let mut changed = source(0);
        changed.imports.push(("other".into(), "{}".into()));
        let removed = cache
            .lock()
            .unpoisoned()
            .remove(changed.cache_key(), &changed);
        assert!(removed.unwrap().is_none());
    }
}
