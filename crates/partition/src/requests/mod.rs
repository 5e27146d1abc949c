//! Layer 3: [`Partitions`], which finds the replicas on this broker, and the request paths.
//!
//! Produce goes through [`incoming`], and Fetch through [`fetch_context`]. The other modules serve
//! share consumers, other brokers, mirrors and remote storage.

pub mod batch_error;
pub mod delayed_fetch;
pub(crate) mod erasure;
pub mod fetch_context;
pub mod fetch_sessions;
pub mod follower_fetch;
pub mod holds;
pub(crate) mod import;
pub mod incoming;
pub mod irreversible;
mod offload;
pub mod prefetch;
pub mod registry;
pub(crate) mod share;
pub mod tiers;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use drave_api::partitions::Reader;
use drave_base::response_budget::ResponseBudget;
use drave_config::Config;
use drave_metadata::Metadata;
use drave_metadata::state::image::Image;
use drave_metadata::state::names::summarize;
use drave_metadata::state::topic_configs::TopicSettings;
use drave_raft::{Clock, GroupId, Leadership, PeerStatus, RaftNode, ReplicaId};
use drave_storage::SharedStore;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use self::fetch_sessions::FetchSessions;
use self::registry::{PartitionSlot, Registry};
use self::share::sessions::{SessionKey, ShareSessions, TopicPartition};
use crate::replica::Partition;
use crate::replica::compaction::throttle::Pace;
use crate::replica::disk::Disk;
use crate::replica::share::queue::QueueMemory;
use crate::replica::share::settings::ShareSettings;
use crate::replica::share::undeliverable::DeadLetterCounts;
use crate::state::view::PartitionView;

/// A partition has too few in-sync replicas to accept records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{in_sync} of {replicas} replicas are up and in sync, {needed} are needed")]
pub(crate) struct ReplicaShortage {
    in_sync: usize,
    needed: usize,
    replicas: usize,
}

/// All partitions, and the replicas on this broker.
pub struct Partitions {
    pub(crate) config: Arc<Config>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) raft: Arc<RaftNode>,
    pub(crate) store: SharedStore,
    pub(crate) erasure: erasure::Progress,
    pub(crate) metadata: Arc<Metadata>,
    /// Incremental fetch sessions of this broker's clients.
    pub fetch_sessions: FetchSessions,
    /// Share sessions of this broker's share consumers.
    pub share_sessions: ShareSessions,
    /// The memory of share groups whose records wait.
    pub share_queues: Arc<QueueMemory>,
    /// Dead-letter counters, for metrics.
    pub dead_letters: DeadLetterCounts,
    /// Disk with the replicas.
    pub disk: Arc<Disk>,
    /// Limits the memory of fetched records.
    pub response_budget: ResponseBudget,
    /// Reads ahead for consumers of old data.
    pub prefetcher: prefetch::Prefetcher,
    pub(crate) peers: watch::Receiver<Vec<PeerStatus>>,
    pub(crate) registry: ArcSwap<Registry>,
    pub(crate) holding_offsets: holds::offsets::SharedRead,
    pub(crate) lease_renewers: follower_fetch::Renewers,
    pub(crate) lease_requests: follower_fetch::UnsentRequests,
    /// Whether this broker declines read leases. Set at shutdown.
    pub(crate) declines_leases: AtomicBool,
    pub(crate) store_read_permits: Arc<Semaphore>,
    /// One permit per CPU.
    pub(crate) cpu_permits: Arc<Semaphore>,
    /// Rate limit and totals of log compaction.
    pub cleaning: Arc<Pace>,
    /// See [`drave_storage::LogStore::never_blocks`]. If set, all work runs inline.
    pub(crate) never_blocks: bool,
    /// Changes whenever an opened replica is put into its slot.
    pub(crate) published: watch::Sender<()>,
    pub(crate) tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Partitions {
    /// The current topic registry. A request uses one registry for all its lookups.
    pub fn registry(&self) -> Arc<Registry> {
        self.registry.load_full()
    }

    /// Newest metadata image.
    pub fn image(&self) -> Arc<Image> {
        self.metadata.image()
    }

    /// Returns the leadership of a group, as known to this broker.
    pub fn leadership(&self, group: GroupId) -> Option<Leadership> {
        self.raft.leadership(group)
    }

    /// Like [`Partitions::leadership`], and hastens the election of a group without a leader.
    pub fn need_leader(&self, group: GroupId) -> Option<Leadership> {
        self.raft.need_leader(group)
    }

    /// Returns an empty view and the leader epoch for a coordinator group that this broker leads.
    pub fn coordinator(&self, group: GroupId) -> Option<(Arc<PartitionView>, i32)> {
        let term = self.raft.group(group)?.ready_term()?;
        let epoch = i32::try_from(term).unwrap_or(i32::MAX);
        Some((Arc::new(PartitionView::empty(term)), epoch))
    }

    /// This broker's id.
    pub fn broker(&self) -> u32 {
        self.raft.replica().broker
    }

    /// Whether consumers may read from a follower in their rack.
    pub fn has_follower_fetch(&self) -> bool {
        let class = self.config.replica_selector_class.as_deref();
        class.map(str::trim) == Some(drave_config::RACK_AWARE_SELECTOR)
    }

    pub(crate) fn is_in_rack(&self, rack: &str) -> bool {
        self.config.rack.as_deref() == Some(rack)
    }

    /// Whether a partition that this broker leads has enough replicas to accept records. A majority
    /// must be alive, and for acks=all at least `min.insync.replicas`. If that is more than a
    /// majority, the replicas must also be in sync, because the append waits for each of them.
    pub fn has_enough_replicas(
        &self,
        settings: &TopicSettings,
        slot: &PartitionSlot,
        acks_all: bool,
    ) -> bool {
        self.replica_shortage(settings, slot, acks_all).is_none()
    }

    /// Describes the shortage of replicas, if any.
    pub(crate) fn replica_shortage(
        &self,
        settings: &TopicSettings,
        slot: &PartitionSlot,
        acks_all: bool,
    ) -> Option<ReplicaShortage> {
        let moving = if slot.is_moving {
            slot.replica().map(|moving| moving.group.voters())
        } else {
            None
        };
        let voters = moving.as_deref().unwrap_or(&slot.replicas);
        let majority = voters.len() / 2 + 1;
        let needed = if acks_all {
            settings.replicas_needed(voters.len()).max(majority)
        } else {
            majority
        };
        let lags = |replica: &ReplicaId| self.metadata.lags(slot.group, *replica);
        let alive = self.count_alive(voters);
        let in_sync = if alive < needed || needed == majority {
            alive
        } else {
            voters.iter().filter(|replica| !lags(replica)).count()
        };
        (in_sync < needed).then_some(ReplicaShortage {
            in_sync,
            needed,
            replicas: voters.len(),
        })
    }

    /// Returns a broker whose full disk leaves the partition without a majority that can store
    /// records. A record appended in that state could not commit, and would block later deletions.
    pub(crate) fn blocking_full_broker(&self, slot: &PartitionSlot) -> Option<u32> {
        let disks = self.metadata.capacity.disks.load();
        let is_full = |replica: &&ReplicaId| {
            replica.broker != self.config.node_id
                && disks.get(&replica.broker).is_some_and(|disk| disk.is_full)
        };
        let full = slot.replicas.iter().find(is_full)?;
        let with_space = slot.replicas.iter().filter(|replica| !is_full(replica));
        let with_space: Vec<ReplicaId> = with_space.copied().collect();
        (self.count_alive(&with_space) <= slot.replicas.len() / 2).then_some(full.broker)
    }

    /// Counts the `replicas` that are on live brokers.
    pub(crate) fn count_alive(&self, replicas: &[ReplicaId]) -> usize {
        let peers = self.peers.borrow();
        let local = self.raft.replica();
        let alive = |replica: &&ReplicaId| {
            replica.is_on(local) || peers.iter().any(|peer| peer.has_live(**replica))
        };
        replicas.iter().filter(alive).count()
    }

    /// Returns the replica of a partition that is open on this broker.
    pub fn partition(&self, topic: &str, index: i32) -> Option<Arc<Partition>> {
        self.registry
            .load()
            .by_name(topic)?
            .partition(index)?
            .replica()
    }

    /// The delivery settings of a share group.
    pub fn share_settings(&self, group: &str) -> ShareSettings {
        self.share_settings_in(&self.metadata.image(), group)
    }

    /// The delivery settings of a share group according to `image`.
    pub fn share_settings_in(&self, image: &Image, group: &str) -> ShareSettings {
        ShareSettings::of(group, image, &self.config)
    }

    /// Releases the records that a member of a share group has acquired in these partitions.
    pub fn abandon_shared(&self, (group, member): &SessionKey, held: &[TopicPartition]) {
        let registry = self.registry();
        let rules = self.share_settings(group).rules;
        for (topic, index) in held {
            let topic = registry.by_id(topic);
            let replica = topic.and_then(|topic| topic.partition(*index)?.replica());
            if let Some(replica) = replica
                && let Some(epoch) = replica.serving_epoch()
                && let Some(sharing) = replica.shares.get(group, epoch)
            {
                replica.shares.abandon(&sharing, member, rules);
            }
        }
    }

    /// Clients that fetch from a partition that this broker leads.
    pub fn readers(&self, topic: &str, index: i32) -> Option<Vec<Reader>> {
        let registry = self.registry();
        let replica = registry.by_name(topic)?.partition(index)?.replica()?;
        replica.serving_epoch()?;
        Some(replica.readers.at(self.now_ms()))
    }

    /// Returns why this broker refuses records with acks=all, one sentence for each reason.
    pub fn refusal_reasons(&self) -> Vec<String> {
        let registry = self.registry();
        let (mut rebuilding, mut lacking) = (Vec::new(), Vec::new());
        for topic in registry.topics() {
            for (index, slot) in topic.partitions.iter().enumerate() {
                let Ok((leader, _)) = slot.leader() else {
                    continue;
                };
                let name = || format!("{}-{index}", topic.topic.name);
                if topic.voter_shortage(slot, &leader, true).is_some() {
                    rebuilding.push(name());
                } else if !self.has_enough_replicas(&topic.settings, slot, true) {
                    lacking.push(name());
                }
            }
        }
        let reasons = [
            (
                "too few replicas have been rebuilt after a recovery",
                rebuilding,
            ),
            ("fewer in-sync replicas than min.insync.replicas", lacking),
        ];
        let reasons = reasons.into_iter().filter_map(|(reason, partitions)| {
            let (count, named) = summarize(partitions);
            (count > 0).then(|| format!("{reason}: {named}"))
        });
        self.disk.refusal().into_iter().chain(reasons).collect()
    }

    /// Returns the cluster time, on which the live brokers agree, in ms since 1970.
    pub fn now_ms(&self) -> i64 {
        self.clock.now_ms()
    }

    /// Whether compressed batches are decompressed and validated before they are appended.
    pub fn validates_records(&self) -> bool {
        self.config.record_validation_enable
    }

    /// Makes an open replica visible to requests.
    pub(crate) fn publish(&self, partition: &Arc<Partition>) {
        let registry = self.registry.load();
        let topic = registry.by_name(&partition.topic);
        let Some(topic) = topic else { return };
        let slot = topic.partition(partition.index);
        if let Some(slot) = slot.filter(|slot| slot.group == partition.group()) {
            partition.group.promise_replicas(slot.promised_replicas());
            slot.replica.store(Some(Arc::clone(partition)));
            topic.configure_replica(slot);
            self.published.send_replace(());
        }
    }

    /// Waits until every partition of these new topics has a leader, and requests find the replicas
    /// that this broker leads. A replica can win its election before it has finished opening.
    pub async fn wait_for_leaders(&self, topics: &[String], deadline: Instant) {
        let image = self.image();
        let led = async {
            let mut published = self.published.subscribe();
            for topic in topics.iter().filter_map(|name| image.topics.get(name)) {
                for (placement, index) in topic.partitions.iter().zip(0..) {
                    let group = GroupId(placement.group);
                    self.raft.wait_for_leader(group).await;
                    let is_opening = || {
                        let registry = self.registry.load();
                        let slot = registry.by_id(&topic.id).and_then(|it| it.partition(index));
                        let leader = self.leadership(group).map(|it| it.leader.broker);
                        leader == Some(self.broker())
                            && slot.is_some_and(|it| it.replica().is_none())
                    };
                    while is_opening() && published.changed().await.is_ok() {}
                }
            }
        };
        // After the deadline clients look for the leader themselves.
        drop(timeout_at(deadline, led).await);
    }
}
