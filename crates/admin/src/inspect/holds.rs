//! Queries the partition leaders for the holds on retention.

use std::collections::BTreeSet;

use drave_api::holds::{self, Hold, Holds};
use drave_client::{Cluster, check_topic};

use super::all_brokers::{self, Listed};
use super::plural::count;

/// The holds of the named topics, or of all topics.
pub async fn list(cluster: &Cluster, names: Option<&[&str]>) -> anyhow::Result<Listed<Hold>> {
    let metadata = cluster.metadata_with_retry(names).await?;
    let mut topics = BTreeSet::new();
    let mut leaderless = BTreeSet::new();
    for topic in &metadata.topics {
        let name = topic.name.as_ref().map_or("", |name| name.as_str());
        check_topic(topic.error_code, name, None)?;
        topics.insert(name.to_owned());
        if topic.partitions.iter().any(|it| *it.leader_id < 0) {
            leaderless.insert(name);
        }
    }
    let topics = names.and(Some(topics));
    let mut listed = all_brokers::ask_all(cluster, "holds", Holds { topics }).await?;
    holds::merge(&mut listed.lines);
    if !leaderless.is_empty() {
        let topics = count(leaderless.len(), "topic");
        listed
            .missing
            .push(format!("the leaderless partitions of {topics}"));
    }
    Ok(listed)
}
