//! Commits, reads and deletes offsets.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::Coordinator;
use crate::classic::Identity;
use crate::command::{CommitOffsets, DeleteOffsets, GroupCommand, TopicCommit};
use crate::machine::Outcome;
use crate::stored_group::GroupState;

/// A committed offset, for metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub group: Arc<str>,
    pub topic: Uuid,
    pub partition: i32,
    pub offset: i64,
}

impl Coordinator {
    /// Commits offsets of a member, or of a consumer that is no member (generation -1). `knows_epochs` is false for a
    /// request from before there were member epochs.
    pub async fn commit(
        &self,
        group: &str,
        identity: &Identity,
        generation: i32,
        knows_epochs: bool,
        topics: Vec<TopicCommit>,
    ) -> Result<(), ResponseError> {
        let generation = self.check_committer(
            group,
            identity,
            generation,
            knows_epochs,
            &topics,
            |classic| classic.check_commit(identity, generation, self.now()),
        )?;
        if topics.is_empty() {
            return Ok(());
        }
        self.store_offsets(group, generation, topics).await
    }

    /// Stores those offsets of a restored topic that the group lacks. The group may have members,
    /// which consume other topics.
    pub async fn restore_offsets(
        &self,
        group: &str,
        mut topic: TopicCommit,
    ) -> Result<(), ResponseError> {
        let is_share = self.read(group, |state| {
            if let Some(known) = state.and_then(|it| it.offsets.topics.get(&topic.id)) {
                topic
                    .partitions
                    .retain(|it| !known.partitions.contains_key(&it.partition));
            }
            state.is_some_and(|it| it.consumer.kind.is_share())
        });
        if is_share.await? || topic.partitions.is_empty() {
            return Ok(());
        }
        self.store_offsets(group, -1, vec![topic]).await
    }

    /// The next `count` offsets with their metadata, ordered by group, topic id and partition.
    pub fn offsets_after(
        &self,
        after: Option<(String, Uuid, i32)>,
        count: usize,
    ) -> Vec<((String, Uuid, i32), i64, String)> {
        let after = after.unwrap_or((String::new(), Uuid::nil(), -1));
        let mut page = Vec::new();
        for (group, known) in self.state().groups.range(after.0.clone()..) {
            for (topic, offsets) in &known.offsets.topics {
                for (partition, at) in &offsets.partitions {
                    if page.len() == count {
                        return page;
                    }
                    if (group, *topic, *partition) > (&after.0, after.1, after.2) {
                        page.push((
                            (group.clone(), *topic, *partition),
                            at.offset,
                            at.metadata.clone(),
                        ));
                    }
                }
            }
        }
        page
    }

    async fn store_offsets(
        &self,
        group: &str,
        generation: i32,
        topics: Vec<TopicCommit>,
    ) -> Result<(), ResponseError> {
        let commit = CommitOffsets {
            group: group.to_string(),
            generation,
            topics,
        };
        let bytes_max = self.limits.coordinator_bytes_max;
        if !self.state().has_room(&commit, bytes_max) {
            return Err(self.refuse_full(group, ResponseError::InvalidCommitOffsetSize));
        }
        match self.propose(GroupCommand::CommitOffsets(commit)).await? {
            Outcome::StaleGeneration => Err(self.late_commit(group)),
            _ => Ok(()),
        }
    }

    /// Reads a group's stored state, after a quorum has confirmed that this replica leads.
    pub async fn read<T>(
        &self,
        group: &str,
        read: impl FnOnce(Option<&GroupState>) -> T,
    ) -> Result<T, ResponseError> {
        self.confirm_leadership().await?;
        let state = self.state();
        Ok(read(state.groups.get(group)))
    }

    /// Offsets of all groups; none unless this replica leads.
    pub fn committed(&self) -> Vec<Committed> {
        if self.serving().is_err() {
            return Vec::new();
        }
        let mut committed = Vec::new();
        for (group, known) in self.state().groups.iter() {
            let group: Arc<str> = group.as_str().into();
            for (topic, offsets) in &known.offsets.topics {
                committed.extend(offsets.partitions.iter().map(|(partition, at)| Committed {
                    group: group.clone(),
                    topic: *topic,
                    partition: *partition,
                    offset: at.offset,
                }));
            }
        }
        committed
    }

    /// Deletes a group's offsets of some partitions, by topic id.
    pub async fn delete_offsets(
        &self,
        group: &str,
        topics: Vec<(Uuid, Vec<i32>)>,
    ) -> Result<(), ResponseError> {
        drop(self.serving()?);
        let delete = DeleteOffsets {
            group: group.to_string(),
            topics,
        };
        match self.propose(GroupCommand::DeleteOffsets(delete)).await? {
            Outcome::UnknownGroup => Err(ResponseError::GroupIdNotFound),
            _ => Ok(()),
        }
    }
}
