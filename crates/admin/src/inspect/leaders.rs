//! Sends a query about a topic's partitions to their leaders.

use std::collections::{BTreeMap, BTreeSet};

use drave_api::Question;
use drave_client::{ClientError, Cluster};
use drave_primitives::CollectTree;
use futures_util::future::join_all;

use super::controller::REQUEST_TIMEOUT;
use crate::query::ask;

/// Merges the answers by partition index. A partition is missing if its leader does not respond,
/// refuses the query or does not know it, so the caller must show it as unknown.
pub(super) async fn ask_leaders<Q, T>(
    cluster: &Cluster,
    leaders: &[i32],
    question: Q,
) -> BTreeMap<i32, T>
where
    Q: Question<Answer = BTreeMap<i32, T>> + Clone,
{
    let leaders: BTreeSet<i32> = leaders.iter().copied().filter(|id| *id >= 0).collect_tree();
    let mut calls = Vec::new();
    for id in leaders {
        calls.push(ask_broker(cluster, id, question.clone()));
    }
    let answers = join_all(calls).await.into_iter().flatten();
    answers.flatten().collect_tree()
}

async fn ask_broker<Q: Question>(
    cluster: &Cluster,
    id: i32,
    question: Q,
) -> Result<Q::Answer, ClientError> {
    ask(&cluster.broker(id).await?, question, REQUEST_TIMEOUT).await
}
