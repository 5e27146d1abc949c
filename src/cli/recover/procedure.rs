//! `drave recover` and `drave recover restore`: computes the plan, checks that it is safe to apply
//! on this broker, and prompts for confirmation.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use clap::Args;
use drave_cli::output::print_line;
use drave_metadata::name_brokers;
use drave_primitives::text;

use super::apply::{self, INTERRUPTED};
use super::plan::{self, Input, Plan, Scope};
use super::report::{self, Report};
use super::running::{Peers, Running};
use super::{BrokerArgs, bucket, confirm, explain, generation, open};

/// Arguments of `drave recover`.
#[derive(Args)]
pub(super) struct QuorumLossArgs {
    /// Files with the output of `drave recover report`, one for each broker [default: only this
    /// broker's data, and what running brokers report]
    #[arg(value_name = "REPORT", required_unless_present = "lost")]
    reports: Vec<PathBuf>,
    /// Brokers whose disks are permanently lost, and that have no report
    #[arg(long, value_delimiter = ',', value_name = "ID,…")]
    lost: Vec<u32>,
    /// Skip the confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    broker: BrokerArgs,
}

/// Arguments of `drave recover restore`.
#[derive(Args)]
pub(super) struct RestoreArgs {
    /// Files with the output of `drave recover report`, one for each broker
    #[arg(required = true, value_name = "REPORT")]
    reports: Vec<PathBuf>,
    /// Brokers whose disks and backups are lost; start them with empty data directories
    #[arg(long, value_delimiter = ',', value_name = "ID,…")]
    without: Vec<u32>,
    /// If copies have diverged, keep this broker's copy instead of the one with more data
    #[arg(long, value_name = "ID")]
    prefer: Option<u32>,
    /// Skip the confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    broker: BrokerArgs,
}

/// What the operator has asked for, with either command.
struct Request<'a> {
    /// [`Scope::Restore`] for `drave recover restore`.
    scope: Scope,
    reports: &'a [PathBuf],
    lost: &'a [u32],
    prefer: Option<u32>,
}

pub(super) fn restore(args: &RestoreArgs) -> anyhow::Result<()> {
    let request = Request {
        scope: Scope::Restore,
        reports: &args.reports,
        lost: &args.without,
        prefer: args.prefer,
    };
    run(&request, &args.broker, args.yes)
}

pub(super) fn recover(args: &QuorumLossArgs) -> anyhow::Result<()> {
    let request = Request {
        scope: Scope::QuorumLoss,
        reports: &args.reports,
        lost: &args.lost,
        prefer: None,
    };
    run(&request, &args.broker, args.yes)
}

fn run(args: &Request<'_>, broker: &BrokerArgs, yes: bool) -> anyhow::Result<()> {
    let mut reports = read_reports(args.reports)?;
    let config = broker.config()?;
    let (directory, store) = open(&config)?;
    let (here, now) = (config.node_id, report::read(&directory, &store)?);
    let (scope, lost_flag) = if args.scope == Scope::Restore {
        (Scope::Restore, "--without")
    } else {
        generation::check_current(&reports, args.lost)?;
        (generation::scope(&now, &reports)?, "--lost")
    };
    if reports.is_empty() {
        reports.push(now.clone());
    }
    reports.iter().for_each(Report::warn_of_corruption);
    let choose = |running: &BTreeMap<u32, Running>| {
        plan::choose(Input {
            scope,
            reports: &reports,
            running,
            lost: args.lost,
            prefer: args.prefer,
        })
    };
    // The first plan shows which groups the running brokers must describe.
    let peers = Peers::of(&config, &directory)?;
    let mut running = peers.query(&[])?;
    if !args.reports.is_empty() {
        check_stopped(&reports, &running)?;
    }
    let mut plan = choose(&running)?;
    if !running.is_empty() {
        let planned = plan.groups.iter().map(|it| it.group);
        let open = plan.elsewhere.keys().chain(plan.without_copy.keys());
        let open = open
            .chain(&plan.presumed)
            .chain(plan.deferred.keys())
            .copied();
        running = peers.query(&planned.chain(open).collect::<Vec<u64>>())?;
        plan = choose(&running)?;
    }
    check_identified(args.lost, &running)?;
    if !args.reports.is_empty() {
        check_complete(&plan, lost_flag)?;
    }
    apply::check_unchanged(&now, &reports, &plan)?;
    let next = generation::next(&now, &reports, scope, &plan)?;
    check_leaderless(&plan, args.scope, here, &running)?;
    if !plan.unknown_brokers.is_empty() && (plan.groups.is_empty() || !plan.missing.is_empty()) {
        let unknown_brokers = name_brokers(&plan.unknown_brokers);
        bail!("nothing was changed: the cluster has no {unknown_brokers}; check --lost");
    }
    if let Some(broker) = plan.replaced.first() {
        bail!(
            "nothing was changed: the disk of broker {broker} was replaced, and the plan would \
             fence the new disk too. Start broker {broker} and repeat the command without \
             reports, or pass its report too. If the new disk is lost as well, start that \
             broker with an empty data directory, on any machine"
        );
    }
    if let Some(group) = plan.undecided() {
        let brokers: Vec<u32> = group
            .new_voters
            .iter()
            .flatten()
            .map(|it| it.broker)
            .collect();
        bail!(
            "nothing was changed: the best copy of {} may be on any of {}; stop all brokers, and \
             pass the output of `drave recover report` from each",
            group.kept.name,
            name_brokers(&brokers),
        );
    }
    let is_interrupted = directory.pending_decision().as_deref() == Some(INTERRUPTED);
    let is_rest_working = plan.waiting.is_empty() && plan.without_copy.is_empty();
    let is_participant = !args.reports.is_empty() || !args.lost.contains(&here);
    let is_needed = is_participant
        && (plan.loses_internal_topic || (!plan.deferred.is_empty() && is_rest_working));
    if plan.groups.is_empty() && !is_needed && !is_interrupted {
        return nothing_to_change(&plan, args.lost.contains(&here).then_some(here));
    }
    if args.scope == Scope::Restore {
        explain::restore(&plan)?;
        apply::warn_of_old_reports(&reports);
    } else if scope == Scope::Restore {
        explain_reconciliation(&plan)?;
    } else {
        explain::quorum_loss(&plan, !args.reports.is_empty())?;
    }
    let offsets = bucket::print(&config, &plan, &reports)?;
    confirm(yes)?;
    offsets
        .write(directory.path())
        .context("nothing was changed: cannot save the backup's group offsets")?;
    apply::run(&directory, &store, scope, &plan, &reports, next)?;
    print_line(if !args.reports.is_empty() {
        "done: start the broker after this command has completed on every broker with a report"
    } else if plan.elsewhere.is_empty() || plan.keeps_controller() {
        "done: start the broker"
    } else {
        "done: start the broker after this command has completed on every surviving broker"
    })
}

fn read_reports(paths: &[PathBuf]) -> anyhow::Result<Vec<Report>> {
    let reports = paths.iter().map(|path| {
        let name = || path.display().to_string();
        let text = text::read_file(path).with_context(name)?;
        Report::parse(&text).with_context(name)
    });
    let reports = reports.collect::<anyhow::Result<Vec<Report>>>()?;
    let mut files = BTreeMap::new();
    for (path, Report { broker, .. }) in paths.iter().zip(&reports) {
        if let Some(other) = files.insert(*broker, path) {
            bail!(
                "two reports are from broker {broker}, {} and {}: leave out the older one",
                other.display(),
                path.display()
            );
        }
    }
    Ok(reports)
}

/// Checks that every broker is accounted for: a missing copy might have a longer log.
fn check_complete(plan: &Plan, flag: &str) -> anyhow::Result<()> {
    match plan.missing.first() {
        None => Ok(()),
        Some(broker) => bail!(
            "the report of broker {broker} is missing: pass the report, or {flag} {broker} if the \
             broker's disk is lost"
        ),
    }
}

/// Refuses to plan around a running broker, which would later compute another plan from its report.
fn check_stopped(reports: &[Report], running: &BTreeMap<u32, Running>) -> anyhow::Result<()> {
    let mut unreported: Vec<u32> = running.keys().copied().collect();
    unreported.retain(|broker| reports.iter().all(|it| it.broker != *broker));
    ensure!(
        unreported.is_empty(),
        "nothing was changed: drave is running without a report on {}; stop each such broker, and \
         pass its report unless its disk was lost. If those brokers serve clients and this data \
         directory is a copy, run `drave recover new-cluster` on it instead",
        name_brokers(&unreported)
    );
    Ok(())
}

/// Prints a plan for brokers that follow different plans. Fails if it would discard clients' data.
fn explain_reconciliation(plan: &Plan) -> anyhow::Result<()> {
    print_line("The brokers have not all applied the same plan. This plan covers every group.\n")?;
    explain::restore(plan)?;
    ensure!(
        plan.unknown.is_empty() && plan.losses.iter().all(|(_, loss)| !loss.has_client_data),
        "nothing was changed: clients have written to both sides. Copy the data directories, and \
         then choose which side to keep with `drave recover restore --prefer ID`"
    );
    Ok(())
}

/// Refuses to make this broker the voter of a group that has a leader. That happens if another
/// broker has run since its report was written.
fn check_leaderless(
    plan: &Plan,
    scope: Scope,
    here: u32,
    running: &BTreeMap<u32, Running>,
) -> anyhow::Result<()> {
    // A restore on a late broker joins the groups that the other brokers already serve.
    let kept = plan.groups.iter().filter(|it| it.keeper.broker == here);
    for group in kept.filter(|it| scope != Scope::Restore || it.new_voters.is_some()) {
        if let Some((broker, _)) = running
            .iter()
            .find(|it| it.1.with_leader.contains_key(&group.group))
        {
            bail!(
                "nothing was changed: broker {broker} knows a leader of {}, so the reports are \
                 outdated; start broker {here}, or stop all brokers and write new reports",
                group.kept.name,
            );
        }
    }
    Ok(())
}

/// A running broker that has not named its data directory counts as a survivor, even if it is in
/// `--lost`. The plan then omits groups that cannot elect a leader.
fn check_identified(lost: &[u32], running: &BTreeMap<u32, Running>) -> anyhow::Result<()> {
    let is_unidentified = |broker: &&u32| running.get(broker).is_some_and(|it| it.node.is_none());
    match lost.iter().find(is_unidentified) {
        None => Ok(()),
        Some(broker) => bail!(
            "nothing was changed: broker {broker} is listed as lost, but is running and has not \
             reported which disk it has. Wait until that broker has started, or stop it, and \
             repeat the command"
        ),
    }
}

/// Fails unless every group can elect a leader, or can be recovered on another broker.
/// `listed` is this broker if `--lost` has it.
fn nothing_to_change(plan: &Plan, listed: Option<u32>) -> anyhow::Result<()> {
    if let Some(here) = listed {
        bail!(
            "--lost includes this broker ({here}): run the command on a surviving broker, and list \
             only the brokers whose disks are lost"
        );
    }
    let remaining = explain::remaining(plan).join("\n");
    ensure!(
        plan.waiting.is_empty() && plan.without_copy.is_empty() && plan.unreadable.is_empty(),
        "nothing was changed, and some groups cannot elect a leader.\n{remaining}"
    );
    print_line(&match remaining.as_str() {
        "" => "no group needs the lost brokers to elect a leader: there is nothing to do".into(),
        remaining => format!("there is nothing to do on this broker.\n{remaining}"),
    })
}
