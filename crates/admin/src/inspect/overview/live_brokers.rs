//! Sends further requests to the brokers that are up according to an overview.

use std::collections::BTreeMap;

use drave_api::Question;
use drave_client::{ClientError, Cluster};
use drave_primitives::CollectTree;
use futures_util::future::join_all;
use kafka_protocol::messages::DescribeLogDirsRequest;
use kafka_protocol::protocol::Request;

use super::{BrokerLine, State};
use crate::inspect::controller::REQUEST_TIMEOUT;
use crate::query::ask;

/// Sends a request to every broker that is up. Returns the responses that arrive, by broker id.
pub async fn call_live<R: Request>(
    cluster: &Cluster,
    brokers: &[BrokerLine],
    request: &R,
) -> BTreeMap<i32, R::Response> {
    let mut calls = Vec::new();
    for broker in brokers.iter().filter(|it| it.state == State::Up) {
        calls.push(async move {
            let connection = cluster.connection(&broker.address).await.ok()?;
            let response = connection.call(request, REQUEST_TIMEOUT).await.ok()?;
            Some((broker.id, response))
        });
    }
    join_all(calls).await.into_iter().flatten().collect_tree()
}

/// Sends a query to every broker that is up. Returns the results by broker id.
pub async fn ask_live<Q: Question + Clone>(
    cluster: &Cluster,
    brokers: &[BrokerLine],
    question: Q,
) -> BTreeMap<i32, Result<Q::Answer, ClientError>> {
    let live = brokers.iter().filter(|broker| broker.state == State::Up);
    let calls = live.map(|broker| {
        let question = question.clone();
        async move { (broker.id, ask_at(cluster, &broker.address, question).await) }
    });
    join_all(calls).await.into_iter().collect_tree()
}

async fn ask_at<Q: Question>(
    cluster: &Cluster,
    address: &str,
    question: Q,
) -> Result<Q::Answer, ClientError> {
    ask(
        &cluster.connection(address).await?,
        question,
        REQUEST_TIMEOUT,
    )
    .await
}

/// Queries the free disk space of every live broker. Brokers that don't respond are skipped.
pub async fn load_free_disk_space(cluster: &Cluster, brokers: &mut [BrokerLine]) {
    let request = &DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
    let responses = call_live(cluster, brokers, request).await;
    for broker in brokers {
        let Some(response) = responses.get(&broker.id) else {
            continue;
        };
        let free = response.results.iter().map(|it| it.usable_bytes).min();
        let total = response.results.iter().map(|it| it.total_bytes).min();
        broker.disk_free_bytes = free.and_then(|it| u64::try_from(it).ok());
        broker.disk_bytes = total.and_then(|it| u64::try_from(it).ok());
    }
}
