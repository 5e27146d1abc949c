//! Limits retention, in both tiers, to the records that no hold keeps.
//!
//! | hold | keeps | against |
//! | --- | --- | --- |
//! | a mirror, or a running restore | everything: the topic's settings have no limits | both limits |
//! | a restore of the last day | the restored records, while there is space | both limits |
//! | a restore within `retention.ms` | the restored records that any group has not consumed, while there is space | `retention.ms` |
//! | `retention.groups` | the records that those groups have not consumed | `retention.ms` |
//!
//! A group whose position is unknown keeps everything. Positions are read for each deletion, so
//! only a rewind that is concurrent with a deletion can lose records.

pub mod offsets;
mod report;

use std::sync::Arc;

use drave_base::planted_bugs::IGNORE_SILENT_GROUPS;
use drave_metadata::broker::confirmation::{Decision, Premise};
use drave_metadata::state::image::Image;
use drave_metadata::state::topic_configs::RetentionStep;
use drave_raft::Selection;

use self::offsets::{Offsets, Query};
use super::Partitions;
use super::irreversible::Trim;
use super::registry::TopicHandle;
use super::tiers::{CRITICAL, LOW};
use crate::replica::Partition;

/// The records that exceed a topic's limits.
#[derive(Clone, Copy, Debug)]
pub struct Due {
    /// The end offset of the records that exceed `retention.ms`.
    pub by_time: i64,
    /// The end offset of the records that exceed `retention.bytes`.
    pub by_size: i64,
    now_ms: Option<i64>,
}

impl Due {
    /// Begins a check. `now_ms` is the time from which `by_time` is computed, if it is.
    pub fn nothing(now_ms: Option<i64>) -> Due {
        Due {
            by_time: 0,
            by_size: 0,
            now_ms,
        }
    }

    /// The end offset of the records that exceed either limit.
    pub fn end(self) -> i64 {
        self.by_time.max(self.by_size)
    }
}

/// How far a group has consumed a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Position {
    At(i64),
    /// The group has no offset, or one that is negative or beyond the log.
    NoOffset,
    /// The group's coordinator has not responded.
    Unavailable,
}

impl Position {
    /// The position of a consumer group or share group.
    fn of(group: &Arc<str>, topic: &TopicHandle, replica: &Partition, offsets: &Offsets) -> Self {
        let Some(committed) = offsets.get(&query(topic, replica, Some(group))) else {
            return Position::Unavailable;
        };
        let shared = replica.view.read();
        let share_start = shared.shares.get(group).map(|it| it.start_offset);
        let lowest = committed.iter().copied().chain(share_start).min();
        let valid = lowest.filter(|it| (0..=shared.log.next_offset()).contains(it));
        valid.map_or(Position::NoOffset, Position::At)
    }

    /// The position of the slowest group that has an offset in the partition.
    fn of_slowest(topic: &TopicHandle, replica: &Partition, offsets: &Offsets) -> Self {
        let Some(committed) = offsets.get(&query(topic, replica, None)) else {
            return Position::Unavailable;
        };
        let shared = replica.view.read();
        let share_starts = shared.shares.iter().map(|(_, it)| it.start_offset);
        let positions = committed.iter().copied().chain(share_starts);
        Position::At(positions.fold(shared.log.next_offset(), i64::min))
    }

    /// The first offset that the group may still need.
    fn first_needed(self) -> i64 {
        match self {
            Position::At(offset) => offset,
            Position::Unavailable if IGNORE_SILENT_GROUPS.is_planted() => i64::MAX,
            Position::NoOffset | Position::Unavailable => 0,
        }
    }
}

fn query(topic: &TopicHandle, replica: &Partition, group: Option<&Arc<str>>) -> Query {
    Query {
        group: group.cloned(),
        topic: topic.topic.id,
        partition: replica.index,
    }
}

/// The offset after the records that a restore has imported.
fn restored_end(replica: &Partition) -> i64 {
    let shared = replica.view.read();
    let ended = shared.import.as_ref().and_then(|it| it.ended.as_ref());
    ended.map_or(0, |it| it.offset)
}

/// The time until which a restore keeps the records that a group has not consumed.
fn unread_until_ms(topic: &TopicHandle) -> Option<i64> {
    let settings = &topic.settings;
    settings.holds.unread_until_ms(settings.retention_ms?)
}

/// Whether the partition has restored records that wait for their groups at `now_ms`.
fn awaits_readers(topic: &TopicHandle, replica: &Partition, now_ms: i64) -> bool {
    unread_until_ms(topic).is_some_and(|until_ms| now_ms < until_ms)
        && replica.view.log_start_offset() < restored_end(replica)
}

impl Partitions {
    fn has_restore_hold(&self, topic: &TopicHandle) -> bool {
        let until_ms = topic.settings.holds.until_ms;
        until_ms.is_some_and(|it| self.now_ms() < it)
    }

    fn has_disk_below(&self, reserves: f64, topic: &TopicHandle, replica: &Partition) -> bool {
        let placement = &topic.topic.partitions[replica.index as usize];
        let mut brokers = self.brokers_below(reserves).into_iter();
        brokers.any(|broker| placement.is_on(broker))
    }

    /// Whether the hold of a restore still has records to keep, and the space for them.
    ///
    /// The restored records can exceed `retention.bytes`, because a backup keeps the input that
    /// groups must read again. They are therefore kept until the later records reach that limit.
    fn keeps_restored(&self, topic: &TopicHandle, replica: &Partition, due: Due) -> bool {
        replica.view.log_start_offset().max(due.by_size) < restored_end(replica)
            && !self.needs_space(topic, replica, due)
    }

    /// Whether the deletion of the `due` records would relieve a disk that is nearly full.
    fn needs_space(&self, topic: &TopicHandle, replica: &Partition, due: Due) -> bool {
        // An eviction frees the disk without a loss, unless the bucket fails or is too slow.
        let is_tiered = topic.settings.remote.tiering().is_some() && self.image().remote.is_claimed;
        let (view, reserves) = (&replica.view, if is_tiered { CRITICAL } else { LOW });
        // Local records expire only after all remote ones.
        let frees_disk = view.local_start_offset() <= due.end().min(view.high_watermark() - 1);
        frees_disk && self.has_disk_below(reserves, topic, replica)
    }

    /// The topic's step of retention, or none while a replica's disk is low.
    pub fn retention_step(&self, topic: &TopicHandle, replica: &Partition) -> RetentionStep {
        if self.has_disk_below(LOW, topic, replica) {
            return RetentionStep::default();
        }
        topic.settings.retention_step
    }

    /// Decides to delete the `due` records that no hold keeps, if there are any. The topic's
    /// settings must be from `image`. A wait after this call would miss the rewind of a group.
    pub async fn decide_expiry(
        &self,
        topic: &TopicHandle,
        replica: &Partition,
        image: &Arc<Image>,
        due: Due,
    ) -> Option<Decision<Trim>> {
        let (holds, start) = (&topic.settings.holds, replica.view.log_start_offset());
        let is_restored = self.has_restore_hold(topic);
        if due.end() <= start || (is_restored && self.keeps_restored(topic, replica, due)) {
            return None;
        }
        let offset = self.end_after_group_holds(topic, replica, due).await;
        // A wrong clock must not end a hold.
        let time = due.now_ms.max(holds.until_ms.filter(|_| !is_restored));
        let decision = replica.decide(Trim { offset }, image);
        (offset > start).then(|| decision.with_premises(time.map(Premise::Time)))
    }

    /// The end offset of the `due` records that are not kept for a group.
    pub(crate) async fn end_after_group_holds(
        &self,
        topic: &TopicHandle,
        replica: &Partition,
        due: Due,
    ) -> i64 {
        let groups = &topic.settings.holds.groups;
        // A deletion confirms this time, so a wrong clock cannot end the wait.
        let now_ms = due.now_ms.unwrap_or_else(|| self.now_ms());
        let keeps_unread =
            awaits_readers(topic, replica, now_ms) && !self.needs_space(topic, replica, due);
        if (groups.is_empty() && !keeps_unread) || due.by_time <= due.by_size {
            return due.end();
        }
        let offsets = self.read_holding_offsets().await;
        let first_needed = |group| Position::of(group, topic, replica, &offsets).first_needed();
        let mut by_time = groups.iter().map(first_needed).fold(due.by_time, i64::min);
        if keeps_unread {
            let unread = Position::of_slowest(topic, replica, &offsets).first_needed();
            if unread < restored_end(replica) {
                by_time = by_time.min(unread);
            }
        }
        by_time.max(due.by_size)
    }

    /// Reads the committed offsets on which the holds of this broker's leaders depend.
    async fn read_holding_offsets(&self) -> Arc<Offsets> {
        let read = async {
            let queries = self.holding_queries();
            offsets::read(&self.raft, &self.image(), queries).await
        };
        self.holding_offsets.join(read).await
    }

    fn holding_queries(&self) -> Vec<Query> {
        let registry = self.registry();
        let now_ms = self.now_ms();
        let mut queries = Vec::new();
        for topic in registry.topics() {
            let groups = &topic.settings.holds.groups;
            if groups.is_empty() && topic.settings.holds.until_ms.is_none() {
                continue;
            }
            for replica in led_replicas(topic) {
                queries.extend(groups.iter().map(|it| query(topic, &replica, Some(it))));
                if awaits_readers(topic, &replica, now_ms) {
                    queries.push(query(topic, &replica, None));
                }
            }
        }
        queries.sort();
        queries
    }
}

fn led_replicas(topic: &TopicHandle) -> Vec<Arc<Partition>> {
    let all = Selection::All;
    let replicas = topic.replicas_among(&all);
    replicas.filter(|it| it.serving_epoch().is_some()).collect()
}
