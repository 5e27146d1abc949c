//! Writes the markers of a prepared transaction to all of its partitions and groups.
//!
//! A write with an unknown outcome is retried, because a duplicate marker has no effect.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_base::log_message_rate;
use drave_groups::coordinator::Coordinator;
use drave_groups::transactions::{Participants, TransactionRecord};
use drave_metadata::state::names::summarize;
use drave_partition::append::AppendError;
use drave_primitives::CollectTree;
use drave_protocol::marker::Marker;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::{Transactions, routing};

/// The bounds of the exponential backoff between marker writes.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// After this time, [`super::maintenance`] restarts the writes.
const WRITE_WAIT: Duration = Duration::from_secs(30);

/// Writes markers until every participant has its marker. Returns `false` on a timeout, or if this
/// broker is no longer the coordinator.
pub(super) async fn write(
    transactions: &Arc<Transactions>,
    coordinator: &Coordinator,
    coordinator_epoch: i32,
    id: &str,
    prepared: &TransactionRecord,
) -> bool {
    let deadline = Instant::now() + WRITE_WAIT;
    let mut missing = prepared.participants.clone();
    let mut pause = PAUSE_MIN;
    let revision = prepared.public_revision(coordinator_epoch);
    loop {
        // Another broker may have ended the transaction between two of this broker's terms.
        if coordinator.epoch() != Ok(coordinator_epoch) {
            return false;
        }
        let marker = Marker {
            producer_id: prepared.producer.id,
            producer_epoch: prepared.producer.epoch,
            coordinator_epoch,
            committed: prepared.is_committed(),
        };
        missing = transactions
            .write_markers(coordinator, marker, revision, &missing)
            .await;
        if missing.is_empty() {
            return true;
        }
        if Instant::now() + pause > deadline {
            // Report only failures: other transactions' successes would mask a stuck transaction.
            let error = "a partition or group does not accept its marker";
            transactions
                .raft
                .retries()
                .failed("the completion of a transaction", None, &error);
            if let Some(withheld) = log_message_rate::pass("transaction without markers") {
                let partitions = missing.partitions.keys().cloned();
                let (_, missing) = summarize(partitions.chain(missing.groups));
                warn!(
                    transactional_id = id,
                    missing,
                    withheld,
                    "cannot complete a transaction yet: some partitions or groups have no leader \
                     that accepts its marker"
                );
            }
            return false;
        }
        sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}

impl Transactions {
    /// Makes one attempt to write a marker to all participants concurrently. Returns the
    /// participants that may still lack the marker.
    async fn write_markers(
        &self,
        coordinator: &Coordinator,
        marker: Marker,
        revision: u64,
        participants: &Participants,
    ) -> Participants {
        let mut missing = Participants::default();
        let mut by_leader: BTreeMap<u32, Participants> = BTreeMap::new();
        let confirming =
            (self.routing).confirm(&self.metadata, coordinator.replica(), participants);
        if !participants.partitions.is_empty()
            && let Some(confirmed) = confirming.await
        {
            let groups = routing::resolve(&confirmed, &self.metadata, participants);
            for ((topic, partition), group) in routing::partitions(participants).zip(groups) {
                let Some(group) = group else { continue };
                let of_leader = match self.raft.need_leader(group) {
                    Some(known) => by_leader.entry(known.leader.broker).or_default(),
                    None => &mut missing,
                };
                of_leader.insert_partition(topic, partition);
            }
        } else {
            missing.partitions = participants.partitions.clone();
        }
        for group in &participants.groups {
            let of_leader = match self.groups.leader(group) {
                Ok(leader) => by_leader.entry(leader).or_default(),
                Err(_) => &mut missing,
            };
            of_leader.groups.insert(group.clone());
        }
        let calls = by_leader.into_iter();
        let calls = calls.map(|(leader, led)| self.write_markers_at(leader, marker, revision, led));
        for lacking in join_all(calls).await {
            missing.extend(&lacking);
        }
        missing
    }

    /// Writes a marker to the participants that this broker leads. Returns the participants that
    /// are still pending.
    pub(super) async fn write_markers_here(
        &self,
        marker: Marker,
        revision: Option<u64>,
        participants: Participants,
    ) -> Participants {
        let partitions = participants.partitions.iter();
        let partitions = partitions.flat_map(|(topic, partitions)| {
            partitions.iter().map(move |partition| async move {
                let has_marker = self
                    .end_in_partition(marker, revision, topic, *partition)
                    .await;
                (!has_marker).then_some((topic, *partition))
            })
        });
        let groups = participants.groups.iter().map(|group| async move {
            let has_marker = self.end_in_group(marker, revision, group).await;
            (!has_marker).then_some(group)
        });
        let (partitions, groups) = tokio::join!(join_all(partitions), join_all(groups));
        let mut missing = Participants::default();
        for (topic, partition) in partitions.into_iter().flatten() {
            missing.insert_partition(topic, partition);
        }
        missing.groups = groups.into_iter().flatten().cloned().collect_tree();
        missing
    }

    async fn end_in_partition(
        &self,
        marker: Marker,
        revision: Option<u64>,
        topic: &str,
        partition: i32,
    ) -> bool {
        let Some(replica) = self.partitions.partition(topic, partition) else {
            return false;
        };
        if replica.serving_epoch().is_some() && self.partitions.registry().is_importing(&replica) {
            // The partition has refused the transaction's records.
            return true;
        }
        match replica.end_transaction(marker, revision).await {
            Ok(()) => true,
            // The partition already has this marker, or a later transaction of the same producer.
            Err(AppendError::Refused(refusal)) => {
                debug!(
                    topic,
                    partition,
                    ?marker,
                    ?refusal,
                    "a partition rejected an outdated transaction marker"
                );
                true
            }
            Err(_) => false,
        }
    }

    async fn end_in_group(&self, marker: Marker, revision: Option<u64>, group: &str) -> bool {
        let Ok(coordinator) = self.groups.coordinator(group) else {
            return false;
        };
        match coordinator.end_offsets(group, marker, revision).await {
            Ok(()) => true,
            Err(
                ResponseError::NotCoordinator
                | ResponseError::CoordinatorNotAvailable
                | ResponseError::CoordinatorLoadInProgress,
            ) => false,
            Err(error) => {
                debug!(group, ?marker, %error, "a group rejected a transaction marker");
                true
            }
        }
    }
}
