//! OffsetCommit and TxnOffsetCommit: commits a consumer group's offsets, directly or in a
//! transaction.
//!
//! Topic names are translated to ids here; see [`super::group_offsets`].

use std::mem::take;
use std::sync::Arc;

use drave_groups::Groups;
use drave_groups::command::{CommitOffsets, CommitPendingOffsets, PartitionCommit, TopicCommit};
use drave_metadata::state::image::{Image, Topic};
use drave_protocol::wire::TopicRef;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestPartition;
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

use super::group_members::{code, identity};
use super::topic_ids::{self, TOPIC_IDS, topic_ref};
use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::limits::OFFSET_METADATA_BYTES_MAX;
use crate::transactions::TransactionalProducer;

/// First version of OffsetCommit that members with the consumer protocol may use.
const MEMBER_EPOCHS: i16 = 9;
/// First version of TxnOffsetCommit with topic ids, STALE_MEMBER_EPOCH and GROUP_ID_NOT_FOUND.
pub(crate) const TXN_TOPIC_IDS: i16 = 6;
/// First version whose clients support TRANSACTION_ABORTABLE.
const ABORTABLE_SINCE: i16 = 4;
/// First version that adds the group to the transaction (KIP-890). Older clients send
/// AddOffsetsToTxn first.
const ADDS_GROUP: i16 = 5;
/// The `drave group pause` of 0.7.0 commits a position with this metadata for every partition, and
/// expects committed offsets to be kept. Storing it would make the group skip or repeat records.
const IF_MISSING: &str = "drave.if-missing";

/// Queues the offsets before its first wait, which keeps the commits of a connection in order.
pub(crate) async fn offset_commit(
    groups: Arc<Groups>,
    context: Context,
    mut request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let offsets = Offsets::of(&groups, &context, take(&mut request.topics));
    respond(&offsets, commit(&offsets, &context, &request).await)
}

async fn commit(
    offsets: &Offsets<'_>,
    context: &Context,
    request: &OffsetCommitRequest,
) -> Result<(), ResponseError> {
    let member = identity(&request.member_id, request.group_instance_id.as_ref());
    let (group, generation) = (&request.group_id, request.generation_id_or_member_epoch);
    let (valid, has_epochs) = (offsets.valid(), context.version >= MEMBER_EPOCHS);
    // Only versions 2 to 4 have a retention time.
    let retention_ms = Some(request.retention_time_ms).filter(|it| *it >= 0);
    let coordinator = offsets.groups.coordinator(group)?;
    (coordinator.commit_with_retention(group, &member, generation, has_epochs, valid, retention_ms))
        .await
}

fn respond(offsets: &Offsets<'_>, committed: Result<(), ResponseError>) -> OffsetCommitResponse {
    let topics = offsets.results(committed).map(|(topic, results)| {
        let partitions = results.map(|(partition, error_code)| {
            OffsetCommitResponsePartition::default()
                .with_partition_index(partition)
                .with_error_code(error_code)
        });
        OffsetCommitResponseTopic::default()
            .with_name(topic_ids::name(topic))
            .with_topic_id(topic_ids::id(topic))
            .with_partitions(partitions.collect())
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

/// Handles TxnOffsetCommit. The offsets take effect when the transaction commits.
pub(crate) async fn txn_offset_commit(
    broker: Arc<Broker>,
    context: Context,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let producer = TransactionalProducer {
        transactional_id: request.transactional_id.to_string(),
        producer_id: request.producer_id.0,
        producer_epoch: request.producer_epoch,
    };
    let group = request.group_id.to_string();
    let by_id = context.version >= TXN_TOPIC_IDS;
    let confirmed = async {
        let transactions = &broker.transactions;
        let confirmed = if context.version >= ADDS_GROUP {
            transactions.add_group(&producer, &group).await
        } else {
            transactions.verify_group(&producer, &group).await
        };
        confirmed.map_err(|error| unconfirmed(error, context.version))
    };
    commit_in_transaction(&broker.groups, request, by_id, confirmed).await
}

/// Translates a transaction coordinator's error, which the client attributes to the group
/// coordinator.
fn unconfirmed(error: ResponseError, version: i16) -> ResponseError {
    match error {
        // The client would look up the group coordinator again.
        ResponseError::NotCoordinator
        | ResponseError::CoordinatorNotAvailable
        | ResponseError::RequestTimedOut => ResponseError::CoordinatorLoadInProgress,
        // Older clients do not retry this error.
        ResponseError::ConcurrentTransactions if version < ADDS_GROUP => {
            ResponseError::CoordinatorLoadInProgress
        }
        ResponseError::TransactionAbortable if version < ABORTABLE_SINCE => {
            ResponseError::InvalidTxnState
        }
        ResponseError::ProducerFenced => ResponseError::InvalidProducerEpoch,
        error => error,
    }
}

/// Stores the offsets after `confirmed` has verified that the group is in the transaction.
pub(crate) async fn commit_in_transaction(
    groups: &Groups,
    request: TxnOffsetCommitRequest,
    by_id: bool,
    confirmed: impl Future<Output = Result<u64, ResponseError>>,
) -> TxnOffsetCommitResponse {
    let topics = request.topics.into_iter();
    let topics = topics.map(|topic| {
        let partitions = topic.partitions.into_iter().map(as_offset_commit);
        (
            topic_ref(by_id, topic.name, topic.topic_id),
            partitions.collect(),
        )
    });
    let offsets = Offsets::new(groups, topics.collect());
    let member = identity(&request.member_id, request.group_instance_id.as_ref());
    let committed = match groups.coordinator(&request.group_id) {
        // As in Kafka, the group is not added to the transaction if none of the topics exists.
        _ if by_id && !offsets.has_topics() => Ok(()),
        // Only non-transactional commits may have an empty group id.
        _ if request.group_id.is_empty() => Err(ResponseError::InvalidGroupId),
        Ok(coordinator) => {
            let pending = CommitPendingOffsets {
                revision: None,
                producer_id: request.producer_id.0,
                producer_epoch: request.producer_epoch,
                commit: CommitOffsets {
                    group: request.group_id.to_string(),
                    generation: request.generation_id_or_member_epoch,
                    topics: offsets.valid(),
                },
            };
            (coordinator.commit_in_transaction(&member, by_id, pending, confirmed)).await
        }
        Err(error) => Err(error),
    };
    let topics = offsets.results(committed).map(|(topic, results)| {
        let partitions = results.map(|(partition, error_code)| {
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(partition)
                .with_error_code(error_code)
        });
        TxnOffsetCommitResponseTopic::default()
            .with_name(topic_ids::name(topic))
            .with_topic_id(topic_ids::id(topic))
            .with_partitions(partitions.collect())
    });
    TxnOffsetCommitResponse::default().with_topics(topics.collect())
}

fn as_offset_commit(partition: TxnOffsetCommitRequestPartition) -> OffsetCommitRequestPartition {
    OffsetCommitRequestPartition::default()
        .with_partition_index(partition.partition_index)
        .with_committed_offset(partition.committed_offset)
        .with_committed_leader_epoch(partition.committed_leader_epoch)
        .with_committed_metadata(partition.committed_metadata)
}

/// The offsets in a commit request, including the rejected ones.
struct Offsets<'a> {
    groups: &'a Groups,
    image: Arc<Image>,
    topics: Vec<(TopicRef, Vec<OffsetCommitRequestPartition>)>,
}

impl Offsets<'_> {
    fn of<'a>(
        groups: &'a Groups,
        context: &Context,
        topics: Vec<OffsetCommitRequestTopic>,
    ) -> Offsets<'a> {
        let (by_id, topics) = (context.version >= TOPIC_IDS, topics.into_iter());
        let topics = topics.map(|topic| {
            (
                topic_ref(by_id, topic.name, topic.topic_id),
                topic.partitions,
            )
        });
        Offsets::new(groups, topics.collect())
    }

    fn new(
        groups: &Groups,
        topics: Vec<(TopicRef, Vec<OffsetCommitRequestPartition>)>,
    ) -> Offsets<'_> {
        Offsets {
            groups,
            image: groups.image(),
            topics,
        }
    }

    /// Whether any topic of the request exists.
    fn has_topics(&self) -> bool {
        let mut topics = self.topics.iter();
        topics.any(|(topic, _)| topic_ids::find(&self.image, topic).is_some())
    }

    fn check(
        &self,
        topic: &TopicRef,
        known: Option<&Arc<Topic>>,
        partition: &OffsetCommitRequestPartition,
    ) -> Result<(), ResponseError> {
        let length_max = self.groups.config().offset_metadata_length_max;
        let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
        // Kafka counts UTF-16 code units, as Java does.
        let is_too_long = metadata.len() > OFFSET_METADATA_BYTES_MAX
            || (metadata.len() > length_max && metadata.encode_utf16().count() > length_max);
        match known {
            None => Err(topic_ids::missing(self.groups, topic)),
            Some(known) if !known.has_partition(partition.partition_index) => {
                Err(self.groups.missing_partition())
            }
            Some(_) if metadata == IF_MISSING => Err(ResponseError::PolicyViolation),
            Some(_) if is_too_long => Err(ResponseError::OffsetMetadataTooLarge),
            Some(_) => Ok(()),
        }
    }

    fn valid(&self) -> Vec<TopicCommit> {
        let topics = self.topics.iter().filter_map(|(topic, partitions)| {
            let known = topic_ids::find(&self.image, topic)?;
            let partitions = partitions.iter();
            let valid =
                partitions.filter(|partition| self.check(topic, Some(known), partition).is_ok());
            let partitions: Vec<_> = valid.map(partition_commit).collect();
            (!partitions.is_empty()).then(|| TopicCommit {
                id: known.id,
                name: known.name.clone(),
                metadata_index: self.image.applied_index,
                partitions,
            })
        });
        topics.collect()
    }

    /// Error codes by topic and partition. A missing partition overrides a group error.
    fn results(
        &self,
        committed: Result<(), ResponseError>,
    ) -> impl Iterator<Item = (&TopicRef, impl Iterator<Item = (i32, i16)>)> {
        self.topics.iter().map(move |(topic, partitions)| {
            let known = topic_ids::find(&self.image, topic);
            let results = partitions.iter().map(move |partition| {
                let result = match self.check(topic, known, partition) {
                    checked @ (Ok(()) | Err(ResponseError::OffsetMetadataTooLarge)) => {
                        committed.and(checked)
                    }
                    missing => missing,
                };
                (partition.partition_index, code(result))
            });
            (topic, results)
        })
    }
}

fn partition_commit(partition: &OffsetCommitRequestPartition) -> PartitionCommit {
    PartitionCommit {
        partition: partition.partition_index,
        offset: partition.committed_offset,
        leader_epoch: partition.committed_leader_epoch,
        metadata: partition
            .committed_metadata
            .as_ref()
            .map(|text| text.to_string())
            .unwrap_or_default(),
    }
}
