//! Changes the committed offsets of a consumer group, or the start offsets of a share group.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use drave_client::{ByTopic, ClientError, Cluster, commit_offsets};
use drave_protocol::extensions::group_pause::PauseStatus;
use serde::Serialize;

use super::group_pause;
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

/// A group whose offsets are to be reset.
pub struct GroupOffsets {
    name: String,
    is_share: bool,
    members: usize,
    pause: PauseStatus,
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

impl GroupOffsets {
    /// Looks up a group and its offsets.
    pub async fn find(cluster: &Cluster, name: &str) -> anyhow::Result<GroupOffsets> {
        let group = match members::describe(cluster, name).await {
            Err(error) if error.code() == Some(GROUP_ID_NOT_FOUND) => None,
            group => Some(group?),
        };
        let is_share = group
            .as_ref()
            .is_some_and(|it| it.protocol == share::PROTOCOL);
        Ok(GroupOffsets {
            name: name.to_owned(),
            is_share,
            exists: group.is_some(),
            members: group.as_ref().map_or(0, |it| it.members.len()),
            pause: group.and_then(|it| it.pause).unwrap_or_default(),
            before: committed(cluster, name, is_share).await?,
        })
    }

    /// Fails if the group has members that could overwrite the new offsets.
    pub fn check_idle(&self) -> anyhow::Result<()> {
        let name = &self.name;
        if self.members == 0 {
            return Ok(());
        }
        if let Some(reason) = &self.pause.draining {
            bail!("group {name} is paused, but not drained yet: {reason}");
        }
        ensure!(
            self.pause.is_drained(),
            "group {name} has {}: stop its consumers first, or pause the group",
            count(self.members, "member")
        );
        group_pause::check_reset(name, &self.pause)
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
