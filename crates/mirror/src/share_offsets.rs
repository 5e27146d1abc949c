//! Stores a source share group's start offsets. The group's coordinator in this cluster has the
//! partition leaders change them, as for AlterShareGroupOffsets.
//!
//! A group that has never had members here follows the source, including resets. Afterwards its
//! start offsets are only raised, and only while it has no members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drave_groups::coordinator::Coordinator;
use drave_groups::group_type::GroupType;
use drave_metadata::peer_calls::{self, PeerRequest, Service, peer_request};
use drave_partition::isolation::Isolation;
use drave_partition::share::stored::ShareChange;
use drave_primitives::CollectTree;
use drave_raft::FormatError;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};

use crate::Mirroring;
use crate::stored_offsets::Key;

const CALL_TIMEOUT: Duration = Duration::from_secs(8);
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The epoch of a group that no member has joined.
const FIRST_GROUP_EPOCH: i32 = 1;

/// The start offset in each partition; `None` if the group has not begun to read it.
type Starts = BTreeMap<Key, Option<i64>>;

/// An inter-broker request to store a share group's copied start offsets.
#[derive(Serialize, Deserialize)]
pub(crate) struct ShareOffsets {
    pub mirror: String,
    /// The controller term and a sequence number, so that a late request cannot undo a newer one.
    pub copy: (u64, u64),
    pub group: String,
    pub starts: BTreeMap<Key, i64>,
    /// Further partitions, whose start offsets are only read.
    pub compared: BTreeSet<Key>,
}

/// A share group's state after a [`ShareOffsets`] request. Sent between brokers.
#[derive(Serialize, Deserialize)]
pub(crate) struct Stored {
    /// Whether the group has ever had members in this cluster.
    pub has_moved: bool,
    pub local: Starts,
}

impl PeerRequest for ShareOffsets {
    /// The error is Kafka's error code.
    type Response = Result<Stored, i16>;
    const SERVICE: Service = Service::MirrorShareOffsets;

    fn refuse(_: Option<FormatError>) -> Self::Response {
        Err(ResponseError::NotCoordinator.code())
    }
}

/// Requests a group's start offsets from a partition leader.
#[derive(Serialize, Deserialize)]
struct ReadStarts(String, Vec<Key>);

// The response omits the partitions that the broker does not lead.
peer_request!(ReadStarts, Starts, Service::MirrorShareStarts);

pub(crate) fn serve(broker: &Arc<Mirroring>) {
    peer_calls::serve(
        &broker.raft,
        broker,
        |broker, _, offsets: ShareOffsets| async move {
            offsets.store(&broker).await.map_err(|error| error.code())
        },
    );
    peer_calls::serve(
        &broker.raft,
        broker,
        |broker, _, ReadStarts(group, keys)| async move {
            let registry = broker.partitions.registry();
            let led = keys.into_iter().filter_map(|key| {
                let (replica, _) = registry.by_id(&key.0)?.partition(key.1)?.leader().ok()?;
                let position = replica.shares.position(&group, Isolation::ReadUncommitted);
                Some((key, position.map(|it| it.0)))
            });
            led.collect_tree()
        },
    );
}

/// The members' use of a share group in this cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Usage {
    exists: bool,
    epoch: i32,
    has_members: bool,
}

impl Usage {
    async fn read(coordinator: &Coordinator, group: &str) -> Result<Usage, ResponseError> {
        coordinator.confirm_leadership().await?;
        let described = coordinator.describe_assigned(group, GroupType::Share)?;
        Ok(described.map_or_else(Usage::default, |it| Usage {
            exists: true,
            epoch: it.group_epoch,
            has_members: !it.group.members.is_empty(),
        }))
    }

    fn has_moved(self) -> bool {
        self.has_members || self.epoch > FIRST_GROUP_EPOCH
    }

    /// The change that copies `start_offset` to a partition in which the group is at `local`.
    /// Partition 0 stores the topic's count of `partitions`, or else the group would read all other
    /// partitions from their beginning.
    fn change(
        self,
        local: Option<i64>,
        start_offset: i64,
        partitions: Option<u32>,
    ) -> Option<ShareChange> {
        let Some(local) = local else {
            return Some(match partitions {
                Some(partitions) => ShareChange::BeginTopic {
                    start_offset,
                    partitions,
                },
                None => ShareChange::Begin { start_offset },
            });
        };
        let follows = local < start_offset || (local > start_offset && !self.has_moved());
        (follows && !self.has_members).then_some(ShareChange::Reset { start_offset })
    }
}

impl ShareOffsets {
    /// Fails with GROUP_ID_NOT_FOUND if a group of another type has the id.
    pub(crate) async fn send(self, broker: &Mirroring) -> Result<Stored, ResponseError> {
        let coordinator = broker.groups.leader(&self.group)?;
        let called = peer_calls::call(&broker.raft, coordinator, &self, CALL_TIMEOUT).await;
        called
            .map_err(|_| ResponseError::RequestTimedOut)?
            .map_err(|code| {
                ResponseError::try_from_code(code).unwrap_or(ResponseError::UnknownServerError)
            })
    }

    async fn store(self, broker: &Mirroring) -> Result<Stored, ResponseError> {
        let (group, coordinator) = (&self.group, broker.groups.coordinator(&self.group)?);
        let mirror = broker.mirror(&self.mirror).map_err(|error| error.error())?;
        let progress = broker.progress_of(&mirror);
        let newest = progress.admit(self.copy).await;
        let mut usage = Usage::read(&coordinator, group).await?;
        if !usage.exists && !self.starts.is_empty() {
            coordinator.create_share_group(group).await?;
            usage = Usage::read(&coordinator, group).await?;
        }
        let keys = self.starts.keys().chain(&self.compared).copied();
        let mut local = read_starts(broker, group, keys.collect_tree()).await?;
        let image = broker.metadata.image();
        let partitions = |(id, index): &Key| {
            let count = image.topic_by_id(id)?.partitions.len() as u32;
            (*index == 0).then_some(count)
        };
        let changes = (self.starts.iter()).filter_map(|(key, start)| {
            Some((*key, usage.change(local[key], *start, partitions(key))?))
        });
        let (changes, has_moved) = (BTreeMap::from_iter(changes), usage.has_moved());
        if changes.is_empty() {
            return Ok(Stored { has_moved, local });
        }
        let _pause = coordinator.pause_share_joins(group);
        let keys = Vec::from_iter(changes.keys().copied());
        let mut tickets = broker.partitions.prepare_share_change(group, keys).await;
        // The changes were planned for these members, and for topics that follow the source.
        if Usage::read(&coordinator, group).await? != usage {
            return Err(ResponseError::FencedStateEpoch);
        }
        broker.check_copy(*newest, self.copy)?;
        let (image, mut ready) = (broker.metadata.image(), BTreeMap::new());
        for (key, change) in changes {
            let ticket = tickets.remove(&key);
            let ticket = ticket.unwrap_or(Err(ResponseError::RequestTimedOut))?;
            if !crate::group_offsets::follows_source(&image, &key.0) {
                return Err(ResponseError::NotController);
            }
            local.insert(key, Some(self.starts[&key]));
            ready.insert(key, (change, ticket));
        }
        let outcomes = broker.partitions.change_share_group(group, ready).await;
        outcomes.into_values().collect::<Result<(), _>>()?;
        Ok(Stored { has_moved, local })
    }
}

/// Fails unless the leaders of all partitions respond.
async fn read_starts(
    broker: &Mirroring,
    group: &str,
    keys: BTreeSet<Key>,
) -> Result<Starts, ResponseError> {
    let (registry, mut by_leader) = (broker.partitions.registry(), BTreeMap::<_, Vec<_>>::new());
    for key in &keys {
        let slot = registry.by_id(&key.0).and_then(|it| it.partition(key.1));
        if let Some(led) = slot.and_then(|it| broker.raft.leadership(it.group)) {
            by_leader.entry(led.leader.broker).or_default().push(*key);
        }
    }
    let calls = by_leader.into_iter().map(|(leader, keys)| async move {
        let request = ReadStarts(group.to_owned(), keys);
        peer_calls::call(&broker.raft, leader, &request, READ_TIMEOUT).await
    });
    let starts = Starts::from_iter(join_all(calls).await.into_iter().flatten().flatten());
    let is_complete = starts.keys().eq(&keys);
    is_complete
        .then_some(starts)
        .ok_or(ResponseError::LeaderNotAvailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_offset_is_lowered_until_the_group_moves_and_raised_while_it_is_empty() {
        let (begin, reset) = (
            Some(ShareChange::Begin { start_offset: 50 }),
            Some(ShareChange::Reset { start_offset: 50 }),
        );
        for (epoch, has_members, expected) in [
            (1, false, [&begin, &reset, &None, &reset]),
            (3, false, [&begin, &reset, &None, &None]),
            (2, true, [&begin, &None, &None, &None]),
        ] {
            let usage = Usage {
                exists: true,
                epoch,
                has_members,
            };
            let changes = [None, Some(49), Some(50), Some(51)].map(|it| usage.change(it, 50, None));
            assert_eq!(changes.each_ref(), expected);
        }
    }

    #[test]
    fn the_first_copy_in_partition_0_stores_the_partition_count() {
        let begin = ShareChange::BeginTopic {
            start_offset: 50,
            partitions: 3,
        };
        assert_eq!(Usage::default().change(None, 50, Some(3)), Some(begin));
    }
}
