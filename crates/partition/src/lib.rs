//! Partitions. Each partition stores its records in the log of its own Raft group.
//!
//! [`Partitions`] owns every replica on this broker. Produce pushes batches into a partition's
//! [`append::Appender`]. When the entry is committed, the [`machine`] assigns the offsets and
//! publishes them in the [`view`]. Fetch reads the [`log`], and waits in its [`fetch_context`].
//! Except for fetch and share sessions, this crate does not depend on Kafka's request types.
//!
//! The crate also enforces retention, runs log [`compaction`], and keeps the state of idempotent
//! [`producers`] and [`share`] groups.

// The simulation can pause the tasks of a broker.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

pub mod append;
mod appenders;
pub mod backup_pin;
pub(crate) mod command;
pub mod compaction;
pub mod confirmations;
pub mod delayed_fetch;
pub mod disk;
pub mod fetch_budget;
pub mod fetch_context;
pub mod fetch_sessions;
pub mod follower_fetch;
#[cfg(test)]
mod fuzz_tests;
pub mod import;
pub mod incoming;
pub mod irreversible;
pub mod isolation;
mod list;
pub mod log;
pub(crate) mod machine;
mod manager;
mod min_insync;
mod obsolete;
mod offload;
pub mod prefetch;
mod producer_bounds;
pub mod producers;
mod purge;
pub(crate) mod readers;
mod recent_batches;
pub mod refused;
pub mod refused_batches;
pub mod registry;
mod retention;
pub mod share;
pub mod tiers;
pub mod traffic;
pub(crate) mod transactions;
pub mod unread;
pub mod view;
mod waiters;
mod withheld;

#[cfg(test)]
mod machine_tests;
#[cfg(test)]
mod transaction_tests;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use drave_base::limits::STORE_READS_MAX;
use drave_base::planted_bugs;
use drave_config::Config;
use drave_config::memory::Memory;
use drave_metadata::Metadata;
use drave_metadata::state::image::Image;
use drave_metadata::state::names::summarize;
use drave_metadata::state::topic_configs::TopicSettings;
use drave_protocol::cleaning_status::CleaningStatus;
use drave_protocol::marker::Marker;
use drave_protocol::readers::Reader;
use drave_raft::{
    Clock, Group, GroupId, Leadership, PeerStatus, RaftNode, Replica, ReplicaId, blocking,
};
use drave_storage::{SharedStore, Unpoisoned};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinHandle;

use self::min_insync::MinInsync;
use crate::disk::Disk;
use append::{Answer, AppendError, Appender};
use compaction::copies::PrefixCopies;
use compaction::pace::Pace;
use confirmations::Confirmations;
use fetch_budget::FetchBudget;
use fetch_sessions::FetchSessions;
use log::{PartitionLog, ReadError};
use machine::PartitionMachine;
use readers::Readers;
use registry::{PartitionSlot, Registry};
use share::Shares;
use share::sessions::{SessionKey, ShareSessions, TopicPartition};
use share::settings::ShareSettings;
use share::undeliverable::DeadLetterCounts;
use traffic::Traffic;
use view::PartitionView;

/// A replica of a partition on this broker.
pub struct Partition {
    /// Name of its topic.
    pub topic: String,
    /// Partition index within the topic.
    pub index: i32,
    /// State published by its state machine.
    pub view: Arc<PartitionView>,
    /// Read access to its records.
    pub log: Arc<PartitionLog>,
    group: Group<PartitionMachine>,
    appender: Arc<Appender>,
    confirmations: Confirmations,
    /// The share group state that this replica keeps as the leader.
    pub shares: Shares,
    clock: Arc<Clock>,
    retention: retention::Progress,
    obsolete: obsolete::Obsolete,
    compaction: compaction::progress::Progress,
    /// Client traffic counters, for metrics.
    pub traffic: Traffic,
    /// The clients that fetch from this replica.
    pub readers: Readers,
    /// Set while a backup uploads a consistent point.
    pub backup_pin: backup_pin::BackupPin,
    read_grants: follower_fetch::Grants,
    read_lease: follower_fetch::HeldLease,
    unread_times: unread::Times,
    closed: AtomicBool,
}

impl Partition {
    fn new(
        topic: String,
        index: i32,
        group: Group<PartitionMachine>,
        view: Arc<PartitionView>,
        appenders: Arc<appenders::Appenders>,
        clock: Arc<Clock>,
    ) -> Arc<Partition> {
        let log = PartitionLog::new(Arc::clone(&view), Replica::clone(&group));
        let log = Arc::new(log);
        let min_insync = MinInsync::new(
            group.clone(),
            Arc::clone(&log),
            Arc::clone(&view),
            Arc::clone(&appenders),
        );
        let appender = Appender::new(group.clone(), min_insync, appenders);
        let shares = Shares::new(group.clone(), Arc::clone(&view));
        Arc::new(Partition {
            traffic: Traffic::of(&topic),
            topic,
            index,
            view,
            log,
            group,
            appender,
            confirmations: Confirmations::default(),
            shares,
            clock,
            retention: retention::Progress::default(),
            obsolete: obsolete::Obsolete::default(),
            compaction: compaction::progress::Progress::default(),
            readers: Readers::default(),
            backup_pin: backup_pin::BackupPin::default(),
            read_grants: follower_fetch::Grants::default(),
            read_lease: follower_fetch::HeldLease::default(),
            unread_times: unread::Times::default(),
            closed: AtomicBool::new(false),
        })
    }

    /// Id of the partition's Raft group.
    pub fn group(&self) -> GroupId {
        self.group.id()
    }

    /// Returns the leader epoch while this replica is the leader and may serve clients.
    pub fn serving_epoch(&self) -> Option<i32> {
        if self.closed.load(Ordering::Acquire) {
            return None;
        }
        let served = (self.group.ready_term()).filter(|term| self.appender.serves(*term));
        served.map(|term| i32::try_from(term).unwrap_or(i32::MAX))
    }

    /// Whether the replica has released its Raft instance until it is needed again.
    pub fn is_parked(&self) -> bool {
        self.group.is_parked()
    }

    /// Raft entries in the log that are not applied yet.
    pub fn pending_entries(&self) -> u64 {
        self.group.pending_entries()
    }

    /// Waits until a quorum has confirmed this replica's leadership. The replica then has every
    /// offset that any client has seen.
    pub async fn confirm_leadership(
        &self,
        timeout: Duration,
    ) -> Result<(), drave_raft::ProposeError> {
        self.group.read_barrier(timeout).await
    }

    /// Queues a validated batch; see [`Appender::push`].
    pub fn append(&self, batch: Bytes, answer: Answer) -> Result<(), AppendError> {
        self.traffic.received(&batch);
        self.appender.push(batch, answer)
    }

    /// How many replicas acks=all waits for; 0 where a majority is enough.
    pub(crate) fn min_insync(&self) -> usize {
        self.appender.min_insync()
    }

    /// Whether readers may get a record as soon as it is committed.
    fn exposes_all_commits(&self) -> bool {
        self.min_insync() == 0 && self.view.read().withheld.is_none()
    }

    /// Index after the last applied entry.
    fn applied_end(&self) -> u64 {
        self.view.read().log.applied_end().0
    }

    fn set_min_insync(&self, needed: usize) {
        self.appender.set_min_insync(needed);
    }

    /// Ends a producer's transaction in this partition. Waits until the marker is committed.
    /// Without a `revision`, the marker ends any transaction up to its producer epoch.
    pub async fn end_transaction(
        &self,
        marker: Marker,
        revision: Option<u64>,
    ) -> Result<(), AppendError> {
        self.confirmations.remove(marker.producer_id);
        let mut batch = marker.encode(self.clock.now_ms());
        if let Some(revision) = revision {
            batch = transactions::named(&batch, revision);
        }
        if planted_bugs::ACKNOWLEDGE_MARKER_EARLY.is_planted() {
            let appender = Arc::clone(&self.appender);
            tokio::spawn(async move {
                // The delay is long enough for any leader change to lose some markers.
                tokio::time::sleep(std::time::Duration::from_millis(200)).await;
                appender.push(batch, Answer::Never)
            });
            return Ok(());
        }
        let (reply, outcome) = oneshot::channel();
        self.appender.push(batch, Answer::Committed(reply))?;
        let appended = outcome.await.unwrap_or(Err(AppendError::NotLeader));
        appended.map(|_| ())
    }

    /// Opens the compacted prefix that was stored before the restart.
    async fn open_prefix(&self) -> Result<(), ReadError> {
        let log = Arc::clone(&self.log);
        let never_blocks = log.store().never_blocks();
        let opened = blocking::run(never_blocks, move || log.open_prefix());
        let next = opened.await.map_err(|_| ReadError::Stopping)??;
        self.compaction.set_next(next.map(Arc::new));
        Ok(())
    }

    fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.appender.fail_queued(AppendError::NotLeader);
        self.view.waiters.wake_all();
    }
}

/// A partition has too few in-sync replicas to accept records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{in_sync} of {replicas} replicas are up and in sync, {needed} are needed")]
pub(crate) struct Lacking {
    in_sync: usize,
    needed: usize,
    replicas: usize,
}

/// All partitions, and the replicas on this broker.
pub struct Partitions {
    config: Arc<Config>,
    clock: Arc<Clock>,
    raft: Arc<RaftNode>,
    metadata: Arc<Metadata>,
    /// Incremental fetch sessions of this broker's clients.
    pub fetch_sessions: FetchSessions,
    /// Share sessions of this broker's share consumers.
    pub share_sessions: ShareSessions,
    /// Refused batches that their producers will retry.
    pub refused_batches: refused_batches::RefusedBatches,
    /// Dead-letter counters, for metrics.
    pub dead_letters: DeadLetterCounts,
    /// Disk with the replicas.
    pub disk: Arc<Disk>,
    /// Limits the memory of fetched records.
    pub fetch_budget: FetchBudget,
    /// Reads ahead for consumers of old data.
    pub prefetcher: prefetch::Prefetcher,
    peers: watch::Receiver<Vec<PeerStatus>>,
    registry: ArcSwap<Registry>,
    lease_renewers: follower_fetch::Renewers,
    /// Set at shutdown.
    declines_leases: AtomicBool,
    store_read_permits: Arc<Semaphore>,
    /// One permit per CPU.
    cpu_permits: Arc<Semaphore>,
    /// Rate limit and totals of log compaction.
    pub cleaning: Arc<Pace>,
    /// See [`drave_storage::LogStore::never_blocks`]. If set, all work runs inline.
    never_blocks: bool,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Partitions {
    /// Starts the tasks that open and close replicas according to the metadata, enforce retention
    /// and bound the producer state.
    pub fn start(
        config: Arc<Config>,
        raft: Arc<RaftNode>,
        store: SharedStore,
        metadata: Arc<Metadata>,
        disk: Arc<Disk>,
    ) -> Arc<Partitions> {
        let memory = Memory::of(&config);
        let cleaning_rate = config.log_cleaner_io_max_bytes_per_second;
        let cleaning = Pace::new(cleaning_rate, Arc::clone(&disk));
        let partitions = Arc::new(Partitions {
            cleaning: Arc::new(cleaning),
            share_sessions: ShareSessions::new(config.group_share_max_share_sessions as usize),
            config,
            clock: raft.clock(),
            disk,
            peers: raft.watch_peers(),
            fetch_sessions: FetchSessions::new(
                memory.fetch_sessions,
                memory.fetch_session_partitions,
            ),
            refused_batches: Default::default(),
            dead_letters: DeadLetterCounts::default(),
            fetch_budget: FetchBudget::new(memory.fetched),
            prefetcher: prefetch::Prefetcher::new(memory.read_ahead, store.never_blocks()),
            registry: ArcSwap::default(),
            lease_renewers: follower_fetch::Renewers::default(),
            declines_leases: AtomicBool::new(false),
            store_read_permits: Arc::new(Semaphore::new(STORE_READS_MAX)),
            cpu_permits: Arc::new(Semaphore::new(
                std::thread::available_parallelism().map_or(1, usize::from),
            )),
            never_blocks: store.never_blocks(),
            tasks: Mutex::default(),
            raft: Arc::clone(&raft),
            metadata: Arc::clone(&metadata),
        });
        partitions
            .raft
            .set_side_data(PrefixCopies(Arc::downgrade(&partitions)));
        compaction::peers::serve(&partitions);
        share::peers::serve(&partitions);
        follower_fetch::serve(&partitions);
        let manager = manager::Manager::new(Arc::clone(&partitions), raft, store, memory.queued);
        let tasks = vec![
            tokio::spawn(manager.run(metadata.watch())),
            tokio::spawn(retention::run(Arc::clone(&partitions))),
            tokio::spawn(producer_bounds::run(Arc::clone(&partitions))),
            tokio::spawn(compaction::task::run(Arc::clone(&partitions))),
        ];
        *partitions.tasks.lock().unpoisoned() = tasks;
        partitions
    }

    /// Stops the background tasks. Open replicas are closed with the Raft node.
    pub fn stop(&self) {
        self.cleaning.stop();
        let mut tasks = self.tasks.lock().unpoisoned();
        for task in tasks.drain(..) {
            task.abort();
        }
    }

    /// The current topic registry. A request uses one registry for all its lookups.
    pub fn registry(&self) -> Arc<Registry> {
        self.registry.load_full()
    }

    /// Newest metadata image.
    pub fn image(&self) -> Arc<Image> {
        self.metadata.image()
    }

    /// Leadership of a group, as far as this broker knows.
    pub fn leadership(&self, group: GroupId) -> Option<Leadership> {
        self.raft.leadership(group)
    }

    /// An empty view and the leader epoch of a coordinator that this broker leads.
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

    fn is_in_rack(&self, rack: &str) -> bool {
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
        self.lacking_replicas(settings, slot, acks_all).is_none()
    }

    /// Describes the shortage of replicas, if there is one.
    pub(crate) fn lacking_replicas(
        &self,
        settings: &TopicSettings,
        slot: &PartitionSlot,
        acks_all: bool,
    ) -> Option<Lacking> {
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
        (in_sync < needed).then_some(Lacking {
            in_sync,
            needed,
            replicas: voters.len(),
        })
    }

    /// Returns a follower's broker whose full disk leaves the partition without a majority that can
    /// store records. A record that is appended then would block the deletions behind it.
    fn blocking_full_broker(&self, slot: &PartitionSlot) -> Option<u32> {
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
    fn count_alive(&self, replicas: &[ReplicaId]) -> usize {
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

    /// State of a compacted log that this broker leads.
    pub fn cleaning_status(&self, topic: &str, index: i32) -> Option<CleaningStatus> {
        let registry = self.registry();
        let topic =
            (registry.by_name(topic)).filter(|topic| topic.settings.compaction.is_some())?;
        topic.partition(index)?.replica()?.cleaning_status()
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
        let lacking = registry.topics().flat_map(|topic| {
            let slots = topic.partitions.iter().enumerate();
            let lacking = slots.filter(move |(_, slot)| {
                let leads = |replica: Arc<Partition>| replica.serving_epoch().is_some();
                !self.has_enough_replicas(&topic.settings, slot, true)
                    && slot.replica().is_some_and(leads)
            });
            lacking.map(|(index, _)| format!("{}-{index}", topic.topic.name))
        });
        let (count, named) = summarize(lacking);
        let lacking = format!("fewer in-sync replicas than min.insync.replicas: {named}");
        let lacking = (count > 0).then_some(lacking);
        self.disk.refusal().into_iter().chain(lacking).collect()
    }

    /// Time that the live brokers agree on, in ms since 1970.
    pub fn now_ms(&self) -> i64 {
        self.clock.now_ms()
    }

    /// Whether compressed batches are decompressed and validated before they are appended.
    pub fn validates_records(&self) -> bool {
        self.config.record_validation_enable
    }

    /// Makes an open replica visible to requests.
    fn publish(&self, partition: &Arc<Partition>) {
        let registry = self.registry.load();
        let topic = registry.by_name(&partition.topic);
        let Some(topic) = topic else { return };
        let slot = topic.partition(partition.index);
        if let Some(slot) = slot.filter(|slot| slot.group == partition.group()) {
            slot.replica.store(Some(Arc::clone(partition)));
            topic.configure_replica(slot);
        }
    }
}
