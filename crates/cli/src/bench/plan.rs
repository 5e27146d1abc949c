//! The plan of `drave bench durability`: which scenarios run, and what remains untested.

use std::collections::BTreeMap;
use std::io::IsTerminal;

use anyhow::ensure;
use drave_bench::durability::Scenario;

use super::arguments::DurabilityArgs;
use super::deployed::Deployed;
use crate::confirm::confirm;
use crate::output::print_message;

/// The selected scenarios, each with the reason why it is skipped, if any.
pub(super) struct Plan(pub(super) Vec<(Scenario, Option<String>)>);

impl Plan {
    pub(super) fn new(args: &DurabilityArgs, deployed: Option<&Deployed>) -> Plan {
        let are_named = !args.scenario.is_empty();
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
        if args.scenario.is_empty() {
            ensure!(
                runnable != [Scenario::Calm],
                "no scenario with a fault can run"
            );
        } else {
            ensure!(skipped == 0, "{skipped} of the named scenarios cannot run");
        }
        Ok(())
    }

    pub(super) fn print(&self, args: &DurabilityArgs, deployed: Option<&Deployed>) {
        let runnable = self.runnable();
        print_message("not tested", &untested(&runnable));
        let mut skipped: BTreeMap<&String, Vec<String>> = BTreeMap::new();
        for (scenario, reason) in &self.0 {
            if let Some(reason) = reason {
                skipped.entry(reason).or_default().push(scenario.name());
            }
        }
        for (reason, names) in skipped {
            print_message("skipped", &format!("{}: {reason}", names.join(", ")));
        }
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
        let Some(deployed) = deployed else { return };
        for line in &deployed.plan {
            print_message("plan", line);
        }
        for scenario in runnable {
            if let Some(harm) = scenario.harm(deployed.voters) {
                print_message("plan", &format!("{} {harm}", scenario.name()));
            }
        }
    }
}

/// Fails if a driver would disturb other topics without the user's confirmation.
pub(super) fn confirm_faults(args: &DurabilityArgs, deployed: &Deployed) -> anyhow::Result<()> {
    if args.yes || args.driver.is_none() || deployed.overview.topics == 0 {
        return Ok(());
    }
    ensure!(
        std::io::stdin().is_terminal(),
        "the cluster has other topics: pass --yes to inject the faults"
    );
    confirm("The cluster has other topics. Inject the faults?")
}

/// Lists the kinds of failure that these scenarios do not test.
pub(super) fn untested(tested: &[Scenario]) -> String {
    match Scenario::untested(tested).join(", ") {
        kinds if kinds.is_empty() => "faults of real hardware".to_owned(),
        kinds if tested == [Scenario::Given] => format!("unless you inject them: {kinds}"),
        kinds => kinds,
    }
}
