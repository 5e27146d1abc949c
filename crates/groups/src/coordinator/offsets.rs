//! Commits, reads and deletes offsets.

use std::collections::BTreeSet;
use std::sync::Arc;

use drave_storage::Unpoisoned;
use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::Coordinator;
use super::locked::Locked;
use super::writes::Write;
use crate::command::{CommitOffsets, CommitOptions, DeleteOffsets, GroupCommand, TopicCommit};
use crate::group::Group;
use crate::group_type::GroupType;
use crate::machine::Outcome;
use crate::membership::{Committer, Identity};
use crate::offset_snapshot::{self, OffsetSnapshot, Page, Position};
use crate::offsets::CommittedOffset;
use crate::stored_group::GroupState;

/// The lifetime of a snapshot whose reader has failed.
const SNAPSHOT_MS: i64 = 600_000;

/// A committed offset, for metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub group: Arc<str>,
    pub topic: Uuid,
    pub partition: i32,
    pub offset: i64,
    /// Whether a mirror has copied the offset.
    pub is_imported: bool,
}

/// A coordinator whose stored state includes all that was acknowledged before
/// [`Coordinator::confirmed`] was called. It serves the reads of one request.
pub struct ConfirmedCoordinator(Arc<Coordinator>);

impl ConfirmedCoordinator {
    /// Reads a group's stored state.
    pub fn read<T>(&self, group: &str, read: impl FnOnce(Option<&GroupState>) -> T) -> T {
        read(self.0.state().groups.get(group))
    }

    /// The lowest offset at which `group` can resume in a partition. `None` stands for any group.
    pub fn lowest_offset(&self, group: Option<&str>, topic: &Uuid, partition: i32) -> Option<i64> {
        let state = self.0.state();
        let lowest = |group: &GroupState| group.lowest_offset(topic, partition);
        match group {
            Some(group) => state.groups.get(group).and_then(lowest),
            None => state.groups.values().filter_map(lowest).min(),
        }
    }
}

impl Coordinator {
    /// Commits the offsets of a member, or of a standalone consumer (generation -1).
    /// `supports_epochs` is false for request versions that predate member epochs.
    pub async fn commit(
        &self,
        group: &str,
        identity: &Identity,
        generation: i32,
        supports_epochs: bool,
        topics: Vec<TopicCommit>,
    ) -> Result<(), ResponseError> {
        self.commit_with_retention(group, identity, generation, supports_epochs, topics, None)
            .await
    }

    /// As [`Coordinator::commit`]. `retention_ms` replaces `offsets.retention.minutes` for these
    /// offsets.
    pub async fn commit_with_retention(
        &self,
        group: &str,
        identity: &Identity,
        generation: i32,
        supports_epochs: bool,
        topics: Vec<TopicCommit>,
        retention_ms: Option<i64>,
    ) -> Result<(), ResponseError> {
        self.check_voters()?;
        let committer = Committer {
            supports_epochs,
            ..Committer::new(identity, generation)
        };
        let write = {
            let mut locked = self.lock(group)?;
            locked.check_commit(committer, &topics)?;
            if let Group::Classic(classic) = locked.group() {
                classic.extend_session(&identity.member_id, self.now());
            }
            if topics.is_empty() {
                return Ok(());
            }
            let options = CommitOptions {
                retention_ms,
                ..CommitOptions::default()
            };
            self.write_offsets(&mut locked, topics, options)?
        };
        self.outcome(write).await.map(drop)
    }

    /// Stores offsets, such as those of a restored topic, except where the group already has an
    /// offset. The group may have members.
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
        self.check_voters()?;
        // A member may have committed since the read.
        let options = CommitOptions {
            keeps_existing: true,
            ..CommitOptions::default()
        };
        let write = self.write_offsets(&mut self.lock(group)?, vec![topic], options)?;
        self.outcome(write).await.map(drop)
    }

    /// Returns up to `count` offsets after the key `after`, ordered by group, topic and partition.
    pub fn offsets_after(&self, after: Option<Position>, count: usize) -> Page {
        offset_snapshot::page(&self.state().groups, None, after, count)
    }

    /// Takes a snapshot of the committed offsets in constant time. It replaces any earlier one.
    pub fn snapshot_offsets(&self, id: Uuid) {
        let snapshot = OffsetSnapshot::new(id, self.clock.now_ms() + SNAPSHOT_MS);
        let earlier = self.view.write().unpoisoned().snapshot.replace(snapshot);
        drop(earlier);
    }

    /// Like [`Coordinator::offsets_after`], but reads a snapshot, which the final, empty page
    /// releases. Returns `None` if this replica does not have the snapshot.
    pub fn snapshot_after(&self, id: Uuid, after: Option<Position>, count: usize) -> Option<Page> {
        let page = {
            let state = self.state();
            let snapshot = state.snapshot.as_ref().filter(|it| it.id == id)?;
            offset_snapshot::page(&state.groups, Some(snapshot), after, count)
        };
        if page.is_empty() {
            let released = (self.view.write().unpoisoned().snapshot).take_if(|it| it.id == id);
            drop(released);
        }
        Some(page)
    }

    pub(super) fn write_offsets(
        &self,
        locked: &mut Locked<'_>,
        topics: Vec<TopicCommit>,
        options: CommitOptions,
    ) -> Result<Write, ResponseError> {
        let commit = CommitOffsets {
            group: locked.id.to_owned(),
            generation: CommitOffsets::CHECKED,
            topics,
        };
        let bytes_max = self.limits.coordinator_bytes_max;
        if !self.state().has_capacity(&commit, bytes_max) {
            return Err(self.refuse_full(locked.id, ResponseError::InvalidCommitOffsetSize));
        }
        Ok(locked.write(if options == CommitOptions::default() {
            GroupCommand::CommitOffsets(commit)
        } else {
            GroupCommand::CommitWithOptions(commit, options)
        }))
    }

    /// Waits until a quorum has confirmed that this replica leads.
    pub async fn confirmed(self: Arc<Self>) -> Result<ConfirmedCoordinator, ResponseError> {
        self.confirm_leadership().await?;
        Ok(ConfirmedCoordinator(self))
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

    /// Returns the offsets of all groups. The result is empty unless this replica is the leader.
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
                    is_imported: at.leader_epoch == CommittedOffset::IMPORTED_EPOCH,
                }));
            }
        }
        committed
    }

    /// Deletes a group's offsets of some partitions, by topic id, regardless of subscriptions.
    pub async fn delete_offsets(
        &self,
        group: &str,
        topics: Vec<(Uuid, Vec<i32>)>,
    ) -> Result<(), ResponseError> {
        let write = self.lock(group)?.delete_offsets(topics);
        match self.outcome(write).await? {
            Outcome::UnknownGroup => Err(ResponseError::GroupIdNotFound),
            _ => Ok(()),
        }
    }

    /// Deletes a group's offsets of some partitions, by topic id and name. Skips the topics that a
    /// member subscribes to, and returns their ids.
    pub async fn delete_unsubscribed_offsets(
        &self,
        group: &str,
        topics: Vec<(Uuid, &str, Vec<i32>)>,
    ) -> Result<BTreeSet<Uuid>, ResponseError> {
        let (mut subscribed, mut deleted) = (BTreeSet::new(), Vec::new());
        let write = {
            let mut locked = self.lock(group)?;
            if !locked.exists() || locked.group().group_type() == GroupType::Share {
                return Err(ResponseError::GroupIdNotFound);
            }
            if !locked.group().can_read_subscriptions() {
                return Err(ResponseError::NonEmptyGroup);
            }
            for (id, name, partitions) in topics {
                if locked.group().is_subscribed(name) {
                    subscribed.insert(id);
                } else {
                    deleted.push((id, partitions));
                }
            }
            if deleted.is_empty() {
                return Ok(subscribed);
            }
            locked.delete_offsets(deleted)
        };
        self.outcome(write).await.map(|_| subscribed)
    }
}

impl Locked<'_> {
    /// Validates an offset commit. The result is valid only if the command is queued before the
    /// lock is released.
    pub(super) fn check_commit(
        &mut self,
        committer: Committer<'_>,
        topics: &[TopicCommit],
    ) -> Result<(), ResponseError> {
        let is_missing = committer.epoch >= 0 && !self.exists();
        if is_missing && !committer.supports_epochs {
            Err(ResponseError::IllegalGeneration)
        } else if is_missing || self.group().group_type() == GroupType::Share {
            Err(ResponseError::GroupIdNotFound)
        } else {
            self.group().membership().check_commit(committer, topics)
        }
    }

    fn delete_offsets(&mut self, topics: Vec<(Uuid, Vec<i32>)>) -> Write {
        let group = self.id.to_owned();
        self.write(GroupCommand::DeleteOffsets(DeleteOffsets { group, topics }))
    }
}
