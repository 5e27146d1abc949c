//! The plan of `drave bench durability`: which scenarios run, and what remains untested.

use std::collections::BTreeSet;
use std::io::IsTerminal;

use anyhow::ensure;
use drave_bench::durability::{Failure, Scenario};
use drave_bench_report::skipped_line;
use drave_primitives::CollectTree;

use super::arguments::DurabilityArgs;
use super::deployed::Deployed;
use crate::confirm::confirm;
use crate::output::print_message;

/// The selected scenarios, each with the reason why it is skipped, if any.
pub(super) struct Plan(pub(super) Vec<(Scenario, Option<String>)>);

impl Plan {
    pub(super) fn new(args: &DurabilityArgs, deployed: Option<&Deployed>) -> Plan {
        let are_named = args.has_named_scenarios();
        let reason = |scenario: Scenario| match deployed {
            Some(it) => scenario.skipped_on(&it.deployment, it.voters, are_named),
            None => scenario.unavailable_reason(),
        };
        Plan(
            args.scenarios()
                .iter()
                .map(|it| (*it, reason(*it)))
                .collect(),
        )
    }

    pub(super) fn runnable(&self) -> Vec<Scenario> {
        let runnable = self.0.iter().filter(|(_, skipped)| skipped.is_none());
        runnable.map(|(scenario, _)| *scenario).collect()
    }

    /// Fails unless every named scenario can run. Without names, one fault must be possible.
    pub(super) fn ensure_complete(&self, args: &DurabilityArgs) -> anyhow::Result<()> {
        let runnable = self.runnable();
        let skipped = self.0.len() - runnable.len();
        if args.has_named_scenarios() {
            ensure!(skipped == 0, "{skipped} of the named scenarios cannot run");
        } else {
            ensure!(
                runnable != [Scenario::Calm],
                "no scenario with a fault can run"
            );
        }
        Ok(())
    }

    pub(super) fn print(&self, args: &DurabilityArgs, deployed: Option<&Deployed>) {
        let runnable = self.runnable();
        let names = runnable
            .iter()
            .map(|it| it.name())
            .reduce(|all, it| format!("{all}, {it}"));
        let cluster = deployed.map_or("new brokers on this machine".to_owned(), |it| {
            format!(
                "cluster {} at {}",
                it.overview.cluster_id,
                args.connect.bootstrap()
            )
        });
        print_message(
            "plan",
            &format!("run {} on {cluster}", names.as_deref().unwrap_or("nothing")),
        );
        if let Some(deployed) = deployed {
            for line in &deployed.plan {
                print_message("plan", line);
            }
            for scenario in runnable {
                if let Some(harm) = scenario.harm(deployed.voters) {
                    print_message("plan", &format!("{} {harm}", scenario.name()));
                }
            }
        }
        let skipped = self.0.iter();
        let skipped = skipped.filter_map(|(it, reason)| Some((it.name(), reason.as_deref()?)));
        let skipped = Vec::from_iter(skipped);
        if !skipped.is_empty() {
            let reasons = skipped
                .iter()
                .map(|(name, reason)| (name.as_str(), *reason));
            print_message("skipped", &skipped_line(reasons));
        }
    }

    /// Lists the kinds of failure that the plan may leave untested.
    pub(super) fn untested(&self) -> String {
        let runnable = self.runnable();
        let tested: BTreeSet<Failure> =
            runnable.iter().filter_map(|it| it.failure()).collect_tree();
        let kinds = self.describe_untested(&tested);
        if tested.contains(&Failure::Overlap) {
            format!("unless the random faults include them: {kinds}")
        } else {
            kinds
        }
    }

    /// Lists the kinds of failure that are not among `tested`.
    pub(super) fn describe_untested(&self, tested: &BTreeSet<Failure>) -> String {
        match Failure::untested(tested).join(", ") {
            kinds if kinds.is_empty() => "faults of real hardware".to_owned(),
            kinds if self.runnable() == [Scenario::Given] => {
                format!("unless you inject them: {kinds}")
            }
            kinds => kinds,
        }
    }

    /// Fails if a driver would disturb other topics without the user's confirmation. The cluster of
    /// `drave up` needs none for the loss of one broker that it tolerates.
    pub(super) fn confirm(&self, args: &DurabilityArgs, deployed: &Deployed) -> anyhow::Result<()> {
        let mut scenarios = self.runnable().into_iter();
        let is_harmless = args.drives_local_cluster()
            && !deployed.has_fragile_topics
            && scenarios.all(|it| it.harm(deployed.voters).is_none());
        if args.yes || is_harmless || args.driver.is_none() || deployed.overview.topics == 0 {
            return Ok(());
        }
        ensure!(
            std::io::stdin().is_terminal(),
            "the cluster has other topics: pass --yes to inject the faults"
        );
        confirm("The cluster has other topics. Inject the faults?")
    }
}
