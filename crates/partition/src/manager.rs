//! Opens the replicas that are assigned to this broker, and closes the replicas that are no longer
//! assigned.
//!
//! One task owns the set of open replicas and the registry. Opening and closing run in separate
//! tasks, with bounded concurrency.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use drave_base::limits::scaled;
use drave_metadata::broker::confirmation::{Confirmed, Decision, Premise};
use drave_metadata::broker::freshness::has_caught_up;
use drave_metadata::state::image::{Image, PARTITION_GROUP_MIN, Placement, Topic};
use drave_primitives::CollectTree;
use drave_raft::{
    COMMIT_NOTICE_WAIT, DataAfterClose, GroupId, GroupSpec, RaftNode, ReplicaId, blocking,
};
use drave_storage::SharedStore;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tracing::{debug, error, info, warn};

use crate::limits::REPLICAS_CHANGING_MAX;
use crate::replica::appenders::Appenders;
use crate::replica::{Partition, traffic};
use crate::requests::Partitions;
use crate::requests::erasure::DELETED_TOPIC_LAG_MS_MAX;
use crate::state::machine::PartitionMachine;
use crate::state::view::PartitionView;

/// How long a follower may wait to learn that small batches are committed. No acknowledgement
/// depends on it. Partitions with fewer writes pay for two commit notices per entry.
const LAZY_COMMIT_NOTICE_WAIT: Duration = Duration::from_secs(2);

/// Log bytes between two checkpoints of a partition; smaller in a simulation, whose logs are short.
const CHECKPOINT_BYTES: u64 = scaled!(16 << 20, 6 << 10);

/// Delay before retrying to open a replica.
const OPEN_RETRY: Duration = Duration::from_secs(5);
/// The delay before retrying an erasure that was not confirmed.
const ERASE_RETRY: Duration = Duration::from_millis(200);

/// Deletes the data of a replica.
#[derive(Clone, Copy)]
struct Erasure {
    group: GroupId,
    /// Whether the partition still exists on other brokers.
    exists_on_other_brokers: bool,
    /// The erasure lag of the topic; `None` if the replica was removed while this broker was down.
    lag_ms: Option<i64>,
}

async fn erase(raft: &RaftNode, erasure: Confirmed<Erasure>) {
    let erasure = erasure.into_action();
    let data = if erasure.exists_on_other_brokers {
        DataAfterClose::Left
    } else {
        DataAfterClose::Deleted
    };
    raft.close_group(erasure.group, data).await;
    raft.retries().forget(erasure.group);
}

enum Finished {
    Opened(GroupId, anyhow::Result<Arc<Partition>>),
    Closed(GroupId),
    /// The replica is closed, but its erasure was not confirmed.
    Kept(Erasure),
    /// The replica has no log yet, and was not opened.
    NoLog(GroupId),
}

/// A partition with a replica on this broker.
#[derive(Clone)]
struct Placed {
    topic: String,
    index: i32,
    placement: Placement,
    /// The id of this broker's replica.
    replica: ReplicaId,
    /// See [`GroupSpec::first_term`].
    first_term: u64,
}

/// The replicas that wait to be opened.
///
/// Groups that a peer has requested go first, so that active partitions recover before idle ones.
/// Every broker opens the remaining groups in the same order, by id, because an election needs a
/// majority of a group's replicas to be open.
struct OpenQueue<T> {
    waiting: BTreeMap<GroupId, T>,
    requested: Vec<GroupId>,
}

impl<T> OpenQueue<T> {
    fn new() -> Self {
        OpenQueue {
            waiting: BTreeMap::new(),
            requested: Vec::new(),
        }
    }

    fn pop(&mut self, take_requested: impl FnOnce() -> Vec<GroupId>) -> Option<(GroupId, T)> {
        if self.requested.is_empty() {
            self.requested = take_requested();
        }
        let mut requested = std::iter::from_fn(|| self.requested.pop());
        let found = requested.find_map(|group| self.waiting.remove_entry(&group));
        found.or_else(|| self.waiting.pop_first())
    }
}

pub(crate) struct Manager {
    partitions: Arc<Partitions>,
    raft: Arc<RaftNode>,
    store: SharedStore,
    open: HashMap<GroupId, Arc<Partition>>,
    /// Groups that are being opened or closed, or are in `queue`.
    changing: HashSet<GroupId>,
    /// Each queued group's placement, and whether that placement came from a caught-up image.
    queue: OpenQueue<(Placed, bool)>,
    placed: HashMap<GroupId, Placed>,
    /// Groups placed on this broker, but on another data directory.
    displaced: HashSet<GroupId>,
    /// Groups whose local replica has no log. They are opened once the image has caught up.
    without_log: HashSet<GroupId>,
    /// The erasure lags of the removed replicas that are not closed yet.
    removed_lags: HashMap<GroupId, i64>,
    work: JoinSet<Finished>,
    /// Limits the replicas that are closed at the same time.
    permits: Arc<Semaphore>,
    /// Limits the replicas that are opened at the same time. Opening does not wait for deletions.
    open_permits: Arc<Semaphore>,
    /// State shared by all append queues of this broker.
    appenders: Arc<Appenders>,
    /// Whether the image has all changes from before this process started. An older image may lack
    /// a replica that has since returned to this broker.
    caught_up: bool,
}

impl Manager {
    pub(crate) fn new(
        partitions: Arc<Partitions>,
        raft: Arc<RaftNode>,
        store: SharedStore,
        queued_bytes_max: usize,
    ) -> Manager {
        let queued_bytes = partitions.disk.waiting_bytes();
        Manager {
            partitions,
            raft,
            store,
            open: HashMap::new(),
            changing: HashSet::new(),
            queue: OpenQueue::new(),
            placed: HashMap::new(),
            displaced: HashSet::new(),
            without_log: HashSet::new(),
            removed_lags: HashMap::new(),
            work: JoinSet::new(),
            permits: Arc::new(Semaphore::new(REPLICAS_CHANGING_MAX)),
            open_permits: Arc::new(Semaphore::new(REPLICAS_CHANGING_MAX)),
            appenders: Arc::new(Appenders::new(queued_bytes_max, queued_bytes)),
            caught_up: false,
        }
    }

    pub(crate) async fn run(mut self, mut images: tokio::sync::watch::Receiver<Arc<Image>>) {
        loop {
            let image = Arc::clone(&images.borrow_and_update());
            self.apply_image(&image).await;
            // Replicas become visible as soon as they are open.
            loop {
                tokio::select! {
                    changed = images.changed() => match changed {
                        Ok(()) => break,
                        Err(_) => return,
                    },
                    Some(finished) = self.work.join_next() => match finished {
                        Ok(finished) => self.handle_finished(finished),
                        Err(error) => error!(%error, "a task that opens or closes a replica failed"),
                    },
                    Ok(permit) = Arc::clone(&self.open_permits).acquire_owned(),
                        if !self.queue.waiting.is_empty() => self.open_next(permit),
                }
            }
        }
    }

    /// Applies an image. Looks only at topics that differ from the registry's image.
    async fn apply_image(&mut self, image: &Arc<Image>) {
        let registry = self.partitions.registry.load_full();
        let mut changed: BTreeSet<GroupId> = BTreeSet::new();
        for change in image.topics_since(registry.image()) {
            for placement in change.before.iter().flat_map(|topic| &topic.partitions) {
                let group = GroupId(placement.group);
                if self.placed.remove(&group).is_some()
                    && self.caught_up
                    && let Some((topic, _)) = registry.slot_of(group)
                {
                    self.removed_lags
                        .insert(group, topic.settings.erasure_lag_ms);
                }
                self.displaced.remove(&group);
                changed.insert(group);
            }
            if let Some(topic) = change.now {
                for (index, placement) in topic.partitions.iter().enumerate() {
                    self.place(image, topic, index as i32, placement);
                    changed.insert(GroupId(placement.group));
                }
            }
        }
        let caught_up = self.caught_up || has_caught_up(image, &self.raft);
        let is_first = caught_up && !std::mem::replace(&mut self.caught_up, caught_up);
        let mut removed = changed.clone();
        if is_first {
            removed.extend(self.open.keys());
        }
        removed.retain(|group| self.is_removed(*group));
        let closing = removed.iter().filter_map(|group| self.open.remove(group));
        let closing: Vec<Arc<Partition>> = closing.collect();
        let replaced = changed.iter().filter(|group| self.is_replaced(**group));
        let replaced: Vec<GroupId> = replaced.copied().collect();
        let replaced = replaced.iter().filter_map(|group| self.open.remove(group));
        let replaced: Vec<Arc<Partition>> = replaced.collect();
        // A partition is removed from the registry before it is closed, so that requests no longer
        // find it.
        let registry = registry.updated(image, caught_up, &self.partitions.config, &self.open);
        self.partitions.registry.store(Arc::new(registry));
        self.partitions.metadata.note_served(image.applied_index);
        if !closing.is_empty() {
            // Otherwise only a scrape forgets the counters of deleted topics.
            traffic::of_closed(|topic| image.topic(topic).is_some());
            let topics: BTreeSet<&str> = closing
                .iter()
                .map(|replica| replica.topic.as_str())
                .collect_tree();
            info!(
                replicas = closing.len(),
                ?topics,
                "deleting replicas that are no longer assigned to this broker"
            );
        }
        for partition in closing {
            self.close_removed(partition);
        }
        for partition in replaced {
            self.close(partition);
        }
        for group in changed {
            self.open(group);
        }
        if is_first {
            for group in std::mem::take(&mut self.without_log) {
                self.open(group);
            }
            self.erase_orphans(image).await;
        }
    }

    /// Stores the placement of a partition, if it is on this broker.
    fn place(&mut self, image: &Image, topic: &Topic, index: i32, placement: &Placement) {
        let local = self.raft.replica();
        let group = GroupId(placement.group);
        if let Some(replica) = placement.replica_on(local) {
            if let Some(open) = self.raft.group(group) {
                open.set_placement(placement.holders().copied().collect());
            }
            let placed = Placed {
                topic: topic.name.clone(),
                index,
                placement: placement.clone(),
                replica,
                first_term: image.mirrors.first_term(&topic.name, index),
            };
            self.placed.insert(group, placed);
            self.removed_lags.remove(&group);
        } else if placement.is_on(local.broker) {
            self.displaced.insert(group);
        }
    }

    /// Whether a group definitely has no replica on this broker. A group that is placed on another
    /// directory of this broker is kept: the metadata may be older than this process, and a replica
    /// that has lost its votes must not come back under the same id.
    fn is_removed(&self, group: GroupId) -> bool {
        self.caught_up && !self.placed.contains_key(&group) && !self.displaced.contains(&group)
    }

    /// Whether the open replica was reassigned away, and this broker now has a new replica.
    fn is_replaced(&self, group: GroupId) -> bool {
        let open = self.open.get(&group).zip(self.placed.get(&group));
        open.is_some_and(|(open, placed)| open.group.replica() != placed.replica)
    }

    fn handle_finished(&mut self, finished: Finished) {
        if let Finished::Opened(group, opened) = &finished {
            self.raft
                .retries()
                .report("the startup of a replica", Some(*group), opened);
        }
        match finished {
            Finished::Opened(group, Ok(partition)) => {
                self.changing.remove(&group);
                if self.is_removed(group) {
                    return self.close_removed(partition);
                }
                if let Some(placed) = self.placed.get(&group) {
                    // The placement may have changed while the replica was opening.
                    let order = placed.placement.holders().copied();
                    partition.group.set_placement(order.collect());
                }
                self.open.insert(group, Arc::clone(&partition));
                if self.is_replaced(group) {
                    self.open.remove(&group);
                    return self.close(partition);
                }
                self.partitions.publish(&partition);
            }
            Finished::Opened(group, Err(error)) => {
                error!(%group, %error, "can't open a partition, retrying");
                self.work.spawn(async move {
                    tokio::time::sleep(OPEN_RETRY).await;
                    Finished::Closed(group)
                });
            }
            Finished::Closed(group) => {
                self.changing.remove(&group);
                self.open(group);
            }
            Finished::Kept(erasure) if self.is_removed(erasure.group) => self.erase(erasure),
            Finished::Kept(erasure) => self.handle_finished(Finished::Closed(erasure.group)),
            Finished::NoLog(group) => {
                self.changing.remove(&group);
                if self.caught_up {
                    self.open(group);
                } else {
                    self.without_log.insert(group);
                }
            }
        }
    }

    /// Queues a group that is placed on this broker, unless it is open or being changed.
    fn open(&mut self, group: GroupId) {
        if let Some(placed) = self.placed.get(&group)
            && !self.open.contains_key(&group)
            && self.changing.insert(group)
        {
            // A stale image may name a replica that has since been removed, whose log is erased or
            // now belongs to its successor.
            (self.queue.waiting).insert(group, (placed.clone(), self.caught_up));
        }
    }

    fn open_next(&mut self, permit: OwnedSemaphorePermit) {
        let next = self.queue.pop(|| self.raft.take_requested_groups());
        let Some((group, (placed, is_certain))) = next else {
            return;
        };
        let (raft, appenders) = (Arc::clone(&self.raft), Arc::clone(&self.appenders));
        // A follower starts to serve consumers only when it knows the recent commits.
        let commit_notice_wait = if self.partitions.has_follower_fetch() {
            COMMIT_NOTICE_WAIT
        } else {
            LAZY_COMMIT_NOTICE_WAIT
        };
        self.work.spawn(async move {
            let _permit = permit;
            let view = Arc::new(PartitionView::default());
            let spec = GroupSpec {
                group,
                replica: placed.replica,
                voters: placed.placement.first_voters(placed.replica),
                first_term: placed.first_term,
                checkpoint_bytes: CHECKPOINT_BYTES,
                purge_behind_checkpoints: None,
                commit_notice_wait,
            };
            let machine = PartitionMachine::new(Arc::clone(&view));
            let opened = if is_certain {
                raft.open_group(spec, machine).await.map(Some)
            } else {
                raft.open_own_group(spec, machine).await
            };
            let Some(opened) = opened.transpose() else {
                return Finished::NoLog(group);
            };
            let partition = opened.map(|open| {
                open.set_placement(placed.placement.holders().copied().collect());
                Partition::new(
                    placed.topic,
                    placed.index,
                    open,
                    view,
                    appenders,
                    raft.clock(),
                )
            });
            let partition = match partition {
                Ok(partition) => match partition.open_prefix().await {
                    Ok(()) => Ok(partition),
                    Err(error) => {
                        // Close the group, or the next attempt could not install its state machine.
                        partition.close();
                        drop(partition);
                        raft.close_group(group, DataAfterClose::Kept).await;
                        Err(error.into())
                    }
                },
                Err(error) => Err(error.into()),
            };
            Finished::Opened(group, partition)
        });
    }

    /// Closes a replica that is no longer placed on this broker, and deletes its data.
    fn close_removed(&mut self, partition: Arc<Partition>) {
        let group = partition.group();
        debug!(%group, topic = partition.topic, partition = partition.index, "deleting a replica");
        let registry = self.partitions.registry.load();
        let topic = registry.by_name(&partition.topic);
        let slot = topic.and_then(|topic| topic.partition(partition.index));
        partition.close();
        let exists_on_other_brokers = slot.is_some_and(|slot| slot.group == group);
        let mut lag_ms = self.removed_lags.remove(&group);
        if !exists_on_other_brokers {
            lag_ms = lag_ms.map(|it| it.min(DELETED_TOPIC_LAG_MS_MAX));
        }
        self.erase(Erasure {
            group,
            lag_ms,
            exists_on_other_brokers,
        });
    }

    /// Closes a replica and keeps its data.
    fn close(&mut self, partition: Arc<Partition>) {
        let group = partition.group();
        self.changing.insert(group);
        let (raft, permits) = (Arc::clone(&self.raft), Arc::clone(&self.permits));
        self.work.spawn(async move {
            let _permit = permits.acquire().await;
            partition.close();
            drop(partition);
            raft.close_group(group, DataAfterClose::Kept).await;
            Finished::Closed(group)
        });
    }

    /// Closes a group that is no longer assigned to this broker, and deletes its data once the
    /// controller has confirmed the removal.
    fn erase(&mut self, erasure: Erasure) {
        let (group, broker) = (erasure.group, self.raft.replica().broker);
        self.changing.insert(group);
        if let Some(erasures) = self.store.erasures() {
            erasures.expect_drop(group, erasure.lag_ms);
        }
        let image = Arc::clone(self.partitions.registry().image());
        let decision =
            Decision::new(erasure, image).with_premises([Premise::NotPlaced { group, broker }]);
        let (partitions, permits) = (Arc::clone(&self.partitions), Arc::clone(&self.permits));
        self.work.spawn(async move {
            let confirmed = partitions.confirm(decision).await;
            let permit = permits.acquire().await;
            match confirmed {
                Ok(erasure) => {
                    erase(&partitions.raft, erasure).await;
                    Finished::Closed(group)
                }
                Err(error) => {
                    debug!(%group, %error, "the deletion of a replica is postponed");
                    (partitions.raft.close_group(group, DataAfterClose::Kept)).await;
                    drop(permit);
                    tokio::time::sleep(ERASE_RETRY).await;
                    Finished::Kept(erasure)
                }
            }
        });
    }

    /// Deletes the groups that were deleted or reassigned while this broker was down. Called once,
    /// with the first image that has caught up.
    async fn erase_orphans(&mut self, image: &Image) {
        let store = Arc::clone(&self.store);
        let stored = match blocking::run(store.never_blocks(), move || store.groups()).await {
            Ok(Ok(stored)) => stored,
            Ok(Err(error)) => return warn!(%error, "can't list the stored groups"),
            Err(error) => return warn!(%error, "can't list the stored groups"),
        };
        let elsewhere: HashSet<u64> = image.placements().map(|placed| placed.group).collect();
        let mut orphans = 0u32;
        // An earlier release may have dropped a group whose purge the store still expects.
        let expected = self
            .store
            .erasures()
            .map(|it| it.unpurged())
            .unwrap_or_default();
        for group in stored.into_iter().chain(expected) {
            let known = !self.is_removed(group) || self.changing.contains(&group);
            if group.0 < PARTITION_GROUP_MIN || known {
                continue;
            }
            debug!(%group, "deleting a replica that is no longer assigned to this broker");
            orphans += 1;
            self.erase(Erasure {
                group,
                lag_ms: None,
                exists_on_other_brokers: elsewhere.contains(&group.0),
            });
        }
        if orphans > 0 {
            info!(
                replicas = orphans,
                "deleting replicas that were unassigned while this broker was down"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_replicas_are_opened_first_and_each_replica_once() {
        let mut queue = OpenQueue::new();
        queue.waiting.extend((1..=4).map(|id| (GroupId(id), ())));
        let mut pop = |requested: &[u64]| {
            let next = queue.pop(|| requested.iter().copied().map(GroupId).collect());
            next.map(|(group, ())| group.0)
        };
        assert_eq!(pop(&[]), Some(1));
        assert_eq!(pop(&[4, 1, 9]), Some(4));
        assert_eq!(pop(&[4]), Some(2));
        assert_eq!([pop(&[]), pop(&[3])], [Some(3), None]);
    }
}
