//! The parts of a running broker, for request handlers and metrics.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};

use drave_auth::accounts::Accounts;
use drave_auth::audit::recorder::Recorder;
use drave_auth::authorizer::Authorizer;
use drave_auth::kerberos::Kerberos;
use drave_auth::oauth::Provider;
use drave_auth::quotas::ClientQuotas;
use drave_config::Config;
use drave_groups::Groups;
use drave_kafka_server::request_metrics::RequestMetrics;
use drave_metadata::Metadata;
use drave_mirror::Mirroring;
use drave_partition::Partitions;
use drave_partition::compaction::kept_records::KeyMaps;
use drave_raft::RaftNode;
use drave_registry::Registry;
use drave_remote::Remote;
use drave_storage::SharedStore;
use futures_util::future::BoxFuture;

use crate::collectors::Collectors;
use crate::elections::Elections;
use crate::schema_registry::validation::SchemaValidator;
use crate::transactions::Transactions;

/// Returns all metrics as text; `None` if the broker stops.
pub type MetricsText = fn(Arc<Broker>) -> BoxFuture<'static, Option<String>>;

/// The parts of a running broker, assembled by [`crate::startup::start_parts`].
pub struct Broker {
    /// The static configuration that the broker started with.
    pub config: Arc<Config>,
    /// The Raft node, which runs all Raft groups on this broker.
    pub raft: Arc<RaftNode>,
    /// The log store that all Raft groups share.
    pub store: SharedStore,
    /// This broker's view of the cluster metadata, and its access to the controller.
    pub metadata: Arc<Metadata>,
    /// Partitions with a replica on this broker.
    pub partitions: Arc<Partitions>,
    /// The keys that `drave cluster verify` needs from replicas whose cleaner is behind.
    pub(crate) key_maps: Arc<KeyMaps>,
    pub(crate) elections: Elections,
    /// Consumer groups, including those that other brokers coordinate.
    pub groups: Arc<Groups>,
    /// The transaction coordinator, and this broker's role as a transaction participant.
    pub transactions: Arc<Transactions>,
    /// Copies topics from other clusters.
    pub mirrors: Arc<Mirroring>,
    /// Tiered storage, backup and restore.
    pub remote: Arc<Remote>,
    /// The schema registry, which every broker follows even without a listener for it.
    pub registry: Arc<Registry>,
    /// Checks the schema ids of produced batches against the registry.
    pub(crate) schema_validator: Arc<SchemaValidator>,
    /// The state for authenticating users by password.
    pub accounts: Accounts,
    /// The OAuth provider whose tokens authenticate users; `None` unless configured.
    pub token_provider: Option<Provider>,
    /// Verifies Kerberos tickets, if a listener offers GSSAPI.
    pub kerberos: Option<Arc<Kerberos>>,
    /// Evaluates ACLs.
    pub authorizer: Arc<Authorizer>,
    /// Records events for the audit log.
    pub audit: Arc<Recorder>,
    /// The state for enforcing client quotas.
    pub quotas: Arc<ClientQuotas>,
    /// Request counts, sizes and latencies, by API.
    pub request_metrics: Arc<RequestMetrics>,
    /// Metrics of the services on top of the broker.
    pub collectors: Collectors,
    /// Provides the metrics of a support bundle.
    pub metrics_text: OnceLock<MetricsText>,
    /// Describes a table that the device has repeatedly failed to read.
    pub unreadable_table: Mutex<Option<String>>,
    /// This broker's former data directories that were quarantined as outdated, and still exist.
    pub outdated_directories: Mutex<Vec<PathBuf>>,
    /// Whether the scrubber has found a table with a wrong checksum.
    pub has_corrupt_table: AtomicBool,
    /// Whether a controlled shutdown has begun.
    pub(crate) is_stopping: AtomicBool,
    /// Whether a consumer that stays with former leaders, such as kafkajs, has ever fetched.
    pub(crate) has_staying_consumers: AtomicBool,
    /// Becomes true when the HTTP listeners stop accepting requests.
    pub http_stopping: tokio::sync::watch::Sender<bool>,
    /// The number of recovered partitions whose committed offsets are not reconciled yet.
    pub(crate) unreconciled_partitions: AtomicUsize,
}
