//! Detects that authorization has filtered a client's view of the cluster.
//!
//! Brokers omit what a principal may not describe, without an error. A command that reports or acts
//! on the whole cluster would then see no replicas and no problems, so it must fail instead.

use drave_client::Cluster;
use drave_metadata::state::acls::Operation;

use super::controller::{Described, try_describe};
use super::plural::count;

/// The part of the cluster that a principal may not describe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Hidden {
    /// The voters, coordinator groups and replica states, and an unknown number of topics.
    #[error(
        "this principal is not authorized to describe the cluster: authenticate as a principal \
         with the Describe permission on the cluster and on all topics"
    )]
    Cluster,
    /// The number of hidden topics.
    #[error(
        "this principal is not authorized to describe {}: authenticate as a principal with the \
         Describe permission on all topics",
        count(*.0 as usize, "topic")
    )]
    Topics(u32),
}

impl Hidden {
    /// Detects hidden state from the response to [`try_describe`]. Kafka reports the cluster
    /// permissions, but not the number of hidden topics.
    pub(super) fn of(described: &Described) -> Option<Hidden> {
        let operations = described.cluster.cluster_authorized_operations;
        if operations & (1 << Operation::Describe.number()) == 0 {
            return Some(Hidden::Cluster);
        }
        let topics = described.health.as_ref()?.hidden_topics;
        (topics > 0).then_some(Hidden::Topics(topics))
    }
}

/// Fails unless the principal may describe the cluster and all its topics.
pub async fn require_complete(cluster: &Cluster) -> anyhow::Result<()> {
    let describe = || async { try_describe(&cluster.any().await?).await };
    let described = cluster.retry(cluster.retry_timeout(), describe).await?;
    match described.as_ref().and_then(Hidden::of) {
        Some(hidden) => Err(hidden.into()),
        None => Ok(()),
    }
}
