//! Decides which versions to register and to delete in the target, and in which order.
//!
//! A registry refuses a reference to a missing version, and the deletion of a referenced one. So
//! registrations follow their references, and deletions come last, in the opposite order.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use drave_primitives::CollectTree;

use super::Mode;
use super::inventory::{Inventory, Key};
use super::warnings::Warnings;

pub(super) enum Step {
    Register(Key),
    /// A soft deletion.
    Delete(Key),
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) registrations: BTreeSet<Key>,
    pub(super) deletions: BTreeSet<Key>,
    pub(super) steps: Vec<Step>,
}

impl Plan {
    /// The inventories must have no conflicts.
    pub(super) fn new(
        source: &Inventory,
        target: &Inventory,
        mode: Mode,
        warnings: &mut Warnings,
    ) -> anyhow::Result<Plan> {
        let mut plan = Plan::select(source, target, mode, warnings);
        let order = plan.order(source, target);
        let ordered: BTreeSet<&Key> = order.iter().collect_tree();
        for key in plan.registrations.clone() {
            if !ordered.contains(&key) {
                ensure!(
                    source.versions[&key].is_deleted(),
                    "{key} has a direct or indirect reference that is missing in the source, is in \
                     another context, or is cyclic"
                );
                let kind = "soft-deleted versions with missing references are not copied";
                warnings.add_omission(kind, &key);
                plan.registrations.remove(&key);
                plan.deletions.remove(&key);
            }
        }
        plan.steps = plan.to_steps(&order, source);
        if mode == Mode::Mirror && source.overlaps(target) {
            plan.hide_removed_versions(source, target);
        }
        Ok(plan)
    }

    /// The subjects that the plan changes.
    pub(super) fn subjects(&self) -> BTreeSet<String> {
        let keys = self.registrations.union(&self.deletions);
        keys.map(|key| key.subject.clone()).collect_tree()
    }

    /// Soft-deletes the versions that the source has permanently deleted since the last copy. A
    /// subject that the source does not list is kept, because an ACL may hide it. So is a version
    /// that was registered in the target.
    fn hide_removed_versions(&mut self, source: &Inventory, target: &Inventory) {
        let first_own_id = source.first_foreign_id();
        for (key, entry) in &target.versions {
            if !entry.is_deleted()
                && entry.id < first_own_id
                && !source.versions.contains_key(key)
                && source.listed.contains(&key.subject)
            {
                self.deletions.insert(key.clone());
                self.steps.push(Step::Delete(key.clone()));
            }
        }
    }

    fn select(source: &Inventory, target: &Inventory, mode: Mode, warnings: &mut Warnings) -> Plan {
        let mut last_versions: BTreeMap<(&str, u32), i32> = BTreeMap::new();
        for (key, entry) in &target.versions {
            last_versions.insert((key.subject.as_str(), entry.id), key.version);
        }
        let mut plan = Plan::default();
        for (key, entry) in &source.versions {
            let is_deleted = entry.is_deleted();
            let in_target = target.versions.get(key).filter(|it| it.id == entry.id);
            let in_target = in_target.map(|it| it.is_deleted());
            let last = last_versions.get(&(key.subject.as_str(), entry.id));
            match in_target {
                Some(is_deleted_there) if is_deleted_there == is_deleted => continue,
                // Some registries drop a soft-deleted version when its schema is registered again.
                None if is_deleted && last.is_some_and(|last| *last > key.version) => {
                    let kind = "the target has these soft-deleted schemas only as later versions";
                    warnings.add(kind, key);
                    continue;
                }
                Some(true) if mode != Mode::Mirror => {
                    warnings.add_omission("these versions stay soft-deleted in the target", key);
                    continue;
                }
                None | Some(true) => plan.registrations.extend([key.clone()]),
                Some(false) => {}
            }
            if is_deleted {
                plan.deletions.insert(key.clone());
            }
        }
        plan
    }

    /// Sorts the selected versions topologically, low versions first. Omits those whose references
    /// the target will never have.
    fn order(&self, source: &Inventory, target: &Inventory) -> Vec<Key> {
        let selected: BTreeSet<&Key> = self.registrations.union(&self.deletions).collect_tree();
        let mut waiting: BTreeMap<&Key, usize> = BTreeMap::new();
        let mut referrers: BTreeMap<&Key, Vec<&Key>> = BTreeMap::new();
        let mut ready: BTreeSet<(i32, &Key)> = BTreeSet::new();
        for key in selected.iter().copied() {
            for reference in &source.versions[key].references {
                if selected.contains(&reference) || !target.versions.contains_key(reference) {
                    *waiting.entry(key).or_default() += 1;
                    referrers.entry(reference).or_default().push(key);
                }
            }
            if !waiting.contains_key(&key) {
                ready.insert((key.version, key));
            }
        }
        let mut order = Vec::new();
        while let Some((_, key)) = ready.pop_first() {
            order.push(key.clone());
            for referrer in referrers.remove(&key).unwrap_or_default() {
                let count = waiting.entry(referrer).or_insert(1);
                *count -= 1;
                if *count == 0 {
                    ready.insert((referrer.version, referrer));
                }
            }
        }
        order
    }

    fn to_steps(&self, order: &[Key], source: &Inventory) -> Vec<Step> {
        let mut steps = Vec::new();
        // A registration adds no version while the subject has a live one with the same schema.
        let mut obstacles: BTreeMap<(&str, u32), &Key> = BTreeMap::new();
        for key in order {
            let schema = (key.subject.as_str(), source.versions[key].id);
            if self.registrations.contains(key) {
                steps.extend(obstacles.remove(&schema).cloned().map(Step::Delete));
                steps.push(Step::Register(key.clone()));
            }
            if self.deletions.contains(key) {
                obstacles.insert(schema, key);
            }
        }
        let deletions = order.iter().rev().filter(|it| self.deletions.contains(*it));
        steps.extend(deletions.cloned().map(Step::Delete));
        steps
    }
}
