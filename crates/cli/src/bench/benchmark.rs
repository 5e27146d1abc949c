//! [`Benchmark`]: runs the scenarios of a plan on each target, and records them in the report.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use drave_bench::durability::{
    Deployment, Failure, LocalCluster, Periods, Progress, Runner, Scenario, ScenarioOutcome,
};
use drave_bench::history_file::{self, Saved};
use drave_bench_report::{Report, ScenarioReport, ScenarioResult, TargetReport};
use futures_util::FutureExt;

use super::arguments::{DurabilityArgs, Target};
use super::plan::Plan;
use super::report_files::{history_path, write_history, write_report};
use super::scenario_report::{checked_report, not_started, skipped, summary};
use crate::output::causes;

/// The start of the file names of a deployed cluster's histories.
const DEPLOYED: &str = "given";

pub(super) struct Benchmark<'a> {
    pub(super) args: &'a DurabilityArgs,
    pub(super) plan: &'a Plan,
    pub(super) runner: &'a Runner,
    pub(super) progress: &'a Progress,
    pub(super) report: Report,
    /// The kinds of failure in the scenarios that have passed or found a violation.
    pub(super) tested: BTreeSet<Failure>,
    /// The saved histories of the scenarios that have not passed.
    pub(super) failed_histories: Vec<PathBuf>,
}

impl Benchmark<'_> {
    /// Runs each scenario on new brokers of each kind.
    pub(super) async fn test_local(&mut self, targets: &[Target]) -> anyhow::Result<()> {
        let temporary = tempfile::Builder::new()
            .prefix("drave-durability-")
            .tempdir()?;
        let data = self.args.data.as_deref().unwrap_or(temporary.path());
        for target in targets {
            let local = self.args.local_cluster(*target);
            let folder = data.join(target.name());
            let implementation = &local.implementation;
            for (at, scenario) in self.begin(implementation.name(), implementation.settings()) {
                self.run_local(at, scenario, &local, &folder, &target.name())
                    .await?;
                if self.args.data.is_none() {
                    std::fs::remove_dir_all(&folder).ok();
                }
            }
        }
        Ok(())
    }

    async fn run_local(
        &mut self,
        at: usize,
        scenario: Scenario,
        local: &LocalCluster,
        folder: &Path,
        prefix: &str,
    ) -> anyhow::Result<ScenarioResult> {
        let runner = self.runner;
        let Some(duration) = self.args.duration else {
            let outcome = runner.run_local(scenario, local, folder, self.progress);
            return self.add(at, prefix, outcome.await);
        };
        match Periods::local(runner, scenario, duration, local, folder).await {
            Ok(periods) => self.run_periods(scenario, periods, prefix).await,
            Err(error) => self.add(at, prefix, Err(error)),
        }
    }

    /// Stops after a violation or an error, because further faults could harm the user's data.
    pub(super) async fn test_deployed(
        &mut self,
        name: String,
        deployment: &Deployment,
    ) -> anyhow::Result<()> {
        let runner = self.runner;
        for (at, scenario) in self.begin(name, String::new()) {
            // No fault is worth injecting if the run cannot pass.
            self.plan.ensure_complete(self.args)?;
            ensure!(
                deployment.interrupted().now_or_never().is_none(),
                "interrupted"
            );
            let result = if let Some(duration) = self.args.duration {
                let periods = Periods::deployed(runner, scenario, duration, deployment);
                self.run_periods(scenario, periods, DEPLOYED).await?
            } else {
                self.target()?.scenarios[at] = interrupted(&scenario.name(), scenario);
                let outcome = runner.run_deployed(scenario, deployment, self.progress);
                self.add(at, DEPLOYED, outcome.await)?
            };
            ensure!(
                matches!(result, ScenarioResult::Held | ScenarioResult::Unproven),
                "the run stopped after the scenario `{}`",
                scenario.name()
            );
        }
        Ok(())
    }

    /// Reports each period as a scenario. Stops at the first that does not pass, and returns the
    /// result of the last one.
    async fn run_periods(
        &mut self,
        scenario: Scenario,
        mut periods: Periods<'_>,
        prefix: &str,
    ) -> anyhow::Result<ScenarioResult> {
        self.target()?.scenarios.clear();
        while let Some(name) = periods.next_name() {
            let scenarios = &mut self.target()?.scenarios;
            let at = scenarios.len();
            scenarios.push(interrupted(&name, scenario));
            let outcome = periods.run_next(self.progress).await;
            let result = self.add(at, prefix, outcome)?;
            if result != ScenarioResult::Held {
                return Ok(result);
            }
        }
        Ok(ScenarioResult::Held)
    }

    /// Adds a target whose scenarios are all skipped. Returns those to run, with their positions.
    fn begin(&mut self, name: String, settings: String) -> Vec<(usize, Scenario)> {
        let scenarios = self.plan.0.iter().map(|(scenario, reason)| {
            let reason = reason.as_deref().unwrap_or("the run ended early");
            skipped(&scenario.name(), &scenario.description(), reason.to_owned())
        });
        let scenarios = scenarios.collect();
        self.report.targets.push(TargetReport {
            name,
            settings,
            scenarios,
        });
        let planned = self.plan.0.iter().enumerate();
        let runnable = planned.filter(|(_, it)| it.1.is_none());
        runnable.map(|(at, it)| (at, it.0)).collect()
    }

    /// The target that is being tested.
    fn target(&mut self) -> anyhow::Result<&mut TargetReport> {
        let target = self.report.targets.last_mut();
        target.context("the report has no target")
    }

    /// Checks a scenario and rewrites the report, so that a killed run leaves a partial one. The
    /// file name of its history begins with `prefix`.
    fn add(
        &mut self,
        at: usize,
        prefix: &str,
        outcome: anyhow::Result<ScenarioOutcome>,
    ) -> anyhow::Result<ScenarioResult> {
        let progress = self.progress;
        let target = self.target()?;
        let pending = &target.scenarios[at];
        let name = pending.name.clone();
        target.scenarios[at] = match &outcome {
            Ok(outcome) => checked_report(&name, &pending.description, outcome),
            Err(error) => not_started(&name, &pending.description, causes(error)),
        };
        progress.done(&summary(&target.name, &target.scenarios[at]));
        let result = target.scenarios[at].result();
        let target = target.name.clone();
        if let Ok(outcome) = &outcome {
            self.add_facts(&target, outcome);
            if matches!(result, ScenarioResult::Held | ScenarioResult::Violated) {
                self.tested.extend(&outcome.failures);
            }
        }
        self.report.result = self.report.conclude(false);
        // `drave bench check` does not support a scenario with its own checker.
        if let Ok(outcome) = outcome
            && outcome.verdict.is_none()
            && (self.args.histories || result != ScenarioResult::Held)
        {
            let replaces = self.args.histories;
            let path = history_path(&self.args.report, &format!("{prefix}-{name}"), replaces);
            let saved = Saved {
                version: history_file::FORMAT_VERSION,
                target,
                scenario: name,
                history: outcome.history,
            };
            write_history(&saved, &path).with_context(|| format!("{}", path.display()))?;
            if result != ScenarioResult::Held {
                self.failed_histories.push(path);
            }
        }
        write_report(&self.report, &self.args.report)?;
        Ok(result)
    }

    /// Adds what the first scenario of a target has found out about it.
    fn add_facts(&mut self, target: &str, outcome: &ScenarioOutcome) {
        let facts = [
            (format!("Topic on {target}"), &outcome.settings),
            ("Mean sync time under load".to_owned(), &outcome.sync_times),
        ];
        let known = &mut self.report.circumstances;
        for (name, value) in facts {
            if let Some(value) = value
                && !known.iter().any(|it| it.0 == name)
            {
                known.push((name, value.clone()));
            }
        }
    }
}

/// The entry that stays in the report if the scenario is cancelled.
fn interrupted(name: &str, scenario: Scenario) -> ScenarioReport {
    ScenarioReport {
        name: name.to_owned(),
        description: scenario.description(),
        broken_off: Some("interrupted".to_owned()),
        ..ScenarioReport::default()
    }
}
