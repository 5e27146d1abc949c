//! Copies one registry into another: ids, GUIDs, version numbers, exact texts, metadata, rule sets,
//! configs and soft deletions.
//!
//! 1. Read both registries, and fail if an id or a version has different meanings in them.
//! 2. Make a dry run of every write, except in a mirror.
//! 3. Write the versions that the target lacks.
//! 4. Read the target again, to verify it.
//! 5. Write and verify the configs. They come last because they can alter registrations.
//!
//! A copy keeps no state, so running it again resumes it. If nothing has changed, it writes
//! nothing, and reads only the listings, the versions that they omit, the ids that may be hidden,
//! and at most three small resources for each subject. It never deletes permanently, so every id of
//! the target stays readable.

mod compare;
mod dry_run;
mod hidden;
mod inventory;
mod modes;
mod plan;
mod preflight;
#[cfg(test)]
mod preflight_tests;
#[cfg(test)]
mod tests;
mod warnings;
mod writes;

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail, ensure};
use futures_util::future::BoxFuture;
use serde::Serialize;

use self::compare::{Relation, relate};
use self::inventory::{Inventory, Key, if_drave, read_config};
use self::modes::Modes;
use self::plan::Plan;
use self::warnings::Warnings;
use crate::client::Client;
use crate::model::Config;

/// The purpose of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Switches the target to IMPORT mode while it writes. Only adds to the target's configs.
    Import,
    /// Checks and reports an import, without any write.
    DryRun,
    /// For a target that authorizes the caller as a mirror. The copy switches no mode, synchronizes
    /// the configs, and follows subjects that were deleted and recreated. It rejects a source with
    /// contexts.
    Mirror,
}

/// The result of a copy. The numbers were verified in the target, except in a dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The source's subjects of which the target has a version.
    pub subjects: usize,
    /// The source's versions that the target has, including soft-deleted ones.
    pub versions: usize,
    /// The versions that this call has registered.
    pub copied: usize,
    /// The versions that this call has soft-deleted.
    pub deleted: usize,
    /// The configs that this call has changed.
    pub configs: usize,
    /// What the target still lacks, or has in another form.
    pub warnings: Vec<String>,
    /// Whether one of the warnings names something that the target lacks.
    #[serde(skip)]
    pub is_incomplete: bool,
    /// Whether the source hides subjects from its user.
    #[serde(skip)]
    pub has_hidden_subjects: bool,
}

/// Receives the numbers of completed and of planned writes.
pub type Progress<'a> = &'a (dyn Fn(usize, usize) + Sync);

/// Copies the default context of `source` into `target`.
pub fn copy<'a>(
    source: &'a Client,
    target: &'a Client,
    mode: Mode,
) -> BoxFuture<'a, anyhow::Result<Report>> {
    fn ignore(_: usize, _: usize) {}
    let never = Box::pin(std::future::pending::<()>());
    copy_until(source, target, mode, &ignore, never)
}

/// Like [`copy`], but fails when `cancelled` resolves. Unlike dropping the future, that restores
/// the target's modes.
pub fn copy_until<'a>(
    source: &'a Client,
    target: &'a Client,
    mode: Mode,
    progress: Progress<'a>,
    cancelled: BoxFuture<'a, ()>,
) -> BoxFuture<'a, anyhow::Result<Report>> {
    Box::pin(async move {
        let job = Job {
            source,
            target,
            mode,
            progress,
        };
        let mut modes = Modes::default();
        let outcome = tokio::select! {
            biased;
            () = cancelled => Err(anyhow!("interrupted: repeat the command to resume")),
            outcome = job.run(&mut modes) => outcome,
        };
        let unrestored = "the target may still be in IMPORT mode: repeat the command";
        match (outcome, modes.restore(target).await) {
            (outcome, Ok(())) => outcome,
            (Ok(_), Err(error)) => Err(error.context(unrestored)),
            (Err(error), Err(_)) => Err(anyhow!("{error:#}; {unrestored}")),
        }
    })
}

/// Names the live versions of `source` that `target` lacks, or has with another schema. Omits those
/// that were permanently deleted in `target`. Writes nothing.
pub fn missing<'a>(
    source: &'a Client,
    target: &'a Client,
) -> BoxFuture<'a, anyhow::Result<Vec<String>>> {
    Box::pin(async move {
        let theirs = Inventory::read(source).await;
        let mut theirs = theirs.context("cannot read the source registry")?.versions;
        let ours = Inventory::read(target).await;
        let ours = ours.context("cannot read the target registry")?.versions;
        let mut deleted_ids = if_drave(target.taken_ids().await)?.unwrap_or_default();
        for entry in ours.values() {
            deleted_ids.remove(&entry.id);
        }
        theirs.retain(|_, it| !it.is_deleted() && !deleted_ids.contains(&it.id));
        let mut missing = Vec::new();
        for (key, entry) in &theirs {
            let is_copied = match ours.get(key).filter(|it| it.id == entry.id) {
                Some(copy) if copy.fingerprint == entry.fingerprint => true,
                Some(_) => relate(source, key, target, key).await? != Relation::OtherSchema,
                None => false,
            };
            missing.extend((!is_copied).then(|| key.to_string()));
        }
        Ok(missing)
    })
}

struct Job<'a> {
    source: &'a Client,
    target: &'a Client,
    mode: Mode,
    progress: Progress<'a>,
}

/// The state of the target, and what it lacks.
struct Survey {
    target: Inventory,
    plan: Plan,
    /// The subjects whose config must change; `None` is the global config.
    configs: Vec<Option<String>>,
    warnings: Warnings,
}

impl Survey {
    fn has_writes(&self) -> bool {
        !self.plan.steps.is_empty() || !self.configs.is_empty()
    }
}

impl Job<'_> {
    async fn run(&self, modes: &mut Modes) -> anyhow::Result<Report> {
        let source = Inventory::read_source(self.source).await;
        let source = source.context("cannot read the source registry")?;
        let contexts = Vec::from_iter(source.contexts.clone()).join(", ");
        ensure!(
            contexts.is_empty() || self.mode != Mode::Mirror,
            "the source registry has contexts, which cannot be mirrored: {contexts}"
        );
        let hidden_ids = hidden::ids(self.source, &source).await;
        let hidden_ids = hidden_ids.context("cannot read the source registry")?;
        let mut survey = self.survey(&source).await?;
        // A target does not redirect the requests of a mirror.
        if self.mode != Mode::Mirror {
            for subject in survey.plan.subjects() {
                let checked = self.target.check_not_alias(&subject).await;
                checked.context("cannot write to the target registry")?;
            }
        }
        let preflight_warnings = self.preflight(&source, &survey).await?;
        if self.mode == Mode::Import {
            (modes.enter(self.target, &source.subjects(), survey.has_writes())).await?;
            if !survey.plan.steps.is_empty() {
                // Until now, the target's clients could register versions.
                survey = self.survey(&source).await?;
            }
        }
        let mut report = Report {
            copied: survey.plan.registrations.len(),
            deleted: survey.plan.deletions.len(),
            configs: survey.configs.len(),
            has_hidden_subjects: !hidden_ids.is_empty(),
            ..Report::default()
        };
        if self.mode != Mode::DryRun {
            survey = self.write(&source, survey, &mut report).await?;
        }
        (report.subjects, report.versions) = count(&source, &survey);
        if !contexts.is_empty() {
            let kind = "these contexts of the source are not copied";
            survey.warnings.add_omission(kind, contexts);
        }
        for key in &source.unreadable {
            let kind = "the source lists these versions, but does not return them for a copy";
            survey.warnings.add_omission(kind, key);
        }
        for subject in &source.unaddressable {
            let kind = "these subjects are not copied, because a URL cannot contain their names";
            survey.warnings.add_omission(kind, format!("`{subject}`"));
        }
        for id in hidden_ids {
            let kind = "the source hides subjects from its user, including those with these ids";
            survey.warnings.add_omission(kind, id);
        }
        if self.mode == Mode::Mirror {
            self.warn_of_extra_configs(&source, &mut survey).await;
        }
        let is_unchecked = preflight_warnings.is_none();
        for warnings in [survey.warnings, preflight_warnings.unwrap_or_default()] {
            report.is_incomplete |= warnings.has_omissions;
            report.warnings.extend(warnings.into_sentences());
        }
        if is_unchecked && self.mode == Mode::DryRun {
            let warning = "the target cannot check writes in advance, so it may still refuse some";
            report.warnings.push(warning.to_owned());
        }
        // An operator could never clear this warning from a mirror's status.
        if !source.has_all_configs && self.mode != Mode::Mirror {
            let warning = "the source may not list subjects without versions, such as aliases: \
                           check that the target has their configs";
            report.warnings.push(warning.to_owned());
        }
        if modes.stays_in_import {
            let warning = "the target stays in IMPORT mode, in which clients cannot register";
            report.warnings.push(warning.to_owned());
        }
        Ok(report)
    }

    /// Fails if the target would refuse a write. Returns `None` if the target cannot check writes.
    async fn preflight(
        &self,
        source: &Inventory,
        survey: &Survey,
    ) -> anyhow::Result<Option<Warnings>> {
        if self.mode == Mode::Mirror || !survey.has_writes() {
            return Ok(Some(Warnings::default()));
        }
        // Only drave lists all configs.
        if !survey.target.has_all_configs {
            return Ok(None);
        }
        let from = (self.source, source);
        preflight::check(from, self.target, self.mode, &survey.plan, &survey.configs).await
    }

    async fn survey(&self, source: &Inventory) -> anyhow::Result<Survey> {
        let target = Inventory::read(self.target).await;
        let target = target.context("cannot read the target registry")?;
        let mut warnings = Warnings::default();
        let (from, to) = ((self.source, source), (self.target, &target));
        compare::check(from, to, self.mode, &mut warnings).await?;
        let plan = Plan::new(source, &target, self.mode, &mut warnings)?;
        compare::check_registrations(from, to, self.mode, &plan.registrations).await?;
        let mut configs = Vec::new();
        for (subject, wanted) in &source.configs {
            let actual = match target.configs.get(subject) {
                Some(actual) => actual.clone(),
                None if target.has_all_configs || wanted.is_empty() => Config::new(),
                None => {
                    let read = read_config(self.target, subject.as_deref()).await;
                    read.context("cannot read the target registry")?
                }
            };
            if !self.satisfies(&actual, wanted) {
                configs.push(subject.clone());
            }
        }
        Ok(Survey {
            target,
            plan,
            configs,
            warnings,
        })
    }

    /// A mirror does not remove these configs, because an ACL may hide them in the source.
    async fn warn_of_extra_configs(&self, source: &Inventory, survey: &mut Survey) {
        for (scope, config) in &survey.target.configs {
            let Some(subject) = scope else {
                continue;
            };
            let has_versions = survey.target.listed.contains(subject);
            if has_versions || config.is_empty() || source.configs.contains_key(scope) {
                continue;
            }
            // The source may have the config without listing it. If the read fails, the warning
            // stays.
            if !source.has_all_configs {
                let read = read_config(self.source, Some(subject.as_str())).await;
                if read.is_ok_and(|it| !it.is_empty()) {
                    continue;
                }
            }
            let kind = "only the target has a config for these subjects without versions";
            survey.warnings.add(kind, subject);
        }
    }

    fn satisfies(&self, actual: &Config, wanted: &Config) -> bool {
        let has_all = (wanted.iter()).all(|(name, value)| actual.get(name) == Some(value));
        has_all && (self.mode != Mode::Mirror || actual.len() == wanted.len())
    }

    /// Returns the state after the writes, and removes unverified ones from the report.
    async fn write(
        &self,
        source: &Inventory,
        mut survey: Survey,
        report: &mut Report,
    ) -> anyhow::Result<Survey> {
        let plan = std::mem::take(&mut survey.plan);
        let steps = &plan.steps;
        for (done, step) in steps.iter().enumerate() {
            (self.progress)(done, steps.len());
            writes::apply((self.source, source), self.target, step).await?;
        }
        if !steps.is_empty() {
            survey = self.survey(source).await?;
        }
        if let Some(key) = survey.plan.registrations.first() {
            bail!("the target registry accepted {key}, but does not have it");
        }
        for key in survey.plan.deletions.intersection(&plan.deletions) {
            let kind = "the target refused to soft-delete these versions";
            survey.warnings.add_omission(kind, key);
        }
        (report.copied, report.deleted) = count_written(&plan, &survey.target);
        report.configs = 0;
        for subject in &survey.configs {
            let name = subject.as_deref().unwrap_or("the global config");
            let written = self.write_config(subject.as_deref(), &source.configs[subject]);
            let written = written.await;
            if written.with_context(|| format!("cannot copy the config: {name}"))? {
                report.configs += 1;
            } else {
                survey
                    .warnings
                    .add_omission(writes::INCOMPLETE_CONFIGS, name);
            }
        }
        Ok(survey)
    }

    /// Returns whether the target then has the config.
    async fn write_config(&self, subject: Option<&str>, wanted: &Config) -> anyhow::Result<bool> {
        if self.mode == Mode::Mirror {
            let current = read_config(self.target, subject).await?;
            if current.keys().any(|name| !wanted.contains_key(name)) {
                self.target.delete_config(subject).await?;
            }
        }
        if !wanted.is_empty() {
            writes::set_supported_fields(self.target, subject, wanted).await?;
        }
        let actual = read_config(self.target, subject).await?;
        Ok(self.satisfies(&actual, wanted))
    }
}

/// Counts the plan's registrations and deletions that the target shows.
fn count_written(plan: &Plan, target: &Inventory) -> (usize, usize) {
    let entry = |key: &Key| target.versions.get(key);
    let registered = plan.registrations.iter().filter_map(entry);
    let deleted = plan.deletions.iter().filter_map(entry);
    (
        registered.count(),
        deleted.filter(|it| it.is_deleted()).count(),
    )
}

/// Counts the source's subjects and versions that the target has, or gets from the plan.
fn count(source: &Inventory, survey: &Survey) -> (usize, usize) {
    let (mut subjects, mut versions) = (BTreeSet::new(), 0);
    for key in source.versions.keys() {
        if survey.target.versions.contains_key(key) || survey.plan.registrations.contains(key) {
            subjects.insert(&key.subject);
            versions += 1;
        }
    }
    (subjects.len(), versions)
}
