//! Idempotent producers. Each batch is retried until it is acknowledged. Occasionally a producer
//! abandons its batches, and a new producer replaces it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_client::{BatchBuilder, Compression};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    InitProducerIdRequest, ProduceRequest, ProducerId, TransactionalId,
};
use kafka_protocol::protocol::StrBytes;
use tokio::time::{sleep, timeout};

use super::client::{Client, To, topic_name};
use super::cluster::{Cluster, PLACES, TopicPartition};
use super::history::{ID_HEADER, RecordId};
use super::pipeline::{Pipeline, Planned};
use super::trace::now_ms;

const INIT_VERSION: i16 = 4;
pub(crate) const PRODUCE_VERSION: i16 = 11;
/// Maximum number of batches that a producer sends without waiting.
const BURST: u64 = 3;
/// One burst in N is abandoned.
const GIVEN_UP: u64 = 15;
/// Maximum time before a client abandons a burst.
const GIVE_UP_MS: u64 = 100;

#[derive(Clone, Copy, Debug)]
pub(crate) struct TransactionContext {
    pub(crate) transactional_id: &'static str,
    /// The Produce version. Newer versions add partitions to the transaction implicitly.
    pub(crate) version: i16,
}

pub(crate) struct Outgoing {
    pub(crate) id: RecordId,
    pub(crate) key: Bytes,
    pub(crate) value: Option<Vec<u8>>,
}

impl Outgoing {
    /// A record whose key is its id.
    pub(crate) fn keyed_by_id(id: RecordId, value: Option<Vec<u8>>) -> Outgoing {
        let key = id.to_string().into();
        Outgoing { id, key, value }
    }
}

/// A producer id and its epoch, with the next sequence number of each partition.
#[derive(Clone, Debug)]
pub(crate) struct Producer {
    pub(crate) id: i64,
    pub(crate) epoch: i16,
    pub(crate) sequences: BTreeMap<TopicPartition, i32>,
}

impl Producer {
    pub(crate) fn new(ProducerId(id): ProducerId, epoch: i16) -> Producer {
        Producer {
            id,
            epoch,
            sequences: BTreeMap::new(),
        }
    }

    /// Calls InitProducerId. A transactional id keeps its producer id, and gets the next epoch.
    pub(crate) async fn init(
        client: &mut Client,
        transactional_id: Option<(&str, Duration)>,
    ) -> Result<Producer, ResponseError> {
        let mut request = InitProducerIdRequest::default()
            .with_transactional_id(None)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1);
        let mut to = To::Any;
        if let Some((id, open_max)) = transactional_id {
            request = request
                .with_transactional_id(Some(TransactionalId(StrBytes::from_string(id.to_owned()))))
                .with_transaction_timeout_ms(open_max.as_millis() as i32);
            to = To::TransactionCoordinator(id.to_owned());
        }
        let reply = client.request(to, INIT_VERSION, &request, |it| it.error_code);
        let response = reply.await.into_result()?;
        Ok(Producer::new(response.producer_id, response.producer_epoch))
    }

    /// Returns the first of the next `count` sequence numbers of a partition.
    pub(crate) fn take_sequence(&mut self, place: TopicPartition, count: usize) -> i32 {
        let next = self.sequences.entry(place).or_default();
        std::mem::replace(next, *next + count as i32)
    }

    /// Retries a batch until it is acknowledged. Returns its offset, unless the broker can no
    /// longer report the offset.
    pub(crate) async fn send(
        &mut self,
        client: &mut Client,
        place: TopicPartition,
        records: &[Outgoing],
        within: Option<TransactionContext>,
    ) -> Result<Option<i64>, ResponseError> {
        let timestamp = now_ms() as i64;
        (self.send_dated(client, place, records, within, timestamp)).await
    }

    /// Like [`Producer::send`], but with the timestamp of the records.
    pub(crate) async fn send_dated(
        &mut self,
        client: &mut Client,
        place: TopicPartition,
        records: &[Outgoing],
        within: Option<TransactionContext>,
        timestamp: i64,
    ) -> Result<Option<i64>, ResponseError> {
        let sequence = self.take_sequence(place, records.len());
        let numbers = (self.id, self.epoch, sequence);
        let batch = batch(records, numbers, within, timestamp, None);
        let request = request(place, batch, within);
        let version = within.map_or(PRODUCE_VERSION, |it| it.version);
        let reply = client.request(To::Leader(place), version, &request, |it| {
            it.responses[0].partition_responses[0].error_code
        });
        match reply.await.into_result() {
            Ok(it) => Ok(Some(it.responses[0].partition_responses[0].base_offset)),
            Err(ResponseError::DuplicateSequenceNumber) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Encodes a batch with a producer id, an epoch and a sequence number.
pub(crate) fn batch(
    records: &[Outgoing],
    (producer_id, epoch, sequence): (i64, i16, i32),
    within: Option<TransactionContext>,
    timestamp: i64,
    mut expected_offset: Option<i64>,
) -> Bytes {
    let mut builder = BatchBuilder::with_capacity(0);
    if within.is_some() {
        builder.set_transactional();
    }
    for Outgoing { id, key, value } in records {
        let id = Bytes::copy_from_slice(&id.to_be_bytes());
        let mut headers = vec![(ID_HEADER.to_owned(), Some(id))];
        if let Some(offset) = expected_offset.take() {
            let offset = Bytes::from(offset.to_string());
            headers.push(("drave.expected.offset".to_owned(), Some(offset)));
        }
        builder.push_with_headers(timestamp, Some(key), value.as_deref(), &headers);
    }
    let batch = builder.finish(Compression::None, producer_id, epoch, sequence);
    batch.expect("a batch")
}

pub(crate) fn request(
    place: TopicPartition,
    batch: Bytes,
    within: Option<TransactionContext>,
) -> ProduceRequest {
    let data = PartitionProduceData::default()
        .with_index(place.1)
        .with_records(Some(batch));
    let topic = TopicProduceData::default()
        .with_name(topic_name(place.0))
        .with_partition_data(vec![data]);
    let transactional_id = within.map(|it| StrBytes::from_static_str(it.transactional_id));
    ProduceRequest::default()
        .with_transactional_id(transactional_id.map(TransactionalId))
        .with_acks(-1)
        .with_timeout_ms(3_000)
        .with_topic_data(vec![topic])
}

/// Writes to all partitions, while clients write. `driver` is the number of this client.
pub(crate) async fn run(cluster: Arc<Cluster>, driver: usize) {
    let mut client = Client::new(&cluster);
    while cluster.is_writing() {
        let mut producer = match Producer::init(&mut client, None).await {
            Ok(producer) => producer,
            Err(error) => {
                let what = format!("a producer got no id: {error}");
                return cluster.oracle().violated(what);
            }
        };
        let mut pipeline = Pipeline::new(&cluster);
        while cluster.is_writing() {
            sleep(cluster.random_ms(0, cluster.shape.think_ms)).await;
            let begun_ms = now_ms();
            let place = PLACES[cluster.random(0..PLACES.len() as u64) as usize];
            let planned = |_| Planned::plain(place, cluster.random(0..20));
            let plan: Vec<_> = (0..=cluster.random(0..BURST)).map(planned).collect();
            let writing = pipeline.write(&mut producer, &plan, None);
            let written = match cluster.random(0..GIVEN_UP) {
                0 => match timeout(cluster.random_ms(1, GIVE_UP_MS), writing).await {
                    Ok(written) => written,
                    Err(_) => break,
                },
                _ => writing.await,
            };
            match written {
                Ok(()) => cluster.oracle().progressed(driver, begun_ms),
                Err(error) => {
                    let Producer { id, epoch, .. } = producer;
                    cluster.oracle().violated(format!(
                        "producer {id} of epoch {epoch}, which has sent everything in order, was refused on \
                         {place:?}: {error}"
                    ));
                    return;
                }
            }
        }
    }
}
