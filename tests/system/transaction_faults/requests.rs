//! Individual requests of a transactional producer, with ids and epochs that the test controls.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, GroupId,
    InitProducerIdRequest, ProduceRequest, TransactionalId, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::Request;

use crate::cluster::batch::Batch;
use crate::cluster::groups;
use crate::cluster::kafka::{Kafka, code, eventually, text, topic_name};
use crate::cluster::transactions::coordinator;
use crate::cluster::wire::Wire;

/// Attributes of a batch.
const TRANSACTIONAL: i16 = 0x10;
pub(super) const CONTROL: i16 = 0x20;

/// Retriable errors: the coordinator is moving, or the previous transaction is still completing.
const TRANSIENT_ERRORS: [i16; 4] = [
    code::COORDINATOR_LOAD_IN_PROGRESS,
    code::COORDINATOR_NOT_AVAILABLE,
    code::NOT_COORDINATOR,
    code::CONCURRENT_TRANSACTIONS,
];

/// A transactional id, and the producer that the requests name.
#[derive(Clone)]
pub(super) struct Caller<'a> {
    pub kafka: &'a Kafka,
    pub id: String,
    pub producer_id: i64,
    pub epoch: i16,
}

impl<'a> Caller<'a> {
    /// Creates a producer that has no producer id yet.
    pub(super) fn new(kafka: &'a Kafka, id: &str) -> Caller<'a> {
        Caller {
            kafka,
            id: id.to_owned(),
            producer_id: -1,
            epoch: -1,
        }
    }

    /// Creates a producer and initializes its transactional id.
    pub(super) fn started(kafka: &'a Kafka, id: &str, timeout_ms: i32) -> Caller<'a> {
        let mut caller = Caller::new(kafka, id);
        assert_eq!(caller.init(timeout_ms), code::NONE, "InitProducerId");
        caller
    }

    /// Returns a copy with another producer id and epoch.
    pub(super) fn but(&self, producer_id: i64, epoch: i16) -> Caller<'a> {
        Caller {
            producer_id,
            epoch,
            ..self.clone()
        }
    }

    /// Returns a copy whose epoch is increased by `epochs`.
    pub(super) fn later(&self, epochs: i16) -> Caller<'a> {
        self.but(self.producer_id, self.epoch + epochs)
    }

    fn transactional_id(&self) -> TransactionalId {
        TransactionalId(text(&self.id))
    }

    fn call_coordinator<R: Request>(
        &self,
        version: i16,
        request: &R,
        error: impl Fn(&R::Response) -> i16,
    ) -> R::Response {
        eventually("the transaction's coordinator to respond", || {
            // An empty id has no coordinator.
            let address = if self.id.is_empty() {
                coordinator(self.kafka, "any")?.1
            } else {
                coordinator(self.kafka, &self.id)?.1
            };
            let response = Wire::connect(&address).and_then(|mut wire| wire.call(version, request));
            response
                .ok()
                .filter(|response| !TRANSIENT_ERRORS.contains(&error(response)))
        })
    }

    /// Sends InitProducerId, which assigns a new producer id or epoch.
    pub(super) fn init(&mut self, timeout_ms: i32) -> i16 {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.transactional_id()))
            .with_transaction_timeout_ms(timeout_ms)
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch);
        let response = self.call_coordinator(4, &request, |response| response.error_code);
        if response.error_code == code::NONE {
            (self.producer_id, self.epoch) = (response.producer_id.0, response.producer_epoch);
        }
        response.error_code
    }

    /// Sends AddPartitionsToTxn. Returns the error of the last partition.
    pub(super) fn add(&self, topic: &str, partitions: &[i32]) -> i16 {
        let added = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions.to_vec());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id())
            .with_v3_and_below_producer_id(self.producer_id.into())
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![added]);
        let error = |response: &kafka_protocol::messages::AddPartitionsToTxnResponse| {
            let partitions = &response.results_by_topic_v3_and_below[0].results_by_partition;
            partitions.last().expect("a partition").partition_error_code
        };
        error(&self.call_coordinator(3, &request, error))
    }

    pub(super) fn add_group(&self, group: &str) -> i16 {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(GroupId(text(group)));
        self.call_coordinator(3, &request, |response| response.error_code)
            .error_code
    }

    /// A transactional batch of one record, with this sequence number.
    pub(super) fn batch(&self, sequence: i32) -> Batch {
        let mut batch = Batch::of(&[("k", "v")]).by(self.producer_id, self.epoch, sequence);
        batch.attributes = TRANSACTIONAL;
        batch
    }

    /// Sends batches to partitions with one leader, in one request. Returns the error of each.
    pub(super) fn produce(&self, version: i16, topic: &str, batches: &[(i32, Batch)]) -> Vec<i16> {
        let mut errors = BTreeMap::new();
        let mut missing = batches.to_vec();
        eventually("the partitions' leader to respond", || {
            let mut wire = self.kafka.leader(topic, batches[0].0).ok()?;
            let response = wire.call(version, &self.produce_request(topic, &missing));
            for answered in &response.expect("Produce").responses[0].partition_responses {
                errors.insert(answered.index, answered.error_code);
            }
            let is_retriable =
                |error| TRANSIENT_ERRORS.contains(error) || code::RETRIABLE.contains(error);
            // Resend only the batches that got a retriable error.
            missing.retain(|(partition, _)| is_retriable(&errors[partition]));
            missing.is_empty().then_some(())
        });
        let partitions = batches.iter().map(|(partition, _)| errors[partition]);
        partitions.collect()
    }

    fn produce_request(&self, topic: &str, batches: &[(i32, Batch)]) -> ProduceRequest {
        let id = (!self.id.is_empty()).then_some(self.transactional_id());
        let partitions = batches.iter().map(|(partition, batch)| {
            PartitionProduceData::default()
                .with_index(*partition)
                .with_records(Some(Bytes::from(batch.encode())))
        });
        let topic_data = TopicProduceData::default()
            .with_name(topic_name(topic))
            .with_partition_data(partitions.collect());
        ProduceRequest::default()
            .with_transactional_id(id)
            .with_acks(-1)
            .with_timeout_ms(10_000)
            .with_topic_data(vec![topic_data])
    }

    /// Sends TxnOffsetCommit for partition 0, as a group member or without one (generation -1).
    pub(super) fn commit_offset(
        &self,
        version: i16,
        group: &str,
        topic: &str,
        generation: i32,
    ) -> i16 {
        let partition = TxnOffsetCommitRequestPartition::default()
            .with_committed_offset(7)
            .with_committed_metadata(Some(text("")));
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_group_id(GroupId(text(group)))
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
            .with_generation_id_or_member_epoch(generation)
            .with_topics(vec![topic]);
        eventually("the group's coordinator to respond", || {
            let (_, address) = groups::coordinator(self.kafka, group)?;
            let response =
                Wire::connect(&address).and_then(|mut wire| wire.call(version, &request));
            let error = response.ok()?.topics[0].partitions[0].error_code;
            (!TRANSIENT_ERRORS.contains(&error)).then_some(error)
        })
    }

    /// Sends EndTxn. Version 5 returns a new epoch.
    pub(super) fn end(&mut self, version: i16, committed: bool) -> i16 {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.producer_id.into())
            .with_producer_epoch(self.epoch)
            .with_committed(committed);
        let response = self.call_coordinator(version, &request, |response| response.error_code);
        if response.error_code == code::NONE && version >= 5 {
            (self.producer_id, self.epoch) = (response.producer_id.0, response.producer_epoch);
        }
        response.error_code
    }
}
