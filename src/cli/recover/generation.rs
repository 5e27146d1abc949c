//! Checks that the reports describe the present, and derives the
//! [generation](drave_storage::generation) that a plan starts. Pure.

use anyhow::{bail, ensure};
use drave_metadata::state::image::METADATA_GROUP;
use drave_storage::generation::{DirectoryKey, Fence, Generation, Recovery, Side};
use drave_storage::incarnations::start_number;

use super::plan::{self, Plan, Scope};
use super::report::Report;

fn side(report: &Report) -> Side<'_> {
    Side {
        directory: DirectoryKey::new(report.broker, report.directory.as_u128()),
        has_joined: report.cluster.is_some(),
        generation: report.generation.as_ref(),
    }
}

/// The reasons for which a directory is fenced, or would be beside the other reported ones.
fn fences(report: &Report, reports: &[Report]) -> Vec<Fence> {
    let by_others = reports.iter().map(|it| side(report).fenced_by(side(it)));
    by_others.chain([report.fence]).flatten().collect()
}

/// Refuses the reports of an earlier recovery or drill.
pub(super) fn check_current(reports: &[Report], lost: &[u32]) -> anyhow::Result<()> {
    for report in reports {
        let broker = report.broker;
        let seen = plan::incarnations(reports, broker, report.directory);
        ensure!(
            (seen.into_iter()).all(|it| start_number(it) <= start_number(report.incarnation)),
            "nothing was changed: the report of broker {broker} is outdated, because the broker \
             has run since. Write a new report. If the disk is lost, leave the report out and \
             pass --lost {broker}. If it was restored from a backup, use `drave recover restore`"
        );
        let holders = report.groups.values().flat_map(|it| &it.holders);
        let mut own = holders.map(|it| it.id()).filter(|it| it.broker == broker);
        let is_new_disk = report.replicas.is_empty() || own.any(|it| !it.is_on(report.node()));
        ensure!(
            is_new_disk || !lost.contains(&broker),
            "nothing was changed: broker {broker} is in --lost, but has a report with data. If \
             the disk is lost, leave the report out. Otherwise remove the broker from --lost"
        );
    }
    Ok(())
}

/// Returns the scope that a recovery needs. Brokers that follow different plans may each have a
/// quorum of the same group, so all groups are then reconciled. `reports` are those of the operator.
pub(super) fn scope(now: &Report, reports: &[Report]) -> anyhow::Result<Scope> {
    let is_lost = |it: &&Report| fences(it, reports).contains(&Fence::Lost);
    if let Some(Report { broker, .. }) = reports.iter().chain([now]).find(is_lost) {
        bail!(
            "nothing was changed: an earlier recovery has declared the data directory of broker \
             {broker} lost. Recover on the other brokers without its report and with \
             --lost {broker}, or see \"Fenced brokers\" in docs/MAINTENANCE.md"
        );
    }
    if let Some(fence) = now.fence.filter(|_| reports.is_empty()) {
        bail!("nothing was changed on broker {}: {fence}", now.broker);
    }
    let is_consistent = |it: &Report| !it.is_undecided && fences(it, reports).is_empty();
    Ok(if reports.iter().all(is_consistent) {
        Scope::QuorumLoss
    } else {
        Scope::Restore
    })
}

/// Returns the generation of the directory `now` after the plan. Brokers that compute the same
/// plan from the same reports get the same generation.
pub(super) fn next(
    now: &Report,
    reports: &[Report],
    scope: Scope,
    plan: &Plan,
) -> anyhow::Result<Generation> {
    let mut next = Generation::default();
    for report in reports {
        match &report.generation {
            Some(generation) => next.merge(generation),
            None => ensure!(
                fences(report, reports).is_empty(),
                "nothing was changed: an earlier recovery has declared broker {} lost; upgrade \
                 drave on that broker, and write its report again",
                report.broker
            ),
        }
    }
    if !plan.groups.is_empty() || !plan.deferred.is_empty() || plan.loses_internal_topic {
        let number = next.number().saturating_add(1);
        next.0.insert(recovery(number, reports, scope, plan)?);
    }
    let own = now.generation.clone().unwrap_or_default();
    ensure!(
        own.0.is_subset(&next.0) && (now.fence.is_none() || own != next),
        "nothing was changed: broker {} has applied or met another plan since its report was \
         written; stop all brokers, and pass a new report from each",
        now.broker
    );
    Ok(next)
}

fn recovery(
    number: u32,
    reports: &[Report],
    scope: Scope,
    plan: &Plan,
) -> anyhow::Result<Recovery> {
    let groups = plan.groups.iter();
    let groups: Vec<_> = groups
        .map(|it| (it.group, it.keeper, it.floor, &it.forks, &it.new_voters))
        .collect();
    // A broker on an earlier version applies the plan without storing a generation.
    let participants = reports.iter().filter(|it| it.generation.is_some());
    // Once the metadata has a single new voter, a new directory can only join through this
    // generation. That proves nothing while a version without generations may join.
    let metadata = plan.groups.iter().find(|it| it.group == METADATA_GROUP.0);
    let is_only_entrance = metadata.is_some_and(|it| {
        it.new_voters.as_ref().is_some_and(|all| all.len() == 1)
            && reports.iter().any(|it| it.requires_generations)
            && reports.iter().all(|it| it.generation.is_some())
    });
    // A backup does not know the disks and brokers that have joined after it.
    let fences_unknown = is_only_entrance || scope == Scope::Restore;
    let lost = plan.lost.iter();
    Ok(Recovery {
        number,
        plan: Recovery::digest(&serde_json::to_vec(&(groups, &plan.deferred))?),
        participants: participants.map(|it| side(it).directory).collect(),
        lost: (lost.map(|it| DirectoryKey::new(it.broker, it.directory))).collect(),
        other_survivors: fences_unknown.then(|| plan.other_survivors.clone()),
    })
}
