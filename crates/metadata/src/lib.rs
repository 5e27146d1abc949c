//! The metadata group: topics, placements, brokers and their liveness, configs, and producer id
//! blocks. Its leader is the controller, as in KRaft.
//!
//! Every broker has a replica of the group, as a voter or a learner, and serves reads from its own
//! [`Image`]. The handle [`Metadata`] reads the image and sends changes to the controller.
//!
//! [`Metadata::start`] spawns these tasks on every broker:
//!
//! - [`broker::bootstrap`] opens the group, bootstraps a new cluster and persists the cluster id.
//! - [`controller::baseline`] raises the feature level, without which the image stays empty.
//! - [`broker::registration`] registers this broker.
//! - [`controller::duties`] and [`controller::membership`] act only on the controller.
//! - [`controller::internal_groups`] adds coordinator replicas and voters as the cluster grows.
//! - [`broker::reconcile`] applies placement changes, including [`state::reassignments`], to the
//!   groups that this broker leads.
//! - [`broker::outage`] logs why there is no controller.
//!
//! [`state`] is the replicated state machine, [`placement`] plans where replicas go, and
//! [`peer_calls`] defines the inter-broker RPCs of all crates.

// The simulation can pause the tasks of a broker.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

pub mod audit_topic;
pub mod broker;
pub mod controller;
pub mod limits;
pub mod old_cluster;
pub mod peer_calls;
pub mod placement;
pub mod protected_topics;
pub mod schemas_state;
pub mod schemas_topic;
pub mod state;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_raft::{Group, GroupId, GroupStatus, HostPort, RaftNode, ReplicaId};
use drave_storage::{SharedStore, Unpoisoned};
use futures_util::future::BoxFuture;
use kafka_protocol::ResponseError;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use broker::view::ClusterView;
use controller::capacity::Capacity;
use controller::load::Load;
use controller::planning::{ConditionalMove, NewPartitions, NewTopic};
use controller::request::{MemberChange, Request};
use state::command::{Command, Refusal, Reply};
use state::feature_level::FeatureLevel;
use state::image::{Endpoint, Image, METADATA_GROUP, Placement};
use state::machine::MetadataMachine;

pub use broker::outage::name_brokers;
pub use controller::internal_groups::describe_shared_address;

/// Default timeout of a change.
pub const SUBMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The part of the configuration that the metadata needs.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The advertised endpoint of each client listener; never empty.
    pub endpoints: Vec<Endpoint>,
    /// Address that other brokers connect to.
    pub peer_address: HostPort,
    /// This broker's rack; `None` if it is not configured.
    pub rack: Option<String>,
    /// Brokers in the static configuration, including this one.
    pub peers: Vec<(u32, HostPort)>,
    /// Number of coordinator groups in a new cluster.
    pub coordinator_groups: usize,
    /// Default replication factor of a new topic. 0 means 3, or the number of brokers if less.
    pub default_replication_factor: u16,
    /// Maximum number of partitions in the cluster.
    pub partitions_max: usize,
    /// Why this broker takes no part in the formation of a cluster: its empty data directory may be
    /// the mount point of a missing disk.
    pub no_bootstrap_reason: Option<String>,
}

/// Persists the cluster id. Called on a blocking thread, until it succeeds.
pub type PersistClusterId = Box<dyn Fn(Uuid) -> anyhow::Result<()> + Send + Sync>;

/// Why a change was not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// The change was not made.
    #[error("the metadata group has no reachable leader")]
    NoController,
    /// The change may have been made, or may still be.
    #[error("the change was not confirmed in time; its outcome is unknown")]
    Unknown,
}

impl SubmitError {
    /// Returns the error to send to clients.
    pub fn refusal(&self) -> Refusal {
        let error = match self {
            SubmitError::NoController => ResponseError::NotController,
            SubmitError::Unknown => ResponseError::RequestTimedOut,
        };
        Refusal::new(error, self.to_string())
    }
}

/// Converts the outcome of a command that returns no data into success or a refusal.
pub fn done_or_refusal(outcome: Result<Reply, SubmitError>) -> Result<(), Refusal> {
    match outcome {
        Ok(Reply::Done) => Ok(()),
        Ok(Reply::Refused(refusal)) => Err(refusal),
        Ok(other) => Err(Refusal::unexpected(&other)),
        Err(error) => Err(error.refusal()),
    }
}

/// Handle to the cluster's metadata.
pub struct Metadata {
    raft: Arc<RaftNode>,
    image: watch::Receiver<Arc<Image>>,
    settings: Settings,
    /// Disk usage of the brokers, as last seen by this broker.
    pub capacity: Capacity,
    /// Held by the controller from planning replicas until the change is applied, so that the next
    /// placement includes them in the load.
    placing: tokio::sync::Mutex<Load>,
    deleted: state::deletions::RecentDeletions,
    served: broker::propagation::Served,
    /// Locked by the controller while it changes the members of the metadata group.
    changing_members: tokio::sync::Mutex<()>,
    /// Held during a multi-step request, from the reply cache lookup until its reply is recorded.
    in_steps: tokio::sync::Mutex<()>,
    /// The replies that the state machine has recorded.
    answered: watch::Sender<state::reply_cache::ReplyCache>,
    producer_ids: broker::producer_ids::Block,
    last_contact: broker::freshness::LastContact,
    catch_ups: broker::confirmation::CatchUps,
    in_sync: broker::in_sync::InSync,
    stalls: broker::stalls::Stalls,
    blocked_writes: broker::blocked_writes::BlockedWrites,
    lagging_followers: broker::catch_up::LaggingFollowers,
    stopping: broker::stopping::Stopping,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Metadata {
    /// Opens the metadata group if it can be opened immediately, and spawns the background tasks.
    pub fn start(
        settings: Settings,
        raft: Arc<RaftNode>,
        store: SharedStore,
        persist_cluster_id: PersistClusterId,
    ) -> BoxFuture<'static, anyhow::Result<Arc<Metadata>>> {
        // Boxed, so that the tasks are compiled in this crate and not in the caller's.
        Box::pin(Self::start_tasks(settings, raft, store, persist_cluster_id))
    }

    async fn start_tasks(
        settings: Settings,
        raft: Arc<RaftNode>,
        store: SharedStore,
        persist_cluster_id: PersistClusterId,
    ) -> anyhow::Result<Arc<Metadata>> {
        let (published, image) = watch::channel(Arc::default());
        let metadata = Arc::new(Metadata {
            raft,
            image,
            settings,
            capacity: Capacity::default(),
            placing: tokio::sync::Mutex::default(),
            deleted: state::deletions::RecentDeletions::default(),
            served: broker::propagation::Served::default(),
            in_steps: tokio::sync::Mutex::new(()),
            answered: watch::Sender::default(),
            changing_members: tokio::sync::Mutex::new(()),
            producer_ids: broker::producer_ids::Block::default(),
            last_contact: broker::freshness::LastContact::default(),
            catch_ups: broker::confirmation::CatchUps::default(),
            in_sync: broker::in_sync::InSync::default(),
            stalls: broker::stalls::Stalls::default(),
            blocked_writes: broker::blocked_writes::BlockedWrites::default(),
            lagging_followers: broker::catch_up::LaggingFollowers::default(),
            stopping: broker::stopping::Stopping::default(),
            tasks: Mutex::default(),
        });
        controller::service::serve(&metadata);
        broker::propagation::serve(&metadata);
        broker::enforcement::serve(&metadata);
        broker::log_end_offsets::serve(&metadata);
        broker::broker_discovery::serve(&metadata);
        broker::redundancy::serve(&metadata);
        broker::in_sync::serve(&metadata);
        broker::lost_topics::serve(&metadata, &store);
        broker::recovered_groups::serve(&metadata);
        let never_blocks = store.never_blocks();
        let opening = broker::bootstrap::open(&metadata, store, published).await?;
        let tasks = vec![
            tokio::spawn(opening),
            tokio::spawn(broker::bootstrap::announce_cluster(
                metadata.clone(),
                persist_cluster_id,
                never_blocks,
            )),
            tokio::spawn(controller::baseline::run(metadata.clone())),
            tokio::spawn(broker::registration::run(metadata.clone())),
            tokio::spawn(controller::duties::run(metadata.clone())),
            tokio::spawn(controller::membership::run(metadata.clone())),
            tokio::spawn(controller::internal_groups::run(metadata.clone())),
            tokio::spawn(broker::reconcile::run(metadata.clone())),
            tokio::spawn(broker::outage::run(metadata.clone())),
        ];
        *metadata.tasks.lock().unpoisoned() = tasks;
        Ok(metadata)
    }

    /// Aborts the background tasks. The [`RaftNode`] closes the group itself.
    pub fn stop(&self) {
        for task in self.tasks.lock().unpoisoned().drain(..) {
            task.abort();
        }
    }

    /// The newest image on this broker.
    pub fn image(&self) -> Arc<Image> {
        self.image.borrow().clone()
    }

    /// Returns the endpoints at which clients connect to this broker.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.settings.endpoints
    }

    /// Returns the current view of the cluster, as reported in Metadata responses.
    pub fn view(&self) -> ClusterView<'_> {
        ClusterView::now(self.image(), &self.raft, &self.in_sync)
    }

    /// Whether a follower of a group that this broker leads is known to lag, so that producers
    /// should not wait for it.
    pub fn lags(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.in_sync.lags(group, replica)
    }

    /// Whether all replicas are in sync, as last reported by their leaders.
    pub fn is_all_in_sync(&self) -> bool {
        self.in_sync.has_no_lagging_replica()
    }

    /// Subscribes to new images.
    pub fn watch(&self) -> watch::Receiver<Arc<Image>> {
        self.image.clone()
    }

    /// Returns the leader of the metadata group, if known to this broker.
    pub fn controller(&self) -> Option<u32> {
        self.raft
            .leadership(METADATA_GROUP)
            .map(|leadership| leadership.leader.broker)
    }

    /// Whether this broker knows a live leader of a partition or coordinator.
    pub fn has_leader(&self, placement: &Placement) -> bool {
        self.raft.leadership(GroupId(placement.group)).is_some()
    }

    /// Sends a change to the controller and waits until this broker has applied it.
    pub async fn submit(&self, command: Command) -> Result<Reply, SubmitError> {
        broker::client::call(self, Request::Submit(command), SUBMIT_TIMEOUT).await
    }

    /// Proposes a command that this broker has decided on as the controller. Unlike
    /// [`Metadata::submit`], the command is never forwarded to a later controller.
    pub async fn submit_as_controller(&self, command: Command) -> Result<Reply, SubmitError> {
        use controller::request::Response;
        let group = self.leading().ok_or(SubmitError::NoController)?;
        match controller::propose::propose_and_wait(self, &group, command, SUBMIT_TIMEOUT).await {
            Response::Reply { reply, .. } => Ok(reply),
            Response::NotLeader => Err(SubmitError::NoController),
            Response::Unknown => Err(SubmitError::Unknown),
        }
    }

    /// Creates topics, placed by the controller. Replies with one outcome for each, in order.
    pub async fn create_topics(
        &self,
        topics: Vec<NewTopic>,
        validate_only: bool,
        timeout: Duration,
    ) -> Result<Reply, SubmitError> {
        broker::client::call(
            self,
            Request::CreateTopics {
                topics,
                validate_only,
            },
            timeout,
        )
        .await
    }

    /// Adds partitions to a topic, placed by the controller.
    pub async fn create_partitions(
        &self,
        partitions: NewPartitions,
        validate_only: bool,
        timeout: Duration,
    ) -> Result<Reply, SubmitError> {
        broker::client::call(
            self,
            Request::CreatePartitions {
                partitions,
                validate_only,
            },
            timeout,
        )
        .await
    }

    /// Reassigns replicas. Replies with one outcome for each reassignment, in order.
    pub async fn move_replicas(
        &self,
        moves: Vec<ConditionalMove>,
        timeout: Duration,
    ) -> Result<Reply, SubmitError> {
        broker::client::call(self, Request::MoveReplicasIf(moves), timeout).await
    }

    /// Reassigns all replicas of a broker. Replies as [`Metadata::move_replicas`] does.
    pub async fn drain(&self, broker: u32, timeout: Duration) -> Result<Reply, SubmitError> {
        broker::client::call(self, Request::Drain { broker }, timeout).await
    }

    /// Adds or removes a voter of the metadata group, or removes a broker from the cluster.
    pub async fn change_members(
        &self,
        change: MemberChange,
        timeout: Duration,
    ) -> Result<Reply, SubmitError> {
        broker::client::call(self, Request::ChangeMembers(change), timeout).await
    }

    /// Raises the feature level. `validate_only` only checks that every broker supports it.
    pub async fn raise_feature_level(
        &self,
        level: FeatureLevel,
        validate_only: bool,
        timeout: Duration,
    ) -> Result<Reply, SubmitError> {
        let raise = Request::RaiseFeatureLevel {
            level,
            validate_only,
        };
        broker::client::call(self, raise, timeout).await
    }

    /// Raft status of the metadata group on this broker.
    pub fn quorum(&self) -> GroupStatus {
        self.group().map(|group| group.status()).unwrap_or_default()
    }

    /// Waits until this broker has applied every entry that was committed before the call.
    pub async fn catch_up(&self, timeout: Duration) -> Result<(), SubmitError> {
        broker::client::call(self, Request::CatchUp, timeout)
            .await
            .map(drop)
    }

    /// Waits until the entry at `index` is applied. Returns `false` if `deadline` passes first.
    pub(crate) async fn wait_applied(&self, index: u64, deadline: Instant) -> bool {
        let mut image = self.watch();
        let applied = image.wait_for(|image| image.applied_index >= index);
        matches!(timeout_at(deadline, applied).await, Ok(Ok(_)))
    }

    /// Waits until the coordinators are placed, which needs all initial brokers.
    pub async fn wait_until_formed(&self, deadline: Instant) {
        let mut images = self.watch();
        let formed = images.wait_for(|image| !image.coordinators.is_empty());
        drop(timeout_at(deadline, formed).await);
    }

    /// Registers the handler of an inter-broker service.
    fn serve<R: peer_calls::PeerRequest, F: Future<Output = R::Response> + Send + 'static>(
        self: &Arc<Self>,
        handler: impl Fn(Arc<Metadata>, ReplicaId, R) -> F + Clone + Send + Sync + 'static,
    ) {
        peer_calls::serve(&self.raft, self, handler);
    }

    /// This broker's replica of the metadata group, once it is open.
    fn group(&self) -> Option<Group<MetadataMachine>> {
        self.raft.group_of(METADATA_GROUP)
    }

    /// This broker's replica of the metadata group while it is the controller and may serve.
    fn leading(&self) -> Option<Group<MetadataMachine>> {
        let group = self.group().filter(|group| group.ready_term().is_some());
        group.filter(|_| self.has_baseline())
    }
}

#[cfg(test)]
mod cluster_tests;
