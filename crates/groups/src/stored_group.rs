//! Stored state of one group.

use bytes::Bytes;
use drave_raft::FormatError;
use drave_raft::codec::{FieldsReader, FieldsWriter};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::assigned::kind::Kind;
use super::assigned::stored::StoredAssignedGroup;
use super::assigned::stored_details::Details;
use super::assigned::stored_streams::StreamsPart;
use super::classic::stored::StoredGroup;
use super::command::{CommitOptions, EndPendingOffsets, TopicCommit};
use super::offsets::{CommittedOffset, GroupOffsets};
use super::part_key;
use super::pending_offsets::PendingOffsets;

/// Key tag of the checkpoint parts that hold groups. Persisted.
pub(crate) const PART_TAG: u8 = 1;
/// The format version that introduced each field of a checkpoint part. A part contains all fields
/// up to the last field that its group uses.
mod version {
    /// Members with the classic protocol, and offsets.
    pub(super) const FIRST: u8 = 1;
    /// Pending offsets.
    pub(super) const PENDING: u8 = 2;
    /// Members with broker-side assignment.
    pub(super) const ASSIGNED: u8 = 3;
    /// Adds no field, and marks a share group.
    pub(super) const SHARE: u8 = 4;
    /// Topology and processes of a streams group.
    pub(super) const STREAMS: u8 = 5;
    /// The share group flag, the member details, and the per-offset retentions.
    pub(super) const DETAILS: u8 = 6;
}

/// The replicated state of one group: its members and offsets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupState {
    /// Members that use the classic protocol.
    pub classic: StoredGroup,
    /// Committed offsets, excluding those in open transactions.
    pub offsets: GroupOffsets,
    /// Offsets in open transactions.
    #[serde(skip)]
    pub pending: PendingOffsets,
    /// Members that use the consumer protocol.
    #[serde(skip)]
    pub consumer: StoredAssignedGroup,
}

impl GroupState {
    /// Estimated memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.members_bytes() + self.offsets.bytes() + self.pending.bytes()
    }

    pub(crate) fn members_bytes(&self) -> usize {
        self.classic.bytes() + self.consumer.bytes()
    }

    pub(crate) fn has_members(&self) -> bool {
        !self.classic.is_empty() || !self.consumer.members.is_empty()
    }

    /// Returns the lowest generation with which a member's offset commit is accepted.
    pub(crate) fn generation(&self) -> i32 {
        self.classic.generation().max(self.consumer.generation())
    }

    /// Whether the group has neither a record nor offsets.
    pub(crate) fn is_unused(&self) -> bool {
        self.classic.record.is_none()
            && !self.consumer.exists()
            && self.offsets.topics.is_empty()
            && self.pending.is_empty()
    }

    /// Whether the group has neither members nor open transactions.
    pub(crate) fn is_idle(&self) -> bool {
        !self.has_members() && self.pending.is_empty()
    }

    /// Returns the time of the group's last membership change, in ms since 1970.
    fn changed_at(&self) -> i64 {
        self.classic.stamp.max(self.consumer.stamp)
    }

    /// The lowest offset at which the group can resume, however its open transactions end. `None`
    /// without a committed offset.
    pub(crate) fn lowest_offset(&self, topic: &Uuid, partition: i32) -> Option<i64> {
        let committed = self.offsets.get(topic, partition)?;
        let pending = self.pending.lowest(topic, partition);
        Some(committed.offset.min(pending.unwrap_or(i64::MAX)))
    }

    pub(crate) fn has_offsets_of(&self, topic: &Uuid) -> bool {
        self.offsets.topics.contains_key(topic) || self.pending.has_offsets_of(topic)
    }

    /// Ids of the topics with offsets, each with a metadata index at which the topic existed.
    pub fn topics(&self) -> impl Iterator<Item = (&Uuid, u64)> {
        let committed = self.offsets.topics.iter();
        let committed = committed.map(|(id, topic)| (id, topic.metadata_index));
        committed.chain(self.pending.topics())
    }

    /// Stores committed offsets. Returns the sizes of the new offsets and of the replaced offsets.
    pub(crate) fn commit(
        &mut self,
        mut topics: Vec<TopicCommit>,
        options: CommitOptions,
        stamp: i64,
    ) -> (usize, usize) {
        if options.keeps_existing || options.is_late {
            for topic in &mut topics {
                topic.partitions.retain(|it| {
                    if options.is_late {
                        !self.offsets.is_reset(&topic.id, it.partition)
                    } else {
                        self.offsets.get_mut(&topic.id, it.partition).is_none()
                    }
                });
            }
            topics.retain(|topic| !topic.partitions.is_empty());
            return self.offsets.commit(topics, stamp, options.retention_ms);
        }
        let pending_before = self.pending.bytes();
        for topic in &topics {
            for partition in &topic.partitions {
                self.pending.forget(&topic.id, partition.partition);
            }
        }
        let (added, replaced) = self.offsets.commit(topics, stamp, options.retention_ms);
        (added, replaced + pending_before - self.pending.bytes())
    }

    /// Commits or drops the offsets of a producer's transaction. Returns the same sizes as
    /// `commit`.
    pub fn end_transaction(&mut self, end: &EndPendingOffsets, stamp: i64) -> (usize, usize) {
        let pending_before = self.pending.bytes();
        let ended = (self.pending).end(end.producer_id, end.producer_epoch, end.committed);
        let (added, replaced) = if end.committed {
            self.offsets.commit(ended, stamp, None)
        } else {
            (0, 0)
        };
        (added, replaced + pending_before - self.pending.bytes())
    }

    /// Deletes the offsets of some partitions, by topic id.
    pub fn delete_offsets(&mut self, topics: &[(Uuid, Vec<i32>)]) {
        self.offsets.delete(topics);
        for (topic, partitions) in topics {
            for partition in partitions {
                self.pending.forget(topic, *partition);
            }
        }
    }

    /// Deletes the offsets of deleted topics.
    pub(crate) fn drop_topics(&mut self, topics: &[Uuid]) {
        self.offsets.topics.retain(|id, _| !topics.contains(id));
        self.pending.drop_topics(topics);
    }

    /// Deletes offsets older than `retention_ms`, counted from their commit or from the last
    /// member's departure, whichever is later.
    pub(crate) fn expire_offsets(&mut self, now: i64, retention_ms: i64) {
        let empty_since = self.changed_at();
        self.offsets
            .expire(|_, offset| is_offset_expired(offset, empty_since, now, retention_ms));
    }

    /// A revision that increases with every stored change of the members.
    pub(crate) fn members_revision(&self) -> u64 {
        let classic = self.classic.record.as_ref();
        classic.map_or(self.consumer.revision, |record| record.revision)
    }

    /// Topics with an offset that was committed at least `retention_ms` ago, and without offsets in
    /// an open transaction.
    pub(crate) fn topics_with_old_offsets(
        &self,
        now: i64,
        retention_ms: i64,
    ) -> impl Iterator<Item = (&Uuid, &str)> {
        let topics = self.offsets.topics.iter().filter(move |(id, topic)| {
            let mut offsets = topic.partitions.values();
            offsets.any(|offset| is_offset_expired(offset, i64::MIN, now, retention_ms))
                && !self.pending.has_offsets_of(id)
        });
        topics.map(|(id, topic)| (id, topic.name.as_str()))
    }

    /// Deletes those offsets of `topics` that were committed at least `retention_ms` ago, unless an
    /// open transaction has offsets of their topic.
    pub(crate) fn expire_topics(&mut self, topics: &[Uuid], now: i64, retention_ms: i64) {
        let pending = &self.pending;
        self.offsets.expire(|topic, offset| {
            is_offset_expired(offset, i64::MIN, now, retention_ms)
                && topics.contains(topic)
                && !pending.has_offsets_of(topic)
        });
    }

    /// Whether the group has no offsets and its record is older than `retention_ms`.
    pub(crate) fn is_expired(&self, now: i64, retention_ms: i64) -> bool {
        let is_old = now.saturating_sub(self.changed_at()) >= retention_ms;
        self.offsets.topics.is_empty() && is_old
    }

    /// Whether an `ExpireOffsets` command would change the group. Share groups never expire,
    /// because their progress is stored in the partitions.
    pub(crate) fn needs_expiry(&self, now: i64, retention_ms: i64) -> bool {
        if self.consumer.kind.is_share() {
            return false;
        }
        let empty_since = self.changed_at();
        let mut offsets = self.offsets.all();
        self.is_idle()
            && (self.is_expired(now, retention_ms)
                || offsets.any(|offset| is_offset_expired(offset, empty_since, now, retention_ms)))
    }
}

fn is_offset_expired(
    offset: &CommittedOffset,
    empty_since: i64,
    now: i64,
    retention_ms: i64,
) -> bool {
    match offset.retention_ms {
        Some(requested_ms) => now.saturating_sub(offset.stamp) >= requested_ms,
        None => now.saturating_sub(offset.stamp.max(empty_since)) >= retention_ms,
    }
}

/// Encodes a group as a part of a checkpoint: key and value, `None` if the group was deleted.
pub(crate) fn encode_part(id: &str, group: Option<&GroupState>) -> (Bytes, Option<Bytes>) {
    let value = group.map(|group| {
        let streams = StreamsPart::of_group(&group.consumer);
        let has_assigned = group.consumer.exists();
        let retentions: Vec<_> = group.offsets.retentions().collect();
        let mut assigned = group.consumer.clone();
        let details = assigned
            .has_details
            .then(|| Details::take_from_group(&mut assigned));
        let version = match &group.consumer.kind {
            _ if details.is_some() || !retentions.is_empty() => version::DETAILS,
            Kind::Streams(_) => version::STREAMS,
            Kind::Share if has_assigned => version::SHARE,
            Kind::Consumer if has_assigned => version::ASSIGNED,
            Kind::Share | Kind::Consumer if !group.pending.is_empty() => version::PENDING,
            Kind::Share | Kind::Consumer => version::FIRST,
        };
        FieldsWriter::new(version)
            .field(version::FIRST, group)
            .field(version::PENDING, &group.pending)
            .field(version::ASSIGNED, &assigned)
            .field(version::STREAMS, &streams.unwrap_or_default())
            .field(version::DETAILS, &assigned.kind.is_share())
            .field(version::DETAILS, &details)
            .field(version::DETAILS, &retentions)
            .finish()
    });
    (part_key::encode(PART_TAG, id), value)
}

/// Decodes a part that [`encode_part`] wrote for an existing group.
pub(crate) fn decode_part(key: &[u8], value: &[u8]) -> Result<(String, GroupState), FormatError> {
    let id = part_key::decode(PART_TAG, key)?;
    let mut fields = FieldsReader::new(version::FIRST..=version::DETAILS, value)?;
    let mut group: GroupState = fields.first()?;
    group.pending = fields.field(version::PENDING)?.unwrap_or_default();
    group.consumer = fields.field(version::ASSIGNED)?.unwrap_or_default();
    if let Some(streams) = fields.field::<StreamsPart>(version::STREAMS)? {
        streams.add_to_group(&mut group.consumer);
    }
    if fields
        .field(version::DETAILS)?
        .unwrap_or(fields.version() == version::SHARE)
    {
        group.consumer.kind = Kind::Share;
    }
    if let Some(details) = fields.field::<Option<Details>>(version::DETAILS)?.flatten() {
        details.add_to_group(&mut group.consumer)?;
    }
    let retentions = fields.field::<Vec<(Uuid, i32, i64)>>(version::DETAILS)?;
    for (topic, partition, retention_ms) in retentions.into_iter().flatten() {
        if let Some(offset) = group.offsets.get_mut(&topic, partition) {
            offset.retention_ms = Some(retention_ms);
        }
    }
    group.consumer.index_decoded();
    fields.finish()?;
    Ok((id, group))
}
