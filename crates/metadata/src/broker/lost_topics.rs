//! Deletes a [protected](crate::protected_topics) topic of which no usable copy is left, so that
//! the brokers can create it again or restore it.
//!
//! A missing leader proves nothing, and must not let a client erase the audit log. Every assigned
//! broker has to respond that its own copy is empty or corrupt. Copies that are corrupt at
//! different entries can still repair each other.

use std::sync::Arc;

use drave_raft::{FormatError, GroupId, blocking, quorum_loss};
use drave_storage::SharedStore;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tracing::warn;
use uuid::Uuid;

use crate::peer_calls::{self, PeerRequest, Service};
use crate::schemas_topic::is_registry;
use crate::state::command::{Command, Refusal};
use crate::state::image::{Place, Topic};
use crate::{Metadata, SUBMIT_TIMEOUT, done_or_refusal};

/// Sent between brokers.
#[derive(Serialize, Deserialize)]
struct IsCopyLost(Place);

/// Why a copy is unusable. Sent between brokers: never reorder the variants.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Loss {
    Empty,
    /// The entry at this index is corrupt.
    Corrupt(u64),
}

impl PeerRequest for IsCopyLost {
    type Response = Option<Loss>;
    const SERVICE: Service = Service::IsCopyLost;

    fn refuse(_: Option<FormatError>) -> Option<Loss> {
        None
    }
}

/// Registers the service that other brokers call.
pub(crate) fn serve(metadata: &Arc<Metadata>, store: &SharedStore) {
    let store = Arc::downgrade(store);
    let check = move |metadata: Arc<Metadata>, _, IsCopyLost(place)| {
        let store = store.upgrade();
        async move { local_loss(&metadata, store, place).await }
    };
    peer_calls::serve(&metadata.raft, metadata, check);
}

/// Returns `None` if the replica is usable, is not on this broker, or cannot be checked.
async fn local_loss(metadata: &Metadata, store: Option<SharedStore>, place: Place) -> Option<Loss> {
    let (store, image) = (store?, metadata.image());
    let placement = image.placement(place)?;
    placement.replica_on(metadata.raft.replica())?;
    let group = GroupId(placement.group);
    let checked = blocking::run(store.never_blocks(), move || {
        let log = store.log(group).ok()?;
        if log.state().last.is_none() {
            return Some(Loss::Empty);
        }
        quorum_loss::first_corrupt_entry(&log)
            .ok()?
            .map(Loss::Corrupt)
    });
    checked.await.ok()?
}

/// A topic that [`Metadata::confirm_loss`] has found to be lost.
pub struct LostTopic {
    topic: Arc<Topic>,
    /// Whether all replicas are empty. A corrupt replica can still have intact records.
    pub is_empty: bool,
}

impl Metadata {
    /// Returns the topic if no partition has a leader, and all replicas are empty or corrupt.
    pub async fn confirm_loss(&self, topic: &Topic) -> Option<LostTopic> {
        let has_leader = |topic: &Topic| topic.partitions.iter().any(|it| self.has_leader(it));
        if has_leader(topic) {
            return None;
        }
        // An old image can name brokers from which the replicas have moved away.
        self.catch_up(SUBMIT_TIMEOUT).await.ok()?;
        let topic = self.image().topic_by_id(&topic.id)?.clone();
        let mut is_empty = true;
        for (index, placement) in (0..).zip(&topic.partitions) {
            let request = IsCopyLost(topic.place(index));
            let call = |broker| peer_calls::call(&self.raft, broker, &request, SUBMIT_TIMEOUT);
            let calls = Vec::from_iter(placement.holders().map(|it| call(it.broker)));
            let mut corrupt = None;
            for response in join_all(calls).await {
                if let Loss::Corrupt(entry) = response.ok()??
                    && *corrupt.get_or_insert(entry) != entry
                {
                    return None;
                }
            }
            is_empty &= corrupt.is_none();
        }
        (!has_leader(&topic)).then_some(LostTopic { topic, is_empty })
    }

    /// Deletes a lost topic.
    pub async fn delete_lost(&self, LostTopic { topic, .. }: LostTopic) -> Result<(), Refusal> {
        if is_registry(&topic.name, &topic.configs) {
            self.skip_schema_ids().await?;
        }
        warn!(
            topic = topic.name,
            "deleting an internal topic that has no usable replica"
        );
        let (id, request) = (topic.id, Uuid::new_v4());
        done_or_refusal(self.submit(Command::DeleteTopicOnce { id, request }).await)
    }

    /// Makes the schema registry skip the ids that it may have lost.
    pub async fn skip_schema_ids(&self) -> Result<(), Refusal> {
        done_or_refusal(self.submit(Command::SetSchemaHistory(Uuid::new_v4())).await)
    }
}
