//! [`SimulatedBroker`]: a whole broker on a simulated network and disk, for tests/simulation. It
//! has all components except the data directory and the listeners for clients and for HTTP; a test
//! passes it the connections of clients.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use drave_config::Config;
use drave_kafka_server::Options;
use drave_kafka_server::simulated::SimulatedServer;
use drave_metadata::Metadata;
use drave_metadata::state::feature_level::KNOWN;
use drave_metadata::state::image::{Endpoint, Image, PARTITION_GROUP_MIN};
use drave_metadata::state::mirrors::Phase;
use drave_metadata::state::remote::CatalogRef;
use drave_metadata::state::remote::Step;
use drave_partition::Partition;
use drave_partition::disk::Disk;
use drave_partition::isolation::Isolation;
use drave_partition::log::read::{ReadRange, Records};
use drave_partition::tiers::manifest::Manifest;
use drave_raft::{GroupId, Levels, NodeConfig, PeerListener, RaftNode, ReplicaId, Security};
use drave_registry::Internal;
use drave_remote::Connector;
use drave_storage::{DataDirectory, DiskSpace, Ledger, SharedStore};
use http::Request;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;

use crate::broker::Broker;
use crate::handlers::dispatch::Handlers;
use crate::health::{Readiness, health};
use crate::startup::assemble;
use crate::{disk_reports, envelope};

/// The interval between two measurements of a small disk, as on a real disk that is nearly full.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);

/// The state of a simulated broker that survives a restart.
#[derive(Clone)]
pub struct SimulatedDirectory {
    /// Id of the data directory.
    pub id: u128,
    /// The id of the directory's cluster, once the broker has joined one.
    pub cluster_id: Arc<OnceLock<u128>>,
    /// Store in the directory. Without a space ledger, its disk never fills up.
    pub store: SharedStore,
    /// Real files for the incarnations. Without them, only a leader detects a stale directory.
    pub files: Option<Arc<DataDirectory>>,
}

/// A running broker.
pub struct SimulatedBroker {
    broker: Arc<Broker>,
    server: SimulatedServer,
    tasks: Vec<JoinHandle<()>>,
}

/// The state of a replica. Replicas of an uncompacted log with the same applied entries are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    /// Offset of the first record.
    pub log_start_offset: i64,
    /// Offset after the last committed record.
    pub high_watermark: i64,
    /// Offset below which every transaction has ended.
    pub last_stable_offset: i64,
    /// How far the replica is compacted.
    pub compaction: CompactionState,
    /// All record batches, as they are served to readers.
    pub batches: Bytes,
}

/// How far a replica is compacted. Below feature level 16, a round counts as a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionState {
    /// The number of the last permit that the replica has applied.
    pub last_permit: u64,
    /// The number of the last permit that all members have completed, as far as the replica knows.
    pub settled_permit: u64,
    /// The number of the last permit that the replica has completed.
    pub completed_permit: u64,
    /// The time of that permit, in ms since 1970.
    pub completed_permit_ms: i64,
    /// No record remains that a record before this offset has replaced.
    pub clean_offset: i64,
    /// Each key has at most one record before this offset, which is at least `clean_offset`.
    pub unique_end: i64,
    /// Batches before this offset may be rewritten or removed.
    pub prefix_end: i64,
    /// Records before this offset may have replaced older ones, even if they are not applied yet.
    pub replacing_end: i64,
    /// Tombstones and markers before this offset may be removed.
    pub expired_end: i64,
}

impl CompactionState {
    fn of(replica: &Partition) -> CompactionState {
        let prefix = replica.log.prefix();
        let shared = replica.view.read();
        CompactionState {
            last_permit: shared.compaction_number(),
            settled_permit: shared.permits.settled(),
            completed_permit: prefix.status.completed.number,
            completed_permit_ms: prefix.status.completed.now_ms,
            clean_offset: prefix.status.completed.end_offset(),
            unique_end: prefix.status.clean_offset,
            prefix_end: prefix.end.base_offset.0,
            replacing_end: prefix.status.begun.end_offset(),
            expired_end: prefix.status.expired_offset,
        }
    }
}

/// The members of a partition's Raft group, as one replica knows them.
#[derive(Clone, Debug)]
pub struct Membership {
    /// The id of that replica.
    pub replica: ReplicaId,
    /// Its last applied index.
    pub applied: Option<u64>,
    /// The voters and the learners.
    pub members: Vec<ReplicaId>,
}

/// The two tiers of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TierState {
    /// The Raft group and its last applied index.
    pub applied: (u64, u64),
    /// The records in remote storage.
    pub manifest: Arc<Manifest>,
    /// Offset of the first local record.
    pub local_start_offset: i64,
    /// Offset below which every transaction has ended.
    pub last_stable_offset: i64,
    /// Offset after the last committed record.
    pub high_watermark: i64,
}

impl SimulatedBroker {
    /// Starts a broker that advertises `config.advertise`, and supports the feature levels up to
    /// `level_max`.
    pub async fn start(
        config: Config,
        level_max: u16,
        directory: SimulatedDirectory,
        listener: PeerListener,
        security: Option<Arc<dyn Security>>,
        connector: Connector,
    ) -> anyhow::Result<SimulatedBroker> {
        let SimulatedDirectory {
            id,
            cluster_id,
            store,
            files,
        } = directory;
        let node = NodeConfig {
            replica: ReplicaId {
                broker: config.node_id,
                directory: id,
            },
            directory: files,
            cluster_id: cluster_id.get().copied(),
            peers: config.brokers(),
            listener,
            peer_dead_after: Duration::from_millis(config.peer_dead_after_ms),
            peers_max: 16,
            levels: Levels {
                max: level_max,
                ..KNOWN
            },
            security,
        };
        let raft = RaftNode::start(node, store.clone()).await?;
        let advertised = config.advertise.clone().context("advertise is not set")?;
        let endpoints = vec![Endpoint::of(advertised)];
        let persist_cluster_id = Box::new(move |joined: uuid::Uuid| {
            let known = *cluster_id.get_or_init(|| joined.as_u128());
            anyhow::ensure!(
                known == joined.as_u128(),
                "the data directory belongs to a different cluster"
            );
            Ok(())
        });
        let ledger = match store.ledger() {
            Some(ledger) => Arc::clone(ledger),
            None => ledger_of_large_disk()?,
        };
        let disk = Disk::of(ledger, config.node_id);
        let config = Arc::new(config);
        let started = assemble(
            config,
            raft,
            store,
            disk,
            endpoints,
            persist_cluster_id,
            connector,
        );
        let (broker, mut tasks) = started.await?;
        if broker.store.ledger().is_some() {
            disk_reports::serve(&broker);
            tasks.push(tokio::spawn(disk_reports::run(broker.clone())));
            tasks.push(tokio::spawn(measure_space(broker.store.clone())));
        }
        let handlers = Arc::new(Handlers(broker.clone()));
        Ok(SimulatedBroker {
            server: SimulatedServer::new(
                handlers,
                Options::of(&broker.config),
                broker.partitions.response_budget.clone(),
            ),
            broker,
            tasks,
        })
    }

    /// Registers the services that a balancer calls, and returns what this broker's balancer needs.
    pub fn balancer_parts(&self) -> (Arc<Metadata>, Arc<Config>, drave_client::Cluster) {
        let broker = &self.broker;
        envelope::serve(broker);
        disk_reports::serve(broker);
        let client = envelope::balancer_client(broker);
        (broker.metadata.clone(), broker.config.clone(), client)
    }

    /// This broker's newest metadata.
    pub fn image(&self) -> Arc<Image> {
        self.broker.metadata.image()
    }

    /// Serves the connection of a client until it is closed.
    pub async fn serve(
        &self,
        halves: (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
        client: SocketAddr,
    ) {
        self.server.serve(halves, client).await;
    }

    /// Sends a request to the schema registry: POST with a body, otherwise GET. Returns the status
    /// and the response's body.
    pub async fn call_registry(&self, path: &str, body: Option<&Value>) -> (u16, Value) {
        let request = match body {
            Some(body) => Request::post(path).body(Bytes::from(body.to_string())),
            None => Request::get(path).body(Bytes::new()),
        };
        let request = request.expect("the path is valid");
        let response = (self.broker.registry.handle(&Internal::Client, request)).await;
        let body = serde_json::from_slice(response.body()).unwrap_or_default();
        (response.status().as_u16(), body)
    }

    /// Reads the replica of a partition.
    pub fn replica(&self, topic: &str, partition: i32) -> anyhow::Result<ReplicaState> {
        let replica = self.open_replica(topic, partition)?;
        let offsets = replica.view.offsets();
        Ok(ReplicaState {
            log_start_offset: offsets.log_start_offset,
            high_watermark: offsets.high_watermark,
            last_stable_offset: offsets.last_stable_offset,
            compaction: CompactionState::of(&replica),
            batches: read(&replica, offsets.log_start_offset, usize::MAX)?,
        })
    }

    /// How far a replica is compacted.
    pub fn compaction(&self, topic: &str, partition: i32) -> Option<CompactionState> {
        let replica = self.partition(topic, partition)?;
        Some(CompactionState::of(&replica))
    }

    /// The members of a partition, as this broker's replica knows them.
    pub fn membership(&self, topic: &str, partition: i32) -> Option<Membership> {
        let group = self.broker.raft.group(self.group(topic, partition)?)?;
        let status = group.status();
        Some(Membership {
            replica: group.replica(),
            applied: status.applied,
            members: [status.voters, status.learners].concat(),
        })
    }

    /// Reads the batch that contains `offset`, or else the next batch, from the local replica.
    pub fn first_batch(&self, topic: &str, partition: i32, offset: i64) -> anyhow::Result<Bytes> {
        let replica = self.open_replica(topic, partition)?;
        read(&replica, offset, 1)
    }

    /// Reads a replica from `offset` towards its last stable offset, with the aborted transactions.
    pub fn read_committed(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
        bytes_max: usize,
    ) -> anyhow::Result<Records> {
        let range = ReadRange {
            offset,
            bytes_max,
            at_least_one: true,
            isolation: Isolation::ReadCommitted,
        };
        Ok(self.open_replica(topic, partition)?.log.read(range)?)
    }

    /// The log start offset of a replica.
    pub fn log_start_offset(&self, topic: &str, partition: i32) -> Option<i64> {
        Some(self.partition(topic, partition)?.view.log_start_offset())
    }

    /// The last stable offset of a replica.
    pub fn last_stable_offset(&self, topic: &str, partition: i32) -> Option<i64> {
        Some(self.partition(topic, partition)?.view.last_stable_offset())
    }

    /// The phase of a mirrored topic in this broker's metadata.
    pub fn mirror_phase(&self, topic: &str) -> Option<Phase> {
        Some(self.image().mirrors.topics.get(topic)?.phase)
    }

    /// The offset at which a promotion has ended the import of a replica.
    pub fn import_end(&self, topic: &str, partition: i32) -> Option<i64> {
        let replica = self.partition(topic, partition)?;
        Some(replica.view.read().import.as_ref()?.ended.as_ref()?.offset)
    }

    /// The tiers of a replica.
    pub fn tiers(&self, topic: &str, partition: i32) -> Option<TierState> {
        let replica = self.partition(topic, partition)?;
        let applied = self.broker.raft.group(replica.group())?.status().applied?;
        let shared = replica.view.read();
        Some(TierState {
            applied: (replica.group().0, applied),
            manifest: shared.current_manifest(),
            local_start_offset: shared.log.start_offset(),
            last_stable_offset: shared.offsets().last_stable_offset,
            high_watermark: shared.offsets().high_watermark,
        })
    }

    /// Whether this broker serves a partition as its leader.
    pub fn leads(&self, topic: &str, partition: i32) -> bool {
        self.serving_epoch(topic, partition).is_some()
    }

    /// The leader epoch of a partition, if this broker serves it as its leader.
    pub fn serving_epoch(&self, topic: &str, partition: i32) -> Option<i32> {
        self.partition(topic, partition)?.serving_epoch()
    }

    /// Whether this broker has a parked replica of a partition.
    pub fn is_parked(&self, topic: &str, partition: i32) -> bool {
        let replica = self.partition(topic, partition);
        replica.is_some_and(|replica| replica.is_parked())
    }

    /// The id of the controller, as known to this broker.
    pub fn controller(&self) -> Option<u32> {
        self.broker.metadata.controller()
    }

    /// The Raft group of a partition that has a replica on this broker.
    pub fn group(&self, topic: &str, partition: i32) -> Option<GroupId> {
        Some(self.partition(topic, partition)?.group())
    }

    /// Bytes that are queued for all peers.
    pub fn peer_queue_bytes(&self) -> usize {
        self.broker
            .raft
            .queued_bytes()
            .iter()
            .map(|(_, bytes)| bytes)
            .sum()
    }

    /// The free bytes of the disk, according to its space ledger.
    pub fn free_bytes(&self) -> u64 {
        self.broker.partitions.disk.space().free
    }

    /// Whether this broker refuses producers for lack of disk space.
    pub fn refuses_producers(&self) -> bool {
        self.broker.partitions.disk.refusal().is_some()
    }

    /// Whether a follower refuses its leader's entries for lack of disk space.
    pub fn refuses_entries(&self, topic: &str, partition: i32) -> bool {
        let id = self.group(topic, partition);
        let group = id.and_then(|id| self.broker.raft.group(id));
        group.is_some_and(|it| it.refuses_entries())
    }

    /// The number of passes and copies that this process has postponed for lack of disk space.
    pub fn compaction_postponements(&self) -> u64 {
        self.broker.partitions.cleaning.postponements()
    }

    /// The problems that `/health` reports.
    pub fn health_problems(&self) -> Vec<String> {
        let health = health(&self.broker, Readiness::InSync);
        [health.reasons, health.degraded].concat()
    }

    /// This broker's id and the step of the restore, if this broker is the controller.
    pub fn controlled_restore(&self) -> Option<(u32, Step)> {
        let (id, metadata) = (self.broker.config.node_id, &self.broker.metadata);
        let step = metadata.image().remote.active_restore()?.step;
        (metadata.controller() == Some(id)).then_some((id, step))
    }

    /// The latest catalog and its time, from which `drave remote status` computes the backup's lag.
    pub fn backup_claim(&self) -> Option<CatalogRef> {
        self.broker.metadata.image().remote.catalog
    }

    fn partition(&self, topic: &str, partition: i32) -> Option<Arc<Partition>> {
        self.broker.partitions.partition(topic, partition)
    }

    fn open_replica(&self, topic: &str, partition: i32) -> anyhow::Result<Arc<Partition>> {
        let replica = self.partition(topic, partition);
        replica.context("the replica is not open")
    }

    /// Ids of the metadata group and the coordinators, each with its last applied index here.
    pub fn internal_applied(&self) -> Vec<(u64, Option<u64>)> {
        let open = (0..PARTITION_GROUP_MIN).filter_map(|id| self.broker.raft.group(GroupId(id)));
        open.map(|group| (group.id().0, group.status().applied))
            .collect()
    }

    /// The last applied and the last stored index of a partition's replica.
    pub fn applied_and_stored(&self, topic: &str, partition: i32) -> Option<[Option<u64>; 2]> {
        let replica = self.partition(topic, partition)?;
        let status = self.broker.raft.group(replica.group())?.status();
        Some([status.applied, status.last_index])
    }

    /// Makes a replica purge records that its leader has deleted, as on a full disk.
    pub async fn purge_obsolete(&self, topic: &str, partition: i32) {
        if let Ok(replica) = self.open_replica(topic, partition) {
            self.broker.partitions.find_obsolete(&replica).await;
        }
    }

    /// Occupies a cleaner thread, as a large partition would.
    pub async fn occupy_cleaner(&self, duration: Duration) {
        self.broker.partitions.occupy_cleaner(duration).await;
    }

    /// Whether `/health?in-sync` returns 200.
    pub fn reports_in_sync(&self) -> bool {
        health(&self.broker, Readiness::InSync).ready
    }

    /// Waits until a peer has seen a later state of this broker's data directory.
    pub async fn outdated(&self) {
        self.broker.raft.outdated().await;
    }

    /// Shuts the broker down gracefully.
    pub async fn stop(&self) {
        self.broker.raft.transfer_leaderships().await;
        self.broker.metadata.fence_before_exit().await;
        self.broker.partitions.stop();
        self.broker.metadata.stop();
        for task in &self.tasks {
            task.abort();
        }
        self.broker.raft.shutdown().await;
    }
}

fn ledger_of_large_disk() -> std::io::Result<Arc<Ledger>> {
    let ledger = Ledger::new(Some(0));
    let space = DiskSpace {
        total: 1 << 40,
        free: 1 << 39,
    };
    ledger.measure(|| Ok(space))?;
    Ok(ledger)
}

/// Replaces [`Disk::watch`], whose blocking thread would make a run nondeterministic.
async fn measure_space(store: SharedStore) {
    loop {
        tokio::time::sleep(MEASURE_INTERVAL).await;
        store.measure_space().expect("a simulated disk");
    }
}

fn read(replica: &Partition, offset: i64, bytes_max: usize) -> anyhow::Result<Bytes> {
    let range = ReadRange {
        offset,
        bytes_max,
        at_least_one: true,
        isolation: Isolation::ReadUncommitted,
    };
    Ok(replica.log.read(range)?.chunks.concat().into())
}
