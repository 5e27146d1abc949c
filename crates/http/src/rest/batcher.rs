//! Queues the records of HTTP produce by partition, and sends them to the leaders in batches.
//!
//! A partition with queued records has one task, which has one batch in flight. The records that
//! arrive meanwhile share the next batch, so no record lingers, and records keep their order. A
//! batch is sent again only if it was certainly not appended.
//!
//! A request's records are charged to the budget until the last of them has its result, even if
//! the client has disconnected. While the budget is scarce, a stalled partition refuses records, so
//! that it cannot block the other partitions.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_base::limits::{
    REST_BATCH_BYTES_MAX, REST_IN_FLIGHT_BYTES_MAX, REST_RECORD_OVERHEAD_BYTES,
};
use drave_broker::broker::Broker;
use drave_broker::broker_records::Target;
use drave_broker::collectors::RestMetrics;
use drave_broker::rest_records::{self, Verdict};
use drave_client::{BatchBuilder, Compression, partition_of};
use drave_config::memory::Memory;
use drave_partition::registry::TopicHandle;
use drave_storage::Unpoisoned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::error::{Error, Result, code};
use super::record::Record;

/// The time after which a record that no leader has accepted fails.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// A partition is stalled if its oldest queued record has waited this long.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// The bounds of the retry backoff.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(250);
/// Records without a key go to the same partition for this long, so that they share batches.
const STICKY_MS: i64 = 10;
/// The number of partitions among which a record without a key looks for one with a leader.
const CANDIDATES_MAX: usize = 16;

/// A record that a majority has synced.
pub(super) struct Written {
    pub partition: i32,
    pub offset: i64,
    pub timestamp_ms: i64,
}

/// The future result of a queued record.
pub(super) struct Pending(oneshot::Receiver<Result<Written>>);

impl Pending {
    pub(super) async fn result(self) -> Result<Written> {
        let stopped = |_| Err(unknown("the broker is shutting down"));
        self.0.await.unwrap_or_else(stopped)
    }
}

/// What the records of one request share.
struct Ticket {
    queued_at: Instant,
    batch_bytes_max: usize,
    _charge: OwnedSemaphorePermit,
}

struct Queued {
    record: Record,
    ticket: Arc<Ticket>,
    /// Whether the record may share a batch with those of other requests.
    is_shared: bool,
    reply: oneshot::Sender<Result<Written>>,
}

impl Queued {
    fn is_with(&self, other: &Queued) -> bool {
        Arc::ptr_eq(&self.ticket, &other.ticket)
    }
}

pub(super) struct Batcher {
    broker: Arc<Broker>,
    /// By Raft group. A queue exists while its task runs.
    queues: Mutex<HashMap<u64, VecDeque<Queued>>>,
    budget: Arc<Semaphore>,
    budget_bytes: usize,
    /// The bytes that may still be sent to each leader.
    windows: Mutex<HashMap<u32, Arc<Semaphore>>>,
    hasher: RandomState,
    written: AtomicU64,
    failed: AtomicU64,
    unknown: AtomicU64,
}

impl Batcher {
    pub(super) fn new(broker: &Arc<Broker>) -> Arc<Batcher> {
        let budget_bytes = Memory::of(&broker.config).rest_queued;
        let budget_bytes = budget_bytes.min(u32::MAX as usize);
        Arc::new(Batcher {
            broker: broker.clone(),
            queues: Mutex::default(),
            budget: Arc::new(Semaphore::new(budget_bytes)),
            budget_bytes,
            windows: Mutex::default(),
            hasher: RandomState::new(),
            written: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
        })
    }

    pub(super) fn measure(&self, metrics: &mut RestMetrics) {
        metrics.written = self.written.load(Ordering::Relaxed);
        metrics.failed = self.failed.load(Ordering::Relaxed);
        metrics.unknown = self.unknown.load(Ordering::Relaxed);
        metrics.queued_bytes = self.budget_bytes - self.budget.available_permits();
    }

    /// Queues the records of a request. After an error, none of them is queued.
    pub(super) fn submit(
        self: &Arc<Self>,
        topic: &TopicHandle,
        records: Vec<Record>,
    ) -> Result<Vec<Pending>> {
        let mut sticky = None;
        let target_of = |record: &Record| {
            let partition = match (record.partition, &record.key) {
                (Some(partition), _) => partition,
                (None, Some(key)) => partition_of(key, topic.partitions.len()) as i32,
                (None, None) => *sticky.get_or_insert_with(|| self.sticky_partition(topic)),
            };
            let missing = || Error::partition_not_found(&topic.topic.name, partition);
            Ok(Target {
                topic: topic.topic.id,
                partition,
                group: topic.partition(partition).ok_or_else(missing)?.group,
            })
        };
        let targets: Vec<Target> = records.iter().map(target_of).collect::<Result<_>>()?;
        let ticket = Arc::new(self.admit(topic, &records)?);
        let is_scarce = self.budget.available_permits() < self.budget_bytes / 2;
        let mut queues = self.queues.lock().unpoisoned();
        let enqueue = |(record, to): (Record, Target)| {
            let (reply, result) = oneshot::channel();
            let queued = Queued {
                record,
                ticket: ticket.clone(),
                // A condition applies to a whole batch.
                is_shared: !topic.settings.has_conditional_append,
                reply,
            };
            let queue = queues.entry(to.group.0).or_insert_with(|| {
                tokio::spawn(self.clone().run(to));
                VecDeque::new()
            });
            let is_stalled = |it: &Queued| ticket.queued_at - it.ticket.queued_at > STALLED_AFTER;
            if is_scarce && queue.front().is_some_and(is_stalled) {
                self.fail(
                    queued,
                    not_written("too many records wait for the partition"),
                );
            } else {
                queue.push_back(queued);
            }
            Pending(result)
        };
        Ok(records.into_iter().zip(targets).map(enqueue).collect())
    }

    /// Charges the records to the budget. A request that exceeds the budget is admitted alone.
    fn admit(&self, topic: &TopicHandle, records: &[Record]) -> Result<Ticket> {
        let weight: usize = records.iter().map(Record::weight).sum();
        let permits = weight.min(self.budget_bytes) as u32;
        let charge = self.budget.clone().try_acquire_many_owned(permits);
        let full = |_| Error::new(code::UNAVAILABLE, "too many records are queued: retry");
        Ok(Ticket {
            queued_at: Instant::now(),
            batch_bytes_max: if topic.settings.has_conditional_append {
                // The second half of a split batch would be appended without the condition.
                usize::MAX
            } else {
                topic.settings.max_message_bytes.min(REST_BATCH_BYTES_MAX)
            },
            _charge: charge.map_err(full)?,
        })
    }

    fn sticky_partition(&self, topic: &TopicHandle) -> i32 {
        let count = topic.partitions.len();
        let period = self.broker.partitions.now_ms() / STICKY_MS;
        let first = self.hasher.hash_one(period) as usize % count;
        let mut candidates = (first..first + count.min(CANDIDATES_MAX)).map(|it| it % count);
        let has_leader = |index: &usize| {
            let group = topic.partitions[*index].group;
            self.broker.raft.need_leader(group).is_some()
        };
        candidates.find(has_leader).unwrap_or(first) as i32
    }

    async fn run(self: Arc<Self>, to: Target) {
        let (mut pause, mut obstacle) = (RETRY_MIN, None);
        while let Some(batch) = self.take(to, obstacle.as_deref()) {
            obstacle = None;
            match self.send(to, &batch).await {
                Verdict::Appended {
                    base_offset,
                    log_append_time_ms,
                } => {
                    self.written
                        .fetch_add(batch.len() as u64, Ordering::Relaxed);
                    let append_time = Some(log_append_time_ms).filter(|it| *it >= 0);
                    for (offset, queued) in (base_offset..).zip(batch) {
                        // The client may have disconnected.
                        drop(queued.reply.send(Ok(Written {
                            partition: to.partition,
                            offset,
                            timestamp_ms: append_time.unwrap_or(queued.record.timestamp_ms),
                        })));
                    }
                    pause = RETRY_MIN;
                }
                Verdict::Unavailable(reason) => {
                    obstacle = Some(reason);
                    self.put_back(to, batch);
                    sleep(pause).await;
                    pause = RETRY_MAX.min(pause * 2);
                }
                Verdict::Refused { reason, records } => {
                    self.put_back(to, self.refuse(batch, &reason, &records));
                }
                Verdict::Unknown(reason) => {
                    self.unknown
                        .fetch_add(batch.len() as u64, Ordering::Relaxed);
                    let error = unknown(&reason);
                    for queued in batch {
                        drop(queued.reply.send(Err(error.clone())));
                    }
                }
            }
        }
    }

    /// Fails the expired records, and takes the next batch. Removes the queue if it is empty.
    /// `obstacle` is the reason why the previous attempt has failed.
    fn take(&self, to: Target, obstacle: Option<&str>) -> Option<Vec<Queued>> {
        let now = Instant::now();
        let mut queues = self.queues.lock().unpoisoned();
        let Entry::Occupied(mut entry) = queues.entry(to.group.0) else {
            return None;
        };
        let queue = entry.get_mut();
        while let Some(expired) = queue.pop_front_if(|it| now - it.ticket.queued_at > QUEUE_TIMEOUT)
        {
            self.fail(
                expired,
                not_written(obstacle.unwrap_or("the partition is too slow")),
            );
        }
        let Some(first) = queue.pop_front() else {
            entry.remove();
            return None;
        };
        // The overhead of a record exceeds the header of a batch.
        let mut bytes = REST_RECORD_OVERHEAD_BYTES + first.record.bytes();
        let mut batch = vec![first];
        while let Some(next) = queue.pop_front_if(|next| {
            bytes += next.record.bytes();
            let may_share = next.is_with(&batch[0]) || (next.is_shared && batch[0].is_shared);
            may_share && bytes <= next.ticket.batch_bytes_max
        }) {
            batch.push(next);
        }
        Some(batch)
    }

    fn put_back(&self, to: Target, batch: Vec<Queued>) {
        let mut queues = self.queues.lock().unpoisoned();
        let queue = queues.entry(to.group.0).or_default();
        batch.into_iter().rev().for_each(|it| queue.push_front(it));
    }

    async fn send(&self, to: Target, batch: &[Queued]) -> Verdict {
        let Some(leadership) = self.broker.raft.need_leader(to.group) else {
            return Verdict::Unavailable("the partition has no leader".to_owned());
        };
        let leader = leadership.leader.broker;
        let bytes: usize = batch.iter().map(|it| it.record.bytes()).sum();
        let window = self.window(leader);
        let permit = window.acquire_many(bytes.min(REST_IN_FLIGHT_BYTES_MAX) as u32);
        let Ok(_permit) = timeout_at(batch[0].ticket.queued_at + QUEUE_TIMEOUT, permit).await
        else {
            return Verdict::Unavailable(format!("too many records wait for broker {leader}"));
        };
        let mut builder = BatchBuilder::with_capacity(REST_RECORD_OVERHEAD_BYTES + bytes);
        for Queued { record, .. } in batch {
            let (key, value) = (record.key.as_deref(), record.value.as_deref());
            builder.push_with_headers(record.timestamp_ms, key, value, &record.headers);
        }
        let batch = builder.finish(Compression::None, -1, -1, -1);
        let request = rest_records::Request {
            topic: to.topic,
            partition: to.partition,
            batch: batch.expect("only compression can fail"),
        };
        request.send(&self.broker, leader).await
    }

    fn window(&self, leader: u32) -> Arc<Semaphore> {
        let new = || Arc::new(Semaphore::new(REST_IN_FLIGHT_BYTES_MAX));
        let mut windows = self.windows.lock().unpoisoned();
        windows.entry(leader).or_insert_with(new).clone()
    }

    /// Fails the requests that have caused the refusal of a batch. Returns the records of the other
    /// requests. If the cause is not known, each request is tried alone.
    fn refuse(
        &self,
        mut batch: Vec<Queued>,
        reason: &str,
        invalid: &[(i32, String)],
    ) -> Vec<Queued> {
        let mut causes: HashMap<*const Ticket, &str> = HashMap::new();
        for (index, reason) in invalid {
            if let Some(queued) = usize::try_from(*index).ok().and_then(|it| batch.get(it)) {
                causes.entry(Arc::as_ptr(&queued.ticket)).or_insert(reason);
            }
        }
        if causes.is_empty() {
            if batch.iter().all(|it| it.is_with(&batch[0])) {
                causes.insert(Arc::as_ptr(&batch[0].ticket), reason);
            }
            batch.iter_mut().for_each(|it| it.is_shared = false);
        }
        let mut others = Vec::new();
        for queued in batch {
            match causes.get(&Arc::as_ptr(&queued.ticket)) {
                Some(reason) => {
                    let message = format!("the record's batch was refused: {reason}");
                    self.fail(queued, Error::new(code::RECORD_REFUSED, message));
                }
                None => others.push(queued),
            }
        }
        others
    }

    fn fail(&self, queued: Queued, error: Error) {
        self.failed.fetch_add(1, Ordering::Relaxed);
        // The client may have disconnected.
        drop(queued.reply.send(Err(error)));
    }
}

fn not_written(reason: &str) -> Error {
    let message = format_args!("the record was not written: {reason}");
    Error::new(code::RECORD_RETRIABLE, message)
}

fn unknown(reason: &str) -> Error {
    let message = format_args!("the record may or may not have been written: {reason}");
    Error::new(code::RECORD_RETRIABLE, message)
}
