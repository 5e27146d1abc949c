//! Queues the records of HTTP produce by partition, and passes them to [`Delivery`] in batches.
//!
//! A partition with queued records has one task, which has one batch in flight. The records that
//! arrive meanwhile share the next batch, so no record lingers, and records keep their order.
//!
//! A record is charged to the budget until it has its result, even if the client has disconnected.
//! A request is admitted whole, when its partitions hold less than the free part of the budget. A
//! slow partition therefore always leaves memory for the others.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use drave_broker::broker::Broker;
use drave_broker::broker_records::Target;
use drave_broker::collectors::RestMetrics;
use drave_broker::rest_records::{ANY_RECORD, RECORD_ERRORS_MAX, Verdict};
use drave_client::partition_of;
use drave_config::memory::Memory;
use drave_metadata::state::topic_configs::Conditions;
use drave_partition::registry::TopicHandle;
use drave_storage::Unpoisoned;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::delivery::{Delivery, POLL};
use super::error::{Error, Result, code};
use super::record::Record;
use crate::api_listener::{Charge, reserve};
use crate::limits::{REST_BATCH_BYTES_MAX, REST_RECORD_OVERHEAD_BYTES};

/// The time after which a record that no leader has accepted fails. Proxies wait for 60 s.
pub(super) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(50);
/// How long a request waits for its admission.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(20);
/// No request waits for admission to a partition that has appended nothing for this long.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// How long the refusals of one request's records may delay a partition's other records.
const REFUSALS_MAX: Duration = Duration::from_secs(2);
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
        let stopped = |_| Err(Error::unknown("the broker is shutting down"));
        self.0.await.unwrap_or_else(stopped)
    }
}

/// Is set when a record of a stream times out. The stream's later records are then not sent.
pub(super) type Gap = Arc<AtomicBool>;

/// What the records of one request share.
struct Ticket {
    deadline: Instant,
    batch_bytes_max: usize,
    /// With conditional append, the records for one partition are written or refused together.
    is_conditional: bool,
    gap: Option<Gap>,
    /// The part of a very large request that stays in the listener's budget.
    _excess: Charge,
}

struct Queued {
    record: Record,
    ticket: Arc<Ticket>,
    /// The record's charge.
    bytes: usize,
    /// Whether the record may share a batch with records that do not depend on it.
    is_shared: bool,
    reply: oneshot::Sender<Result<Written>>,
}

impl Queued {
    fn is_with(&self, other: &Queued) -> bool {
        self.ticket.is_conditional && Arc::ptr_eq(&self.ticket, &other.ticket)
    }

    fn follows_gap(&self) -> bool {
        (self.ticket.gap.as_ref()).is_some_and(|it| it.load(Ordering::Relaxed))
    }
}

struct Queue {
    records: VecDeque<Queued>,
    /// Includes the batch in flight.
    bytes: usize,
    progressed_at: Instant,
}

#[derive(Default)]
struct Queues {
    /// By Raft group. A queue exists while its task runs.
    by_group: HashMap<u64, Queue>,
    bytes: usize,
}

impl Queues {
    fn of(&mut self, to: Target) -> &mut Queue {
        (self.by_group.get_mut(&to.group.0)).expect("only the queue's task removes it")
    }
}

pub(super) struct Batcher {
    broker: Arc<Broker>,
    pub delivery: Delivery,
    queues: Mutex<Queues>,
    budget_bytes: usize,
    freed: Notify,
    hasher: RandomState,
    written: AtomicU64,
    failed: AtomicU64,
    unknown: AtomicU64,
}

impl Batcher {
    pub(super) fn new(broker: &Arc<Broker>) -> Arc<Batcher> {
        Arc::new(Batcher {
            broker: broker.clone(),
            delivery: Delivery::new(broker),
            queues: Mutex::default(),
            budget_bytes: Memory::of(&broker.config).rest_queued,
            freed: Notify::new(),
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
        metrics.queued_bytes = self.queues.lock().unpoisoned().bytes;
    }

    /// Queues the records of a request. After an error, none of them is queued. While the request
    /// waits, its records are in `charge`.
    pub(super) async fn submit(
        self: &Arc<Self>,
        topic: &TopicHandle,
        records: Vec<Record>,
        gap: Option<Gap>,
        mut charge: Charge,
    ) -> Result<Vec<Pending>> {
        let targets = self.targets(topic, &records)?;
        let is_conditional = match topic.settings.conditions {
            Conditions::Checked => true,
            Conditions::Ignored => false,
            // The other records may depend on the one that the leader will refuse.
            Conditions::Refused => records.iter().any(Record::has_condition),
        };
        let mut groups: Vec<u64> = targets.iter().map(|it| it.group.0).collect();
        groups.sort_unstable();
        groups.dedup();
        let weight: usize = records.iter().map(Record::weight).sum();
        let share = weight.min(self.budget_bytes / 4);
        let begun = Instant::now();
        let mut queues = loop {
            let freed = self.freed.notified();
            let is_stalled = {
                let queues = self.queues.lock().unpoisoned();
                let own = || groups.iter().filter_map(|it| queues.by_group.get(it));
                let backlog: usize = own().map(|it| it.bytes).sum();
                if backlog + 2 * share <= self.budget_bytes - queues.bytes {
                    break queues;
                }
                own().any(|it| it.progressed_at.elapsed() > STALLED_AFTER)
            };
            if is_stalled || begun.elapsed() > ADMISSION_TIMEOUT {
                return Err(Error::new(
                    code::UNAVAILABLE,
                    "too many records are queued: retry",
                ));
            }
            reserve(&mut charge, weight)?;
            timeout(POLL, freed).await.ok();
        };
        reserve(&mut charge, weight - share)?;
        let now = Instant::now();
        let ticket = Arc::new(Ticket {
            deadline: begun + DELIVERY_TIMEOUT,
            batch_bytes_max: if is_conditional {
                // The second half of a split batch would be appended without the condition.
                usize::MAX
            } else {
                topic.settings.max_message_bytes.min(REST_BATCH_BYTES_MAX)
            },
            is_conditional,
            gap,
            _excess: charge,
        });
        let enqueue = |(record, to): (Record, Target)| {
            let (reply, result) = oneshot::channel();
            let bytes = record.weight() * share / weight;
            queues.bytes += bytes;
            let queue = queues.by_group.entry(to.group.0).or_insert_with(|| {
                tokio::spawn(self.clone().run(to));
                Queue {
                    records: VecDeque::new(),
                    bytes: 0,
                    progressed_at: now,
                }
            });
            queue.bytes += bytes;
            queue.records.push_back(Queued {
                record,
                ticket: ticket.clone(),
                bytes,
                // A condition applies to a whole batch.
                is_shared: !is_conditional,
                reply,
            });
            Pending(result)
        };
        Ok(records.into_iter().zip(targets).map(enqueue).collect())
    }

    fn targets(&self, topic: &TopicHandle, records: &[Record]) -> Result<Vec<Target>> {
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
        records.iter().map(target_of).collect()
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
        let (mut pause, mut obstacle, mut count_max) = (RETRY_MIN, None, usize::MAX);
        let (mut offender, mut wasted) = (Weak::new(), Duration::ZERO);
        while let Some(batch) = self.take(to, count_max, obstacle.as_deref()) {
            let records: Vec<&Record> = batch.iter().map(|it| &it.record).collect();
            let begun = Instant::now();
            // The batch can have much younger records than its first.
            let deadline = batch[0].ticket.deadline.max(begun + STALLED_AFTER);
            match self.delivery.send(to, &records, deadline).await {
                Verdict::Appended {
                    base_offset,
                    log_append_time_ms,
                } => {
                    let append_time = Some(log_append_time_ms).filter(|it| *it >= 0);
                    let written = |(offset, queued): (i64, Queued)| {
                        let written = Written {
                            partition: to.partition,
                            offset,
                            timestamp_ms: append_time.unwrap_or(queued.record.timestamp_ms),
                        };
                        (queued, Ok(written))
                    };
                    self.finish(to, (base_offset..).zip(batch).map(written));
                    (pause, obstacle, count_max) = (RETRY_MIN, None, count_max.saturating_mul(2));
                }
                Verdict::Unavailable(reason) => {
                    obstacle = Some(reason);
                    self.put_back(to, batch);
                    sleep(pause).await;
                    pause = RETRY_MAX.min(pause * 2);
                }
                Verdict::Refused { reason, records } => {
                    // A refusal names few records, so a large batch could be sent very many times.
                    if records.len() >= RECORD_ERRORS_MAX {
                        count_max = 2 * RECORD_ERRORS_MAX;
                    }
                    let Some(ticket) = self.refuse(to, batch, &reason, &records) else {
                        continue;
                    };
                    if !offender.ptr_eq(&ticket) {
                        (offender, wasted) = (ticket, Duration::ZERO);
                    }
                    // A longer attempt has waited for a leader, which is not the request's fault.
                    wasted += begun.elapsed().min(RETRY_MAX);
                    if wasted > REFUSALS_MAX {
                        self.give_up(to, &offender, &reason);
                    }
                }
                Verdict::Unknown(reason) => {
                    let error = Error::unknown(&reason);
                    self.finish(to, batch.into_iter().map(|it| (it, Err(error.clone()))));
                    obstacle = Some(reason);
                }
            }
        }
    }

    /// Fails the expired records, and takes the next batch. Removes the queue if it is empty.
    /// `obstacle` is the reason why the previous attempt has failed.
    fn take(&self, to: Target, count_max: usize, obstacle: Option<&str>) -> Option<Vec<Queued>> {
        let (now, has_stopped) = (Instant::now(), self.delivery.has_stopped());
        let (mut queues, first) = loop {
            let mut queues = self.queues.lock().unpoisoned();
            let Some(first) = queues.of(to).records.pop_front() else {
                queues.by_group.remove(&to.group.0);
                return None;
            };
            let reason = if has_stopped || now > first.ticket.deadline {
                obstacle.unwrap_or("the partition is too slow")
            } else if first.follows_gap() {
                "an earlier record of the stream has timed out"
            } else {
                break (queues, first);
            };
            drop(queues);
            self.finish(to, [(first, Err(Error::not_written(reason)))]);
        };
        let queue = &mut queues.of(to).records;
        // The overhead of a record exceeds the header of a batch.
        let mut bytes = REST_RECORD_OVERHEAD_BYTES + first.record.bytes();
        let mut batch = vec![first];
        while let Some(next) = queue.pop_front_if(|next| {
            bytes += next.record.bytes();
            let is_shared = next.is_shared && batch[0].is_shared && batch.len() < count_max;
            let may_share = is_shared || next.is_with(&batch[0]);
            may_share && bytes <= next.ticket.batch_bytes_max && !next.follows_gap()
        }) {
            batch.push(next);
        }
        Some(batch)
    }

    fn put_back(&self, to: Target, batch: Vec<Queued>) {
        let mut queues = self.queues.lock().unpoisoned();
        let queue = &mut queues.of(to).records;
        batch.into_iter().rev().for_each(|it| queue.push_front(it));
    }

    /// Fails the records that have caused the refusal of a batch, and those that depend on them.
    /// Queues the others again. If the cause is not known, each record is tried alone.
    /// Returns the request of the first failed record.
    fn refuse(
        &self,
        to: Target,
        mut batch: Vec<Queued>,
        reason: &str,
        invalid: &[(i32, String)],
    ) -> Option<Weak<Ticket>> {
        let causes: HashMap<usize, &str> = (invalid.iter())
            .filter_map(|(index, reason)| Some((usize::try_from(*index).ok()?, &**reason)))
            .filter(|it| it.0 < batch.len())
            .collect();
        let is_whole =
            batch[0].ticket.is_conditional || invalid.iter().any(|it| it.0 == ANY_RECORD);
        let common_cause = (is_whole || batch.len() == 1).then_some(reason);
        if causes.is_empty() {
            batch.iter_mut().for_each(|it| it.is_shared = false);
        }
        let (mut refused, mut others) = (Vec::new(), Vec::new());
        for (index, queued) in batch.into_iter().enumerate() {
            match causes.get(&index).copied().or(common_cause) {
                Some(reason) => {
                    let message = format!("the record's batch was refused: {reason}");
                    refused.push((queued, Err(Error::new(code::RECORD_REFUSED, message))));
                }
                None => others.push(queued),
            }
        }
        let ticket = refused.first().map(|it| Arc::downgrade(&it.0.ticket));
        self.finish(to, refused);
        self.put_back(to, others);
        ticket
    }

    /// Fails the queued records of a request, without finding out which of them are valid.
    fn give_up(&self, to: Target, ticket: &Weak<Ticket>, reason: &str) {
        let error = Error::new(code::RECORD_REFUSED, reason)
            .within("the request has too many invalid records");
        let mut queues = self.queues.lock().unpoisoned();
        let queue = &mut queues.of(to).records;
        let own: VecDeque<_>;
        (own, *queue) =
            (queue.drain(..)).partition(|it| Arc::as_ptr(&it.ticket) == ticket.as_ptr());
        drop(queues);
        self.finish(to, own.into_iter().map(|it| (it, Err(error.clone()))));
    }

    /// Reports results. Every record leaves the budget here.
    fn finish(&self, to: Target, results: impl IntoIterator<Item = (Queued, Result<Written>)>) {
        let (mut bytes, mut has_progressed) = (0, false);
        for (queued, result) in results {
            let counter = match &result {
                Ok(_) => &self.written,
                Err(error) if error.may_be_written => &self.unknown,
                Err(_) => &self.failed,
            };
            counter.fetch_add(1, Ordering::Relaxed);
            if !result.as_ref().is_err_and(Error::is_retriable) {
                has_progressed = true;
            } else if let Some(gap) = &queued.ticket.gap {
                gap.store(true, Ordering::Relaxed);
            }
            bytes += queued.bytes;
            // The client may have disconnected.
            drop(queued.reply.send(result));
        }
        let mut queues = self.queues.lock().unpoisoned();
        queues.bytes -= bytes;
        let queue = queues.of(to);
        queue.bytes -= bytes;
        if has_progressed {
            queue.progressed_at = Instant::now();
        }
        self.freed.notify_waiters();
    }
}
