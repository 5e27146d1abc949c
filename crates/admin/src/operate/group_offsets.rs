//! Changes the committed offsets of a consumer group, or the start offsets of a share group.

use std::collections::BTreeMap;

use anyhow::ensure;
use drave_client::{ByTopic, ClientError, Cluster, commit_offsets};
use serde::Serialize;

use crate::inspect::groups::{GROUP_ID_NOT_FOUND, fetch_offsets, members, share};
use crate::inspect::plural::count;
use crate::inspect::start_position::StartPosition;

/// Offsets of partitions, by topic.
pub type Offsets = ByTopic<BTreeMap<i32, i64>>;

/// A partition of a group whose offset changes.
#[derive(Debug, Serialize)]
pub struct ResetLine {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The committed offset before the reset, if any.
    pub before: Option<i64>,
    /// The offset that the reset commits.
    pub after: i64,
}

/// A group without members.
pub struct IdleGroup {
    name: String,
    is_share: bool,
    /// Whether the coordinator knows the group.
    pub exists: bool,
    /// The committed offsets.
    pub before: Offsets,
}

/// The target of an offset reset.
pub enum To {
    /// A position in the log, independent of the committed offset.
    Start(StartPosition),
    /// Relative to the committed offset; backwards if negative.
    Shifted(i64),
}

impl IdleGroup {
    /// Looks up a group. Fails if it has members, which would overwrite the new offsets.
    pub async fn find(cluster: &Cluster, name: &str) -> anyhow::Result<IdleGroup> {
        let (exists, is_share) = match members::describe(cluster, name).await {
            Err(error) if error.code() == Some(GROUP_ID_NOT_FOUND) => (false, false),
            group => {
                let group = group?;
                let members = group.members.len();
                ensure!(
                    members == 0,
                    "group {name} has {}: stop its consumers first",
                    count(members, "member")
                );
                (true, group.protocol == share::PROTOCOL)
            }
        };
        Ok(IdleGroup {
            name: name.to_owned(),
            is_share,
            exists,
            before: committed(cluster, name, is_share).await?,
        })
    }

    /// Computes the new offsets for a topic.
    pub async fn offsets(
        &self,
        cluster: &Cluster,
        topic: &str,
        to: &To,
    ) -> anyhow::Result<BTreeMap<i32, i64>> {
        let by = match to {
            To::Start(start) => return Ok(start.offsets(cluster, topic).await?),
            To::Shifted(by) => *by,
        };
        let before = self.before.get(topic);
        ensure!(
            before.is_some_and(|offsets| !offsets.is_empty()),
            "cannot shift offsets: the group has no committed offsets for topic {topic}"
        );
        let first = StartPosition::Beginning.offsets(cluster, topic).await?;
        let end = StartPosition::End.offsets(cluster, topic).await?;
        // Clamps the shifted offset to the range of the log.
        let shift = |(partition, offset): (&i32, &i64)| {
            let (first, end) = (*first.get(partition)?, *end.get(partition)?);
            Some((*partition, offset.saturating_add(by).clamp(first, end)))
        };
        Ok(before.into_iter().flatten().filter_map(shift).collect())
    }

    /// Lists the old and new offset of each partition.
    pub fn lines(&self, after: &Offsets) -> Vec<ResetLine> {
        let partitions = after.iter().flat_map(|(topic, offsets)| {
            let before = self.before.get(topic);
            offsets.iter().map(move |(partition, after)| ResetLine {
                topic: topic.clone(),
                partition: *partition,
                before: before.and_then(|before| before.get(partition)).copied(),
                after: *after,
            })
        });
        partitions.collect()
    }

    /// Stores the new offsets.
    pub async fn set(&self, cluster: &Cluster, after: &Offsets) -> Result<(), ClientError> {
        if self.is_share {
            share::set_offsets(cluster, &self.name, after).await
        } else {
            commit_offsets(cluster, &self.name, after).await
        }
    }
}

async fn committed(cluster: &Cluster, name: &str, is_share: bool) -> Result<Offsets, ClientError> {
    let topics = if is_share {
        share::fetch_progress(cluster, name).await?.offsets
    } else {
        fetch_offsets(cluster, name).await?
    };
    let topics = topics.into_iter().map(|(topic, partitions)| {
        let committed = partitions.into_iter().filter(|(_, offset)| *offset >= 0);
        (topic.to_string(), committed.collect())
    });
    Ok(topics.collect())
}
