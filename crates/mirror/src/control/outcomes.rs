//! Reports what a pass has done for each group, and what it could not copy.

use std::collections::{BTreeMap, BTreeSet};

use drave_metadata::mirror_api::{FindingKind, Problem, ProblemKind};
use drave_metadata::state::names::summarize;

use super::Control;
use super::promoted::LateCommits;
use super::reconcile::Reconciled;
use super::report::Report;
use super::targets::{Listed, Targets};
use crate::problems;
use crate::stored_offsets::Key;

#[derive(Default)]
pub(super) struct Outcome {
    pub reconciled: Reconciled,
    /// The group was left unchanged, because it has members in this cluster.
    pub is_active_here: bool,
    /// The topics whose offsets the source has not returned.
    pub failed: Vec<(String, Problem)>,
    /// The group's offsets in the source.
    pub source: BTreeMap<Key, i64>,
    /// The local offsets that the mirror has stored.
    pub copied: BTreeMap<Key, i64>,
    /// The local offsets that no longer follow the source, because the group has moved.
    pub own: BTreeMap<Key, i64>,
    /// The distance from the source in each promoted partition whose offset is not copied, although
    /// the group has no offset of its own there.
    pub uncopied: BTreeMap<Key, i64>,
    /// The number of offsets that the group has consumed in the source, and this cluster lacks.
    pub beyond_import: i64,
    /// Whether a share group lacks a start offset for one of its partitions in the source.
    pub is_unstarted: bool,
}

impl Outcome {
    /// Removes the offsets that have not changed in the source from `uncopied`, and returns whether
    /// there were any. Those were deleted, reset or expired in this cluster. The source's retention
    /// raises a share group's offset to its `floor`, which is no change.
    fn settle(&mut self, settled: &mut BTreeMap<Key, i64>, floor: impl Fn(&Key) -> i64) -> bool {
        let count = self.uncopied.len();
        self.uncopied.retain(|key, _| {
            settled.get(key).map(|it| floor(key).max(*it)) != self.source.get(key).copied()
        });
        settled.extend((self.source.iter()).filter(|it| !self.uncopied.contains_key(it.0)));
        self.uncopied.len() < count
    }

    /// Counts the offsets that a moved group has consumed in the source beyond those from which it
    /// has resumed here. `copied` are the last copied offsets, as far as this controller knows.
    fn repeated(&self, copied: &BTreeMap<Key, i64>) -> i64 {
        let behind = self.own.iter().filter_map(|(key, own)| {
            let resumed_at = copied.get(key).unwrap_or(own);
            Some(self.source.get(key)?.saturating_sub(*resumed_at).max(0))
        });
        behind.fold(0, i64::saturating_add)
    }
}

const ACTIVE_HERE: &str = "groups with members in this cluster have kept their own offsets";
const ACTIVE_IN_SOURCE: &str = "groups have members in the source: stop them, and run `drave \
                                mirror describe --wait` before they start here";
const SHARE_GROUPS: &str = "share groups resume at their start offsets, without their later \
                            acknowledgements and their group configs";
const DIFFERENT: &str = "groups have other offsets in promoted topics than in the source, where \
                         they have not committed since";
const UNSTARTED: &str = "share groups lack a start offset in the source, so set their \
                         share.auto.offset.reset here";

impl Control<'_> {
    /// Reports the outcome of each group, and keeps the state for the next pass.
    pub(super) fn conclude(
        &mut self,
        outcomes: impl Iterator<Item = ((String, Listed), Result<Outcome, Problem>)>,
        targets: &Targets<'_>,
        report: &mut Report,
    ) {
        let mut warned: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let (mut repeated, mut earlier) = (BTreeMap::new(), std::mem::take(&mut self.copied));
        let mut settled_before = std::mem::take(&mut self.settled);
        self.known_groups.clear();
        self.obsolete.clear();
        for ((group, listed), outcome) in outcomes {
            let may_recover = outcome
                .as_ref()
                .is_err_and(|it| it.kind != ProblemKind::Authorization);
            let mut outcome = outcome
                .map_err(|it| report.fail(None, it))
                .unwrap_or_default();
            let mut copied = earlier.remove(&group).unwrap_or_default();
            copied.append(&mut outcome.copied);
            copied.retain(|key, _| !outcome.uncopied.contains_key(key));
            if let count @ 1.. = outcome.repeated(&copied) {
                repeated.insert(group.clone(), count);
            }
            let mut settled = settled_before.remove(&group).unwrap_or_default();
            let floor = |key: &Key| {
                if listed.is_share {
                    targets.within_import(key, targets.log_start(key))
                } else {
                    0
                }
            };
            let differs = outcome.settle(&mut settled, floor) && targets.is_complete;
            self.settled.insert(group.clone(), settled);
            if let count @ 1.. = outcome.beyond_import {
                let message = format!(
                    "group {group} has consumed {count} records in the source that were written \
                     after the promotion, and repeats them if they are produced again here"
                );
                report.add(FindingKind::Warning, None, message);
            }
            report_uncopied(&group, &outcome.uncopied, targets, report);
            let has_offsets = !outcome.source.is_empty();
            for (applies, warning) in [
                (outcome.is_active_here, ACTIVE_HERE),
                (listed.has_members && has_offsets, ACTIVE_IN_SOURCE),
                (listed.is_share && has_offsets, SHARE_GROUPS),
                (differs, DIFFERENT),
                (outcome.is_unstarted, UNSTARTED),
            ] {
                if applies {
                    warned.entry(warning).or_default().push(group.clone());
                }
            }
            for (topic, problem) in outcome.failed {
                // The group can read a promoted topic, and write to any other topic.
                let is_promoted = targets.is_promoted(&targets.ids[&*topic]);
                report.fail((!is_promoted).then_some(&topic), problem);
            }
            let Reconciled {
                obsolete,
                mut positions,
            } = outcome.reconciled;
            positions.retain(|(id, _), _| targets.by_id.contains_key(id));
            if listed.coordinator.is_some() || may_recover || !positions.is_empty() {
                self.known_groups.insert(group.clone(), listed.is_share);
            }
            positions.retain(|(id, _), _| !targets.is_promoted(id));
            for ((id, index), offset) in positions {
                let place = (targets.by_id[&id].name.clone(), index);
                let known = report.positions.entry(place).or_default();
                known.push((group.clone(), offset));
            }
            self.copied.insert(group.clone(), copied);
            self.obsolete.insert(group, obsolete);
        }
        for (warning, groups) in warned {
            let (_, names) = summarize(groups);
            report.add(FindingKind::Warning, None, format!("{warning}: {names}"));
        }
        let total = repeated.values().copied().fold(0, i64::saturating_add);
        if let (1.., names) = summarize(repeated.into_keys()) {
            let message = format!(
                "groups can repeat up to {total} records, because their last commits in the source \
                 were not copied: {names}"
            );
            report.add(FindingKind::Warning, None, message);
        }
    }
}

/// Blocks every promotion, because the topics that the group writes to are unknown.
fn report_uncopied(
    group: &str,
    uncopied: &BTreeMap<Key, i64>,
    targets: &Targets<'_>,
    report: &mut Report,
) {
    if uncopied.is_empty() {
        return;
    }
    if targets.late_commits == LateCommits::Undecided {
        let message = format!(
            "the offsets of group {group} in promoted topics are not copied yet: a partition or a \
             coordinator is unavailable; if this persists, reset its offsets here"
        );
        return report.add(FindingKind::Pending, None, message);
    }
    let topics = BTreeSet::from_iter(uncopied.keys().map(|it| targets.by_id[&it.0].name.clone()));
    let offsets = uncopied.values().copied().fold(0, i64::saturating_add);
    let problem = problems::late_commits(group, topics, offsets, report.incomplete.clone());
    report.fail(None, problem);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_in_the_source_is_not_a_commit() {
        let key = (uuid::Uuid::nil(), 0);
        for (source, floor, is_settled) in [
            (10, 0, true),
            (300, 300, true),
            (301, 300, false),
            (300, 0, false),
            (5, 5, false),
        ] {
            let mut outcome = Outcome::default();
            outcome.source.insert(key, source);
            outcome.uncopied.insert(key, 1);
            let settled = outcome.settle(&mut [(key, 10)].into(), |_| floor);
            assert_eq!(settled, is_settled, "{source} from {floor}");
        }
    }
}
