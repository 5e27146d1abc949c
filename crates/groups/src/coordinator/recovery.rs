//! Reconciles a coordinator with partitions and coordinators that have lost a part of their logs.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use tracing::warn;
use uuid::Uuid;

use super::Coordinator;
use crate::command::{CommitOptions, PartitionCommit, TopicCommit};
use crate::offsets::{CommittedOffset, GroupOffsets};
use crate::transactions::Producer;

/// The offset at which a partition continued after `drave recover`. Persisted, and sent between
/// brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredEnd {
    /// Topic id.
    pub topic: Uuid,
    /// Partition index.
    pub partition: i32,
    /// The offset of the first record after the recovery.
    pub offset: i64,
    /// A time before the first new record, in ms since 1970. A later commit may refer to new
    /// records.
    pub found_at_ms: i64,
}

/// A topic id and a partition index.
type Key = (Uuid, i32);
type Ends = BTreeMap<Key, Vec<RecoveredEnd>>;

impl Coordinator {
    /// Refuses an offset commit or a transaction that a recovered coordinator would store on too
    /// few replicas. Groups can still form, so that consumers can read from a lone survivor.
    pub(super) fn check_voters(&self) -> Result<(), ResponseError> {
        let image = self.image.borrow();
        let placed = image.coordinators.iter().find(|it| it.group == self.id().0);
        let shortage = placed.and_then(|it| {
            let before = it.origin().unwrap_or(&it.replicas).len();
            self.group.voter_shortage(before.min(it.replicas.len()), 1)
        });
        shortage.map_or(Ok(()), |_| Err(ResponseError::CoordinatorNotAvailable))
    }

    /// Lowers every committed offset that refers to lost records to the end of its partition.
    pub async fn rewind_offsets(&self, ends: &[RecoveredEnd]) -> Result<(), ResponseError> {
        let mut by_partition = Ends::new();
        for end in ends {
            let key = (end.topic, end.partition);
            by_partition.entry(key).or_default().push(*end);
        }
        let rewind = |key, it: &CommittedOffset| rewound(&by_partition, key, it);
        self.correct_offsets(rewind).await
    }

    /// Raises the offsets that a mirror has copied to these log start offsets.
    pub async fn raise_imported(&self, starts: &BTreeMap<Key, i64>) -> Result<(), ResponseError> {
        let raise = |key: Key, it: &CommittedOffset| {
            let log = *starts.get(&key)?..i64::MAX;
            let raised = PartitionCommit::imported(key.1, it.offset, &it.metadata, log);
            let is_imported = it.leader_epoch == CommittedOffset::IMPORTED_EPOCH;
            (is_imported && raised.offset != it.offset).then_some(raised)
        };
        self.correct_offsets(raise).await
    }

    /// Replaces each offset for which `correct` returns a commit, even in a group with members.
    async fn correct_offsets(
        &self,
        correct: impl Fn(Key, &CommittedOffset) -> Option<PartitionCommit>,
    ) -> Result<(), ResponseError> {
        self.confirm_leadership().await?;
        let groups: Vec<String> = (self.state().groups.iter())
            .filter(|(_, group)| !corrected(&group.offsets, &correct).is_empty())
            .map(|(id, _)| id.clone())
            .collect();
        let mut writes = Vec::new();
        for group in &groups {
            let mut locked = self.lock(group)?;
            let topics = self.state().groups.get(group).map_or_else(Vec::new, |it| {
                corrected(&it.offsets, |key, old| {
                    let (new, topic) = (correct(key, old)?, &it.offsets.topics[&key.0].name);
                    let (partition, distance) = (key.1, new.offset.saturating_sub(old.offset));
                    warn!(group, topic, partition, distance, "correcting an offset");
                    Some(new)
                })
            });
            if !topics.is_empty() {
                writes.push(self.write_offsets(&mut locked, topics, CommitOptions::default())?);
            }
        }
        let outcomes = join_all(writes.into_iter().map(|write| self.outcome(write))).await;
        outcomes.into_iter().try_for_each(|it| it.map(drop))
    }

    /// Lists the transactions with pending offsets, if this replica leads: the group, the producer,
    /// and the revision at which the transaction was verified.
    pub fn transactions_with_offsets(&self) -> Vec<(String, Producer, u64)> {
        if self.serving().is_err() {
            return Vec::new();
        }
        self.state().transactions_with_offsets()
    }
}

/// Returns the commit that rewinds an offset, if it refers to lost records.
fn rewound(ends: &Ends, key: Key, committed: &CommittedOffset) -> Option<PartitionCommit> {
    let ends = ends.get(&key)?.iter();
    let later = ends.filter(|end| committed.stamp <= end.found_at_ms);
    let offset = later.map(|end| end.offset).min()?;
    (offset < committed.offset).then(|| PartitionCommit {
        partition: key.1,
        offset,
        leader_epoch: -1,
        metadata: committed.metadata.clone(),
    })
}

/// Returns the commit that corrects a group's offsets.
fn corrected(
    offsets: &GroupOffsets,
    correct: impl Fn(Key, &CommittedOffset) -> Option<PartitionCommit>,
) -> Vec<TopicCommit> {
    let topics = offsets.topics.iter().filter_map(|(id, topic)| {
        let all = topic.partitions.iter();
        let partitions = Vec::from_iter(all.filter_map(|(index, it)| correct((*id, *index), it)));
        (!partitions.is_empty()).then(|| TopicCommit {
            id: *id,
            name: topic.name.clone(),
            metadata_index: topic.metadata_index,
            partitions,
        })
    });
    topics.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_older_commit_beyond_the_recovered_end_is_rewound() {
        let topic = Uuid::from_u128(5);
        let end = RecoveredEnd {
            topic,
            partition: 0,
            offset: 80,
            found_at_ms: 1_000,
        };
        let ends = Ends::from([((topic, 0), vec![end])]);
        let rewound_to = |partition, offset, stamp| {
            let committed = CommittedOffset {
                offset,
                stamp,
                ..CommittedOffset::default()
            };
            rewound(&ends, (topic, partition), &committed).map(|it| it.offset)
        };
        assert_eq!(rewound_to(0, 81, 1_000), Some(80));
        assert_eq!(rewound_to(0, 80, 1_000), None);
        assert_eq!(rewound_to(0, 81, 1_001), None, "a commit of new records");
        assert_eq!(rewound_to(1, 81, 1_000), None, "another partition");
    }
}
