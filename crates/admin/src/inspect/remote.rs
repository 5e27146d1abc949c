//! Queries remote storage.

use drave_api::Question;
use drave_api::remote::{DescribeRemote, Status};
use drave_client::{ClientError, Cluster, Connection};

use super::plural::count;
use crate::query::{about, ask};

/// The subject of a refusal.
pub(crate) const SUBJECT: &str = "remote storage";

/// Returns the remote storage status of one topic, or of all topics if `topic` is `None`.
pub async fn status(
    cluster: &Cluster,
    topic: Option<&str>,
    partitions: bool,
) -> Result<Status, ClientError> {
    let topic = topic.map(str::to_owned);
    query(cluster, None, DescribeRemote { topic, partitions }).await
}

/// Sends a query to the broker at `address`, or to any broker, with retries.
pub async fn query<Q: Question + Clone>(
    cluster: &Cluster,
    address: Option<&str>,
    question: Q,
) -> Result<Q::Answer, ClientError> {
    let attempt = || async {
        let broker = connect(cluster, address).await?;
        // Use half of the retry timeout, to leave time for a retry on another broker.
        let answer = ask(&broker, question.clone(), cluster.retry_timeout() / 2).await;
        answer.map_err(|error| about(error, SUBJECT))
    };
    cluster.retry(cluster.retry_timeout(), attempt).await
}

pub(crate) async fn connect(
    cluster: &Cluster,
    address: Option<&str>,
) -> Result<Connection, ClientError> {
    if let Some(address) = address {
        return cluster.connection(address).await;
    }
    // Refreshes the broker list, and fails over if the current broker does not respond.
    cluster.metadata(Some(&[]), false).await?;
    cluster.any().await
}

/// Lists an overdue backup, broker problems and unresponsive brokers. Merges identical problems.
pub fn faults(status: &Status) -> Vec<String> {
    let mut grouped: Vec<(String, Vec<String>)> = Vec::new();
    for broker in &status.brokers {
        for problem in broker.problems.iter().map(ToString::to_string) {
            match grouped.iter_mut().find(|(known, _)| *known == problem) {
                Some((_, ids)) => ids.push(broker.id.to_string()),
                None => grouped.push((problem, vec![broker.id.to_string()])),
            }
        }
    }
    let problems = grouped.into_iter().map(|(problem, ids)| {
        let plural = if ids.len() == 1 { "" } else { "s" };
        format!("broker{plural} {}: {problem}", ids.join(", "))
    });
    let overdue = status.backup.and_then(|it| it.overdue());
    let mut problems = Vec::from_iter(overdue.into_iter().chain(problems));
    let silent = status.brokers.iter().filter(|it| !it.responded);
    problems.extend(silent.map(|it| format!("broker {} does not respond", it.id)));
    let unknown: usize = status.topics.iter().map(|it| it.unknown_partitions).sum();
    if unknown > 0 {
        problems.push(format!(
            "the sizes omit {} without a responding leader",
            count(unknown, "partition")
        ));
    }
    problems
}
