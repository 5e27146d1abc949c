//! Chooses which copy of each Raft group to keep when a cluster is restored from disk backups.
//! Pure: the same reports always give the same plan.
//!
//! If all copies share one history, Raft's election rule selects the most up-to-date log. If the
//! cluster ran after an earlier restore, the histories may have diverged: each of two copies can
//! have committed entries that the other lacks. The plan then keeps the copy of the broker that the
//! operator prefers, or else the copy with more such entries.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use drave_metadata::state::image::{METADATA_GROUP, PARTITION_GROUP_MIN};
use uuid::Uuid;

use super::report::{ReplicaReport, Report};

#[derive(Clone, Debug, Default)]
pub(super) struct RestoreOptions {
    /// Brokers whose disks and backups are lost.
    pub(super) without: Vec<u32>,
    /// The broker whose history is kept if copies have diverged.
    pub(super) prefer: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupPlan {
    pub(super) group: u64,
    pub(super) name: String,
    /// The broker whose copy is kept.
    pub(super) leader: u32,
    /// Index and term of the kept copy's last entry.
    pub(super) last: (u64, u64),
    /// When that copy was last written, in ms since 1970; 0 if unknown.
    pub(super) last_ms: i64,
    /// The voters according to the kept copy.
    pub(super) voters: Vec<u32>,
    /// For each copy, the index after the last entry that it shares with the kept copy.
    pub(super) forks: BTreeMap<u32, u64>,
    /// Committed data that only the discarded copies have.
    pub(super) losses: Vec<Loss>,
}

/// Data that is lost when diverged copies are discarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Loss {
    /// Brokers that hold all of the data or a prefix of it. The first broker holds all of it.
    pub(super) brokers: Vec<u32>,
    /// Number of lost committed entries.
    pub(super) entries: u64,
    /// Records in those entries; `None` if the group is not a partition, or they can't be counted.
    pub(super) records: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) groups: Vec<GroupPlan>,
    /// Names of groups that are not in the kept metadata. Their data is deleted.
    pub(super) unknown: Vec<String>,
}

/// Chooses the copy to keep for each group.
pub(super) fn choose(reports: &[Report], options: &RestoreOptions) -> anyhow::Result<Plan> {
    check(reports)?;
    let mut copies: BTreeMap<u64, BTreeMap<u32, &ReplicaReport>> = BTreeMap::new();
    for report in reports {
        for replica in &report.replicas {
            let of_group = copies.entry(replica.group).or_default();
            of_group.insert(report.broker, replica);
        }
    }
    let Some(metadata) = copies.get(&METADATA_GROUP.0) else {
        bail!("no report contains the cluster metadata: pass the reports of all brokers");
    };
    let by_broker: BTreeMap<u32, &Report> = reports.iter().map(|it| (it.broker, it)).collect();
    let kept = by_broker[&furthest(metadata, options.prefer)];
    let known: BTreeSet<u64> = kept.known.iter().copied().collect();
    let (mut groups, mut unknown) = (Vec::new(), Vec::new());
    for (group, copies) in copies {
        // Diverged histories give the same group id to partitions of different topics.
        let (own, foreign): (BTreeMap<_, _>, BTreeMap<_, _>) =
            copies.into_iter().partition(|(id, _)| {
                let topics = (by_broker[id].topics.get(&group)).zip(kept.topics.get(&group));
                topics.is_none_or(|(topic, kept_topic)| topic == kept_topic)
            });
        if let Some((broker, copy)) = foreign.first_key_value() {
            ensure!(
                !own.is_empty(),
                "the metadata of broker {} assigns the Raft group of {} to another topic, of which \
                 no broker has a copy: use --prefer {broker}",
                kept.broker,
                copy.name
            );
            unknown.push(copy.name.clone());
        }
        // A broker does not open its copy if the retained metadata assigns the group to other
        // brokers.
        let mut usable = own.clone();
        if let Some(placed) = kept.placed.get(&group)
            && placed.iter().any(|id| own.contains_key(id))
        {
            usable.retain(|id, _| placed.contains(id));
        }
        let mut planned = plan(group, &own, furthest(&usable, options.prefer));
        planned.forks.extend(foreign.into_keys().map(|id| (id, 0)));
        if known.contains(&group) {
            groups.push(planned);
        } else {
            unknown.push(planned.name);
        }
    }
    check_voters(&groups, reports, &options.without)?;
    Ok(Plan { groups, unknown })
}

fn check(reports: &[Report]) -> anyhow::Result<()> {
    let mut brokers = BTreeSet::new();
    for report in reports {
        let broker = report.broker;
        ensure!(
            brokers.insert(broker),
            "two reports are from broker {broker}: pass one report for each broker"
        );
        ensure!(
            report.cluster == reports[0].cluster,
            "the reports of broker {broker} and broker {} are from different clusters",
            reports[0].broker
        );
    }
    Ok(())
}

/// Checks that every voter is accounted for: a missing copy might have a longer log.
fn check_voters(groups: &[GroupPlan], reports: &[Report], lost: &[u32]) -> anyhow::Result<()> {
    let has_report = |broker: &u32| reports.iter().any(|report| report.broker == *broker);
    for group in groups {
        let mut absent = group.voters.iter().filter(|voter| !has_report(voter));
        if let Some(broker) = absent.clone().find(|voter| !lost.contains(voter)) {
            bail!(
                "broker {broker} has a replica of {}, but its report is missing: pass the report, \
                 or --without {broker} if the broker's disk and all of its backups are lost",
                group.name
            );
        }
        let count = absent.by_ref().count();
        ensure!(
            count * 2 < group.voters.len(),
            "{} of {} copies of {} are lost, so no majority remains: run \
             `drave recover --lost` on a broker that still has a copy",
            count,
            group.voters.len(),
            group.name
        );
    }
    Ok(())
}

/// Returns the index after the last entry that is common to both copies; `None` if their logs do
/// not overlap.
///
/// A restored cluster reuses the terms that followed its backup, so equal terms at one index do not
/// prove that the logs are equal up to it.
fn fork_of(copy: &ReplicaReport, other: &ReplicaReport) -> Option<u64> {
    let differs = |index: &u64| {
        let terms = (copy.term_history.term_at(*index)).zip(other.term_history.term_at(*index));
        terms.is_some_and(|(term, other_term)| {
            let commands = (copy.first_commands.get(&term)).zip(other.first_commands.get(&term));
            term != other_term || commands.is_some_and(|(one, another)| one != another)
        })
    };
    let terms = copy
        .term_history
        .terms()
        .iter()
        .chain(other.term_history.terms());
    let differing = terms.map(|(_, start)| *start).filter(differs);
    differing
        .chain(copy.term_history.fork(&other.term_history))
        .min()
}

/// Returns the number of committed entries in `copy` that `other` lacks.
fn surplus(copy: &ReplicaReport, other: &ReplicaReport) -> u64 {
    // If the logs do not overlap, `other` lacks at least the entries after its end.
    let fork = fork_of(copy, other);
    (copy.committed_end).saturating_sub(fork.unwrap_or(other.term_history.end()))
}

/// Returns the broker whose copy is kept.
///
/// Each copy in turn narrows the candidates to the copies that can replace it, if there are any.
/// The preferred copy goes first, then the copies with the most committed entries. Raft's election
/// rule chooses among the remaining candidates.
fn furthest(copies: &BTreeMap<u32, &ReplicaReport>, prefer: Option<u32>) -> u32 {
    let reach = |id: &u32| {
        copies[id]
            .term_history
            .last()
            .map(|(index, term)| (term, index))
    };
    let mut candidates: Vec<u32> = copies.keys().copied().collect();
    let mut by_priority = candidates.clone();
    // A learner cannot be elected, and no voter would reach the end of its log without a leader.
    let is_voter = |id: &u32| copies[id].voters.contains(id);
    if candidates.iter().any(is_voter) {
        candidates.retain(is_voter);
    }
    by_priority
        .sort_by_key(|id| Reverse((prefer == Some(*id), copies[id].committed_end, reach(id))));
    for id in &by_priority {
        let can_replace =
            |other: &u32| surplus(copies[id], copies[other]) == 0 && reach(other) >= reach(id);
        if candidates.iter().any(can_replace) {
            candidates.retain(can_replace);
        }
    }
    let latest = candidates
        .into_iter()
        .max_by_key(|id| (reach(id), prefer == Some(*id)));
    latest.expect("every group has at least one copy")
}

fn plan(group: u64, copies: &BTreeMap<u32, &ReplicaReport>, leader: u32) -> GroupPlan {
    let best = copies[&leader];
    // If the logs have no known entry in common, the older log has no usable entries.
    let fork = |copy: &ReplicaReport| fork_of(copy, best).unwrap_or(0);
    let mut losing: Vec<_> = (copies.iter())
        .map(|(broker, copy)| (*broker, *copy, surplus(copy, best)))
        .filter(|(_, _, entries)| *entries > 0)
        .collect();
    losing.sort_by_key(|(_, _, entries)| Reverse(*entries));
    let mut losses: Vec<Loss> = Vec::new();
    for (broker, copy, entries) in losing {
        let has_all = |loss: &&mut Loss| surplus(copy, copies[&loss.brokers[0]]) == 0;
        match losses.iter_mut().find(has_all) {
            Some(loss) => loss.brokers.push(broker),
            None => losses.push(Loss {
                brokers: vec![broker],
                entries,
                records: records_after(copy, best, fork(copy))
                    .filter(|_| group >= PARTITION_GROUP_MIN),
            }),
        }
    }
    GroupPlan {
        group,
        name: best.name.clone(),
        leader,
        last: best.term_history.last().unwrap_or_default(),
        last_ms: best.last_ms,
        voters: best.voters.clone(),
        forks: copies.iter().map(|(id, copy)| (*id, fork(copy))).collect(),
        losses,
    }
}

/// Returns the number of records in `copy` from the index `fork` onward. One of the two logs starts
/// a term or ends at `fork`, so the report of that log has the offset.
fn records_after(copy: &ReplicaReport, other: &ReplicaReport, fork: u64) -> Option<i64> {
    let offset = |copy: &ReplicaReport, at: u64| {
        let mut offsets = copy.offsets.iter();
        offsets.find(|(index, _)| *index == at).map(|it| it.1)
    };
    let end = offset(copy, copy.term_history.end())?;
    let from = offset(copy, fork).or_else(|| offset(other, fork))?;
    Some(end - from)
}

/// Returns the incarnations of a data directory that the brokers have seen or that their metadata
/// lists.
pub(super) fn incarnations(reports: &[Report], broker: u32, directory: Uuid) -> Vec<u64> {
    let met = reports.iter().flat_map(|report| &report.met);
    let of_it = met.filter(|(id, on, _)| (*id, *on) == (broker, directory));
    of_it.map(|(_, _, incarnation)| *incarnation).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PARTITION: u64 = PARTITION_GROUP_MIN;

    /// Builds a log copy from pairs of term and first index. Entries before `committed_end` are
    /// known to be committed. Each entry has 10 records.
    fn copy(group: u64, terms: &[(u64, u64)], end: u64, committed_end: u64) -> ReplicaReport {
        let term_history = json!({ "first": 0, "end": end, "terms": terms });
        let starts = terms.iter().map(|(_, index)| *index).chain([end]);
        ReplicaReport {
            group,
            name: format!("group-{group}"),
            term_history: serde_json::from_value(term_history).expect("a term history"),
            committed_end,
            voters: vec![1, 2, 3],
            last_ms: 5,
            offsets: starts.map(|index| (index, index as i64 * 10)).collect(),
            first_commands: BTreeMap::new(),
        }
    }

    fn report(broker: u32, replica: ReplicaReport) -> Report {
        Report {
            format: 1,
            broker,
            directory: Uuid::from_u128(broker.into()),
            cluster: Some(Uuid::from_u128(9)),
            met: vec![(1, Uuid::from_u128(1), u64::from(broker) + 70)],
            known: vec![METADATA_GROUP.0, PARTITION],
            topics: BTreeMap::new(),
            placed: BTreeMap::new(),
            replicas: vec![copy(METADATA_GROUP.0, &[(1, 0)], 5, 5), replica],
        }
    }

    fn decide(copies: [ReplicaReport; 3], prefer: Option<u32>) -> GroupPlan {
        let reports: Vec<_> = (1..).zip(copies).map(|(id, it)| report(id, it)).collect();
        let without = Vec::new();
        let plan = choose(&reports, &RestoreOptions { without, prefer }).expect("a plan");
        plan.groups[1].clone()
    }

    #[test]
    fn the_copy_with_the_latest_term_is_kept_over_a_former_leaders_longer_log() {
        let copies = [
            copy(PARTITION, &[(1, 0)], 40, 30),
            copy(PARTITION, &[(1, 0), (2, 32)], 36, 34),
            copy(PARTITION, &[(1, 0), (2, 32)], 37, 35),
        ];
        let plan = decide(copies, None);
        assert_eq!((plan.leader, plan.last), (3, (36, 2)));
        assert_eq!(plan.forks, BTreeMap::from([(1, 32), (2, 36), (3, 37)]));
        assert_eq!(plan.losses, []);
    }

    #[test]
    fn the_diverged_history_with_more_data_is_kept_unless_another_is_preferred() {
        let copies = || {
            [
                copy(PARTITION, &[(1, 0), (2, 30)], 33, 33),
                copy(PARTITION, &[(1, 0), (2, 30)], 33, 33),
                copy(PARTITION, &[(1, 0)], 50, 50),
            ]
        };
        let plan = decide(copies(), None);
        assert_eq!(plan.leader, 3);
        let loss = |brokers: &[u32], entries, records| Loss {
            brokers: brokers.to_vec(),
            entries,
            records: Some(records),
        };
        assert_eq!(plan.losses, [loss(&[1, 2], 3, 30)]);
        let preferred = decide(copies(), Some(2));
        assert_eq!(preferred.leader, 2);
        assert_eq!(preferred.losses, [loss(&[3], 20, 200)]);
    }

    #[test]
    fn the_preferred_history_is_kept_whichever_of_its_brokers_is_specified() {
        let restored = || copy(PARTITION, &[(1, 0), (2, 30)], 33, 33);
        for broker in [1, 2] {
            let copies = [restored(), restored(), copy(PARTITION, &[(1, 0)], 50, 50)];
            assert_eq!(decide(copies, Some(broker)).leader, broker);
        }
    }

    #[test]
    fn the_latest_copy_of_the_longest_history_is_kept_in_any_order() {
        let other = copy(PARTITION, &[(1, 0), (2, 30)], 50, 50);
        // The last entries may be acknowledged although no copy has stored their commit index.
        let same_term = [
            copy(PARTITION, &[(1, 0)], 70, 60),
            copy(PARTITION, &[(1, 0)], 65, 60),
            other.clone(),
        ];
        let later_term = [
            copy(PARTITION, &[(1, 0), (3, 30), (4, 60)], 62, 30),
            copy(PARTITION, &[(1, 0), (3, 30)], 60, 60),
            other,
        ];
        for mut copies in [same_term, later_term] {
            let expected = copies[0].term_history.last();
            // Alternating swaps visit all six orders.
            for step in 0..6 {
                assert_eq!(Some(decide(copies.clone(), None).last), expected, "{step}");
                copies.swap(step % 2, step % 2 + 1);
            }
        }
    }

    #[test]
    fn the_copy_of_a_learner_is_not_kept() {
        let reports: Vec<_> = (1..)
            .zip([30, 40, 35, 50])
            .map(|(id, end)| report(id, copy(PARTITION, &[(1, 0)], end, end)))
            .collect();
        let plan = choose(&reports, &RestoreOptions::default()).expect("a plan");
        let group = &plan.groups[1];
        assert_eq!((group.leader, group.last), (2, (39, 1)));
    }

    #[test]
    fn a_copy_on_a_broker_that_the_kept_metadata_does_not_assign_is_discarded() {
        // The partition was reassigned from broker 3 to broker 4 before the last backup.
        let mut reports: Vec<_> = (1..)
            .zip([30, 40, 35, 50])
            .map(|(id, end)| report(id, copy(PARTITION, &[(1, 0)], end, end)))
            .collect();
        for report in &mut reports {
            report.placed.insert(PARTITION, vec![1, 2, 3]);
        }
        reports[3].replicas[1].voters = vec![1, 2, 4];
        let plan = choose(&reports, &RestoreOptions::default()).expect("a plan");
        let group = &plan.groups[1];
        assert_eq!((group.leader, group.last), (2, (39, 1)));
        assert_eq!(group.losses[0].brokers, [4]);
    }

    #[test]
    fn a_log_that_starts_after_the_end_of_the_other_logs_is_kept() {
        let restored = || copy(PARTITION, &[(1, 0), (2, 30)], 33, 33);
        let mut purged = copy(PARTITION, &[(1, 100)], 200, 200);
        let term_history = json!({ "first": 100, "end": 200, "terms": [(1, 100)] });
        purged.term_history = serde_json::from_value(term_history).expect("a term history");
        assert_eq!(decide([restored(), restored(), purged], None).leader, 3);
    }

    /// Sets a field in the JSON of a report or a replica.
    fn with_field<T>(object: T, name: &str, value: serde_json::Value) -> T
    where
        T: serde::Serialize + serde::de::DeserializeOwned,
    {
        let mut object = serde_json::to_value(object).expect("JSON");
        object[name] = value;
        serde_json::from_value(object).expect("a valid field")
    }

    #[test]
    fn histories_that_have_used_the_same_term_are_distinguished() {
        let restored = || copy(PARTITION, &[(1, 0), (2, 30)], 90, 90);
        let original = copy(PARTITION, &[(1, 0), (2, 33)], 80, 80);
        let plan = decide([restored(), restored(), original], Some(3));
        assert_eq!(plan.forks, BTreeMap::from([(1, 30), (2, 30), (3, 80)]));

        // The term starts at the same index in both histories.
        let written_at = |stamp: i64| {
            let commands = BTreeMap::from([(2_u64, (stamp, 7_u32))]);
            with_field(restored(), "first_commands", json!(commands))
        };
        let plan = decide([written_at(6), written_at(6), written_at(5)], Some(3));
        assert_eq!(plan.forks, BTreeMap::from([(1, 30), (2, 30), (3, 90)]));
        assert_eq!(plan.losses[0].brokers, [1, 2]);
    }

    #[test]
    fn a_topic_is_not_restored_from_another_topic_with_the_same_group_id() {
        let of_topic = |broker: u32, topic: u128, end: u64| {
            let replica = copy(PARTITION, &[(1, 0)], end, end);
            let topics = BTreeMap::from([(PARTITION, Uuid::from_u128(topic))]);
            with_field(report(broker, replica), "topics", json!(topics))
        };
        let mut reports = [of_topic(1, 7, 90), of_topic(2, 7, 90), of_topic(3, 8, 20)];
        reports[2].replicas[0] = copy(METADATA_GROUP.0, &[(1, 0), (2, 4)], 9, 9);
        let plan = choose(&reports, &RestoreOptions::default()).expect("a plan");
        let partition = &plan.groups[1];
        assert_eq!(partition.leader, 3);
        assert_eq!(partition.forks, BTreeMap::from([(1, 0), (2, 0), (3, 20)]));
        assert_eq!(plan.unknown, [format!("group-{PARTITION}")]);

        reports[2].replicas.pop();
        assert!(choose(&reports, &RestoreOptions::default()).is_err());
    }

    #[test]
    fn a_restore_must_account_for_every_voter() {
        let whole = || copy(PARTITION, &[(1, 0)], 9, 9);
        let two = [report(1, whole()), report(2, whole())];
        let options = |without: &[u32]| RestoreOptions {
            without: without.to_vec(),
            prefer: None,
        };
        let error = choose(&two, &options(&[])).unwrap_err().to_string();
        assert!(error.contains("--without 3"), "{error}");
        assert!(choose(&two, &options(&[3])).is_ok());
        let error = choose(&two[..1], &options(&[2, 3]))
            .unwrap_err()
            .to_string();
        assert!(error.contains("2 of 3 copies"), "{error}");
        assert!(choose(&[two[0].clone(), two[0].clone()], &options(&[3])).is_err());
        assert_eq!(incarnations(&two, 1, Uuid::from_u128(1)), [71, 72]);
    }

    #[test]
    fn the_plan_lists_groups_that_the_metadata_lacks() {
        let mut reports = [1, 2, 3].map(|id| report(id, copy(PARTITION, &[(1, 0)], 9, 9)));
        for report in &mut reports {
            report.known.pop();
        }
        let plan = choose(&reports, &RestoreOptions::default()).expect("a plan");
        assert_eq!(plan.unknown, [format!("group-{PARTITION}")]);
        assert_eq!(plan.groups.len(), 1);
    }
}
