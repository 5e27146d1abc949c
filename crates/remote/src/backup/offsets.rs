//! Reads the offsets of consumer groups and share groups for a backup, and stores restored offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drave_base::scaled;
use drave_groups::command::TopicCommit;
use drave_groups::offset_snapshot::{self, Position};
use drave_metadata::peer_calls::{self, PeerRequest, Service};
use drave_metadata::state::image::{Image, Topic};
use drave_raft::{FormatError, GroupId, Selection};
use futures_util::future::{join_all, try_join_all};
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Remote;
use crate::catalog::{Catalog, GroupOffset, TopicBackup};

/// Maximum number of offsets in one message. Each can have a long group id and metadata.
pub(crate) const PAGE_OFFSETS: usize = scaled!(512, 8);
/// Maximum number of partitions in one message.
pub(crate) const PAGE_PARTITIONS: usize = scaled!(128, 4);
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// The start offsets of share groups, by the Raft group of their partition.
type Shares = Vec<(u64, Vec<(String, i64)>)>;

/// Sent between brokers: never reorder the variants.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Reads a page of the coordinator with this Raft group.
    Committed(u64, Option<Position>),
    /// Reads the share groups of the partitions with these Raft groups.
    Shares(Vec<u64>),
    /// Stores offsets for the partitions in which the group has no committed offset.
    Store(String, TopicCommit),
    /// Creates a share group, unless its id is in use.
    CreateShareGroup(String),
    /// Takes the snapshot with this id of a coordinator's offsets.
    Snapshot(u64, Uuid),
    /// Like `Committed`, but reads that snapshot.
    SnapshotPage(u64, Uuid, Option<Position>),
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Page {
    committed: offset_snapshot::Page,
    shares: Shares,
}

impl PeerRequest for Request {
    /// The error is Kafka's code.
    type Response = Result<Page, i16>;
    const SERVICE: Service = Service::RemoteOffsets;

    fn refuse(_: Option<FormatError>) -> Self::Response {
        Err(ResponseError::NotCoordinator.code())
    }
}

pub(crate) fn serve(remote: &Arc<Remote>) {
    peer_calls::serve(
        &remote.raft,
        remote,
        |remote, _, request: Request| async move {
            request.handle(&remote).await.map_err(|it| it.code())
        },
    );
}

impl Request {
    pub(crate) async fn send(&self, remote: &Remote, broker: u32) -> Result<Page, ResponseError> {
        let response = peer_calls::call(&remote.raft, broker, self, CALL_TIMEOUT).await;
        let response = response.map_err(|_| ResponseError::RequestTimedOut)?;
        response.map_err(|code| {
            ResponseError::try_from_code(code).unwrap_or(ResponseError::UnknownServerError)
        })
    }

    async fn handle(self, remote: &Remote) -> Result<Page, ResponseError> {
        let (groups, mut page) = (&remote.groups, Page::default());
        let coordinator = |id| {
            let found = groups.coordinators().into_iter().find(|it| it.id().0 == id);
            found.ok_or(ResponseError::NotCoordinator)
        };
        match self {
            Request::Committed(id, after) => {
                let coordinator = coordinator(id)?;
                coordinator.confirm_leadership().await?;
                page.committed = coordinator.offsets_after(after, PAGE_OFFSETS);
            }
            Request::Snapshot(id, snapshot) => {
                let coordinator = coordinator(id)?;
                coordinator.confirm_leadership().await?;
                coordinator.snapshot_offsets(snapshot);
            }
            Request::SnapshotPage(id, snapshot, after) => {
                let read = coordinator(id)?.snapshot_after(snapshot, after, PAGE_OFFSETS);
                page.committed = read.ok_or(ResponseError::NotCoordinator)?;
            }
            Request::Shares(ids) => {
                let ids = Selection::Only(ids.into_iter().map(GroupId).collect());
                for (_, replica) in remote.partitions.registry().led(&ids) {
                    let shared = replica.view.read();
                    let starts = shared
                        .shares
                        .iter()
                        .map(|(group, it)| (group.clone(), it.start_offset));
                    page.shares.push((replica.group().0, starts.collect()));
                }
            }
            Request::Store(group, topic) => {
                groups.wait_for_image(topic.metadata_index).await?;
                if groups.image().remote.is_restoring(&topic.name, topic.id) {
                    groups
                        .coordinator(&group)?
                        .restore_offsets(&group, topic)
                        .await?;
                }
            }
            Request::CreateShareGroup(group) => {
                // Either the request or this broker's metadata is stale. The controller retries.
                if groups.image().remote.active_restore().is_none() {
                    return Err(ResponseError::CoordinatorLoadInProgress);
                }
                match groups.coordinator(&group)?.create_share_group(&group).await {
                    Err(ResponseError::GroupIdNotFound) => {}
                    outcome => outcome?,
                }
            }
        }
        Ok(page)
    }
}

/// The Raft groups of the topics' partitions, by the broker that leads them.
pub(crate) fn by_leader(remote: &Remote, topics: &[&Arc<Topic>]) -> BTreeMap<u32, Vec<u64>> {
    let mut groups: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for placement in topics.iter().flat_map(|it| &it.partitions) {
        if let Some(it) = remote.raft.leadership(GroupId(placement.group)) {
            groups
                .entry(it.leader.broker)
                .or_default()
                .push(placement.group);
        }
    }
    groups
}

/// The offsets of all groups at the beginning of a round.
#[derive(Default)]
pub(super) struct Offsets {
    committed: BTreeMap<(Uuid, i32), Vec<GroupOffset>>,
    shares: BTreeMap<u64, Vec<(String, i64)>>,
    coordinators: usize,
    /// The indexes of the coordinators that have not responded.
    unavailable: BTreeSet<usize>,
    /// The Raft group of a partition whose leader has not responded.
    missing_shares: Option<u64>,
    /// The beginning of the round, in ms since 1970.
    pub at_ms: i64,
}

impl Offsets {
    /// Reads the start offsets of the share groups. No transaction changes them.
    pub(super) async fn read_shares(
        remote: &Remote,
        topics: &[&Arc<Topic>],
        at_ms: i64,
    ) -> Offsets {
        let leaders = by_leader(remote, topics).into_iter();
        let shares = join_all(leaders.map(|(broker, groups)| read_shares(remote, broker, groups)));
        let shares = BTreeMap::from_iter(shares.await.into_iter().flatten());
        let mut groups = topics
            .iter()
            .flat_map(|it| &it.partitions)
            .map(|it| it.group);
        Offsets {
            missing_shares: groups.find(|it| !shares.contains_key(it)),
            shares,
            at_ms,
            ..Offsets::default()
        }
    }

    /// Replaces the offsets of the consumer groups with the current ones, or those of a snapshot.
    pub(super) async fn read_committed(
        &mut self,
        remote: &Remote,
        image: &Image,
        snapshot: Option<Uuid>,
    ) {
        let groups = Vec::from_iter(image.coordinators.iter().map(|it| it.group));
        let pages = join_all(
            groups
                .iter()
                .map(|it| read_committed(remote, *it, snapshot)),
        )
        .await;
        (self.committed, self.unavailable, self.coordinators) =
            (BTreeMap::new(), BTreeSet::new(), groups.len());
        for (position, offsets) in pages.into_iter().enumerate() {
            if offsets.is_none() {
                self.unavailable.insert(position);
            }
            for ((group, topic, partition), offset, metadata) in offsets.unwrap_or_default() {
                self.committed
                    .entry((topic, partition))
                    .or_default()
                    .push(GroupOffset {
                        group,
                        offset,
                        metadata,
                    });
            }
        }
    }

    /// The Raft group of a partition or coordinator whose offsets are missing.
    pub(super) fn missing(&self, image: &Image) -> Option<u64> {
        let coordinator = self
            .unavailable
            .first()
            .map(|it| image.coordinators[*it].group);
        self.missing_shares.or(coordinator)
    }

    /// The offsets of a partition's consumer groups and share groups.
    pub(super) fn of(
        &self,
        topic: Uuid,
        index: i32,
        group: u64,
    ) -> (Vec<GroupOffset>, Vec<(String, i64)>) {
        let (committed, shares) = (self.committed.get(&(topic, index)), self.shares.get(&group));
        (
            committed.cloned().unwrap_or_default(),
            shares.cloned().unwrap_or_default(),
        )
    }

    /// Returns each partition's lowest offset of a consumer group or share group, by Raft group.
    /// Ignores the groups that were already out of range in the `previous` catalog.
    pub(super) fn unprocessed(
        &self,
        topics: &[&Arc<Topic>],
        previous: Option<&Catalog>,
    ) -> BTreeMap<u64, i64> {
        let mut least = BTreeMap::new();
        for topic in topics {
            let known = previous.and_then(|it| it.topics.get(&topic.id));
            // A Streams task can delete records right after its first commit.
            let may_lack_offset =
                topic.name.ends_with("-repartition") || !self.unavailable.is_empty();
            for (index, placement) in (0..).zip(&topic.partitions) {
                let known = known.and_then(|it| it.partitions.get(index as usize));
                let start = known.map_or(0, |it| it.manifest.start_offset);
                let committed = self.committed.get(&(topic.id, index)).into_iter().flatten();
                let shares = self.shares.get(&placement.group).into_iter().flatten();
                let offset = committed
                    .map(|it| it.offset)
                    .chain(shares.map(|it| it.1))
                    .filter(|it| *it >= start)
                    .min();
                let offset = offset.or(may_lack_offset.then_some(start));
                least.extend(offset.map(|it| (placement.group, it)));
            }
        }
        least
    }

    /// Updates the topics that still exist. The coordinators drop the offsets of a deleted topic.
    pub(super) fn store(mut self, catalog: &mut Catalog, current: &Image) {
        for topic in current.topics.values() {
            if let Some(entry) = catalog.topics.get_mut(&topic.id) {
                self.update(topic, entry);
            }
        }
        let is_complete = self.unavailable.is_empty() && self.missing_shares.is_none();
        if let Some(cluster) = catalog.cluster.as_mut().filter(|_| is_complete) {
            cluster.offsets_at_ms = self.at_ms;
        }
    }

    /// Replaces the previous offsets of a topic, except for partitions whose leader has not
    /// responded.
    fn update(&mut self, topic: &Topic, entry: &mut TopicBackup) {
        for ((index, placement), entry) in (0..).zip(&topic.partitions).zip(&mut entry.partitions) {
            entry.offsets.retain(|it| {
                drave_groups::position(&it.group, self.coordinators)
                    .is_some_and(|it| self.unavailable.contains(&it))
            });
            entry.offsets.extend(
                self.committed
                    .remove(&(topic.id, index))
                    .unwrap_or_default(),
            );
            if let Some(shares) = self.shares.remove(&placement.group) {
                entry.share_offsets = shares;
            }
        }
    }
}

/// Makes each coordinator take a snapshot. The error is the Raft group of one that has not.
pub(super) async fn take_snapshot(remote: &Remote, image: &Image, id: Uuid) -> Result<(), u64> {
    let take = |group| async move {
        let broker = remote
            .raft
            .leadership(GroupId(group))
            .ok_or(group)?
            .leader
            .broker;
        let taken = Request::Snapshot(group, id).send(remote, broker).await;
        taken.map_err(|_| group)
    };
    let calls = Vec::from_iter(image.coordinators.iter().map(|it| take(it.group)));
    try_join_all(calls).await.map(drop)
}

async fn read_committed(
    remote: &Remote,
    id: u64,
    snapshot: Option<Uuid>,
) -> Option<offset_snapshot::Page> {
    let broker = remote.raft.leadership(GroupId(id))?.leader.broker;
    let mut all = offset_snapshot::Page::new();
    loop {
        let after = all.last().map(|it| it.0.clone());
        let request = match snapshot {
            Some(snapshot) => Request::SnapshotPage(id, snapshot, after),
            None => Request::Committed(id, after),
        };
        let page = request.send(remote, broker).await.ok()?.committed;
        if page.is_empty() {
            return Some(all);
        }
        all.extend(page);
    }
}

async fn read_shares(remote: &Remote, broker: u32, groups: Vec<u64>) -> Shares {
    let mut all = Vec::new();
    for groups in groups.chunks(PAGE_PARTITIONS) {
        let Ok(page) = Request::Shares(groups.to_vec()).send(remote, broker).await else {
            break;
        };
        all.extend(page.shares);
    }
    all
}

#[cfg(test)]
mod tests {
    use drave_metadata::state::image::Placement;

    use super::*;
    use crate::catalog::samples::catalog;

    #[test]
    fn the_input_of_a_share_group_is_unprocessed_unless_it_was_deleted_before() {
        let topic = Arc::new(Topic {
            id: Uuid::nil(),
            name: "jobs".to_owned(),
            partitions: vec![Placement::new(7, Vec::new())],
            configs: Default::default(),
        });
        for (offset, expected) in [(9, None), (10, Some(10)), (15, Some(15))] {
            let offsets = Offsets {
                shares: [(7, vec![("workers".to_owned(), offset)])].into(),
                ..Offsets::default()
            };
            let least = offsets.unprocessed(&[&topic], Some(&catalog(1, 10..20)));
            assert_eq!(least.get(&7).copied(), expected);
        }
    }
}
