//! Producers that log the outcome of every record in the history.

pub(super) mod http;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::history::{
    Client, Key, Outcome, ProducerKind, Responder, Responders, Transaction, Transforms, Write,
};
use crate::poison::Unpoisoned;
use crate::record::{self, RecordId};
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};

use self::http::Requests;
use super::clock::Clock;
use drave_client::{BatchReport, Cluster, Producer, ProducerConfig};

/// Time between bursts of records.
pub(super) const TICK: Duration = Duration::from_millis(5);
/// `delivery.timeout.ms`.
pub(super) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// `request.timeout.ms`. Kafka's default of 30 s would hide how long the cluster takes to
/// recover; the client allows two seconds more.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// Time limit for the records in flight when a producer stops. Longer than
/// [`DELIVERY_TIMEOUT`].
const FLUSH_TIMEOUT: Duration = Duration::from_secs(65);
/// Pause before a failed producer is replaced.
pub(super) const PAUSE: Duration = Duration::from_millis(100);

/// Progress counters and id allocators that all clients of a scenario share.
#[derive(Debug, Default)]
pub(super) struct Counters {
    /// Acknowledged records.
    pub(super) acknowledged: AtomicU64,
    /// When each partition last acknowledged a record, in microseconds; 0: never.
    pub(super) last_us: Vec<AtomicU64>,
    /// Longest time in which a partition acknowledged nothing, in microseconds.
    pub(super) worst_gap_us: AtomicU64,
    /// Highest offset that a consumer has reached in each partition.
    pub(super) read_to: Vec<AtomicI64>,
    /// When a share consumer last had records or could not fetch, in microseconds.
    pub(super) last_shared_us: AtomicU64,
    /// When a share consumer last received records, in microseconds.
    pub(super) last_delivery_us: AtomicU64,
    /// When a consumer last read a record, in microseconds.
    pub(super) last_read_us: AtomicU64,
    /// When a transactional producer last committed, in microseconds.
    pub(super) last_transaction_us: AtomicU64,
    /// When a member of the consumer group last committed a transaction, in microseconds.
    pub(super) last_transform_us: AtomicU64,
    /// When an OffsetCommit last succeeded, in microseconds.
    pub(super) last_offset_commit_us: AtomicU64,
    pub(super) responders: Mutex<Responders>,
    /// Whether a consumer was far behind the readable records, although it kept receiving some.
    pub(super) had_backlog: AtomicBool,
    pub(super) http_requests: Mutex<Requests>,
    next_producer: AtomicU32,
    pub(super) next_transaction: AtomicU32,
}

impl Counters {
    pub(super) fn new(partitions: u32) -> Counters {
        Counters {
            last_us: (0..partitions).map(|_| AtomicU64::new(0)).collect(),
            read_to: (0..partitions).map(|_| AtomicI64::new(0)).collect(),
            ..Counters::default()
        }
    }

    /// Records that a client has received a response for a partition from this broker.
    pub(super) fn responded(&self, client: Client, partition: u32, broker: i32, now_us: u64) {
        self.responders.lock().unpoisoned().record(Responder {
            client,
            partition,
            from_us: now_us,
            broker,
        });
    }

    pub(super) fn count(&self, partition: usize, records: usize, now_us: u64) {
        self.acknowledged
            .fetch_add(records as u64, Ordering::Relaxed);
        let last = self.last_us[partition].swap(now_us, Ordering::Relaxed);
        if last > 0 {
            let gap = now_us.saturating_sub(last);
            self.worst_gap_us.fetch_max(gap, Ordering::Relaxed);
        }
    }
}

/// Settings of one producer.
pub(super) struct ProducerTask {
    pub(super) cluster: Cluster,
    pub(super) topic: String,
    pub(super) partitions: u32,
    /// 1, or -1 for `all`.
    pub(super) acks: i16,
    pub(super) idempotent: bool,
    /// Records per second.
    pub(super) rate: u32,
    pub(super) value_bytes: usize,
    /// Whether records have keys. If so, some records are tombstones.
    pub(super) keyed: bool,
    pub(super) request_timeout: Duration,
    pub(super) clock: Clock,
    pub(super) counters: Arc<Counters>,
}

impl ProducerTask {
    /// Allocates a new producer number.
    pub(super) fn next_producer(&self) -> ProducerKind {
        ProducerKind {
            producer: self.counters.next_producer.fetch_add(1, Ordering::Relaxed),
            acks: self.acks,
            idempotent: self.idempotent,
        }
    }
}

/// The records of a producer and of its replacements after errors.
#[derive(Default)]
pub(super) struct ProducerHistory {
    /// One entry for each producer.
    pub(super) kinds: Vec<ProducerKind>,
    pub(super) writes: Vec<Write>,
    pub(super) transactions: Vec<Transaction>,
    pub(super) transforms: Transforms,
    /// See [`crate::history::History::repeated`].
    pub(super) repeated: BTreeMap<String, u64>,
}

impl ProducerHistory {
    /// Adds the records of a producer that has stopped; `error` is the result of records without a
    /// response.
    pub(super) fn add(
        &mut self,
        kind: ProducerKind,
        recorded: &Mutex<RecordedWrites>,
        error: &str,
        now_us: u64,
    ) {
        let mut recorded = recorded.lock().unpoisoned();
        recorded.fail_pending(error, now_us);
        self.kinds.push(kind);
        self.writes.append(&mut recorded.writes);
        for (error, count) in std::mem::take(&mut recorded.repeated) {
            *self.repeated.entry(error).or_default() += count;
        }
    }

    /// Adds the history of other producers.
    pub(super) fn append(&mut self, mut other: ProducerHistory) {
        self.kinds.append(&mut other.kinds);
        self.writes.append(&mut other.writes);
        self.transactions.append(&mut other.transactions);
        self.transforms.append(other.transforms);
        for (error, count) in other.repeated {
            *self.repeated.entry(error).or_default() += count;
        }
    }
}

/// The records of a running producer, shared with the client's batch report callback.
pub(super) struct RecordedWrites {
    writes: Vec<Write>,
    /// For each partition, the positions in `writes` of its records in order of sending.
    sent: Vec<Vec<usize>>,
    pub(super) repeated: BTreeMap<String, u64>,
}

impl RecordedWrites {
    pub(super) fn new(partitions: u32) -> Arc<Mutex<RecordedWrites>> {
        Arc::new(Mutex::new(RecordedWrites {
            writes: Vec::new(),
            sent: vec![Vec::new(); partitions as usize],
            repeated: BTreeMap::new(),
        }))
    }

    /// Fails all records that have no result yet.
    fn fail_pending(&mut self, error: &str, now_us: u64) {
        for write in self.writes.iter_mut().filter(|it| it.answered_us == 0) {
            write.answered_us = now_us;
            write.outcome = Outcome::GivenUp {
                error: error.to_owned(),
            };
        }
    }
}

/// Writes until the scenario stops. A producer that fails permanently, for example on an invalid
/// sequence, is replaced by a producer with a new number.
pub(super) async fn produce(
    task: ProducerTask,
    mut stop: watch::Receiver<bool>,
) -> ProducerHistory {
    let mut produced = ProducerHistory::default();
    while !*stop.borrow() {
        let (kind, recorded) = (task.next_producer(), RecordedWrites::new(task.partitions));
        let ended = run_producer(&task, kind, &recorded, &mut stop).await;
        produced.add(kind, &recorded, &ended, task.clock.now_us());
        sleep(PAUSE).await;
    }
    produced
}

/// Writes as one producer. Returns the error for records that are still without a response.
async fn run_producer(
    task: &ProducerTask,
    kind: ProducerKind,
    recorded: &Arc<Mutex<RecordedWrites>>,
    stop: &mut watch::Receiver<bool>,
) -> String {
    let config = ProducerConfig {
        acks: kind.acks,
        idempotent: kind.idempotent,
        request_timeout: task.request_timeout,
        delivery_timeout: DELIVERY_TIMEOUT,
        ..ProducerConfig::default()
    };
    let report = reporter(task, kind, recorded);
    let started = Producer::new(task.cluster.clone(), &task.topic, config, report);
    let producer = tokio::select! {
        started = started => match started {
            Ok(producer) => producer,
            Err(error) => return error.to_string(),
        },
        _ = stop.changed() => return "stopped".to_owned(),
    };
    let ended = write(task, kind, recorded, &producer, stop).await;
    recorded.lock().unpoisoned().repeated = producer.retries();
    ended.err().unwrap_or_else(|| "stopped".to_owned())
}

/// Sends records at the configured rate until the scenario stops, then waits for the ones in
/// flight.
async fn write(
    task: &ProducerTask,
    kind: ProducerKind,
    recorded: &Mutex<RecordedWrites>,
    producer: &Producer,
    stop: &mut watch::Receiver<bool>,
) -> Result<(), String> {
    let mut pace = Pace::new(task.rate);
    let mut sequence = 0;
    loop {
        tokio::select! {
            due = pace.due(sequence) => {
                for _ in 0..due {
                    let id = RecordId::new(kind.producer, sequence);
                    // Records are distributed over the partitions round-robin.
                    let partition = if task.keyed {
                        Key::of(id).partition(task.partitions)
                    } else {
                        ((sequence + u64::from(kind.producer)) % u64::from(task.partitions)) as u32
                    };
                    if !send_record(task, recorded, producer, id, partition, None)? {
                        break;
                    }
                    sequence += 1;
                }
            }
            _ = stop.changed() => break,
        }
    }
    flush(producer).await
}

/// Limits a producer to its rate.
pub(super) struct Pace {
    began: Instant,
    ticks: Interval,
    /// Records per second.
    rate: u32,
}

impl Pace {
    pub(super) fn new(rate: u32) -> Pace {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        Pace {
            began: Instant::now(),
            ticks,
            rate,
        }
    }

    /// Waits for the next burst and returns its size, given the number of records written so
    /// far.
    pub(super) async fn due(&mut self, written: u64) -> u64 {
        self.ticks.tick().await;
        let due = (self.began.elapsed().as_secs_f64() * f64::from(self.rate)) as u64;
        // After a stall, missed records are sent over several bursts.
        let burst = u64::from(self.rate).div_ceil(20).max(1);
        due.saturating_sub(written).min(burst)
    }
}

/// Waits until all records sent have a result.
pub(super) async fn flush(producer: &Producer) -> Result<(), String> {
    match timeout(FLUSH_TIMEOUT, producer.flush()).await {
        Ok(flushed) => flushed.map_err(|error| error.to_string()),
        Err(_) => Err("timed out waiting for the producer to flush".to_owned()),
    }
}

/// Adds a record to the history and sends it. Returns `false` if the client's buffer is full.
pub(super) fn send_record(
    task: &ProducerTask,
    recorded: &Mutex<RecordedWrites>,
    producer: &Producer,
    id: RecordId,
    partition: u32,
    transaction: Option<u32>,
) -> Result<bool, String> {
    let index = partition as usize;
    let key = task.keyed.then(|| Key::of(id));
    let deletes = key.is_some_and(|key| key.deletion() == id);
    let value = (!deletes).then(|| record::encode(id, task.value_bytes));
    {
        let mut recorded = recorded.lock().unpoisoned();
        let position = recorded.writes.len();
        recorded.sent[index].push(position);
        recorded.writes.push(Write {
            id,
            partition,
            transaction,
            sent_us: task.clock.now_us(),
            answered_us: 0,
            outcome: Outcome::GivenUp {
                error: "no response".to_owned(),
            },
        });
    }
    let key = key.map(Key::encode);
    let sent = producer.try_send(index, key.as_ref().map(|key| &key[..]), value.as_deref());
    if !matches!(sent, Ok(true)) {
        let mut recorded = recorded.lock().unpoisoned();
        recorded.sent[index].pop();
        recorded.writes.pop();
    }
    sent.map_err(|error| error.to_string())
}

/// Records the result of each batch.
pub(super) fn reporter(
    task: &ProducerTask,
    kind: ProducerKind,
    recorded: &Arc<Mutex<RecordedWrites>>,
) -> impl Fn(BatchReport) + Send + Sync + 'static {
    let (clock, recorded, counters) = (task.clock, recorded.clone(), task.counters.clone());
    move |report| {
        let now_us = clock.now_us();
        let (partition, records) = (report.partition as usize, report.appended_at.len());
        if report.outcome.is_ok() {
            counters.count(partition, records, now_us);
            let client = Client::Producer(kind.producer);
            counters.responded(client, partition as u32, report.broker, now_us);
        }
        let mut recorded = recorded.lock().unpoisoned();
        for n in 0..records {
            let position = recorded.sent[partition][report.first as usize + n];
            // A dropped producer may still report a batch after its writes moved to the history.
            let Some(write) = recorded.writes.get_mut(position) else {
                continue;
            };
            // 0 marks a record without a result.
            write.answered_us = now_us.max(1);
            write.outcome = match &report.outcome {
                Ok(base) => Outcome::Acknowledged {
                    offset: (*base >= 0).then_some(base + n as i64),
                },
                Err(error) => Outcome::GivenUp {
                    error: error.to_string(),
                },
            };
        }
    }
}
