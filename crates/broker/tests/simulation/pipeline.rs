//! A producer with several requests in flight, which follows the rules of a real client library.
//! The oracle learns what that library would report to its application.
//!
//! | | librdkafka | Java | franz-go |
//! | --- | --- | --- | --- |
//! | a success | also acknowledges all earlier batches | acknowledges its batch | counts only for the oldest batch |
//! | a retriable error | resends all batches once none is in flight | resends them one at a time | as librdkafka, but one at a time until a success |
//! | out of order, behind a failed batch | resends in a new epoch, or aborts the transaction | retries | ignores it |
//! | a refusal | resends the other batches of all partitions in a new epoch | the same for one partition | also fails the partition's later batches |
//! | a slow response | waits | disconnects at the request timeout | disconnects later |
//!
//! The sources are `rdkafka_request.c` and `rdkafka_idempotence.c`, `TransactionManager.java`, and
//! `sink.go`. Batches never expire, because a library then accepts duplicates.
#![expect(
    clippy::disallowed_methods,
    reason = "the limit on requests in flight bounds the channels"
)]

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::info;

use super::client::{self, Client, To, is_worth_a_retry};
use super::cluster::{Cluster, STATE, TopicPartition, read_frame, write_frame};
use super::history::{RecordId, TransactionNumber, Written};
use super::producer::{Outgoing, PRODUCE_VERSION, Producer, TransactionContext};
use super::trace::now_ms;

/// Keys of the compacted topic.
const KEYS: u64 = 8;
const VALUE_LENGTH: u64 = 600;
const RECORDS: u64 = 5;
const IN_FLIGHT_MAX: usize = 5;
/// The range of `request.timeout.ms`. Many stalls last longer.
const REQUEST_TIMEOUT_MS: (u64, u64) = (200, 1_000);
const RETRY_BACKOFF_MS: (u64, u64) = (10, 150);
/// How often the producer checks its timers.
const TICK: Duration = Duration::from_millis(5);
/// A connection breaks after one in this many responses, and after every second refusal.
const BROKEN: u64 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Library {
    Librdkafka,
    Java,
    FranzGo,
}

/// A batch that the application will send.
#[derive(Clone, Copy)]
pub(crate) struct Planned {
    pub(crate) place: TopicPartition,
    /// The time since the previous batch.
    pub(crate) after_ms: u64,
    /// Whether the batch expects the offset at which the producer believes the log to end.
    pub(crate) is_conditional: bool,
}

impl Planned {
    pub(crate) fn plain(place: TopicPartition, after_ms: u64) -> Planned {
        Planned {
            place,
            after_ms,
            is_conditional: false,
        }
    }
}

/// A batch without a final outcome.
struct Batch {
    records: Vec<Outgoing>,
    timestamp: i64,
    expected_offset: Option<i64>,
    /// Set once the batch is sent in the current epoch.
    sequence: Option<i32>,
    is_in_flight: bool,
}

impl Batch {
    fn ids(&self) -> Vec<RecordId> {
        self.records.iter().map(|record| record.id).collect()
    }
}

/// The producer's state for one partition.
#[derive(Default)]
struct Partition {
    batches: VecDeque<Batch>,
    epoch: i16,
    /// The requests in flight, including those whose batch has an outcome, and their broker.
    in_flight: usize,
    node: usize,
    /// No request is sent before this time, or while `is_draining` and a request is in flight.
    retry_ms: u64,
    is_draining: bool,
    /// Whether the last response was a success.
    has_succeeded: bool,
    /// Whether a batch of this epoch was refused, so that the sequence numbers have a gap.
    has_gap: bool,
}

struct Request {
    place: TopicPartition,
    first: RecordId,
    sent_ms: u64,
}

struct Connection {
    number: u64,
    frames: UnboundedSender<Bytes>,
    requests: VecDeque<Request>,
    task: JoinHandle<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A response on a connection with this node and number, or `None` if the connection has failed.
type Received = (usize, u64, Option<Bytes>);

pub(crate) struct Pipeline {
    cluster: Arc<Cluster>,
    library: Library,
    /// Identifies the application, whose records must keep their order.
    sender: u64,
    request_timeout_ms: u64,
    /// Finds the leaders.
    metadata: Client,
    connections: BTreeMap<usize, Connection>,
    opened: u64,
    received: (UnboundedSender<Received>, UnboundedReceiver<Received>),
    partitions: BTreeMap<TopicPartition, Partition>,
    /// librdkafka starts a new epoch as soon as no request is in flight.
    needs_epoch: bool,
    within: Option<(TransactionNumber, TransactionContext)>,
}

impl Pipeline {
    /// Chooses a library and its timeout.
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Pipeline {
        let request_timeout = cluster.random_ms(REQUEST_TIMEOUT_MS.0, REQUEST_TIMEOUT_MS.1);
        let mut metadata = Client::new(cluster);
        metadata.request_timeout = Some(Duration::from_millis(300));
        Pipeline {
            cluster: cluster.clone(),
            library: match cluster.random(0..4) {
                0 => Library::Java,
                1 => Library::FranzGo,
                _ => Library::Librdkafka,
            },
            sender: cluster.oracle().history.add_sender(),
            request_timeout_ms: request_timeout.as_millis() as u64,
            metadata,
            connections: BTreeMap::new(),
            opened: 0,
            received: unbounded_channel(),
            partitions: BTreeMap::new(),
            needs_epoch: false,
            within: None,
        }
    }

    /// Sends new records as planned, and waits until each has an outcome. After an error, the
    /// producer is unusable.
    pub(crate) async fn write(
        &mut self,
        producer: &mut Producer,
        plan: &[Planned],
        within: Option<(TransactionNumber, TransactionContext)>,
    ) -> Result<(), ResponseError> {
        self.within = within;
        let (mut plan, mut last_ms) = (plan.iter().peekable(), now_ms());
        loop {
            while let Some(planned) = plan.next_if(|it| now_ms() >= last_ms + it.after_ms) {
                last_ms += planned.after_ms;
                self.add(*planned);
            }
            let is_idle = self.partitions.values().all(|it| it.in_flight == 0);
            if is_idle && std::mem::take(&mut self.needs_epoch) {
                producer.epoch += 1;
                for partition in self.partitions.values_mut() {
                    (partition.batches.iter_mut()).for_each(|batch| batch.sequence = None);
                }
            }
            let is_empty = self.partitions.values().all(|it| it.batches.is_empty());
            if is_idle && is_empty && plan.peek().is_none() {
                return Ok(());
            }
            for place in self.partitions.keys().copied().collect::<Vec<_>>() {
                while self.send_next(producer, place).await.is_some() {}
            }
            if let Ok(Some(received)) = timeout(TICK, self.received.1.recv()).await {
                self.receive(producer, received)?;
            }
            self.expire_requests();
        }
    }

    fn add(&mut self, planned: Planned) {
        let (cluster, place) = (&self.cluster, planned.place);
        let new = |_| {
            let key = Bytes::from(format!("key{}", cluster.random(0..KEYS)));
            let is_tombstone = place.0 == STATE && cluster.random(0..5) == 0;
            let value = vec![b'v'; cluster.random(0..VALUE_LENGTH) as usize];
            let history = &mut cluster.oracle().history;
            let id = history.add_write(Written {
                place,
                key: key.clone(),
                is_tombstone,
                transaction: self.within.map(|(number, _)| number),
                is_acknowledged: false,
                offset: None,
            });
            history.senders.insert(id, self.sender);
            let value = (!is_tombstone).then_some(value);
            Outgoing { id, key, value }
        };
        let records = (0..=cluster.random(0..RECORDS)).map(new).collect();
        let batches = &mut self.partitions.entry(place).or_default().batches;
        let expected_offset = planned.is_conditional.then(|| {
            let pending: usize = batches.iter().map(|it| it.records.len()).sum();
            cluster.oracle().history.acknowledged_end(place) + pending as i64
        });
        batches.push_back(Batch {
            records,
            timestamp: now_ms() as i64,
            expected_offset,
            sequence: None,
            is_in_flight: false,
        });
    }

    /// Sends the next batch of a partition, if the library would do so now.
    async fn send_next(&mut self, producer: &mut Producer, place: TopicPartition) -> Option<()> {
        let partition = self.partitions.get_mut(&place)?;
        let at = partition.batches.iter().position(|it| !it.is_in_flight)?;
        partition.is_draining &= partition.in_flight > 0;
        let in_flight_max = match self.library {
            _ if partition.is_draining || self.needs_epoch => 0,
            Library::Java if partition.batches[at].sequence.is_some() => 1,
            Library::FranzGo if !partition.has_succeeded => 1,
            _ => IN_FLIGHT_MAX,
        };
        if partition.in_flight >= in_flight_max || now_ms() < partition.retry_ms {
            return None;
        }
        if partition.epoch != producer.epoch {
            // A partition adopts a new epoch once no batch has a sequence number of the old one.
            if partition.batches[0].sequence.is_none() {
                (partition.epoch, partition.has_gap) = (producer.epoch, false);
                producer.sequences.remove(&place);
            } else {
                partition.batches[at].sequence?;
            }
        }
        if partition.in_flight == 0 {
            let leader = self.metadata.find(&To::Leader(place)).await;
            if leader.is_none() {
                partition.retry_ms = now_ms() + RETRY_BACKOFF_MS.1;
            }
            partition.node = leader?;
        }
        let batch = &mut partition.batches[at];
        let count = batch.records.len();
        let sequence = batch.sequence;
        let sequence = sequence.unwrap_or_else(|| producer.take_sequence(place, count));
        (batch.sequence, batch.is_in_flight) = (Some(sequence), true);
        partition.in_flight += 1;
        let within = self.within.map(|(_, within)| within);
        let numbers = (producer.id, partition.epoch, sequence);
        let (records, first) = (&batch.records, batch.records[0].id);
        let encoded = super::producer::batch(
            records,
            numbers,
            within,
            batch.timestamp,
            batch.expected_offset,
        );
        let request = super::producer::request(place, encoded, within);
        let request = request.with_timeout_ms(self.request_timeout_ms as i32);
        let (node, library) = (partition.node, self.library);
        info!(target: "simulation", ?library, ?place, node, first, ?numbers, "produce");
        let frame = client::encode(&request, self.version(), 0);
        let connection = self.connection(node);
        // A failed connection is reported through `received`.
        connection.frames.send(frame).ok();
        connection.requests.push_back(Request {
            place,
            first,
            sent_ms: now_ms(),
        });
        Some(())
    }

    fn version(&self) -> i16 {
        (self.within).map_or(PRODUCE_VERSION, |(_, within)| within.version)
    }

    fn connection(&mut self, node: usize) -> &mut Connection {
        self.connections.entry(node).or_insert_with(|| {
            self.opened += 1;
            let (number, received) = (self.opened, self.received.0.clone());
            let (cluster, (frames, outgoing)) = (self.cluster.clone(), unbounded_channel());
            let task = tokio::spawn(async move {
                let deliver = |frame| drop(received.send((node, number, frame)));
                exchange(&cluster, node, outgoing, &deliver).await.ok();
                deliver(None);
            });
            Connection {
                number,
                frames,
                requests: VecDeque::new(),
                task,
            }
        })
    }

    fn expire_requests(&mut self) {
        let patience_ms = self.request_timeout_ms
            + match self.library {
                Library::Java => 0,
                Library::FranzGo => 500,
                Library::Librdkafka => 3_000,
            };
        for node in 0..self.cluster.shape.nodes {
            let oldest = (self.connections.get(&node)).and_then(|it| it.requests.front());
            if oldest.is_some_and(|it| now_ms() > it.sent_ms + patience_ms) {
                self.disconnect(node);
            }
        }
    }

    fn disconnect(&mut self, node: usize) {
        if let Some(connection) = self.connections.remove(&node) {
            info!(target: "simulation", node, self.sender, "a producer disconnects");
            for request in &connection.requests {
                if self.end_request(request).is_some() {
                    self.retry(request.place);
                }
            }
        }
    }

    /// Returns the position of the request's batch, unless the batch already has an outcome.
    fn end_request(&mut self, request: &Request) -> Option<usize> {
        let partition = self.partitions.get_mut(&request.place)?;
        partition.in_flight -= 1;
        let batches = &mut partition.batches;
        let at = (batches.iter()).position(|it| it.records[0].id == request.first)?;
        batches[at].is_in_flight = false;
        Some(at)
    }

    fn retry(&mut self, place: TopicPartition) {
        let partition = self.partitions.get_mut(&place).expect("a used partition");
        (partition.is_draining, partition.has_succeeded) = (true, false);
        partition.retry_ms =
            now_ms() + (self.cluster).random(RETRY_BACKOFF_MS.0..RETRY_BACKOFF_MS.1);
        self.metadata.forget(&To::Leader(place));
    }

    fn receive(
        &mut self,
        producer: &mut Producer,
        (node, number, frame): Received,
    ) -> Result<(), ResponseError> {
        let Some(connection) = (self.connections.get_mut(&node)).filter(|it| it.number == number)
        else {
            return Ok(());
        };
        let Some(frame) = frame else {
            self.disconnect(node);
            return Ok(());
        };
        let request = connection.requests.pop_front().expect("a request");
        let response: ProduceResponse = client::decode::<ProduceRequest>(frame, self.version());
        let response = &response.responses[0].partition_responses[0];
        let error = ResponseError::try_from_code(response.error_code);
        let (Request { place, first, .. }, offset) = (&request, response.base_offset);
        info!(target: "simulation", ?place, first, ?error, offset, "produced");
        match (self.end_request(&request), error) {
            (None, _) => {}
            (Some(1..), _) if self.library == Library::FranzGo => {}
            (Some(at), None) => self.succeeded(*place, at, offset),
            (Some(at), Some(error)) => self.failed(producer, *place, at, error)?,
        }
        let is_refusal = error == Some(ResponseError::InvalidRecord);
        if self.cluster.fails(if is_refusal { 2 } else { BROKEN }) {
            self.disconnect(node);
        }
        Ok(())
    }

    fn succeeded(&mut self, place: TopicPartition, at: usize, offset: i64) {
        let partition = self.partitions.get_mut(&place).expect("a used partition");
        partition.has_succeeded = true;
        let batch = partition.batches.remove(at).expect("a batch");
        let mut oracle = self.cluster.oracle();
        if batch.expected_offset.is_some_and(|it| it != offset) {
            oracle.violated(format!("{:?} got offset {offset}", batch.expected_offset));
        }
        oracle.acknowledged(&batch.ids(), Some(offset));
        if self.library == Library::Librdkafka {
            for earlier in partition.batches.drain(..at) {
                oracle.acknowledged(&earlier.ids(), None);
            }
        }
    }

    fn failed(
        &mut self,
        producer: &mut Producer,
        place: TopicPartition,
        at: usize,
        error: ResponseError,
    ) -> Result<(), ResponseError> {
        let partition = self.partitions.get_mut(&place).expect("a used partition");
        match error {
            _ if is_worth_a_retry(error) => {}
            // The broker has lost a batch, or has appended a later one first.
            ResponseError::OutOfOrderSequenceNumber if at == 0 && !partition.has_gap => {
                return Err(error);
            }
            ResponseError::OutOfOrderSequenceNumber => match (self.library, self.within) {
                (Library::Librdkafka, None) => self.needs_epoch = true,
                (Library::Librdkafka, Some(_)) => return Err(ResponseError::TransactionAbortable),
                _ => {}
            },
            ResponseError::InvalidRecord | ResponseError::UnknownServerError
                if self.within.is_none() && place.0 == super::client_rules::CONDITIONAL =>
            {
                let failed: Vec<_> = match self.library {
                    Library::FranzGo => partition.batches.drain(..).collect(),
                    _ => partition.batches.drain(at..=at).collect(),
                };
                if error == ResponseError::InvalidRecord {
                    let ids = failed.iter().flat_map(Batch::ids);
                    self.cluster.oracle().history.refused.extend(ids);
                }
                partition.has_gap = self.library != Library::FranzGo;
                match self.library {
                    Library::Librdkafka => self.needs_epoch = true,
                    Library::Java => {
                        producer.epoch += 1;
                        (partition.batches.iter_mut()).for_each(|batch| batch.sequence = None);
                    }
                    Library::FranzGo => {
                        let sequence = failed[0].sequence.expect("a sent batch");
                        producer.sequences.insert(place, sequence);
                    }
                }
            }
            _ => return Err(error),
        }
        self.retry(place);
        Ok(())
    }
}

/// Writes the requests of one connection and reads their responses, until the connection fails.
async fn exchange(
    cluster: &Cluster,
    node: usize,
    mut requests: UnboundedReceiver<Bytes>,
    deliver: &(impl Fn(Option<Bytes>) + Sync),
) -> anyhow::Result<()> {
    let (mut reader, mut writer) = client::connect(cluster, node).await?.into_split();
    let writing = async {
        while let Some(frame) = requests.recv().await {
            write_frame(&mut writer, &frame).await?;
        }
        Ok(())
    };
    let reading = async {
        loop {
            deliver(Some(read_frame(&mut reader).await?));
        }
    };
    tokio::select! {
        biased;
        ended = writing => ended,
        ended = reading => ended,
    }
}
