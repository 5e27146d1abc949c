//! The replicated state of a partition's share groups, which is part of the partition's state
//! machine.
//!
//! A record without stored state has either never been delivered or not been acknowledged yet. Only
//! the leader tracks acquisitions.

use std::collections::BTreeMap;

use drave_api::share::ShareCounts;
use serde::{Deserialize, Serialize};

use super::ranges::{Ranges, Span};
use crate::limits::PARTITION_SHARE_GROUPS_MAX;

/// State of a record for a share group. Persisted: never reorder the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordState {
    /// The record is to be delivered again.
    Available {
        /// Number of deliveries so far.
        deliveries: u16,
    },
    /// The record is acknowledged or archived, and never delivered again.
    Settled,
    /// The record is not delivered again, and is settled once it is in the dead-letter queue.
    Archiving {
        /// Number of deliveries.
        deliveries: u16,
        /// Whether a consumer has rejected the record.
        is_rejected: bool,
    },
    /// The record has reached the delivery limit, and the group has no dead-letter queue. It is
    /// counted, and stored as [`RecordState::Settled`].
    Discarded,
}

/// State of a partition for one share group, as Kafka's share-partition. Persisted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharePartition {
    /// Changes whenever the start offset is set, which invalidates earlier acknowledgements.
    pub revision: u64,
    /// The share-partition start offset. All earlier records are settled.
    pub start_offset: i64,
    /// Stored states of the records at or after the start offset.
    pub records: Ranges<RecordState>,
}

/// The share groups of a partition. Persisted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharePartitions {
    last_revision: u64,
    by_group: BTreeMap<String, SharePartition>,
    /// Each group's partition count from [`ShareChange::BeginTopic`]. A separate checkpoint field.
    #[serde(skip)]
    pub(crate) initial_partitions: BTreeMap<String, u32>,
    /// See [`SharePartitions::expired`]. A separate checkpoint field, without zeros.
    #[serde(skip)]
    pub(crate) expired: BTreeMap<String, i64>,
    /// Each group's highest [`ShareChange::Fence`]. A separate checkpoint field.
    #[serde(skip)]
    pub(crate) fences: BTreeMap<String, u64>,
    /// Each group's number of discarded records, and the last time. A separate checkpoint field.
    #[serde(skip)]
    pub(crate) discarded: BTreeMap<String, (i64, i64)>,
}

/// A change for one group. Persisted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShareUpdate {
    pub group: String,
    pub change: ShareChange,
}

/// A change to a share group's state in a partition. Persisted: never reorder the variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShareChange {
    /// Initializes the group, unless it already has a start offset.
    Begin {
        /// The first offset to deliver.
        start_offset: i64,
    },
    /// Stores the new states of records that were acquired at this revision.
    Store {
        /// The [`SharePartition::revision`] at which the records were acquired.
        revision: u64,
        /// The new states of the records.
        records: Ranges<RecordState>,
    },
    /// Sets the start offset and discards the delivery state.
    Reset {
        /// The first offset to deliver.
        start_offset: i64,
    },
    /// Deletes the group's state.
    Delete,
    /// [`ShareChange::Begin`] in partition 0.
    BeginTopic {
        /// The first offset to deliver.
        start_offset: i64,
        /// The topic's partition count. The group reads later partitions from their beginning.
        partitions: u32,
    },
    /// Keeps leaders with older metadata from delivering to the group.
    Fence {
        /// An index at which the metadata has the group's `consumer.paused`.
        metadata_index: u64,
    },
    /// Removes a [`ShareChange::Fence`].
    Unfence {
        /// The index of the fence. The fence of a later pause is kept.
        metadata_index: u64,
    },
    /// Raises the start offset, and keeps the state of later records.
    Advance {
        /// Earlier records are skipped.
        start_offset: i64,
    },
}

impl SharePartitions {
    /// Returns a group's state, or `None` if the group has no state in this partition.
    pub fn get(&self, group: &str) -> Option<&SharePartition> {
        self.by_group.get(group)
    }

    /// On partition 0: whether partition `index` was added after the group began to read the topic.
    /// As in Kafka, other partitions also count as added if an operator set the first offsets.
    pub(crate) fn is_added(&self, group: &str, index: i32) -> bool {
        let initial = self.initial_partitions.get(group).copied().unwrap_or(0);
        self.by_group.contains_key(group) && i64::from(index) >= i64::from(initial)
    }

    /// All groups, with their states.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&String, &SharePartition)> {
        self.by_group.iter()
    }

    /// Whether no share group has ever used the partition.
    pub(crate) fn is_unused(&self) -> bool {
        self.last_revision == 0
    }

    /// Applies a change. Returns `false` if it is outdated, or there are too many groups.
    pub(crate) fn apply(&mut self, update: ShareUpdate, log_start_offset: i64) -> bool {
        let ShareUpdate { group, change } = update;
        let mut begun = SharePartition::default();
        let (start_offset, partitions) = match change {
            ShareChange::Begin { .. } | ShareChange::BeginTopic { .. }
                if self.by_group.contains_key(&group) =>
            {
                return true;
            }
            ShareChange::Begin { start_offset } | ShareChange::Reset { start_offset } => {
                (start_offset, None)
            }
            ShareChange::Advance { start_offset } => {
                begun = self.by_group.remove(&group).unwrap_or_default();
                (start_offset.max(begun.start_offset), None)
            }
            ShareChange::BeginTopic {
                start_offset,
                partitions,
            } => (start_offset, Some(partitions)),
            ShareChange::Store { revision, records } => {
                let known = self.by_group.get_mut(&group);
                let Some(known) = known.filter(|known| known.revision == revision) else {
                    return false;
                };
                known.store(&records);
                known.advance(log_start_offset);
                return true;
            }
            ShareChange::Delete => {
                self.by_group.remove(&group);
                self.initial_partitions.remove(&group);
                self.discarded.remove(&group);
                self.expired.remove(&group);
                self.fences.remove(&group);
                return true;
            }
            ShareChange::Fence { metadata_index } => {
                self.raise_fence(group, metadata_index);
                return true;
            }
            ShareChange::Unfence { metadata_index } => {
                if self.fences.get(&group) == Some(&metadata_index) {
                    self.fences.remove(&group);
                }
                return true;
            }
        };
        let is_new = !self.by_group.contains_key(&group);
        if is_new && self.by_group.len() >= PARTITION_SHARE_GROUPS_MAX {
            return false;
        }
        if let Some(partitions) = partitions {
            self.initial_partitions.insert(group.clone(), partitions);
        }
        self.expired.remove(&group);
        self.last_revision += 1;
        begun.revision = self.last_revision;
        begun.advance(start_offset.max(log_start_offset));
        self.by_group.insert(group, begun);
        true
    }

    /// A group without a start offset gets no [`ShareChange::Delete`], so the oldest fence is
    /// dropped at the limit.
    fn raise_fence(&mut self, group: String, metadata_index: u64) {
        let fence = self.fences.entry(group).or_default();
        *fence = metadata_index.max(*fence);
        if self.fences.len() > PARTITION_SHARE_GROUPS_MAX {
            let oldest = self.fences.iter().min_by_key(|(_, index)| **index);
            if let Some(name) = oldest.map(|(name, _)| name.clone()) {
                self.fences.remove(&name);
            }
        }
    }

    /// The number of dead letters that an update discards instead of leaving them pending.
    pub(crate) fn letters_discarded_by(&self, update: &ShareUpdate, log_start_offset: i64) -> u64 {
        let Some(known) = self.by_group.get(&update.group) else {
            return 0;
        };
        match &update.change {
            ShareChange::Store { revision, records } if *revision == known.revision => {
                letters_before(records, log_start_offset)
            }
            ShareChange::Reset { .. } | ShareChange::Delete => {
                letters_before(&known.records, i64::MAX)
            }
            ShareChange::Advance { start_offset } => letters_before(&known.records, *start_offset),
            _ => 0,
        }
    }

    /// Called before an update is applied. A repeated update counts nothing.
    pub(crate) fn count_discarded(&mut self, update: &ShareUpdate, now_ms: i64) {
        if let ShareChange::Store { revision, records } = &update.change
            && let Some(known) = self.get(&update.group)
            && known.revision == *revision
        {
            let spans = records.iter().filter(|it| *it.1 == RecordState::Discarded);
            if let count @ 1.. = spans.map(|(span, _)| known.unsettled(span)).sum::<i64>() {
                let total = self.discarded.entry(update.group.clone()).or_default();
                *total = (total.0 + count, now_ms);
            }
        }
    }

    /// Returns a group's counts, or `None` if the group has no state in this partition.
    pub(crate) fn counts(&self, group: &str) -> Option<ShareCounts> {
        let (known, discarded) = (self.get(group)?, self.discarded.get(group));
        let end = known.records.end().unwrap_or(known.start_offset);
        Some(ShareCounts {
            settled_ahead: end - known.start_offset - known.lag(end),
            pending_dead_letters: known.archiving_count(),
            discarded: discarded.map_or(0, |it| it.0),
            discarded_at_ms: discarded.map_or(0, |it| it.1),
        })
    }

    /// The number of records that were deleted before the group settled them, since its start
    /// offset was last set.
    pub(crate) fn expired(&self, group: &str) -> i64 {
        self.expired.get(group).copied().unwrap_or(0)
    }

    /// Called before the records up to `end_offset` are deleted.
    pub(crate) fn count_expired(&mut self, end_offset: i64) {
        for (name, group) in &self.by_group {
            if end_offset > group.start_offset {
                *self.expired.entry(name.clone()).or_default() += group.lag(end_offset);
            }
        }
    }

    /// Called when the log start offset has moved. Adds the pending dead letters before that offset
    /// to `discarded`.
    pub(crate) fn trim(&mut self, log_start_offset: i64, discarded: &mut DiscardedLetters) {
        for (name, group) in &mut self.by_group {
            discarded.add(name, letters_before(&group.records, log_start_offset));
            group.advance(log_start_offset);
        }
    }
}

/// The number of pending dead letters that were discarded before they were written, by group.
#[derive(Debug, Default)]
pub struct DiscardedLetters(pub BTreeMap<String, u64>);

impl DiscardedLetters {
    pub(crate) fn add(&mut self, group: &str, count: u64) {
        if count > 0 {
            *self.0.entry(group.to_owned()).or_default() += count;
        }
    }
}

fn letters_before(records: &Ranges<RecordState>, end: i64) -> u64 {
    let known = records.within(Span { start: 0, end });
    let letters = known.filter(|(_, state)| matches!(state, RecordState::Archiving { .. }));
    letters.map(|(span, _)| span.len().unsigned_abs()).sum()
}

impl SharePartition {
    fn store(&mut self, records: &Ranges<RecordState>) {
        for (span, state) in records.iter() {
            let state = match state {
                RecordState::Discarded => &RecordState::Settled,
                other => other,
            };
            let known = self.records.within(span);
            // A settled or archiving record never becomes available again, in any order of changes.
            let kept = known.filter(|(_, before)| match before {
                RecordState::Available { .. } => false,
                RecordState::Archiving { .. } => *state != RecordState::Settled,
                RecordState::Settled | RecordState::Discarded => true,
            });
            let kept: Vec<(Span, RecordState)> =
                kept.map(|(span, before)| (span, *before)).collect();
            self.records.set(span, *state);
            for (span, before) in kept {
                self.records.set(span, before);
            }
        }
    }

    /// Number of records before `end` that are not settled.
    pub(crate) fn lag(&self, end: i64) -> i64 {
        self.unsettled(Span { start: 0, end })
    }

    fn unsettled(&self, span: Span) -> i64 {
        let rest = Span {
            start: span.start.max(self.start_offset),
            end: span.end.max(self.start_offset),
        };
        let known = self.records.within(rest);
        let settled = known.filter(|(_, state)| **state == RecordState::Settled);
        rest.len() - settled.map(|(span, _)| span.len()).sum::<i64>()
    }

    /// Advances the start offset past settled and deleted records.
    fn advance(&mut self, log_start_offset: i64) {
        self.start_offset = self.start_offset.max(log_start_offset);
        while let Some((span, RecordState::Settled)) = self.records.at_or_after(self.start_offset)
            && span.start <= self.start_offset
        {
            self.start_offset = span.end;
        }
        let before = Span {
            start: 0,
            end: self.start_offset,
        };
        self.records.clear(before);
    }
}
