//! Merges listings from all brokers, because each broker coordinates only some of the groups and
//! transactions.

use anyhow::bail;
use drave_api::Question;
use drave_client::{ClientError, Cluster, Connection};
use futures_util::future::join_all;
use kafka_protocol::protocol::Request;

use super::controller::{REQUEST_TIMEOUT, outage};
use crate::query::{ask, is_unsupported};

/// The merged lists of all brokers that responded.
pub struct Listed<T> {
    /// The items, excluding those of unresponsive brokers.
    pub lines: Vec<T>,
    /// One message for each broker whose items are missing, with the reason.
    pub(super) missing: Vec<String>,
}

impl<T> Listed<T> {
    /// Fails if a broker did not respond. Called after the list is printed.
    pub fn check_complete(&self) -> anyhow::Result<()> {
        if self.missing.is_empty() {
            Ok(())
        } else {
            bail!(
                "the list is incomplete: it omits {}",
                self.missing.join("; ")
            )
        }
    }
}

/// Sends the request to all brokers. `what` names the items, such as `groups`. `read` converts a
/// broker's id and response to items.
pub async fn list<R: Request, T>(
    cluster: &Cluster,
    what: &str,
    request: &R,
    read: impl Fn(i32, R::Response) -> Result<Vec<T>, ClientError>,
) -> anyhow::Result<Listed<T>> {
    let read = &read;
    merge(cluster, what, |id, connection| async move {
        read(id, connection.call(request, REQUEST_TIMEOUT).await?)
    })
    .await
}

/// Like [`list`], for a query whose answer is the list of items.
pub(super) async fn ask_all<Q, T>(
    cluster: &Cluster,
    what: &str,
    question: Q,
) -> anyhow::Result<Listed<T>>
where
    Q: Question<Answer = Vec<T>> + Clone,
{
    merge(cluster, what, |_, connection| {
        let question = question.clone();
        async move { ask(&connection, question, REQUEST_TIMEOUT).await }
    })
    .await
}

async fn merge<T, Fut>(
    cluster: &Cluster,
    what: &str,
    items_of: impl Fn(i32, Connection) -> Fut,
) -> anyhow::Result<Listed<T>>
where
    Fut: Future<Output = Result<Vec<T>, ClientError>>,
{
    let metadata = cluster.metadata_with_retry(Some(&[])).await?;
    let mut missing = Vec::new();
    if *metadata.controller_id < 0
        && let Some(reason) = outage(cluster, REQUEST_TIMEOUT).await
    {
        missing.push(format!("{what} whose brokers are down: {reason}"));
    }
    let items_of = &items_of;
    let query_broker = |id: i32| async move { items_of(id, cluster.broker(id).await?).await };
    let brokers: Vec<i32> = metadata.brokers.iter().map(|it| *it.node_id).collect();
    let responses = join_all(brokers.iter().map(|id| query_broker(*id))).await;
    let mut lines = Vec::new();
    for (id, response) in brokers.into_iter().zip(responses) {
        match response {
            Ok(more) => lines.extend(more),
            Err(error) if is_unsupported(&error) => return Err(error.into()),
            Err(error) => missing.push(format!("{what} of broker {id}: {error}")),
        }
    }
    Ok(Listed { lines, missing })
}
