//! The parts of a running broker, for request handlers and metrics.

use std::sync::{Arc, OnceLock};

use drave_raft::RaftNode;
use drave_storage::SharedStore;
use futures_util::future::BoxFuture;

use crate::audit::recorder::Recorder;
use crate::config::Config;
use crate::groups::Groups;
use crate::metadata::Metadata;
use crate::partition::Partitions;
use crate::quotas::ClientQuotas;
use crate::security::accounts::Accounts;
use crate::security::authorizer::Authorizer;
use crate::security::oauth::Provider;
use crate::server::request_metrics::RequestMetrics;
use crate::transactions::Transactions;

/// The parts of a running broker. [`crate::node`] puts them together.
pub(crate) struct Broker {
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
    /// Writes all metrics, once the broker serves.
    pub metrics: OnceLock<WriteMetrics>,
}

/// The broker is passed to it, so that it keeps none alive.
pub(crate) type WriteMetrics =
    Box<dyn Fn(Arc<Broker>) -> BoxFuture<'static, Option<String>> + Send + Sync>;
