//! Reports what a pass has done for each group, and what it could not copy.

use std::collections::{BTreeMap, BTreeSet};

use drave_api::mirror::{FindingKind, Problem, ProblemKind};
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
    /// The topics whose offsets the source has not returned.
    pub failed: Vec<(String, Problem)>,
    /// The group's offsets in the source.
    pub source: BTreeMap<Key, i64>,
    /// The local offsets that the mirror has stored.
    pub copied: BTreeMap<Key, i64>,
    /// The promoted partitions whose offsets differ, although the group has not moved.
    pub uncopied: BTreeSet<Key>,
    /// Whether the group reads a partition that follows the source, and has not moved.
    pub follows_source: bool,
    /// Why the group's configs may differ from the source's.
    pub config_warning: Option<&'static str>,
}

const ACTIVE_IN_SOURCE: &str = "groups have members in the source: stop them, and run `drave \
                                mirror describe --wait` before they start here";
const SHARE_GROUPS: &str = "share groups resume at their start offsets, without their later \
                            acknowledgements";
const DIFFERENT: &str = "groups have other offsets in promoted topics than in the source, where \
                         they have not committed since";

impl Control<'_> {
    /// Reports the outcome of each group, and keeps the state for the next pass.
    pub(super) fn conclude(
        &mut self,
        outcomes: impl Iterator<Item = ((String, Listed), Result<Outcome, Problem>)>,
        targets: &Targets<'_>,
        report: &mut Report,
    ) {
        let mut warned: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let mut read = BTreeMap::new();
        self.known_groups.clear();
        self.obsolete.clear();
        for ((group, listed), outcome) in outcomes {
            let may_recover = outcome
                .as_ref()
                .is_err_and(|it| it.kind != ProblemKind::Authorization);
            self.comparison.has_all_groups &= outcome.as_ref().is_ok_and(|it| it.failed.is_empty());
            let mut outcome = outcome
                .map_err(|it| report.fail(None, it))
                .unwrap_or_default();
            let mut differs = false;
            for (key, source) in &outcome.source {
                let groups = &mut self.comparison.topics.entry(key.0).or_default().groups;
                let positions = groups.entry(group.clone()).or_default();
                let it = positions.entry(key.1).or_default();
                let local = targets.stored.get(&group).and_then(|it| it.get(key));
                let own = local.filter(|it| !it.is_imported).map(|it| it.offset);
                it.update(*source, outcome.copied.get(key).copied(), own);
                it.is_share = listed.is_share;
                // The source's retention raises a share group's offset, which is not a commit.
                let is_expired = listed.is_share && *source == targets.log_start(key);
                let source = targets.within_import(key, *source);
                if (it.copied).is_some_and(|at| at == source || (is_expired && at < source)) {
                    differs |= outcome.uncopied.remove(key) && targets.is_complete;
                }
            }
            report_uncopied(&group, &outcome.uncopied, targets, report);
            let has_offsets = !outcome.source.is_empty();
            let warnings = [
                (listed.has_members && has_offsets).then_some(ACTIVE_IN_SOURCE),
                (listed.is_share && has_offsets).then_some(SHARE_GROUPS),
                differs.then_some(DIFFERENT),
                outcome.config_warning,
            ];
            for warning in warnings.into_iter().flatten() {
                warned.entry(warning).or_default().push(group.clone());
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
            read.insert(group.clone(), outcome.source);
            self.obsolete.insert(group, obsolete);
        }
        for (warning, groups) in warned {
            let (_, names) = summarize(groups);
            report.add(FindingKind::Warning, None, format!("{warning}: {names}"));
        }
        // An offset that the source has deleted is kept only if it has a count and a local offset.
        let topics = self.comparison.topics.iter_mut();
        for (id, topic) in topics.filter(|it| targets.by_id.contains_key(it.0)) {
            for (group, positions) in &mut topic.groups {
                let (source, obsolete) = (read.get(group), self.obsolete.get(group));
                positions.retain(|index, it| match (*id, *index) {
                    key if source.is_some_and(|it| it.contains_key(&key)) => true,
                    key if obsolete.is_some_and(|it| it.contains(&key)) => false,
                    _ => !self.comparison.has_all_groups || it.has_cost(),
                });
            }
        }
    }
}

/// Blocks every promotion, because the topics that the group writes to are unknown.
fn report_uncopied(
    group: &str,
    uncopied: &BTreeSet<Key>,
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
    let topics = BTreeSet::from_iter(uncopied.iter().map(|it| targets.by_id[&it.0].name.clone()));
    report.fail(None, problems::late_commits(group, topics));
}
