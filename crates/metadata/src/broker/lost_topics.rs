//! Deletes a [protected](crate::protected_topics) topic of which no usable copy is left, so that
//! the brokers can create it again or restore it.
//!
//! A missing leader proves nothing, and must not let a client erase the audit log. Every assigned
//! broker has to respond that its own copy is empty or corrupt.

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

impl PeerRequest for IsCopyLost {
    type Response = bool;
    const SERVICE: Service = Service::IsCopyLost;

    fn refuse(_: Option<FormatError>) -> bool {
        false
    }
}

/// Registers the service that other brokers call.
pub(crate) fn serve(metadata: &Arc<Metadata>, store: &SharedStore) {
    let store = Arc::downgrade(store);
    let check = move |metadata: Arc<Metadata>, _, IsCopyLost(place)| {
        let store = store.upgrade();
        async move { is_copy_lost(&metadata, store, place).await == Some(true) }
    };
    peer_calls::serve(&metadata.raft, metadata, check);
}

/// Returns `None` if this broker has no such replica, or cannot check it.
async fn is_copy_lost(
    metadata: &Metadata,
    store: Option<SharedStore>,
    place: Place,
) -> Option<bool> {
    let (store, image) = (store?, metadata.image());
    let placement = image.placement(place)?;
    placement.replica_on(metadata.raft.replica())?;
    let group = GroupId(placement.group);
    let checked = blocking::run(store.never_blocks(), move || {
        let log = store.log(group).ok()?;
        Some(log.state().last.is_none() || quorum_loss::first_corrupt_entry(&log).ok()?.is_some())
    });
    checked.await.ok()?
}

/// A topic that [`Metadata::confirm_loss`] has found to be lost.
pub struct LostTopic(Arc<Topic>);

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
        for (index, placement) in (0..).zip(&topic.partitions) {
            let request = IsCopyLost(topic.place(index));
            let call = |broker| peer_calls::call(&self.raft, broker, &request, SUBMIT_TIMEOUT);
            let calls = Vec::from_iter(placement.holders().map(|it| call(it.broker)));
            let responses = join_all(calls).await;
            if !responses.iter().all(|it| matches!(it, Ok(true))) {
                return None;
            }
        }
        (!has_leader(&topic)).then_some(LostTopic(topic))
    }

    /// Deletes a lost topic.
    pub async fn delete_lost(&self, LostTopic(topic): LostTopic) -> Result<(), Refusal> {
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
