//! A producer for one topic: batches records, keeps several requests in flight and retries
//! retriable errors without reordering.
//!
//! Callers append to the partition's open batch under a briefly held lock. One task, `Sender`, owns
//! all later steps: it closes batches, assigns sequence numbers, combines batches into one request
//! per broker, and reports results. One worker task per broker writes the requests in order and
//! waits for the responses.
//!
//! Invariants:
//!
//! - A partition's batches are sent in sequence order.
//! - While a batch awaits a retry, no other batch of its partition is sent.
//! - All in-flight batches of a partition go to the same broker.

mod accumulator;
mod partitioner;
mod sender;
mod worker;

use std::collections::{BTreeMap, HashMap};
use std::iter::Peekable;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use drave_primitives::Unpoisoned;
use kafka_protocol::messages::{InitProducerIdRequest, ProducerId};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use self::accumulator::Accumulator;
pub use self::partitioner::partition_of;
use self::sender::{Numbering, Sender};
use super::batch::{BatchBuilder, Compression};
use super::cluster::{Cluster, Needed};
use super::error::{ClientError, check};
use super::transactions::{ProducerEpoch, ProducerIdentity};

/// Producer settings. Settings that also exist in Kafka use Kafka's names.
#[derive(Clone, Debug)]
pub struct ProducerConfig {
    /// 0, 1, or -1 for `all`.
    pub acks: i16,
    /// `enable.idempotence`: the broker discards duplicates caused by retries. Requires `acks`
    /// -1.
    pub idempotent: bool,
    /// Makes the records part of transactions; requires `idempotent`. [`super::TransactionManager`]
    /// adds partitions to a transaction and ends it.
    pub transactional: Option<ProducerIdentity>,
    /// `linger.ms`: how long a batch waits for more records. Unless this is zero, a partial batch
    /// also waits for the response to the partition's previous batch.
    pub linger: Duration,
    /// `batch.size`: bytes of a batch before compression. A larger record gets a batch of its
    /// own.
    pub batch_bytes: usize,
    /// `max.request.size`: bytes of a request. A larger batch gets a request of its own.
    pub request_bytes: usize,
    /// `buffer.memory`: bytes of unacknowledged records before `send` waits.
    pub buffer_bytes: usize,
    /// `max.in.flight.requests.per.connection`.
    pub in_flight_max: usize,
    /// `compression.type`.
    pub compression: Compression,
    /// `request.timeout.ms`: how long the broker may take for one request.
    pub request_timeout: Duration,
    /// `delivery.timeout.ms`: how long a batch is retried before the producer fails.
    pub delivery_timeout: Duration,
}

impl Default for ProducerConfig {
    fn default() -> Self {
        ProducerConfig {
            acks: -1,
            idempotent: true,
            transactional: None,
            linger: Duration::from_millis(5),
            batch_bytes: 256 << 10,
            request_bytes: 4 << 20,
            buffer_bytes: 32 << 20,
            in_flight_max: 5,
            compression: Compression::None,
            request_timeout: Duration::from_secs(10),
            delivery_timeout: Duration::from_secs(120),
        }
    }
}

/// A record to send.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewRecord<'a> {
    /// The record's key, or `None` for a null key.
    pub key: Option<&'a [u8]>,
    /// `None`: a tombstone.
    pub value: Option<&'a [u8]>,
    /// Names and values in order; a name may occur more than once.
    pub headers: &'a [(String, Option<Bytes>)],
    /// Timestamp in milliseconds since 1970, or `None` for the current time.
    pub timestamp: Option<i64>,
}

/// Result of one batch, passed to the producer's `report` callback.
#[derive(Debug)]
pub struct BatchReport {
    /// Partition index.
    pub partition: i32,
    /// The broker to which the batch was last sent.
    pub broker: i32,
    /// Number of records sent to the partition before this batch's first record. Batches may be
    /// reported out of order.
    pub first: u64,
    /// Size of the batch, compressed.
    pub bytes: usize,
    /// When each record was passed to `send`, in order.
    pub appended_at: Vec<Instant>,
    /// Offset of the first record, -1 if the broker did not return one, or why the batch failed.
    pub outcome: Result<i64, ClientError>,
}

type Report = Box<dyn Fn(BatchReport) + Send + Sync>;

/// Sends records to one topic. Dropping it discards the records that are not sent yet.
pub struct Producer {
    shared: Arc<Shared>,
    partitions: usize,
    sender: tokio::task::JoinHandle<()>,
}

struct Shared {
    config: ProducerConfig,
    state: Mutex<State>,
    /// Wakes the sender task.
    work: Notify,
    /// Wakes callers that wait for buffer space, and `flush`.
    progress: Notify,
    flushing: AtomicBool,
}

struct State {
    partitions: Vec<Accumulator>,
    /// Total size of the records whose result has not been reported yet.
    buffered: usize,
    failed: Option<ClientError>,
    /// Number of batches that were sent again, by [`ClientError::kind`].
    retries: BTreeMap<String, u64>,
}

impl Producer {
    /// Looks up the topic's partitions, creating the topic if brokers do so automatically, and
    /// requests a producer id if the producer is idempotent. A partition without a leader delays
    /// only its own records.
    pub async fn new(
        cluster: Cluster,
        topic: &str,
        config: ProducerConfig,
        report: impl Fn(BatchReport) + Send + Sync + 'static,
    ) -> Result<Producer, ClientError> {
        let leaders = cluster.wait_for_leaders(topic, true, Needed::Any).await?;
        let identity = if config.idempotent && config.transactional.is_none() {
            producer_id(&cluster).await?
        } else {
            ProducerEpoch { id: -1, epoch: -1 }
        };
        let partitions = leaders.len();
        let shared = Arc::new(Shared {
            config,
            state: Mutex::new(State {
                partitions: leaders.into_iter().map(Accumulator::new).collect(),
                buffered: 0,
                failed: None,
                retries: BTreeMap::new(),
            }),
            work: Notify::new(),
            progress: Notify::new(),
            flushing: AtomicBool::new(false),
        });
        let (events, inbox) = mpsc::channel(1024);
        let sender = Sender {
            shared: shared.clone(),
            cluster,
            topic: topic.into(),
            identity,
            numbering: vec![Numbering::default(); partitions],
            report: Box::new(report),
            brokers: Default::default(),
            events,
            refreshing: false,
            start: 0,
            stalled: HashMap::new(),
        };
        Ok(Producer {
            shared,
            partitions,
            sender: sender.spawn(inbox),
        })
    }

    /// Number of the topic's partitions.
    pub fn partitions(&self) -> usize {
        self.partitions
    }

    /// Number of batches that were sent again so far, by [`ClientError::kind`].
    pub fn retries(&self) -> BTreeMap<String, u64> {
        self.shared.state.lock().unpoisoned().retries.clone()
    }

    /// Chooses the partition for a key as Kafka's default partitioner does.
    pub fn partition_of(&self, key: &[u8]) -> usize {
        partition_of(key, self.partitions)
    }

    /// Chooses the partition for records without a key: the first one with a known leader, from
    /// `first` on and wrapping around.
    pub fn available_partition(&self, first: usize) -> usize {
        let state = self.shared.state.lock().unpoisoned();
        let mut candidates = (first..first + self.partitions).map(|it| it % self.partitions);
        let available = candidates.find(|it| state.partitions[*it].leader >= 0);
        available.unwrap_or(first % self.partitions)
    }

    /// Sends a record with the current time and without headers; waits while the buffer is
    /// full.
    pub async fn send(
        &self,
        partition: usize,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<(), ClientError> {
        let record = NewRecord {
            key,
            value,
            ..NewRecord::default()
        };
        self.send_record(partition, record).await
    }

    /// Sends a record; waits while the buffer is full.
    pub async fn send_record(
        &self,
        partition: usize,
        record: NewRecord<'_>,
    ) -> Result<(), ClientError> {
        self.send_all([(partition, record)]).await
    }

    /// Sends records in order, each to its partition; waits while the buffer is full. Cheaper than
    /// separate calls, because the records that fit share one lock acquisition and one clock read.
    pub async fn send_all<'a>(
        &self,
        records: impl IntoIterator<Item = (usize, NewRecord<'a>)>,
    ) -> Result<(), ClientError> {
        let mut records = records.into_iter().peekable();
        self.append(&mut records)?;
        while records.peek().is_some() {
            let progress = self.shared.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            self.append(&mut records)?;
            if records.peek().is_some() {
                progress.await;
            }
        }
        Ok(())
    }

    /// Like [`Producer::send`], but returns `false` instead of waiting while the buffer is
    /// full.
    pub fn try_send(
        &self,
        partition: usize,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<bool, ClientError> {
        let record = NewRecord {
            key,
            value,
            ..NewRecord::default()
        };
        let mut records = std::iter::once((partition, record)).peekable();
        self.append(&mut records)?;
        Ok(records.peek().is_none())
    }

    /// Appends records until the buffer is full.
    fn append<'a>(
        &self,
        records: &mut Peekable<impl Iterator<Item = (usize, NewRecord<'a>)>>,
    ) -> Result<(), ClientError> {
        let config = &self.shared.config;
        let now = Instant::now();
        #[expect(
            clippy::disallowed_methods,
            reason = "a producer has only its wall clock"
        )]
        let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let timestamp = since_1970.map_or(0, |since| since.as_millis() as i64);
        let mut wake = false;
        let mut state = self.shared.state.lock().unpoisoned();
        if let Some(error) = &state.failed {
            return Err(error.clone());
        }
        while state.buffered < config.buffer_bytes
            && let Some((partition, record)) = records.next()
        {
            let bytes = BatchBuilder::record_bytes_max(record.key, record.value, record.headers);
            state.buffered += bytes;
            let accumulator = &mut state.partitions[partition];
            wake |= accumulator.append(&record, bytes, config.batch_bytes, now, timestamp);
        }
        drop(state);
        if wake {
            self.shared.work.notify_one();
        }
        Ok(())
    }

    /// Sends buffered records without lingering, and waits until all results are reported.
    pub async fn flush(&self) -> Result<(), ClientError> {
        self.shared.flushing.store(true, Ordering::Release);
        self.shared.work.notify_one();
        let outcome = loop {
            let progress = self.shared.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            {
                let state = self.shared.state.lock().unpoisoned();
                if let Some(error) = &state.failed {
                    break Err(error.clone());
                }
                if state.buffered == 0 {
                    break Ok(());
                }
            }
            progress.await;
        };
        self.shared.flushing.store(false, Ordering::Release);
        outcome
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.sender.abort();
    }
}

async fn producer_id(cluster: &Cluster) -> Result<ProducerEpoch, ClientError> {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(None)
        .with_transaction_timeout_ms(60_000)
        .with_producer_id(ProducerId(-1))
        .with_producer_epoch(-1);
    cluster
        .retry(cluster.retry_timeout(), || async {
            let response = cluster.call(&request).await?;
            check(response.error_code, || "producer id".to_owned(), None)?;
            Ok(ProducerEpoch {
                id: *response.producer_id,
                epoch: response.producer_epoch,
            })
        })
        .await
}
