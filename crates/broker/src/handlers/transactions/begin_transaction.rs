//! Verifies the first batch of a transaction in each partition.
//!
//! The transaction coordinator must confirm that the transaction is open and includes the
//! partition. With newer versions of Produce, the coordinator also adds the partition to the
//! transaction (KIP-890). `drave_partition::state::transactions` explains how the confirmation is
//! used.

use std::sync::Arc;

use drave_partition::Partition;
use drave_partition::incoming::ADDS_PARTITIONS;
use drave_partition::verifications::{Confirmation, VerificationStatus};
use drave_protocol::produce::ProduceRequest;
use drave_protocol::record_batch::BatchHeader;
use kafka_protocol::ResponseError;
use tokio::time::{Instant, timeout_at};

use crate::transactions::{TopicPartition, TransactionalProducer, Transactions};

/// First version whose clients support TRANSACTION_ABORTABLE.
const ABORTABLE_SINCE: i16 = 11;
/// The maximum verification attempts while the producer's previous transaction is still ending.
const ATTEMPTS_MAX: u32 = 3;

/// An error, and its message for the client.
pub(crate) type Fault = (ResponseError, &'static str);

/// Verifies the open transactions of producers.
pub(crate) trait TransactionCoordinator: Send + Sync + 'static {
    /// See [`Transactions::verify`].
    fn verify(
        &self,
        producer: &TransactionalProducer,
        partitions: Vec<TopicPartition>,
        adds: bool,
    ) -> impl Future<Output = Result<u64, ResponseError>> + Send;
}

impl TransactionCoordinator for Transactions {
    fn verify(
        &self,
        producer: &TransactionalProducer,
        partitions: Vec<TopicPartition>,
        adds: bool,
    ) -> impl Future<Output = Result<u64, ResponseError>> + Send {
        Transactions::verify(self, producer, partitions, adds)
    }
}

/// Whether brokers, and not clients, add partitions to a transaction.
pub(crate) fn adds_partitions(produce_version: i16) -> bool {
    produce_version >= ADDS_PARTITIONS
}

/// The names by which the coordinator identifies these partitions.
pub(crate) fn names(partitions: &[Arc<Partition>]) -> Vec<TopicPartition> {
    let name = |partition: &Arc<Partition>| TopicPartition {
        topic: partition.topic.clone(),
        partition: partition.index,
    };
    partitions.iter().map(name).collect()
}

/// Returns the producer of a request's transactional batches, if any. An error fails the request.
pub(crate) fn producer_of(
    request: &ProduceRequest,
) -> Result<Option<TransactionalProducer>, Fault> {
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let headers = partitions.filter_map(|sent| BatchHeader::parse(sent.records.as_ref()?));
    let mut producers = headers
        .filter(|header| header.magic == 2 && header.is_transactional())
        .map(|header| (header.producer_id, header.producer_epoch));
    let Some((producer_id, producer_epoch)) = producers.next() else {
        return Ok(None);
    };
    let Some(transactional_id) = &request.transactional_id else {
        // Kafka treats this as an unauthorized transactional id.
        let error = ResponseError::TransactionalIdAuthorizationFailed;
        return Err((error, "a transactional batch without a transactional id"));
    };
    if producers.any(|other| other != (producer_id, producer_epoch)) {
        let error = ResponseError::InvalidProducerIdMapping;
        return Err((error, "transactional batches of more than one producer"));
    }
    Ok(Some(TransactionalProducer {
        transactional_id: transactional_id.to_string(),
        producer_id,
        producer_epoch,
    }))
}

/// Verifies the transaction with the coordinator until all `partitions` accept the producer's
/// batches. Returns the error for batches that remain unverified.
pub(crate) async fn confirm(
    coordinator: &impl TransactionCoordinator,
    producer: &TransactionalProducer,
    mut partitions: Vec<Arc<Partition>>,
    produce_version: i16,
    deadline: Instant,
) -> Fault {
    let adds = adds_partitions(produce_version);
    let (id, epoch) = (producer.producer_id, producer.producer_epoch);
    for _ in 0..ATTEMPTS_MAX {
        let names = names(&partitions);
        let log_ends: Vec<i64> = partitions.iter().map(|it| it.view.log_end()).collect();
        let response = timeout_at(deadline, coordinator.verify(producer, names, adds)).await;
        let revision = match response.unwrap_or(Err(ResponseError::RequestTimedOut)) {
            Ok(revision) => revision,
            Err(error) => return fault_of(error, produce_version),
        };
        for (partition, log_end) in partitions.iter().zip(log_ends) {
            partition.confirm(id, epoch, Confirmation { log_end, revision });
        }
        // The producer's previous transaction may have ended during the verification.
        partitions.retain(|partition| {
            partition.verification_status(id, epoch) == VerificationStatus::Unconfirmed
        });
        if partitions.is_empty() {
            break;
        }
    }
    fault_of(ResponseError::ConcurrentTransactions, produce_version)
}

/// Translates the coordinator's error for a producer, as Kafka does.
pub(crate) fn fault_of(error: ResponseError, produce_version: i16) -> Fault {
    use ResponseError::*;
    match error {
        InvalidTxnState => (error, "the partition was not added to the transaction"),
        TransactionAbortable if produce_version < ABORTABLE_SINCE => (
            InvalidTxnState,
            "the partition was not added to the transaction",
        ),
        ProducerFenced => (
            InvalidProducerEpoch,
            "a newer producer has the transactional id",
        ),
        ConcurrentTransactions if produce_version >= ADDS_PARTITIONS => (
            error,
            "the producer's last transaction is still being completed",
        ),
        // Producers retry NOT_ENOUGH_REPLICAS, and don't look for another leader.
        ConcurrentTransactions
        | NetworkException
        | CoordinatorLoadInProgress
        | CoordinatorNotAvailable
        | NotCoordinator
        | RequestTimedOut => (
            NotEnoughReplicas,
            "the transaction coordinator is temporarily unable to verify the transaction",
        ),
        _ => (error, "the transaction coordinator rejected the batch"),
    }
}
