//! Transactions across partitions and consumer groups.
//!
//! Each transactional id belongs to one of the coordinators in [`drave_groups`]. The coordinator's
//! leader stores the id's record and applies the state transitions in
//! [`drave_groups::transactions`]. This module connects that leader with the partitions and groups
//! that participate in a transaction:
//!
//! - [`requests`]: handles client requests to the coordinator, one at a time per id.
//! - [`locked_id`]: submits an id's records, several of which may await their commit.
//! - [`markers`]: writes a transaction's markers to all participants.
//! - [`routing`]: keeps markers from going to a deleted topic of the same name.
//! - [`peers`]: the RPCs between the participating brokers.
//! - [`awaited_offsets`]: wakes a producer that hangs before it sends its offsets.
//! - [`maintenance`]: the task that ends transactions after a coordinator failover or a timeout.
//! - [`hanging`]: the task that finds transactions which no coordinator will end.
//!
//! A transaction ends in three steps, and a new leader resumes at the step where its predecessor
//! stopped:
//!
//! 1. The coordinator commits a record with the outcome.
//! 2. The coordinator writes the markers, and retries until every participant has one.
//! 3. The coordinator commits a record that marks the transaction as complete.
//!
//! A marker names its transaction by the revision of the record from step 1, and a verification
//! returns the revision of the open transaction. A participant therefore recognizes a late marker.
//! A record replaces only the revision from which it was derived, so two brokers that both act as
//! the coordinator can't make conflicting decisions.

mod awaited_offsets;
mod hanging;
mod id_locks;
mod locked_id;
mod maintenance;
mod markers;
mod peers;
mod requests;
mod routing;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use drave_config::Config;
use drave_groups::Groups;
use drave_groups::coordinator::Coordinator;
use drave_groups::transactions::{Participants, Producer};
use drave_metadata::Metadata;
use drave_partition::Partitions;
use drave_raft::{Clock, RaftNode};
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use self::awaited_offsets::AwaitedOffsets;
use self::id_locks::IdLocks;
use self::routing::Routing;

/// The identity of a transactional producer in its requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionalProducer {
    pub transactional_id: String,
    pub producer_id: i64,
    pub producer_epoch: i16,
}

impl TransactionalProducer {
    fn producer(&self) -> Producer {
        Producer {
            id: self.producer_id,
            epoch: self.producer_epoch,
        }
    }
}

/// A partition that takes part in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TopicPartition {
    pub topic: String,
    pub partition: i32,
}

/// A broker's transaction coordinator and its role as a transaction participant.
pub struct Transactions {
    raft: Arc<RaftNode>,
    clock: Arc<Clock>,
    metadata: Arc<Metadata>,
    groups: Arc<Groups>,
    partitions: Arc<Partitions>,
    /// `transactional.id.expiration.ms`
    expiration_ms: i64,
    /// `transaction.coordinator.state.max.bytes`
    bytes_max: usize,
    locks: Arc<IdLocks>,
    routing: Routing,
    pub(crate) awaited_offsets: AwaitedOffsets,
    /// `transaction.max.timeout.ms`
    timeout_max: Duration,
    findings: hanging::Findings,
}

impl Transactions {
    /// Registers the inter-broker service, and spawns the task for maintenance and checks.
    pub(crate) fn start(
        config: &Config,
        raft: Arc<RaftNode>,
        metadata: Arc<Metadata>,
        groups: Arc<Groups>,
        partitions: Arc<Partitions>,
    ) -> (Arc<Transactions>, JoinHandle<()>) {
        let expiration_ms = config.transactional_id_expiration_ms;
        let transactions = Arc::new(Transactions {
            clock: raft.clock(),
            raft,
            metadata,
            groups,
            partitions,
            expiration_ms: i64::try_from(expiration_ms).unwrap_or(i64::MAX),
            bytes_max: config.transaction_coordinator_state_max_bytes as usize,
            locks: Arc::default(),
            routing: Routing::default(),
            awaited_offsets: AwaitedOffsets::default(),
            timeout_max: Duration::from_millis(config.transaction_max_timeout_ms.into()),
            findings: hanging::Findings::default(),
        });
        peers::serve(&transactions);
        let (maintained, checked) = (transactions.clone(), transactions.clone());
        let upkeep = tokio::spawn(async move {
            tokio::join!(maintenance::run(maintained), hanging::run(checked));
        });
        (transactions, upkeep)
    }

    /// Verifies with the coordinator that the partitions belong to the producer's open transaction.
    /// With `adds`, first adds them, and opens a transaction if necessary (KIP-890). Returns the
    /// transaction's revision.
    ///
    /// Fails with PRODUCER_FENCED or INVALID_PRODUCER_ID_MAPPING if the producer was replaced, and
    /// with TRANSACTION_ABORTABLE if the partitions are not in the transaction.
    /// CONCURRENT_TRANSACTIONS and coordinator errors are retriable.
    pub(crate) async fn verify(
        &self,
        producer: &TransactionalProducer,
        partitions: Vec<TopicPartition>,
        adds: bool,
    ) -> Result<u64, ResponseError> {
        let mut participants = Participants::default();
        for TopicPartition { topic, partition } in &partitions {
            participants.insert_partition(topic, *partition);
        }
        self.verify_with_coordinator(producer, participants, adds)
            .await
    }

    /// Adds a group's offsets to the producer's transaction, and opens a transaction if necessary.
    /// Returns the same errors as [`Transactions::verify`].
    pub(crate) async fn add_group(
        &self,
        producer: &TransactionalProducer,
        group: &str,
    ) -> Result<u64, ResponseError> {
        let participants = Participants::of_group(group);
        self.verify_with_coordinator(producer, participants, true)
            .await
    }

    /// Verifies with the coordinator that a group belongs to the producer's open transaction.
    pub(crate) async fn verify_group(
        &self,
        producer: &TransactionalProducer,
        group: &str,
    ) -> Result<u64, ResponseError> {
        let participants = Participants::of_group(group);
        self.verify_with_coordinator(producer, participants, false)
            .await
    }

    /// The coordinator of a transactional id, if this broker leads it.
    fn coordinator(&self, id: &str) -> Result<Arc<Coordinator>, ResponseError> {
        if id.is_empty() {
            return Err(ResponseError::InvalidRequest);
        }
        self.groups.coordinator(id)
    }
}
