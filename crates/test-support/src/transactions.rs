//! A request-level transactional producer for both versions of the transaction protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, FindCoordinatorRequest,
    GroupId, InitProducerIdRequest, TransactionalId, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::Request;
use kafka_protocol::records::Compression;

use super::batch::Batch;
use super::groups;
use super::kafka::{Kafka, code, eventually, produce_request, text, topic_name};
use super::keyed::{KeyedBatch, Pair};
use super::raw_batch::RawBatch;
use super::wire::Wire;

/// The FindCoordinator key type for transactional ids.
const TRANSACTION: i8 = 1;
/// The batch attribute bit of transactional batches.
const TRANSACTIONAL: i16 = 0x10;

/// Version of the transaction protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The producer adds partitions and groups to its transaction before it uses them.
    One,
    /// Brokers add partitions and groups, and each transaction has its own epoch (KIP-890).
    Two,
}

/// The producer of a transactional id.
pub struct Producer<'a> {
    kafka: &'a Kafka,
    protocol: Protocol,
    id: TransactionalId,
    pub producer_id: i64,
    pub epoch: i16,
    /// Next sequence number by topic and partition.
    sequences: BTreeMap<(String, i32), i32>,
    /// Partitions of the open transaction.
    added: BTreeSet<(String, i32)>,
}

/// Looks up the coordinator of a transactional id: broker id and address.
pub fn coordinator(kafka: &Kafka, id: &str) -> Option<(i32, String)> {
    let request = FindCoordinatorRequest::default()
        .with_key(text(id))
        .with_key_type(TRANSACTION);
    let response = kafka.any(2, &request).ok()?;
    let address = format!("{}:{}", response.host, response.port);
    (response.error_code == code::NONE).then_some((response.node_id.0, address))
}

fn is_retriable(error: i16) -> bool {
    code::RETRIABLE.contains(&error)
        || [
            code::COORDINATOR_NOT_AVAILABLE,
            code::NOT_COORDINATOR,
            code::CONCURRENT_TRANSACTIONS,
        ]
        .contains(&error)
}

impl<'a> Producer<'a> {
    /// Initializes a producer, which fences the previous one with this transactional id.
    pub fn start(kafka: &'a Kafka, protocol: Protocol, id: &str, timeout_ms: i32) -> Producer<'a> {
        let mut producer = Producer {
            kafka,
            protocol,
            id: TransactionalId(text(id)),
            producer_id: -1,
            epoch: -1,
            sequences: BTreeMap::new(),
            added: BTreeSet::new(),
        };
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(producer.id.clone()))
            .with_transaction_timeout_ms(timeout_ms)
            .with_producer_id((-1).into())
            .with_producer_epoch(-1);
        let response = producer.call_coordinator(4, &request, |response| response.error_code);
        assert_eq!(response.error_code, code::NONE, "InitProducerId of {id}");
        (producer.producer_id, producer.epoch) = (response.producer_id.0, response.producer_epoch);
        producer
    }

    /// Sends a request to the transaction coordinator, and retries on retriable errors.
    fn call_coordinator<R: Request>(
        &self,
        version: i16,
        request: &R,
        error: impl Fn(&R::Response) -> i16,
    ) -> R::Response {
        eventually("the transaction's coordinator to respond", || {
            let (_, address) = coordinator(self.kafka, &self.id)?;
            let response = Wire::connect(&address).and_then(|mut wire| wire.call(version, request));
            response
                .ok()
                .filter(|response| !is_retriable(error(response)))
        })
    }

    /// Writes a record in the transaction. Returns the error code.
    pub fn produce(&mut self, topic: &str, partition: i32, value: &str) -> i16 {
        match self.add(topic, partition) {
            code::NONE => self.produce_without_adding(topic, partition, value),
            error => error,
        }
    }

    /// Writes records with keys in the transaction, as one batch. Returns the error code.
    pub fn produce_pairs(&mut self, topic: &str, compression: Compression, pairs: &[Pair]) -> i16 {
        match self.add(topic, 0) {
            code::NONE => self.append(topic, 0, pairs.len() as i32, |producer| {
                let batch = KeyedBatch {
                    producer,
                    transactional: true,
                    compression,
                    ..KeyedBatch::of(pairs)
                };
                batch.encode()
            }),
            error => error,
        }
    }

    /// Writes a batch to partition 0 in the transaction. Returns the error code.
    pub fn produce_raw(&mut self, topic: &str, mut batch: RawBatch) -> i16 {
        match self.add(topic, 0) {
            code::NONE => self.append(topic, 0, batch.records.len() as i32, |producer| {
                (batch.producer, batch.transactional) = (producer, true);
                batch.encode()
            }),
            error => error,
        }
    }

    /// Adds a partition to the transaction if the protocol requires it. Returns the error code.
    fn add(&mut self, topic: &str, partition: i32) -> i16 {
        if self.protocol == Protocol::One && self.added.insert((topic.to_owned(), partition)) {
            return self.add_partition(topic, partition);
        }
        code::NONE
    }

    fn add_partition(&self, topic: &str, partition: i32) -> i16 {
        let added = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.id.clone())
            .with_v3_and_below_producer_id(self.producer_id.into())
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![added]);
        let error = |response: &kafka_protocol::messages::AddPartitionsToTxnResponse| {
            response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        };
        error(&self.call_coordinator(3, &request, error))
    }

    /// Like [`Producer::produce`], but does not add the partition to the transaction first.
    pub fn produce_without_adding(&mut self, topic: &str, partition: i32, value: &str) -> i16 {
        self.append(topic, partition, 1, |(id, epoch, sequence)| {
            let mut batch = Batch::of(&[("k", value)]).by(id, epoch, sequence);
            batch.attributes = TRANSACTIONAL;
            batch.encode()
        })
    }

    /// Appends `count` records. `encode` gets the producer id, epoch and base sequence.
    fn append(
        &mut self,
        topic: &str,
        partition: i32,
        count: i32,
        encode: impl FnOnce((i64, i16, i32)) -> Vec<u8>,
    ) -> i16 {
        let sequence = self.sequences.entry((topic.to_owned(), partition));
        let sequence = sequence.or_default();
        let batch = encode((self.producer_id, self.epoch, *sequence));
        let mut request = produce_request(topic, partition, -1, batch);
        request.transactional_id = Some(self.id.clone());
        let version = match self.protocol {
            Protocol::One => 9,
            Protocol::Two => 12,
        };
        let error = eventually("the partition's leader to respond", || {
            let mut wire = self.kafka.leader(topic, partition).ok()?;
            let response = wire.call(version, &request).ok()?;
            let error = response.responses[0].partition_responses[0].error_code;
            (!is_retriable(error)).then_some(error)
        });
        if error == code::NONE {
            *sequence += count;
        }
        error
    }

    /// Commits a group's offset of partition 0 in the transaction. Returns the error code.
    pub fn commit_offset(&self, group: &str, topic: &str, offset: i64) -> i16 {
        if self.protocol == Protocol::One {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(self.id.clone())
                .with_producer_id(self.producer_id.into())
                .with_producer_epoch(self.epoch)
                .with_group_id(GroupId(text(group)));
            let added = self.call_coordinator(3, &request, |response| response.error_code);
            if added.error_code != code::NONE {
                return added.error_code;
            }
        }
        self.send_offset(group, topic, offset)
    }

    /// Like [`Producer::commit_offset`], but does not add the group to the transaction first.
    pub fn send_offset(&self, group: &str, topic: &str, offset: i64) -> i16 {
        let partition = TxnOffsetCommitRequestPartition::default()
            .with_committed_offset(offset)
            .with_committed_metadata(Some(text("")));
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.id.clone())
            .with_group_id(GroupId(text(group)))
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);
        let version = match self.protocol {
            Protocol::One => 3,
            Protocol::Two => 5,
        };
        eventually("the group's coordinator to respond", || {
            let (_, address) = groups::coordinator(self.kafka, group)?;
            let response =
                Wire::connect(&address).and_then(|mut wire| wire.call(version, &request));
            let error = response.ok()?.topics[0].partitions[0].error_code;
            (!is_retriable(error)).then_some(error)
        })
    }

    fn end_request(&self, committed: bool) -> (i16, EndTxnRequest) {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
            .with_committed(committed);
        let version = match self.protocol {
            Protocol::One => 3,
            Protocol::Two => 5,
        };
        (version, request)
    }

    /// Sends EndTxn once, without waiting for the response.
    pub fn send_end_txn(&self, coordinator: &mut Wire, committed: bool) -> io::Result<()> {
        let (version, request) = self.end_request(committed);
        coordinator.send(version, &request).map(drop)
    }

    /// Commits or aborts the transaction. Returns the error code.
    pub fn end(&mut self, committed: bool) -> i16 {
        let (version, request) = self.end_request(committed);
        let response = self.call_coordinator(version, &request, |response| response.error_code);
        if response.error_code == code::NONE {
            self.added.clear();
            if self.protocol == Protocol::Two {
                (self.producer_id, self.epoch) = (response.producer_id.0, response.producer_epoch);
                self.sequences.clear();
            }
        }
        response.error_code
    }
}
