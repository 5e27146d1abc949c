//! Stores a source group's offsets at the group's coordinator in this cluster.
//!
//! A copied offset replaces an earlier copy, so an offset reset in the source is mirrored. It
//! replaces a locally committed offset only if the copied offset is greater, so a migrated group is
//! not rewound while its consumers restart. A group with members is never changed.
//!
//! In a promoted topic, only an earlier copy is replaced, and only by a greater offset. The
//! operator may have reset or deleted the other offsets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use drave_groups::classic::Identity;
use drave_groups::command::{PartitionCommit, TopicCommit};
use drave_groups::offsets::CommittedOffset;
use drave_metadata::peer_calls::{self, PeerRequest, Service};
use drave_metadata::state::image::{Image, METADATA_GROUP};
use drave_metadata::state::mirrors::Phase;
use drave_raft::FormatError;
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Mirroring;
use crate::stored_offsets::Key;

const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// An inter-broker request to store a group's copied offsets.
#[derive(Serialize, Deserialize)]
pub(crate) struct GroupOffsets {
    pub mirror: String,
    /// The controller term and a sequence number, so that a late request cannot undo a newer one.
    pub copy: (u64, u64),
    pub group: String,
    pub topics: Vec<TopicCommit>,
}

impl PeerRequest for GroupOffsets {
    /// Kafka's error code.
    type Response = i16;
    const SERVICE: Service = Service::MirrorOffsets;

    fn refuse(_: Option<FormatError>) -> i16 {
        ResponseError::NotCoordinator.code()
    }
}

/// A request that also deletes copied offsets.
#[derive(Serialize, Deserialize)]
struct WithDeletions(GroupOffsets, BTreeSet<Key>);

impl PeerRequest for WithDeletions {
    type Response = i16;
    const SERVICE: Service = Service::MirrorDeletedOffsets;

    fn refuse(error: Option<FormatError>) -> i16 {
        GroupOffsets::refuse(error)
    }
}

pub(crate) fn serve(broker: &Arc<Mirroring>) {
    peer_calls::serve(
        &broker.raft,
        broker,
        |broker, _, WithDeletions(offsets, obsolete)| respond(broker, offsets, obsolete),
    );
    peer_calls::serve(&broker.raft, broker, |broker, _, offsets: GroupOffsets| {
        respond(broker, offsets, BTreeSet::new())
    });
}

async fn respond(broker: Arc<Mirroring>, offsets: GroupOffsets, obsolete: BTreeSet<Key>) -> i16 {
    let stored = offsets.store(&broker, obsolete).await;
    stored.err().map_or(0, |error| error.code())
}

impl GroupOffsets {
    /// Fails with UNKNOWN_MEMBER_ID if the offsets differ and the group has members here.
    pub(crate) async fn send(
        self,
        broker: &Mirroring,
        obsolete: BTreeSet<Key>,
    ) -> Result<(), ResponseError> {
        let coordinator = broker.groups.leader(&self.group)?;
        let called = if obsolete.is_empty() {
            peer_calls::call(&broker.raft, coordinator, &self, CALL_TIMEOUT).await
        } else {
            peer_calls::call(
                &broker.raft,
                coordinator,
                &WithDeletions(self, obsolete),
                CALL_TIMEOUT,
            )
            .await
        };
        let code = called.map_err(|_| ResponseError::RequestTimedOut)?;
        ResponseError::try_from_code(code).map_or(Ok(()), Err)
    }

    async fn store(
        self,
        broker: &Mirroring,
        mut obsolete: BTreeSet<Key>,
    ) -> Result<(), ResponseError> {
        let GroupOffsets {
            mirror,
            copy,
            group,
            mut topics,
        } = self;
        let index = topics.iter().map(|it| it.metadata_index).max();
        broker.groups.wait_for_image(index.unwrap_or(0)).await?;
        let mirror = broker.mirror(&mirror).map_err(|error| error.error())?;
        let progress = broker.progress_of(&mirror);
        let newest = progress.admit(copy).await;
        let coordinator = broker.groups.coordinator(&group)?;
        // Unchanged offsets are renewed, so that they do not expire when the mirror is deleted.
        let renewal = broker.groups.config().offsets_retention / 8;
        let renewed_before = broker.partitions.now_ms() - renewal.as_millis() as i64;
        coordinator
            .read(&group, |state| {
                let image = broker.metadata.image();
                obsolete.retain(|(topic, index)| {
                    let old =
                        state.and_then(|it| it.offsets.topics.get(topic)?.partitions.get(index));
                    old.is_some_and(is_imported) && follows_source(&image, topic)
                });
                for topic in &mut topics {
                    let known = state.and_then(|it| it.offsets.topics.get(&topic.id));
                    let follows = follows_source(&image, &topic.id);
                    topic.partitions.retain(|new| {
                        let old = known.and_then(|it| it.partitions.get(&new.partition));
                        if follows {
                            old.is_none_or(|old| replaces(new, old, renewed_before))
                        } else {
                            old.is_some_and(|old| is_imported(old) && new.offset > old.offset)
                        }
                    });
                }
            })
            .await?;
        broker.check_copy(*newest, copy)?;
        let image = broker.metadata.image();
        topics.retain(|it| {
            !it.partitions.is_empty() && image.mirrors.phase(&it.name, it.id).is_some()
        });
        if topics.is_empty() && obsolete.is_empty() {
            return Ok(());
        }
        coordinator
            .commit(&group, &Identity::default(), -1, true, topics)
            .await?;
        if !obsolete.is_empty() {
            let partitions =
                Vec::from_iter(obsolete.into_iter().map(|(id, index)| (id, vec![index])));
            coordinator.delete_offsets(&group, partitions).await?;
        }
        Ok(())
    }
}

impl Mirroring {
    /// Fails if a newer round of offset copying has begun, or its controller was replaced.
    pub(crate) fn check_copy(
        &self,
        newest: (u64, u64),
        copy: (u64, u64),
    ) -> Result<(), ResponseError> {
        let term = self.raft.leadership(METADATA_GROUP).map(|it| it.term);
        if newest != copy || term != Some(copy.0) {
            return Err(ResponseError::NotController);
        }
        Ok(())
    }
}

/// Whether the topic with this id is mirrored, and its promotion is not decided.
pub(crate) fn follows_source(image: &Image, id: &Uuid) -> bool {
    let name = image.topic_names.get(id);
    (name.and_then(|it| image.mirrors.phase(it, *id))).is_some_and(Phase::follows_source)
}

fn is_imported(offset: &CommittedOffset) -> bool {
    offset.leader_epoch == CommittedOffset::IMPORTED_EPOCH
}

fn replaces(new: &PartitionCommit, old: &CommittedOffset, renewed_before: i64) -> bool {
    if !is_imported(old) {
        return new.offset > old.offset;
    }
    (new.offset, &new.metadata) != (old.offset, &old.metadata) || old.stamp < renewed_before
}
