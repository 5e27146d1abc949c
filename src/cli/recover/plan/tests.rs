//! The plan for given reports.

use serde_json::json;

use super::*;

pub(super) const PARTITION: u64 = PARTITION_GROUP_MIN;

/// Replicas on the brokers' original directories.
fn members(brokers: &[u32]) -> Vec<Member> {
    let replica = |&broker: &u32| ReplicaId {
        broker,
        directory: broker.into(),
    };
    brokers.iter().map(replica).map(Member::from).collect()
}

/// Builds a log copy from pairs of term and first index. Entries before `committed_end` are
/// known to be committed. Each entry has 10 records.
pub(crate) fn copy(
    group: u64,
    terms: &[(u64, u64)],
    end: u64,
    committed_end: u64,
) -> ReplicaReport {
    let term_history = json!({ "first": 0, "end": end, "terms": terms });
    let starts = terms.iter().map(|(_, index)| *index).chain([end]);
    ReplicaReport {
        group,
        name: format!("group-{group}"),
        term_history: serde_json::from_value(term_history).expect("a term history"),
        committed_end,
        quorums: vec![members(&[1, 2, 3])],
        learners: Vec::new(),
        last_ms: 5,
        offsets: starts.map(|index| (index, index as i64 * 10)).collect(),
        ..ReplicaReport::default()
    }
}

pub(crate) fn report(broker: u32, replica: ReplicaReport) -> Report {
    let group = |group: u64| {
        let known = GroupReport {
            name: format!("group-{group}"),
            topic: (group == PARTITION).then_some(Uuid::from_u128(7)),
            holders: members(&[1, 2, 3]),
        };
        (group, known)
    };
    Report {
        broker,
        directory: Uuid::from_u128(broker.into()),
        cluster: Some(Uuid::from_u128(9)),
        met: vec![(1, Uuid::from_u128(1), u64::from(broker) + 70)],
        groups: [METADATA_GROUP.0, PARTITION].map(group).into(),
        replicas: vec![copy(METADATA_GROUP.0, &[(1, 0)], 5, 5), replica],
        ..Report::default()
    }
}

/// The report of a broker whose disk was replaced.
fn new_disk(broker: u32) -> Report {
    Report {
        broker,
        directory: Uuid::from_u128(100 + u128::from(broker)),
        ..Report::default()
    }
}

fn restore(reports: &[Report], lost: &[u32], prefer: Option<u32>) -> anyhow::Result<Plan> {
    choose(Input {
        scope: Scope::Restore,
        reports,
        running: &BTreeMap::new(),
        lost,
        prefer,
    })
}

pub(crate) fn recover(reports: &[Report], lost: &[u32], running: &[Running]) -> Plan {
    let broker = |it: &Running| (it.node.expect("a known node").broker, it.clone());
    let input = Input {
        scope: Scope::QuorumLoss,
        reports,
        running: &running.iter().map(broker).collect(),
        lost,
        prefer: None,
    };
    choose(input).expect("a plan")
}

/// The plan for the partition.
struct Decision {
    leader: u32,
    last: (u64, u64),
    forks: BTreeMap<u32, u64>,
    losses: Vec<Loss>,
    new_voters: Vec<u32>,
}

fn decision(plan: &Plan) -> Option<Decision> {
    let group = plan.groups.iter().find(|it| it.group == PARTITION)?;
    let voters = group.new_voters.iter().flatten();
    Some(Decision {
        leader: group.keeper.broker,
        last: group.floor,
        forks: group.forks.clone(),
        losses: plan
            .losses
            .iter()
            .map(|(_, it)| it.clone())
            .filter(|it| it.records.is_some())
            .collect(),
        new_voters: voters.map(|it| it.broker).collect(),
    })
}

fn decide(copies: [ReplicaReport; 3], prefer: Option<u32>) -> Decision {
    let reports: Vec<_> = (1..).zip(copies).map(|(id, it)| report(id, it)).collect();
    decision(&restore(&reports, &[], prefer).expect("a plan")).expect("a planned partition")
}

/// Reports of brokers from 1 on, whose copies of the partition have these ends.
fn with_ends(ends: &[u64]) -> Vec<Report> {
    let copies = ends
        .iter()
        .map(|end| copy(PARTITION, &[(1, 0)], *end, *end));
    (1..).zip(copies).map(|(id, it)| report(id, it)).collect()
}

fn assign(reports: &mut [Report], brokers: &[u32]) {
    for known in reports
        .iter_mut()
        .filter_map(|it| it.groups.get_mut(&PARTITION))
    {
        known.holders = members(brokers);
    }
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
        has_client_data: true,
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
fn a_learner_with_the_best_copy_becomes_the_only_voter() {
    let decide = |ends: &[u64]| {
        let mut reports = with_ends(ends);
        assign(&mut reports, &[1, 2, 3, 4]);
        let group = decision(&restore(&reports, &[], None).expect("a plan")).expect("a partition");
        (group.leader, group.last, group.new_voters)
    };
    assert_eq!(decide(&[30, 40, 35, 41]), (4, (40, 1), vec![4]));
    assert_eq!(decide(&[30, 40, 35, 40]), (2, (39, 1), vec![]));
}

#[test]
fn a_copy_on_a_broker_that_the_kept_metadata_does_not_assign_is_listed_as_lost() {
    // The partition was reassigned from broker 3 to broker 4 before the last backup.
    let mut reports = with_ends(&[30, 40, 35, 50]);
    reports[3].replicas[1].quorums = vec![members(&[1, 2, 4])];
    let group = decision(&restore(&reports, &[], None).expect("a plan")).expect("a partition");
    assert_eq!((group.leader, group.last), (2, (39, 1)));
    assert_eq!(group.losses[0].brokers, [4]);

    let plan = recover(&reports[3..], &[1, 2, 3], &[]);
    assert_eq!(plan.losses[0].1.records, Some(500));
    assert!(plan.without_copy.contains_key(&PARTITION));
}

#[test]
fn a_log_that_starts_after_the_end_of_the_other_logs_is_kept() {
    let restored = || copy(PARTITION, &[(1, 0), (2, 30)], 33, 33);
    let mut purged = copy(PARTITION, &[(1, 100)], 200, 200);
    let term_history = json!({ "first": 100, "end": 200, "terms": [(1, 100)] });
    purged.term_history = serde_json::from_value(term_history).expect("a term history");
    assert_eq!(decide([restored(), restored(), purged], None).leader, 3);
}

#[test]
fn histories_that_have_used_the_same_term_are_distinguished() {
    let restored = || copy(PARTITION, &[(1, 0), (2, 30)], 90, 90);
    let original = copy(PARTITION, &[(1, 0), (2, 33)], 80, 80);
    let plan = decide([restored(), restored(), original], Some(3));
    assert_eq!(plan.forks, BTreeMap::from([(1, 30), (2, 30), (3, 80)]));

    // The term starts at the same index in both histories.
    let written_at = |stamp: i64| {
        let first_commands = BTreeMap::from([(2, (stamp, 7))]);
        ReplicaReport {
            first_commands,
            ..restored()
        }
    };
    let plan = decide([written_at(6), written_at(6), written_at(5)], Some(3));
    assert_eq!(plan.forks, BTreeMap::from([(1, 30), (2, 30), (3, 90)]));
    assert_eq!(plan.losses[0].brokers, [1, 2]);
}

#[test]
fn a_topic_is_not_restored_from_another_topic_with_the_same_group_id() {
    let mut reports = with_ends(&[90, 90, 20]);
    let known = reports[2].groups.get_mut(&PARTITION).expect("a group");
    known.topic = Some(Uuid::from_u128(8));
    reports[2].replicas[0] = copy(METADATA_GROUP.0, &[(1, 0), (2, 4)], 9, 9);
    let plan = restore(&reports, &[], None).expect("a plan");
    let partition = decision(&plan).expect("a partition");
    assert_eq!(partition.leader, 3);
    assert_eq!(partition.forks, BTreeMap::from([(1, 0), (2, 0), (3, 20)]));
    assert_eq!(
        plan.unknown,
        [(PARTITION, format!("group-{PARTITION}"))].into()
    );

    reports[2].replicas.pop();
    assert!(restore(&reports, &[], None).is_err());
}

#[test]
fn a_restore_must_account_for_every_voter() {
    let two = with_ends(&[9, 9]);
    let plan = |reports, lost| restore(reports, lost, None).expect("a plan");
    assert_eq!(plan(&two, &[]).missing, [3].into());
    assert!(plan(&two, &[3]).missing.is_empty());
    let new_voters = |plan| decision(&plan).expect("a partition").new_voters;
    assert!(new_voters(plan(&two, &[3])).is_empty());
    assert_eq!(new_voters(plan(&two[..1], &[2, 3])), [1]);
    assert!(restore(&[two[0].clone(), two[0].clone()], &[3], None).is_err());
    assert_eq!(incarnations(&two, 1, Uuid::from_u128(1)), [71, 72]);
}

#[test]
fn the_plan_lists_groups_that_the_metadata_lacks() {
    let mut reports = with_ends(&[9, 9, 9]);
    for report in &mut reports {
        report.groups.remove(&PARTITION);
    }
    let plan = restore(&reports, &[], None).expect("a plan");
    assert_eq!(
        plan.unknown,
        [(PARTITION, format!("group-{PARTITION}"))].into()
    );
    assert_eq!(plan.groups.len(), 1);
}

#[test]
fn a_broker_with_a_new_disk_does_not_count_for_its_lost_replicas() {
    let mut reports = with_ends(&[9]);
    let alone = recover(&reports, &[3], &[]);
    assert!(alone.groups.is_empty() && alone.waiting.contains(&PARTITION));
    let replaced = new_disk(2);
    let running = Running {
        node: Some(replaced.node()),
        ..Running::default()
    };
    let with_report = [reports[0].clone(), replaced.clone()];
    let mut plans = vec![
        recover(&reports, &[3], &[running]),
        recover(&with_report, &[3], &[]),
    ];
    for known in reports[0].groups.values_mut() {
        known.holders[1] = replaced.node().into();
    }
    plans.push(recover(&reports, &[3], &[]));
    for plan in &plans {
        assert_eq!(decision(plan).expect("a partition").new_voters, [1]);
    }
}

#[test]
fn a_stopped_replacement_disk_is_lost_only_together_with_the_metadata_quorum() {
    let (mut reports, replacement) = (with_ends(&[9]), new_disk(3).node());
    reports[0].replicas[1].quorums = vec![members(&[1, 3])];
    assign(&mut reports, &[1, 3]);
    assert!(recover(&reports, &[3], &[]).replaced.is_empty());
    for known in reports[0].groups.values_mut() {
        *known.holders.last_mut().expect("broker 3") = replacement.into();
    }
    assert_eq!(recover(&reports, &[3], &[]).replaced, [3].into());
    assert!(recover(&reports, &[2, 3], &[]).replaced.is_empty());
    let running = Running {
        node: Some(replacement),
        ..Running::default()
    };
    let plan = recover(&reports, &[3], &[running]);
    assert!(plan.replaced.is_empty() && plan.keeps_controller());
    assert_eq!(plan.lost, [members(&[3])[0].id()].into());
}

#[test]
fn a_majority_that_waits_for_the_lost_keeper_of_an_earlier_recovery_is_recovered() {
    let mut reports = with_ends(&[9, 8]);
    for (floor, expected) in [(8, None), (9, Some(vec![1]))] {
        for report in &mut reports {
            report.replicas[1].floor = Some((floor, 1));
        }
        let planned = decision(&recover(&reports, &[3], &[]));
        assert_eq!(planned.map(|it| it.new_voters), expected);
    }
}

#[test]
fn a_running_broker_keeps_its_group_from_being_forked() {
    let reports = with_ends(&[9, 8, 10]);
    let running = |broker: usize| Running {
        node: Some(reports[broker - 1].node()),
        described: [PARTITION].into(),
        copies: [(PARTITION, reports[broker - 1].replicas[1].clone())].into(),
        ..Running::default()
    };
    assert!(
        recover(&reports[..1], &[2, 3], &[running(2)])
            .groups
            .is_empty()
    );
    let mut five = reports[..1].to_vec();
    five[0].replicas[1].quorums = vec![members(&[1, 2, 3, 4, 5])];
    let learner = |broker: usize| {
        let mut running = running(broker);
        running
            .copies
            .insert(PARTITION, five[0].replicas[1].clone());
        let copy = running.copies.get_mut(&PARTITION).expect("a copy");
        copy.term_history = reports[broker - 1].replicas[1].term_history.clone();
        running
    };
    let behind = recover(&five, &[3, 4, 5], &[learner(2)]);
    assert_eq!(decision(&behind).expect("a partition").new_voters, [1]);
    let ahead = recover(&five, &[2, 4, 5], &[learner(3)]);
    assert!(decision(&ahead).is_none());
    assert_eq!(ahead.elsewhere[&PARTITION], [3].into());
    let led = Running {
        with_leader: [(PARTITION, 2)].into(),
        ..learner(2)
    };
    assert!(decision(&recover(&five, &[3, 4, 5], &[led])).is_none());
}

#[test]
fn a_group_without_a_copy_restarts_empty_on_one_new_disk_unless_a_bucket_has_its_records() {
    let mut reports = with_ends(&[9]);
    reports[0].replicas.pop();
    assign(&mut reports, &[4, 3, 2]);
    reports.extend([new_disk(2), new_disk(3)]);
    let group = decision(&recover(&reports, &[4], &[])).expect("a partition");
    assert_eq!(
        (group.new_voters, group.last),
        (vec![3], (0, 1 + TERMS_AHEAD))
    );
    reports[0].has_bucket = true;
    assert!(
        recover(&reports, &[4], &[])
            .without_copy
            .contains_key(&PARTITION)
    );
    assert_eq!(recover(&reports, &[4, 9], &[]).unknown_brokers, [9]);
}

#[test]
fn a_group_with_an_unreadable_copy_is_neither_emptied_nor_deleted() {
    use crate::cli::recover::corruption::Corruption;
    let mut survivor = report(1, copy(PARTITION, &[(1, 0)], 9, 9));
    survivor.replicas.pop();
    survivor.corrupt = [(PARTITION, Corruption::Unreadable(String::new()))].into();
    let plan = recover(&[survivor], &[2, 3], &[]);
    let planned = Vec::from_iter(plan.groups.iter().map(|it| it.group));
    assert_eq!(planned, [METADATA_GROUP.0]);
    assert!(plan.unknown.is_empty() && plan.unreadable.contains_key(&PARTITION));
}

#[test]
fn a_diverged_copy_with_records_outranks_a_longer_one_with_only_elections() {
    let written = copy(PARTITION, &[(1, 0), (2, 5)], 7, 7);
    let mut idle = copy(PARTITION, &[(1, 0), (3, 5)], 9, 9);
    idle.offsets = vec![(0, 0), (5, 50), (9, 50)];
    let plan = restore(&[report(1, written), report(2, idle)], &[3], None).expect("a plan");
    let group = plan.groups.last().expect("the partition");
    assert_eq!(group.keeper.broker, 1);
    assert!(group.vote_term > Some(3));
    assert!(plan.losses.iter().all(|it| !it.1.has_client_data));
}

#[test]
fn entries_that_a_recovery_has_replaced_count_as_committed() {
    let recovered = copy(PARTITION, &[(1, 0), (1 + TERMS_AHEAD, 5)], 7, 7);
    let killed = copy(PARTITION, &[(1, 0)], 6, 5);
    let reports = [report(1, recovered), report(2, killed)];
    for (prefer, records) in [(1, 10), (2, 20)] {
        let plan = restore(&reports, &[3], Some(prefer)).expect("a plan");
        let decision = decision(&plan).expect("the partition");
        assert_eq!(decision.leader, prefer);
        assert_eq!(decision.losses[0].records, Some(records));
    }
}

#[test]
fn blank_entries_of_a_reused_term_do_not_pass_for_the_commands_of_another_copy() {
    let span = |start: u64, end: u64, tag: u8| json!({ "indexes": { "start": start, "end": end }, "entry": [tag, 0, 0] });
    let openings = |spans: &[serde_json::Value]| {
        serde_json::from_str(&json!({ "2": spans }).to_string()).expect("openings")
    };
    let mut written = copy(PARTITION, &[(1, 0), (2, 5)], 20, 20);
    written.openings = openings(&[span(5, 6, 0), span(6, 7, 16)]);
    for (blanks, fork) in [(1_u64, 6_u64), (2, 5)] {
        let mut idle = copy(PARTITION, &[(1, 0), (2, 5)], 5 + blanks, 5 + blanks);
        idle.openings = openings(&[span(5, 5 + blanks, 0)]);
        assert_eq!(fork_of(&idle, &written), Some(fork));
        assert_eq!(fork_of(&written, &idle), Some(fork));
    }
}
