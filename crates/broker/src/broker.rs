//! The parts of a running broker, for request handlers and metrics.

use std::sync::Arc;

use drave_auth::accounts::Accounts;
use drave_auth::audit::recorder::Recorder;
use drave_auth::authorizer::Authorizer;
use drave_auth::oauth::Provider;
use drave_auth::quotas::ClientQuotas;
use drave_config::Config;
use drave_groups::Groups;
use drave_kafka_server::request_metrics::RequestMetrics;
use drave_metadata::Metadata;
use drave_partition::Partitions;
use drave_raft::RaftNode;
use drave_storage::SharedStore;

use crate::metrics::collectors::Collectors;
use crate::transactions::Transactions;

/// The parts of a running broker. [`drave::node`] puts them together.
pub struct Broker {
    pub config: Arc<Config>,
    pub raft: Arc<RaftNode>,
    pub store: SharedStore,
    pub metadata: Arc<Metadata>,
    /// Partitions with a replica on this broker.
    pub partitions: Arc<Partitions>,
    /// Consumer groups, also those that other brokers coordinate.
    pub groups: Arc<Groups>,
    pub transactions: Arc<Transactions>,
    pub accounts: Accounts,
    /// Whose tokens prove a user; none unless configured.
    pub token_provider: Option<Provider>,
    pub authorizer: Arc<Authorizer>,
    /// What happens to the cluster, for the topic that has it.
    pub audit: Arc<Recorder>,
    pub quotas: Arc<ClientQuotas>,
    pub request_metrics: Arc<RequestMetrics>,
    /// Metrics of the services on top of the broker.
    pub collectors: Collectors,
}
