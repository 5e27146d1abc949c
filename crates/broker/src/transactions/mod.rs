//! Transactions across partitions and consumer groups.
//!
//! Each transactional id belongs to one of the coordinators in [`drave_groups`]. The coordinator's
//! leader stores the id's record and applies the state transitions in
//! [`drave_groups::transactions`]. This module connects that leader with the partitions and groups
//! that participate in a transaction:
//!
//! - [`requests`]: handles client requests to the coordinator, one at a time per id.
//! - [`markers`]: writes a transaction's markers to all participants.
//! - [`routing`]: keeps markers from going to a deleted topic of the same name.
//! - [`peers`]: the RPCs between the participating brokers.
//! - [`upkeep`]: the task that ends transactions after a coordinator failover or a timeout.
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

mod id_locks;
mod markers;
mod peers;
mod requests;
mod routing;
#[cfg(test)]
mod tests;
mod upkeep;

use std::sync::Arc;

use drave_config::Config;
use drave_groups::Groups;
use drave_groups::coordinator::Coordinator;
use drave_groups::transactions::{Participants, Producer};
use drave_metadata::Metadata;
use drave_metadata::state::feature_level::NAMED_MARKERS;
use drave_partition::Partitions;
use drave_raft::{Clock, RaftNode};
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use self::id_locks::IdLocks;
use self::routing::Routing;

/// A transactional producer as its requests name it.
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

/// Transactions, as a broker coordinates them and takes part in them.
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
}

impl Transactions {
    /// Registers the service that other brokers call, and spawns the upkeep.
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
        });
        peers::serve(&transactions);
        let upkeep = tokio::spawn(upkeep::run(transactions.clone()));
        (transactions, upkeep)
    }

    /// Asks the coordinator whether the partitions belong to the producer's open transaction; with `adds` it adds them
    /// first, and opens the transaction if there is none (KIP-890). Returns the transaction's revision.
    ///
    /// PRODUCER_FENCED and INVALID_PRODUCER_ID_MAPPING if there is another producer by now, TRANSACTION_ABORTABLE if
    /// they don't belong to it; CONCURRENT_TRANSACTIONS and errors of coordinators are worth a retry.
    pub(crate) async fn verify(
        &self,
        producer: &TransactionalProducer,
        partitions: Vec<TopicPartition>,
        adds: bool,
    ) -> Result<Option<u64>, ResponseError> {
        let mut participants = Participants::default();
        for TopicPartition { topic, partition } in &partitions {
            participants.insert_partition(topic, *partition);
        }
        self.ask_coordinator(producer, participants, adds).await
    }

    /// Asks the coordinator to add the offsets of a group to the producer's transaction, which is opened if there is
    /// none. The errors are those of [`Transactions::verify`].
    pub(crate) async fn add_group(
        &self,
        producer: &TransactionalProducer,
        group: &str,
    ) -> Result<Option<u64>, ResponseError> {
        let participants = Participants::of_group(group);
        self.ask_coordinator(producer, participants, true).await
    }

    /// Asks the coordinator whether the offsets of a group belong to the producer's open transaction.
    pub(crate) async fn verify_group(
        &self,
        producer: &TransactionalProducer,
        group: &str,
    ) -> Result<Option<u64>, ResponseError> {
        let participants = Participants::of_group(group);
        self.ask_coordinator(producer, participants, false).await
    }

    /// The revision to send to participants; `None` while a broker may be unable to read it.
    fn name(&self, revision: u64) -> Option<u64> {
        (self.metadata.image().feature_level >= NAMED_MARKERS).then_some(revision)
    }

    /// The coordinator of a transactional id, if it is led here and the cluster has transactions.
    fn coordinator(&self, id: &str) -> Result<Arc<Coordinator>, ResponseError> {
        match self.groups.has_transactions() {
            Some(true) => {}
            Some(false) => return Err(ResponseError::UnsupportedVersion),
            None => return Err(ResponseError::CoordinatorLoadInProgress),
        }
        if id.is_empty() {
            return Err(ResponseError::InvalidRequest);
        }
        self.groups.coordinator(id)
    }
}
