//! [`RaftNode`]: the groups of one node, with their transport and background tasks.
//!
//! The node owns every task of this crate, and [`RaftNode::shutdown`] stops them. This file starts
//! and stops the node, and each submodule has one part of its interface.

pub(crate) mod calls;
mod directory;
mod groups;
mod leaderships;
mod load;
mod peers;

use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use drave_primitives::HostPort;
use drave_storage::{DataDirectory, SharedStore, Unpoisoned};
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::warn;

use crate::blocking;
use crate::flow::Flow;
use crate::limits::PURGES_QUEUED_MAX;
use crate::log::repairs::Repairs;
use crate::machine::side_data::SideDataSlot;
use crate::node::announcements::{run_announcements, run_resyncs};
use crate::node::clock::Clock;
use crate::node::disk_states::DiskStates;
use crate::node::errors::StartError;
use crate::node::incarnation_steps::{self, STEPS_SERVICE, run_steps};
use crate::node::leadership_transfer::run_balance;
use crate::node::lifecycle::stop;
use crate::node::parker::run_parker;
use crate::node::state::{NodeInner, run_elections, run_purges};
use crate::node::unfit_leaders::run_unfit_leaders;
use crate::node::wanted_groups::WantedLeaders;
use crate::node::wanted_leaders::{self, WANTED_LEADERS_SERVICE, run_wanted_leaders};
use crate::openraft::lagging_followers::run_nudges;
use crate::openraft::network::peer_requests::Receiver;
use crate::replication::history_requests::{self, HISTORY_SERVICE};
use crate::transport::secured::Security;
use crate::transport::sockets::TcpListener;
use crate::transport::{Transport, TransportConfig};
use crate::types::{Levels, ReplicaId};

/// Settings of a node.
pub struct NodeConfig {
    /// Identity of this node.
    pub replica: ReplicaId,
    /// The store's data directory, on which the node starts a new incarnation; `None` in most
    /// simulations.
    pub directory: Option<Arc<DataDirectory>>,
    /// Cluster that the data directory belongs to; `None` before it has joined one.
    pub cluster_id: Option<u128>,
    /// Configured brokers and their peer addresses, including this broker.
    pub peers: Vec<(u32, HostPort)>,
    /// Bound listener for peers.
    pub listener: TcpListener,
    /// A peer is down after this long without a heartbeat or other traffic; default 1,000 ms.
    pub peer_dead_after: Duration,
    /// Number of known brokers above which unconfigured brokers are rejected. Each takes up to
    /// three file descriptors, in addition to those of [`crate::PEER_HANDSHAKES_MAX`] handshakes.
    pub peers_max: usize,
    /// Feature levels that this binary supports.
    pub levels: Levels,
    /// Secures inter-broker connections; `None` means plaintext.
    pub security: Option<Arc<dyn Security>>,
}

/// One node of the cluster: its groups and its connections to peers.
pub struct RaftNode {
    pub(crate) inner: Arc<NodeInner>,
    tasks: Mutex<JoinSet<()>>,
}

impl RaftNode {
    /// Starts the transport and the background tasks. No group is open yet.
    pub fn start(
        config: NodeConfig,
        store: SharedStore,
    ) -> BoxFuture<'static, Result<Arc<RaftNode>, StartError>> {
        Box::pin(Self::start_parts(config, store))
    }

    async fn start_parts(
        config: NodeConfig,
        store: SharedStore,
    ) -> Result<Arc<RaftNode>, StartError> {
        let (purge_due, purges) = mpsc::channel(PURGES_QUEUED_MAX);
        let incarnation = match config.directory.clone() {
            Some(directory) => {
                let begun = blocking::on_directory(move || directory.start_incarnation());
                begun.await??.current()
            }
            None => rand::random(),
        };
        let store_path = config.directory.as_ref().map(|it| it.store_path());
        let transport_config = TransportConfig {
            local: config.replica,
            incarnation,
            directory: config.directory,
            cluster_id: config.cluster_id,
            peers: config.peers,
            dead_after: config.peer_dead_after,
            heartbeat_every: config.peer_dead_after / 10,
            peers_max: config.peers_max,
            levels: config.levels,
            security: config.security,
        };
        let sync_age = {
            let store = store.clone();
            Arc::new(move || store.last_sync_age_ms())
        };
        let inner = Arc::new_cyclic(|node| {
            let inbound = Arc::new(Receiver::new(node.clone()));
            let transport = Transport::new(transport_config, sync_age, inbound);
            transport.scheduler().set_store(&store);
            NodeInner {
                replica: config.replica,
                leaders: Arc::default(),
                repairs: Repairs::new(store.clone(), transport.clone()),
                commit_index_writer: Arc::default(),
                activity: Arc::default(),
                histories: Arc::default(),
                disk_states: DiskStates::default(),
                transport,
                elections: Arc::default(),
                store,
                flow: Flow::new(config.replica.broker),
                groups: RwLock::default(),
                open_groups_held: Arc::default(),
                opening: (0..64).map(|_| tokio::sync::Mutex::new(())).collect(),
                requested: Mutex::default(),
                services: RwLock::default(),
                side_data: SideDataSlot::default(),
                purge_due,
                resyncs: Arc::default(),
                up_since: Mutex::default(),
                parking: Arc::default(),
                wanted_leaders: WantedLeaders::default(),
            }
        });
        let node = || Arc::downgrade(&inner);
        inner.services.write().unpoisoned().extend([
            (HISTORY_SERVICE, history_requests::service(node())),
            (WANTED_LEADERS_SERVICE, wanted_leaders::service(node())),
            (STEPS_SERVICE, incarnation_steps::service(node())),
        ]);
        inner.transport.start(config.listener)?;
        let mut tasks = JoinSet::new();
        tasks.spawn(run_elections(inner.clone()));
        tasks.spawn(run_announcements(inner.clone()));
        tasks.spawn(run_purges(inner.clone(), purges));
        tasks.spawn(run_resyncs(inner.clone()));
        tasks.spawn(run_balance(inner.clone()));
        tasks.spawn(run_nudges(inner.clone()));
        tasks.spawn(run_parker(inner.clone()));
        tasks.spawn(run_wanted_leaders(inner.clone()));
        tasks.spawn(run_unfit_leaders(
            inner.clone(),
            store_path.unwrap_or_default(),
        ));
        if let Some(directory) = inner.transport.directory() {
            tasks.spawn(run_steps(inner.clone(), directory));
        }
        tasks.spawn(inner.commit_index_writer.clone().run());
        tasks.spawn(inner.activity.clone().run());
        Ok(Arc::new(RaftNode {
            inner,
            tasks: Mutex::new(tasks),
        }))
    }

    /// Identity of this node.
    pub fn replica(&self) -> ReplicaId {
        self.inner.replica
    }

    /// The background tasks of this node that are failing.
    pub fn retries(&self) -> &Arc<crate::Retries> {
        &self.inner.repairs.retries
    }

    /// Returns the cluster clock, on which the live nodes agree.
    pub fn clock(&self) -> Arc<Clock> {
        self.inner.transport.clock()
    }

    /// Stops every group, task and connection. Call [`RaftNode::transfer_leaderships`] first.
    pub async fn shutdown(&self) {
        // Stop the tasks first, so that none uses a stopped group.
        let mut tasks = std::mem::take(&mut *self.tasks.lock().unpoisoned());
        tasks.shutdown().await;
        let open: Vec<_> = {
            let mut groups = self.inner.groups.write().unpoisoned();
            groups.drain().map(|(_, group)| group).collect()
        };
        for group in open {
            stop(&self.inner, &group).await;
        }
        self.inner.repairs.shutdown().await;
        self.inner.transport.shutdown().await;
        let store = self.inner.store.clone();
        let flushed = blocking::run(store.never_blocks(), move || {
            store.flush()?;
            store.flush_tables()
        });
        match flushed.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => warn!(%error, "last flush failed"),
            Err(error) => warn!(%error, "last flush failed"),
        }
    }
}
