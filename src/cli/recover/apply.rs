//! Applies one broker's part of a plan to its data directory.
//!
//! The broker refuses to start until the last step is complete. Every step can be repeated, so an
//! interrupted command is run again with the same reports.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow, ensure};
use drave_base::utc;
use drave_broker::recovery::{self, RecoveredPartition};
use drave_cli::output::{count, print_line, print_message};
use drave_metadata::state::image::{METADATA_GROUP, PARTITION_GROUP_MIN};
use drave_raft::restoration::{self, Adapted};
use drave_raft::{GroupId, LogError, ReplicaId, quorum_loss};
use drave_storage::generation::Generation;
use drave_storage::{DataDirectory, SharedStore, Write};
use uuid::Uuid;

use super::copies::fork_of;
use super::plan::{self, GroupPlan, Plan, Scope};
use super::report::{ReplicaReport, Report};

/// Why a broker refuses to start after an interrupted command.
pub(super) const INTERRUPTED: &str =
    "`drave recover` was interrupted: run it again on this broker with the same arguments";

/// The origin of [`clock_term`]: 2026-01-01 in seconds since 1970.
const CLOCK_ORIGIN_SECONDS: i64 = 1_767_225_600;
/// Half of the range of a leader epoch. A later time (after 2060) counts as a wrong clock.
const CLOCK_TERM_MAX: u64 = 1 << 30;
const REPORT_AGE_SECONDS_MAX: u64 = 15 * 60;

/// Returns the term from which a restore continues: one term for each second.
///
/// Clients detect lost records by leader epochs, so no term of the lost history may be reused. A
/// fixed distance from the backup's term would repeat if the same backup is restored twice.
fn clock_term(now_ms: i64) -> Option<u64> {
    let seconds = u64::try_from(now_ms / 1_000 - CLOCK_ORIGIN_SECONDS).ok()?;
    (seconds <= CLOCK_TERM_MAX).then_some(seconds)
}

/// All brokers take the time from the reports. A replica with a later term would depose the leader.
fn restore_term(reports: &[Report]) -> Option<u64> {
    reports
        .iter()
        .filter_map(|it| clock_term(it.written_at_ms))
        .max()
}

/// Warns if the reports may be those of an earlier restore, or have no usable time.
pub(super) fn warn_of_old_reports(reports: &[Report]) {
    let terms = restore_term(reports).zip(clock_term(utc::now_ms()));
    if terms.is_none_or(|(reported, now)| reported.abs_diff(now) > REPORT_AGE_SECONDS_MAX) {
        let warning = "the reports are old, or a clock is wrong. If an earlier restore has used \
                       them, write new reports, or consumers can skip records";
        print_message("warning", warning);
    }
}

/// Checks that the data directory is as its report describes it, apart from what an earlier run of
/// the same plan has changed. `now` describes the directory as it is.
pub(super) fn check_unchanged(now: &Report, reports: &[Report], plan: &Plan) -> anyhow::Result<()> {
    let broker = now.broker;
    let own = reports.iter().find(|report| report.broker == broker);
    let own = own.with_context(|| {
        format!("the report of broker {broker} is missing: pass the reports of all brokers")
    })?;
    let mut incarnations = plan::incarnations(reports, broker, own.directory);
    incarnations.push(own.incarnation);
    let has_run = !incarnations.contains(&now.incarnation);
    ensure!(
        own.directory == now.directory
            && (own.replicas == now.replicas || (!has_run && is_as_planned(own, now, plan))),
        "the data directory of broker {broker} has changed since its report was written: stop all \
         brokers and run `drave recover report` again on each"
    );
    Ok(())
}

/// Whether each log differs from its report only after the point at which the plan cuts it.
fn is_as_planned(reported: &Report, now: &Report, plan: &Plan) -> bool {
    fn by_group(report: &Report) -> BTreeMap<u64, &ReplicaReport> {
        report.replicas.iter().map(|it| (it.group, it)).collect()
    }
    let (before, after) = (by_group(reported), by_group(now));
    let planned: BTreeMap<u64, &GroupPlan> = plan.groups.iter().map(|it| (it.group, it)).collect();
    before.keys().chain(after.keys()).all(|group| {
        let (before, after) = (before.get(group), after.get(group));
        let Some(planned) = planned.get(group) else {
            let history = |copy: Option<&&ReplicaReport>| copy.map(|it| it.term_history.clone());
            return history(before) == history(after)
                || (after.is_none() && plan.unknown.contains_key(group));
        };
        let shared = before.zip(after).and_then(|(a, b)| fork_of(a, b));
        let mut needed = planned.forks.get(&now.broker).copied().unwrap_or(0);
        let last = after.and_then(|it| it.term_history.last());
        let end = last.map_or(0, |(index, _)| index + 1);
        // Any other entry after the cut was written by a broker, and the plan would delete it.
        let is_expected = end <= needed
            || last == before.and_then(|it| it.term_history.last())
            || last == Some((needed, planned.next_term));
        if planned.keeper.broker != now.broker {
            needed = needed.min(end);
        }
        is_expected && shared.unwrap_or(0) >= needed
    })
}

/// Prepares this broker's copies.
pub(super) fn run(
    directory: &DataDirectory,
    store: &SharedStore,
    scope: Scope,
    plan: &Plan,
    reports: &[Report],
    generation: Generation,
) -> anyhow::Result<()> {
    let node = ReplicaId {
        broker: directory.broker_id(),
        directory: directory.directory_id(),
    };
    directory.require_decision(INTERRUPTED)?;
    // The logs that the plan changes no longer show which directories were lost.
    directory.set_generation(generation)?;
    DataDirectory::mark_recovered(directory.path())?;
    let kept = plan
        .groups
        .iter()
        .filter(|it| it.keeper.broker == node.broker);
    let partitions = kept.filter(|it| it.group >= PARTITION_GROUP_MIN);
    let partitions = partitions.map(|it| RecoveredPartition::new(it.group, it.next_term));
    let deferred = plan.deferred.iter();
    let deferred = deferred.map(|(group, term)| RecoveredPartition::new(*group, *term));
    recovery::add(directory, partitions.chain(deferred).collect())?;
    // The kept metadata may assign these group ids to new topics before this broker has started.
    let mut unknown = plan.unknown.clone();
    for group in &plan.groups {
        unknown.remove(&group.group);
    }
    for group in unknown.into_keys() {
        store.log(GroupId(group))?.submit(Write::Drop, None);
    }
    let term_min = restore_term(reports).filter(|_| scope == Scope::Restore);
    let mut emptied = 0;
    for group in plan.groups.iter().rev() {
        if group.group == METADATA_GROUP.0 {
            // The metadata changes last: a repeated run needs it to recognize logs of other topics.
            store.flush()?;
        }
        let adapted = adapt(store, node, group, term_min);
        let adapted = adapted.map_err(|reason| anyhow!("{}: {reason}", group.kept.name))?;
        emptied += usize::from(adapted == Some(Adapted::Emptied));
    }
    let cluster = reports.iter().find_map(|report| report.cluster);
    if let Some(cluster) = cluster.filter(|_| directory.cluster_id().is_none()) {
        // If all initial voters have new disks, they must not form a new cluster.
        quorum_loss::vote_in(store, METADATA_GROUP, node, 1)?;
        store.flush()?;
        directory.set_cluster_id(cluster.as_u128())?;
    }
    store.flush()?;
    // Only a restore supersedes a newer copy of this directory that the other brokers have seen.
    let mut known = plan::incarnations(reports, node.broker, Uuid::from_u128(node.directory));
    known.retain(|_| scope == Scope::Restore);
    directory.decide(&known)?;
    if emptied > 0 {
        print_line(&format!(
            "{} of broker {} will be copied from the other brokers",
            count(emptied, "group"),
            node.broker
        ))?;
    }
    Ok(())
}

/// Makes this broker's log follow the kept copy. Returns `None` if the group is not on this broker.
fn adapt(
    store: &SharedStore,
    node: ReplicaId,
    plan: &GroupPlan,
    term_min: Option<u64>,
) -> Result<Option<Adapted>, LogError> {
    let (group, Some(fork)) = (GroupId(plan.group), plan.forks.get(&node.broker)) else {
        return Ok(None);
    };
    let adapted = restoration::follow(store, group, *fork, plan.floor)?;
    if let Some(voters) = plan
        .new_voters
        .clone()
        .filter(|_| plan.keeper.broker == node.broker)
    {
        quorum_loss::replace_voters(store, group, plan.keeper, voters, plan.next_term)?;
    }
    if let Some(term) = plan.vote_term.max(term_min) {
        // A keeper on an earlier version has a lower term. After a later vote in its own name,
        // openraft would neither let it lead nor let it campaign.
        quorum_loss::vote_in(store, group, node, term)?;
    }
    Ok(Some(adapted))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use drave_storage::{Entry, MemoryDisk, memory};

    use super::*;
    use crate::cli::recover::report;

    const PARTITION: GroupId = GroupId(PARTITION_GROUP_MIN);

    /// A store with a partition's log, whose metadata an earlier restore has emptied.
    fn store_without_metadata() -> SharedStore {
        let store: SharedStore = Arc::new(MemoryDisk::new(memory::Sync::Always));
        let blank = Entry {
            index: 0,
            term: 1,
            tag: 0,
            stamp: 0,
            checksum: 0,
            payload: Bytes::new(),
        };
        let log = store.log(PARTITION).unwrap();
        log.submit(Write::Append(vec![blank]), None);
        store
    }

    #[test]
    fn a_wrong_clock_does_not_exhaust_the_leader_epochs() {
        let times = [0, (CLOCK_ORIGIN_SECONDS + 7) * 1_000, i64::MAX];
        assert_eq!(times.map(clock_term), [None, Some(7), None]);
    }

    #[test]
    fn a_report_includes_logs_that_the_local_metadata_lacks() {
        let path = tempfile::tempdir().unwrap();
        let directory = DataDirectory::open_or_format(path.path(), 1).unwrap();
        let report = report::read(&directory, &store_without_metadata()).unwrap();
        let groups: Vec<u64> = report.replicas.iter().map(|it| it.group).collect();
        assert_eq!(groups, [PARTITION.0]);
        assert!(!report.groups.contains_key(&PARTITION.0));
    }

    #[test]
    fn a_log_that_has_grown_since_its_report_is_not_cut() {
        use crate::cli::recover::plan::tests::{copy, recover, report};
        let with = |terms: &[(u64, u64)], end| report(1, copy(PARTITION.0, terms, end, 9));
        let reports = [with(&[(1, 0)], 9)];
        let plan = recover(&reports, &[2, 3], &[]);
        let recovered = [(1, 0), (1 + quorum_loss::TERMS_AHEAD, 9)];
        let now = [
            with(&recovered, 10),
            with(&recovered, 11),
            with(&[(1, 0)], 10),
        ];
        let accepted = now.map(|now| check_unchanged(&now, &reports, &plan).is_ok());
        assert_eq!(accepted, [true, false, false]);
    }

    #[test]
    fn a_restore_deletes_logs_that_the_kept_metadata_lacks() {
        let path = tempfile::tempdir().unwrap();
        let directory = DataDirectory::open_or_format(path.path(), 1).unwrap();
        let store = store_without_metadata();
        let reports = [report::read(&directory, &store).unwrap()];
        let plan = Plan {
            unknown: [(PARTITION.0, String::new())].into(),
            ..Plan::default()
        };
        run(
            &directory,
            &store,
            Scope::Restore,
            &plan,
            &reports,
            Generation::default(),
        )
        .unwrap();
        assert_eq!(store.log(PARTITION).unwrap().state().last, None);
        assert!(directory.is_recovered().unwrap());
    }
}
