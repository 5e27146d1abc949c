//! The committed offsets of a group. This is persisted state only, with no pending requests and no
//! per-term state.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::command::{PartitionCommit, TopicCommit};

/// Estimated memory of an offset besides its metadata.
const OFFSET_BYTES: usize = 64;

/// The committed offsets of one group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupOffsets {
    /// Committed offsets by topic id. A recreated topic has a new id.
    pub topics: BTreeMap<Uuid, TopicOffsets>,
}

/// A group's committed offsets in one topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TopicOffsets {
    /// Name of the topic at the last commit.
    pub name: String,
    /// The highest metadata index at which the topic existed, according to the commits.
    pub metadata_index: u64,
    /// Committed offsets by partition index.
    pub partitions: BTreeMap<i32, CommittedOffset>,
}

/// A group's committed position in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedOffset {
    /// Offset of the next record to read.
    pub offset: i64,
    /// Leader epoch of the last record read; -1 if unknown.
    pub leader_epoch: i32,
    /// The client's commit metadata.
    pub metadata: String,
    /// Time of the commit, ms since 1970.
    pub stamp: i64,
    /// The retention that the commit has requested. Persisted separately.
    #[serde(skip)]
    pub retention_ms: Option<i64>,
}

impl CommittedOffset {
    /// The leader epoch stored with a committed offset that a mirror has copied. The source
    /// cluster's epochs have no meaning in this cluster, and a Java consumer waits indefinitely for
    /// an epoch that is too high.
    pub const IMPORTED_EPOCH: i32 = i32::MIN;

    /// The leader epoch stored with the reset of a paused group, which no late commit overwrites.
    /// Only versions 0.6 and 0.7 wrote it.
    pub(crate) const RESET_EPOCH: i32 = i32::MIN + 1;

    /// The leader epochs from -1 on, as stored by a transaction that names no member although its
    /// group has members. Only version 0.7 wrote them.
    const ANONYMOUS_EPOCHS: Range<i32> = i32::MIN + 2..i32::MIN / 2;

    /// Returns the leader epoch to report to clients.
    pub fn served_epoch(&self) -> i32 {
        match self.leader_epoch {
            Self::IMPORTED_EPOCH | Self::RESET_EPOCH => -1,
            epoch if Self::ANONYMOUS_EPOCHS.contains(&epoch) => {
                epoch - Self::ANONYMOUS_EPOCHS.start - 1
            }
            epoch => epoch,
        }
    }

    fn bytes(&self) -> usize {
        OFFSET_BYTES + self.metadata.len()
    }
}

impl PartitionCommit {
    /// Limits an offset from a backup or a mirror's source to the imported `log`. A consumer whose
    /// offset is out of range would by default skip all records.
    pub fn imported(partition: i32, offset: i64, metadata: &str, log: Range<i64>) -> Self {
        PartitionCommit {
            partition,
            offset: match offset {
                ..0 => offset,
                _ => offset.max(log.start).min(log.end),
            },
            leader_epoch: CommittedOffset::IMPORTED_EPOCH,
            metadata: metadata.to_owned(),
        }
    }
}

impl GroupOffsets {
    /// Iterates over the committed offsets of all topics.
    pub fn all(&self) -> impl Iterator<Item = &CommittedOffset> {
        let topics = self.topics.values();
        topics.flat_map(|topic| topic.partitions.values())
    }

    /// Estimated memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.all().map(CommittedOffset::bytes).sum()
    }

    pub(crate) fn get(&self, topic: &Uuid, partition: i32) -> Option<&CommittedOffset> {
        self.topics.get(topic)?.partitions.get(&partition)
    }

    pub(crate) fn get_mut(&mut self, topic: &Uuid, partition: i32) -> Option<&mut CommittedOffset> {
        self.topics.get_mut(topic)?.partitions.get_mut(&partition)
    }

    /// Whether a partition's offset is from the reset of a paused group.
    pub(crate) fn is_reset(&self, topic: &Uuid, partition: i32) -> bool {
        let offset = self.get(topic, partition);
        offset.is_some_and(|it| it.leader_epoch == CommittedOffset::RESET_EPOCH)
    }

    /// Topic id, partition and retention of each offset that has its own retention.
    pub(crate) fn retentions(&self) -> impl Iterator<Item = (Uuid, i32, i64)> {
        self.topics.iter().flat_map(|(id, topic)| {
            let offsets = topic.partitions.iter();
            offsets.filter_map(|(partition, offset)| Some((*id, *partition, offset.retention_ms?)))
        })
    }

    /// Whether a commit only overwrites existing offsets, without growing their metadata.
    pub(crate) fn fits_in_place(&self, topics: &[TopicCommit]) -> bool {
        topics.iter().all(|topic| {
            let known = self.topics.get(&topic.id);
            topic.partitions.iter().all(|partition| {
                let before = known.and_then(|known| known.partitions.get(&partition.partition));
                before.is_some_and(|before| partition.metadata.len() <= before.metadata.len())
            })
        })
    }

    /// Stores offsets. Returns the sizes of the new offsets and of the replaced offsets.
    pub fn commit(
        &mut self,
        topics: Vec<TopicCommit>,
        stamp: i64,
        retention_ms: Option<i64>,
    ) -> (usize, usize) {
        let (mut added, mut replaced) = (0, 0);
        for topic in topics {
            let known = self.topics.entry(topic.id).or_default();
            known.name = topic.name;
            known.metadata_index = known.metadata_index.max(topic.metadata_index);
            for partition in topic.partitions {
                let committed = CommittedOffset {
                    offset: partition.offset,
                    leader_epoch: partition.leader_epoch,
                    metadata: partition.metadata,
                    stamp,
                    retention_ms,
                };
                added += committed.bytes();
                let before = known.partitions.insert(partition.partition, committed);
                replaced += before.as_ref().map_or(0, CommittedOffset::bytes);
            }
        }
        (added, replaced)
    }

    /// Deletes the offsets of some partitions, by topic id.
    pub fn delete(&mut self, topics: &[(Uuid, Vec<i32>)]) {
        for (id, partitions) in topics {
            if let Some(topic) = self.topics.get_mut(id) {
                topic
                    .partitions
                    .retain(|partition, _| !partitions.contains(partition));
            }
        }
        self.topics.retain(|_, topic| !topic.partitions.is_empty());
    }

    /// Deletes the expired offsets.
    pub fn expire(&mut self, is_expired: impl Fn(&Uuid, &CommittedOffset) -> bool) {
        for (id, topic) in &mut self.topics {
            topic.partitions.retain(|_, offset| !is_expired(id, offset));
        }
        self.topics.retain(|_, topic| !topic.partitions.is_empty());
    }
}
