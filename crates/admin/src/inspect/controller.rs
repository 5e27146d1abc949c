//! Checks whether the cluster has a controller, and if not, why. The result explains a failed
//! request or stale output. Also reports the state of the coordinators.

use std::time::Duration;

use drave_api::upgrade_fields::health::{BrokerHealth, InternalGroups};
use drave_client::{ClientError, Cluster, Connection, check};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};

/// Time limit for each broker to respond.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// First version of DescribeCluster whose response includes fenced brokers.
const DESCRIBES_DEAD_BROKERS: i16 = 2;

/// A broker's description of the cluster.
pub(super) struct Described {
    pub(super) cluster: DescribeClusterResponse,
    /// `None` if the principal may not describe the cluster, or if the broker is not drave.
    pub(super) health: Option<BrokerHealth>,
}

/// Sends DescribeCluster, including fenced brokers and the client's permissions. Returns `None` if
/// the broker does not support the request.
pub(super) async fn try_describe(
    connection: &Connection,
) -> Result<Option<Described>, ClientError> {
    let version = connection.version::<DescribeClusterRequest>();
    if !version.is_ok_and(|version| version >= DESCRIBES_DEAD_BROKERS) {
        return Ok(None);
    }
    let request = DescribeClusterRequest::default()
        .with_endpoint_type(1)
        .with_include_cluster_authorized_operations(true)
        .with_include_fenced_brokers(true);
    let response = connection.call(&request, REQUEST_TIMEOUT).await?;
    let message = response.error_message.as_deref();
    check(response.error_code, || "the cluster".to_owned(), message)?;
    let health = BrokerHealth::decode(&response.unknown_tagged_fields);
    let health = health.map_err(|error| ClientError::Malformed {
        address: connection.address().to_owned(),
        reason: error.to_string(),
    })?;
    Ok(Some(Described {
        cluster: response,
        health,
    }))
}

/// The coordinator groups in the view of one broker. Returns `None` if the broker does not respond,
/// knows no controller, or does not report them.
pub async fn coordinators(connection: &Connection) -> Option<InternalGroups> {
    let described = try_describe(connection).await.ok()??;
    let has_controller = *described.cluster.controller_id >= 0;
    has_controller.then_some(described.health?.internal_groups)
}

/// Returns a message with the duration and the cause of a controller outage.
pub(crate) fn sentence(age_ms: Option<u64>, reason: &str) -> String {
    let since = age_ms.map_or_else(String::new, |age| format!(" for {} s", age / 1_000));
    match reason {
        "" => format!("no controller{since}"),
        reason => format!("no controller{since}: {reason}"),
    }
}

/// Explains why the cluster has no controller. Returns `None` if any broker knows a controller, or
/// if no broker responds. Uses separate connections.
pub async fn outage(cluster: &Cluster, within: Duration) -> Option<String> {
    // A starting broker has the explanation, but no cluster id yet.
    let cluster = &cluster.with_pinned_id(None);
    let query_broker = |address: String| async move {
        let connection = cluster.connection(&address).await.ok()?;
        try_describe(&connection).await.ok()?
    };
    let mut explanation = None;
    let search = async {
        let addresses = cluster.addresses().into_iter();
        let mut responses: FuturesUnordered<_> = addresses.map(query_broker).collect();
        while let Some(response) = responses.next().await {
            let Some(response) = response else { continue };
            if *response.cluster.controller_id >= 0 {
                explanation = None;
                return;
            }
            let state = response.health.unwrap_or_default().metadata;
            // Prefer the explanation of a broker that knows the voters to that of a broker that has
            // not joined the cluster yet.
            if explanation.is_none() || !state.voters.is_empty() {
                explanation = Some(sentence(state.age_ms, &state.reason));
            }
        }
    };
    // After the time limit, the explanation found so far is used.
    drop(tokio::time::timeout(within, search).await);
    explanation
}
