//! Prints a plan for the operator: which copies are kept, what is lost, and what remains to do.

use std::collections::BTreeSet;

use drave_admin::inspect::times;
use drave_cli::output::{count, print_line, table};
use drave_metadata::name_brokers;
use drave_metadata::state::names::summarize;

use super::plan::{GroupPlan, Plan};

const COPY_WARNING: &str = "Is this data directory a copy of a cluster that is still in use? Then do \
    not continue, because this broker could stop that cluster. Run `drave recover new-cluster` first.";
const SAME_REPORTS: &str = "Use the same reports and options on every broker.";

pub(super) fn restore(plan: &Plan) -> anyhow::Result<()> {
    let brokers: BTreeSet<u32> = plan.groups.iter().map(|it| it.keeper.broker).collect();
    let rows = brokers.iter().map(|broker| {
        let kept = || (plan.groups.iter()).filter(|it| it.keeper.broker == *broker);
        let last_ms = kept().map(|group| group.kept.last_ms).max();
        vec![
            broker.to_string(),
            kept().count().to_string(),
            times::utc(last_ms.unwrap_or(0)),
        ]
    });
    print_line(&table(&["BROKER", "GROUPS KEPT", "LAST WRITE"], rows).trim_fmt())?;
    print_line("\nAll later writes are lost, including acknowledged records.")?;
    if plan.groups.iter().any(|it| it.new_voters.is_some()) {
        print_line("\nThese groups continue from a single copy:\n")?;
        print_recovered(plan)?;
    }
    print_losses(plan)?;
    if !plan.losses.is_empty() {
        print_line(
            "\nIf the copies have diverged, `drave recover restore --prefer ID` keeps those of \
             another broker.",
        )?;
    }
    print_lost_disks(plan)?;
    print_line(&format!(
        "\nEvery data directory without a report will be fenced, unless it is empty.\n{COPY_WARNING}"
    ))?;
    print_line(&format!("\n{SAME_REPORTS}"))
}

pub(super) fn quorum_loss(plan: &Plan, has_reports: bool) -> anyhow::Result<()> {
    if !plan.groups.is_empty() {
        print_recovered(plan)?;
        print_line(&format!(
            "\n{} will continue from the copies above. All later records are lost, including \
             acknowledged records. Committed offsets beyond an END OFFSET are rewound to it. An \
             open transaction is aborted, unless its coordinator knows that it was committed.",
            count(plan.groups.len(), "group"),
        ))?;
    }
    print_losses(plan)?;
    if has_reports {
        print_line(&format!("\n{SAME_REPORTS}"))?;
    }
    if !plan.lost.is_empty() {
        print_lost_disks(plan)?;
        print_line(COPY_WARNING)?;
    }
    Ok(())
}

fn print_lost_disks(plan: &Plan) -> anyhow::Result<()> {
    let brokers: BTreeSet<u32> = plan.lost.iter().map(|it| it.broker).collect();
    if brokers.is_empty() {
        return Ok(());
    }
    print_line(&format!(
        "\nThe lost disks of {} will be fenced. A broker that runs on one stops when it reaches \
         the recovered cluster. Until then, keep clients away from it.",
        name_brokers(&Vec::from_iter(brokers))
    ))
}

/// Lists the groups that get new voters.
fn print_recovered(plan: &Plan) -> anyhow::Result<()> {
    let row = |group: &GroupPlan| {
        let kept = &group.kept;
        let voters: BTreeSet<u32> = kept.voters().map(|it| it.broker).collect();
        let voters: Vec<String> = voters.iter().map(u32::to_string).collect();
        let mut row = vec![
            kept.name.clone(),
            voters.join(","),
            group.keeper.broker.to_string(),
            kept.end_offset()
                .map_or("-".to_owned(), |it| it.to_string()),
        ];
        row.extend(match kept.term_history.last() {
            Some((index, _)) => [index.to_string(), times::utc(kept.last_ms)],
            None => ["none: restarts empty", "-"].map(str::to_owned),
        });
        row
    };
    let header = [
        "GROUP",
        "REPLICAS",
        "KEPT ON",
        "END OFFSET",
        "LAST ENTRY",
        "LAST WRITE",
    ];
    let recovered = plan.groups.iter().filter(|it| it.new_voters.is_some());
    print_line(&table(&header, recovered.map(row)).trim_fmt())
}

/// Lists the data that a surviving broker has but loses, and the groups that are not recovered.
fn print_losses(plan: &Plan) -> anyhow::Result<()> {
    if !plan.losses.is_empty() {
        let rows = plan.losses.iter().map(|(name, loss)| {
            let lost = match loss.records {
                Some(records) => count(records.try_into().unwrap_or(0), "record"),
                None => count(loss.entries.try_into().unwrap_or(0), "change"),
            };
            let brokers: Vec<String> = loss.brokers.iter().map(u32::to_string).collect();
            vec![name.clone(), brokers.join(", "), lost]
        });
        print_line(
            "\nSome copies have diverged, or were reassigned away. The following data will be \
             lost:\n",
        )?;
        print_line(&table(&["GROUP", "ONLY ON BROKERS", "LOST"], rows).trim_fmt())?;
    }
    if !plan.unknown.is_empty() {
        let (number, names) = summarize(plan.unknown.values().cloned());
        let groups = count(number, "partition");
        print_line(&format!(
            "\nThe kept metadata does not include {groups}, whose data will be deleted: {names}"
        ))?;
    }
    if !plan.deferred.is_empty() {
        print_line(&format!(
            "\nNo copy is left of {}. Each restarts without committed offsets when all its brokers \
             have returned with new disks, under their own ids.",
            count(plan.deferred.len(), "coordinator group"),
        ))?;
    }
    let remaining = remaining(plan).into_iter();
    remaining
        .map(|line| format!("\n{line}"))
        .try_for_each(|it| print_line(&it))
}

/// Describes the groups that this plan does not recover, each kind with its remedy.
pub(super) fn remaining(plan: &Plan) -> Vec<String> {
    let mut lines = Vec::new();
    if !plan.elsewhere.is_empty() {
        let brokers: BTreeSet<u32> = plan.elsewhere.values().flatten().copied().collect();
        let steps = if plan.keeps_controller() {
            "Stop one such broker at a time, run this command there, and start it again"
        } else {
            "Stop each such broker, and run this command there too"
        };
        lines.push(format!(
            "The best copy of {} may be on {}. {steps}.",
            count(plan.elsewhere.len(), "group"),
            name_brokers(&Vec::from_iter(brokers)),
        ));
    }
    if !plan.waiting.is_empty() {
        lines.push(format!(
            "For {}, the election of a leader depends on {}, to which there is no connection. \
             Start each such broker, or add it to --lost if its disk is lost.",
            count(plan.waiting.len(), "group"),
            name_brokers(&Vec::from_iter(plan.missing.iter().copied())),
        ));
    }
    if !plan.unreadable.is_empty() {
        let names: Vec<&str> = plan.unreadable.values().map(String::as_str).collect();
        lines.push(format!(
            "Not recovered, because a copy is unreadable: {}. If another broker has a copy, \
             `drave recover restore` continues from it. Otherwise restore a backup.",
            names.join(", "),
        ));
    }
    if !plan.without_copy.is_empty() {
        let names: Vec<&str> = plan.without_copy.values().map(String::as_str).collect();
        lines.push(format!(
            "No copy is left of {}: {}. See \"Groups without a copy\" in docs/MAINTENANCE.md.",
            count(names.len(), "partition"),
            names.join(", "),
        ));
    }
    lines
}
