//! The source's offsets as a mirror has last read them, from which its [`Account`] follows.
//!
//! The controller stores each change before it reports a check or decides a promotion. An offset
//! that can no longer be read keeps its last value. Persisted from feature level 14 on: never
//! reorder fields.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::account::{Account, Cause, Row};
use crate::limits::MIRROR_POSITIONS_BYTES_MAX;

/// The largest encoding of a [`Position`] with its partition index.
const POSITION_BYTES: usize = 44;

/// A mirror's last comparison with its source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The topics by their ids in this cluster.
    pub topics: BTreeMap<Uuid, ComparedTopic>,
    /// Whether the offsets of all groups were read.
    pub has_all_groups: bool,
    /// The obstacles and warnings of the last complete check, each with its topic.
    pub findings: Vec<(Option<String>, String)>,
}

/// The source's offsets in one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparedTopic {
    /// Whether the promotion was decided before the comparison began.
    pub is_promoted: bool,
    /// Whether the comparison has read all partitions, and their copies are prefixes of them.
    pub is_current: bool,
    /// The log end offsets by partition.
    pub ends: BTreeMap<i32, i64>,
    /// The positions by group and partition.
    pub groups: BTreeMap<String, BTreeMap<i32, Position>>,
}

/// A group's offsets in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The committed offset in the source.
    pub source: i64,
    /// The last copied offset, at which the group resumes or has resumed in this cluster.
    pub copied: Option<i64>,
    /// How far the group has since read here, up to `source`.
    reread_to: Option<i64>,
    /// The offsets that the group had read in both clusters before the last copy.
    repeated: u64,
    /// Whether the group is a share group, which can have acknowledged records after `source`.
    pub is_share: bool,
}

impl Position {
    /// Records a comparison. `copied` is set if the local offset is now a copy, and `own` if the
    /// group has committed it here.
    pub fn update(&mut self, source: i64, copied: Option<i64>, own: Option<i64>) {
        if copied.is_some()
            && let Some((to, from)) = self.reread_to.take().zip(self.copied)
        {
            self.repeated = self.repeated.saturating_add(excess(to, from));
        }
        (self.source, self.copied) = (source, copied.or(self.copied));
        self.reread_to = own.map(|it| it.min(source)).or(self.reread_to);
    }

    /// Whether the position matters even after the source has deleted its offset.
    pub fn has_cost(&self) -> bool {
        let is_uncounted = self.reread_to.is_some();
        self.repeated > 0 || self.copied.map_or(is_uncounted, |at| at != self.source)
    }
}

fn excess(high: i64, low: i64) -> u64 {
    high.saturating_sub(low).max(0).unsigned_abs()
}

impl Comparison {
    /// Drops the groups that exceed the size limit. Returns whether there were any.
    pub fn truncate(&mut self) -> bool {
        let mut bytes = 0;
        for topic in self.topics.values_mut() {
            topic.groups.retain(|group, positions| {
                bytes += group.len() + positions.len() * POSITION_BYTES;
                bytes <= MIRROR_POSITIONS_BYTES_MAX && !positions.is_empty()
            });
        }
        self.has_all_groups &= bytes <= MIRROR_POSITIONS_BYTES_MAX;
        bytes > MIRROR_POSITIONS_BYTES_MAX
    }

    /// Returns a comparison with only the topics that differ from `stored`.
    #[must_use]
    pub fn since(&self, stored: &Comparison) -> Comparison {
        let mut changes = self.clone();
        (changes.topics).retain(|id, it| stored.topics.get(id) != Some(&*it));
        changes
    }

    /// Applies the result of [`Comparison::since`]. `ids` are the mirror's topics.
    pub(super) fn merge(&mut self, changes: Comparison, ids: &BTreeSet<Uuid>) {
        (self.has_all_groups, self.findings) = (changes.has_all_groups, changes.findings);
        for (id, mut topic) in changes.topics {
            // The source can have grown between this comparison and a forced promotion.
            if !topic.is_promoted && self.topics.get(&id).is_some_and(|it| it.is_promoted) {
                (topic.is_promoted, topic.is_current) = (true, false);
            }
            self.topics.insert(id, topic);
        }
        self.topics.retain(|id, _| ids.contains(id));
    }

    /// Marks the counts of topics as unknown, because they are promoted without the source.
    pub(super) fn force(&mut self, ids: &BTreeSet<Uuid>) {
        for id in ids {
            let topic = self.topics.entry(*id).or_default();
            (topic.is_promoted, topic.is_current) = (true, false);
        }
    }
}

impl ComparedTopic {
    /// The groups with an offset in the source that was never copied.
    pub fn uncounted_groups(&self) -> impl Iterator<Item = &String> {
        let groups = self.groups.iter();
        groups
            .filter(|(_, positions)| positions.values().any(|it| it.copied.is_none()))
            .map(|it| it.0)
    }

    /// Adds the topic's rows. `copied_end` returns the offset after a partition's copied records.
    pub fn count(
        &self,
        name: &str,
        copied_end: impl Fn(i32) -> Option<i64>,
        account: &mut Account,
    ) {
        let records = Row::new(Some(name), None, Cause::RecordsNotCopied);
        account.add(records.clone().unknown(!self.is_current));
        for (index, source_end) in &self.ends {
            account.add(match copied_end(*index) {
                Some(end) => records.clone().lost(excess(*source_end, end)),
                None => records.clone().unknown(true),
            });
        }
        for (group, positions) in &self.groups {
            let row = |cause| Row::new(Some(name), Some(group.as_str()), cause);
            for (index, position) in positions {
                let read = position.source.min(copied_end(*index).unwrap_or(i64::MAX));
                account.add(row(Cause::RecordsNotCopied).repeated(excess(position.source, read)));
                if let Some(end) = copied_end(*index).filter(|_| position.is_share) {
                    account.add(row(Cause::ShareAcknowledgements).repeated(excess(end, read)));
                }
                let offsets = row(Cause::OffsetsNotCopied);
                account.add(match position.copied {
                    Some(at) => offsets
                        .repeated(excess(read, at).saturating_add(position.repeated))
                        .lost(excess(at, position.source)),
                    None => offsets.unknown(true),
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(source: i64, copied: Option<i64>) -> ComparedTopic {
        let mut position = Position::default();
        position.update(source, copied, None);
        ComparedTopic {
            is_promoted: false,
            is_current: true,
            ends: [(0, 110)].into(),
            groups: [("g".to_owned(), [(0, position)].into())].into(),
        }
    }

    #[test]
    fn a_group_repeats_or_skips_the_distance_from_its_copied_offset() {
        let lost = Row::new(Some("t"), None, Cause::RecordsNotCopied).lost(10);
        let row = |cause| Row::new(Some("t"), Some("g"), cause);
        let offsets = || row(Cause::OffsetsNotCopied);
        for (source, copied, expected) in [
            (100, Some(100), offsets()),
            (100, Some(99), offsets().repeated(1)),
            (40, Some(99), offsets().lost(59)),
            (101, Some(100), row(Cause::RecordsNotCopied).repeated(1)),
            (100, None, offsets().unknown(true)),
        ] {
            let mut account = Account::default();
            topic(source, copied).count("t", |_| Some(100), &mut account);
            assert_eq!(account, Account::from_iter([lost.clone(), expected]));
        }
    }

    #[test]
    fn a_copy_that_replaces_a_local_commit_keeps_the_records_that_were_read_twice() {
        let mut position = Position::default();
        position.update(20, Some(20), None);
        position.update(57, None, Some(50));
        for source in [57, 60] {
            position.update(source, Some(source), None);
            assert_eq!((position.repeated, position.has_cost()), (30, true));
        }
    }

    #[test]
    fn only_a_comparison_that_began_after_a_forced_promotion_makes_its_counts_known() {
        let (id, mut stored) = (Uuid::nil(), Comparison::default());
        stored.force(&[id].into());
        for is_promoted in [false, false, true] {
            let mut changes = Comparison::default();
            changes
                .topics
                .entry(id)
                .or_insert(topic(0, None))
                .is_promoted = is_promoted;
            stored.merge(changes, &[id].into());
            assert_eq!(stored.topics[&id].is_current, is_promoted);
        }
    }
}
