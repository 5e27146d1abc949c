//! Finds bootstrap addresses that lead to different clusters. A client uses the first cluster that
//! responds, and each of them looks healthy.

use std::time::Duration;

use drave_client::{Cluster, Connection, metadata_request};
use futures_util::future::join_all;

use super::controller::REQUEST_TIMEOUT;
use super::overview::Overview;

/// Time limit if there are more bootstrap addresses than brokers, which suggests another cluster.
/// It allows for one silent name server.
const SURPLUS_TIMEOUT: Duration = Duration::from_secs(7);
/// Time limit otherwise. A silent address is then most likely an alias of a broker that is down.
const ALIAS_TIMEOUT: Duration = Duration::from_millis(300);

/// Returns the cause and the remedy if a bootstrap address is outside the cluster of `overview`.
/// `unpinned` must accept brokers of any cluster.
pub async fn find(unpinned: &Cluster, overview: &Overview) -> Option<String> {
    let (bootstrap, own) = (unpinned.bootstrap(), overview.cluster_id.as_str());
    if bootstrap.len() < 2 || own.is_empty() {
        return None;
    }
    let limit = if bootstrap.len() > overview.brokers.len() {
        SURPLUS_TIMEOUT
    } else {
        ALIAS_TIMEOUT
    };
    let query_broker = |address: String| async move {
        let query = async { cluster_of(&unpinned.connection(&address).await.ok()?).await };
        let id = tokio::time::timeout(limit, query).await.ok()??;
        (id != own).then(|| format!("{address} is in cluster {id}"))
    };
    // The overview has already checked the advertised addresses.
    let mut unknown = bootstrap.to_vec();
    unknown.retain(|address| overview.brokers.iter().all(|it| it.address != *address));
    let responses = join_all(unknown.into_iter().map(query_broker)).await;
    let others: Vec<String> = responses.into_iter().flatten().collect();
    (!others.is_empty()).then(|| {
        format!(
            "the bootstrap addresses belong to separate clusters ({}, not in {own}): correct \
             --bootstrap, or, to form one cluster, set the same peers on all brokers and restart \
             the joining brokers with empty data directories, which discards their records",
            others.join(", ")
        )
    })
}

/// Returns the cluster id of a broker.
pub async fn cluster_of(connection: &Connection) -> Option<String> {
    let request = metadata_request().with_topics(Some(Vec::new()));
    let response = connection.call(&request, REQUEST_TIMEOUT).await.ok()?;
    response.cluster_id.map(|id| id.to_string())
}
