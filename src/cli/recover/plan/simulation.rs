//! Runs the plan against a model of Raft. A seed drives elections, replication and replaced disks,
//! and then destroys some brokers. The model, not the plan, decides who can lead afterwards.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::tests::{PARTITION, copy, recover, report};
use super::*;

const SEEDS: u64 = 3_000;
const STEPS: usize = 120;

#[derive(Clone, Debug, PartialEq)]
struct Entry {
    term: u64,
    /// The members from this entry on.
    quorums: Vec<Vec<ReplicaId>>,
    learners: Vec<ReplicaId>,
}

#[derive(Clone, Debug, Default)]
struct Node {
    id: ReplicaId,
    log: Vec<Entry>,
    committed_end: usize,
    /// Term and index of the entry that this node requires of a leader.
    floor: Option<(u64, u64)>,
}

impl Node {
    fn reach(&self) -> Option<(u64, u64)> {
        Some((self.log.last()?.term, self.log.len() as u64 - 1))
    }

    fn shared_with(&self, log: &[Entry]) -> usize {
        self.log.iter().zip(log).take_while(|(a, b)| a == b).count()
    }

    fn has_quorums(&self, is_counted: impl Fn(ReplicaId) -> bool) -> bool {
        let has_majority = |voters: &Vec<ReplicaId>| {
            voters.iter().filter(|it| is_counted(**it)).count() * 2 > voters.len()
        };
        (self.log.last()).is_some_and(|last| last.quorums.iter().all(has_majority))
    }

    fn wins(&self, voters: &[&Node]) -> bool {
        let grants = |it: &&Node| it.reach().max(it.floor) <= self.reach();
        let is_voter = |last: &Entry| last.quorums.concat().contains(&self.id);
        self.log.last().is_some_and(is_voter)
            && voters.iter().any(|it| it.id == self.id && grants(it))
            && self.has_quorums(|id| voters.iter().any(|it| it.id == id && grants(it)))
    }
}

#[derive(Default)]
struct Model {
    nodes: Vec<Node>,
    leader: Option<usize>,
    term: u64,
    committed: Vec<Entry>,
}

impl Model {
    fn new(brokers: u32) -> Model {
        let ids = (1..=brokers).map(|broker| ReplicaId {
            broker,
            directory: broker.into(),
        });
        let first = Entry {
            term: 0,
            quorums: vec![ids.clone().collect()],
            learners: Vec::new(),
        };
        let node = |id| Node {
            id,
            log: vec![first.clone()],
            ..Node::default()
        };
        Model {
            nodes: ids.map(node).collect(),
            ..Model::default()
        }
    }

    fn step(&mut self, rng: &mut StdRng) {
        let at = rng.random_range(0..self.nodes.len());
        match (rng.random_range(0..60), self.leader) {
            (0, _) => self.replace_disk(at),
            (1..6, _) | (_, None) => {
                let voters = self.nodes.iter().filter(|_| rng.random_bool(0.8));
                if self.nodes[at].wins(&voters.collect::<Vec<_>>()) {
                    (self.term, self.leader) = (self.term + 1, Some(at));
                    self.append(at, false);
                }
            }
            (6..25, Some(leader)) => self.append(leader, true),
            (_, Some(leader)) => self.replicate(leader, at, rng.random_range(1..12)),
        }
    }

    fn replace_disk(&mut self, at: usize) {
        let mut id = self.nodes[at].id;
        id.directory += 100;
        self.nodes[at] = Node {
            id,
            ..Node::default()
        };
        self.leader = self.leader.filter(|leader| *leader != at);
    }

    /// Appends a record, or the next step that replaces the voters on replaced disks.
    fn append(&mut self, leader: usize, may_change_members: bool) {
        let current: Vec<ReplicaId> = self.nodes.iter().map(|it| it.id).collect();
        let node = &mut self.nodes[leader];
        let mut entry = node.log.last().expect("a leader has a log").clone();
        let is_settled = self.committed.last() == Some(&entry) && entry.term == self.term;
        entry.term = self.term;
        if may_change_members && is_settled {
            let mut new = current.clone();
            new.retain(|it| !entry.quorums[0].contains(it));
            if entry.quorums.len() == 2 {
                entry.quorums.remove(0);
            } else if entry.learners != new {
                entry.learners = new;
            } else if !new.is_empty() {
                entry.quorums.push(current);
                entry.learners.clear();
            }
        }
        node.log.push(entry);
    }

    fn replicate(&mut self, leader: usize, to: usize, entries: usize) {
        let from = self.nodes[leader].clone();
        let (follower, last) = (&mut self.nodes[to], from.log.last().expect("a log"));
        if last.learners.contains(&follower.id) || last.quorums.concat().contains(&follower.id) {
            let end = from
                .log
                .len()
                .min(follower.shared_with(&from.log) + entries);
            follower.log = from.log[..end].to_vec();
            follower.committed_end = follower.committed_end.max(from.committed_end.min(end));
        }
        let is_stored = |end: &usize| {
            let has = |it: &Node| it.shared_with(&from.log) >= *end;
            from.log[end - 1].term == self.term
                && from.has_quorums(|id| self.nodes.iter().any(|it| it.id == id && has(it)))
        };
        if let Some(end) = (self.committed.len() + 1..=from.log.len()).rfind(is_stored) {
            self.committed = from.log[..end].to_vec();
            self.nodes[leader].committed_end = end;
        }
    }

    fn report(&self, node: &Node, bug: Option<Bug>) -> Report {
        let member = |id: &ReplicaId| match bug {
            Some(Bug::IdentifyByBroker) => Member::from(self.nodes[id.broker as usize - 1].id),
            _ => Member::from(*id),
        };
        let members = |all: &Vec<ReplicaId>| all.iter().map(member).collect::<Vec<_>>();
        let mut terms: Vec<(u64, u64)> = node.log.iter().map(|it| it.term).zip(0..).collect();
        terms.dedup_by_key(|(term, _)| *term);
        let mut replica = copy(
            PARTITION,
            &terms,
            node.log.len() as u64,
            node.committed_end as u64,
        );
        let last = node.log.last();
        replica.quorums = last
            .iter()
            .flat_map(|it| &it.quorums)
            .map(members)
            .collect();
        replica.learners = last.map_or_else(Vec::new, |it| members(&it.learners));
        let is_learner = !replica.voters().any(|it| it == node.id);
        let mut report = report(node.id.broker, replica);
        if last.is_none() || (is_learner && bug == Some(Bug::IgnoreLearners)) {
            report.replicas.pop();
        }
        report.directory = Uuid::from_u128(node.id.directory);
        for known in report.groups.values_mut() {
            known.holders = self.nodes.iter().map(|it| it.id.into()).collect();
        }
        report
    }
}

/// The faults of the released command, planted in the plan's input.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    IdentifyByBroker,
    IgnoreLearners,
    /// Each survivor makes itself the only voter.
    IgnoreOtherSurvivors,
}

fn apply(plan: &Plan, node: &mut Node) {
    let Some(group) = plan.groups.iter().find(|it| it.group == PARTITION) else {
        return;
    };
    node.log.truncate(group.forks[&node.id.broker] as usize);
    node.floor = Some((group.floor.1, group.floor.0));
    if let Some(voters) = group
        .new_voters
        .as_ref()
        .filter(|_| group.keeper == node.id)
    {
        node.log.push(Entry {
            term: group.next_term,
            quorums: vec![voters.iter().copied().collect()],
            learners: Vec::new(),
        });
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), &'static str> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut model = Model::new(rng.random_range(3..=5));
    (0..rng.random_range(1..STEPS)).for_each(|_| model.step(&mut rng));
    let nodes = model.nodes.iter().cloned();
    let (before, lost): (Vec<Node>, Vec<Node>) = nodes.partition(|_| rng.random_bool(0.5));
    let lost: Vec<u32> = lost.iter().map(|it| it.id.broker).collect();
    if before.iter().all(|it| it.log.is_empty()) {
        return Ok(());
    }
    let reports: Vec<Report> = before.iter().map(|it| model.report(it, bug)).collect();
    // Without reports, a survivor knows only the members in its own log.
    let is_known = |node: &Node| {
        let last = node
            .log
            .last()
            .map(|it| [it.quorums.concat(), it.learners.clone()].concat());
        last.is_some_and(|all| before.iter().all(|other| all.contains(&other.id)))
    };
    let is_refused = |own: &[Report]| recover(own, &lost, &[]).undecided().is_some();
    let needs_reports = !before.iter().all(is_known) || reports.chunks(1).any(is_refused);
    let has_reports = rng.random_bool(0.5) || needs_reports;
    let (mut after, mut is_listed) = (before.clone(), false);
    for (at, node) in after.iter_mut().enumerate() {
        let mut lost = lost.clone();
        if !has_reports && bug == Some(Bug::IgnoreOtherSurvivors) {
            lost.extend(before.iter().map(|it| it.id.broker));
        }
        let own = &reports[at..=at];
        let plan = recover(if has_reports { &reports } else { own }, &lost, &[]);
        is_listed |= !plan.losses.is_empty();
        apply(&plan, node);
    }
    let subset = |bits: usize| -> Vec<&Node> {
        let chosen = after
            .iter()
            .enumerate()
            .filter(|(at, _)| bits >> at & 1 == 1);
        chosen.map(|(_, node)| node).collect()
    };
    let elects = |bits: usize| after.iter().any(|it| it.wins(&subset(bits)));
    let all = (1 << after.len()) - 1;
    if !elects(all) {
        return Err("no leader");
    }
    if (1..all).any(|bits| elects(bits) && elects(all ^ bits)) {
        return Err("two leaders");
    }
    let held = before
        .iter()
        .map(|it| it.shared_with(&model.committed))
        .max();
    let furthest = before
        .iter()
        .max_by_key(|it| it.reach())
        .expect("a survivor");
    // Without reports, Raft's election rule decides.
    let changed = before.iter().zip(&after).filter(|(a, b)| a.log != b.log);
    // A survivor with outdated voters then outranks one that still has its quorum. The latter finds
    // the loss when it starts, and keeps its data.
    is_listed |= !has_reports && (1..after.len()).contains(&changed.count());
    let needed = if has_reports {
        held
    } else {
        Some(furthest.shared_with(&model.committed))
    };
    let mut leaders = after.iter().filter(|it| it.wins(&subset(all)));
    if !is_listed && leaders.any(|it| Some(it.shared_with(&model.committed)) < needed) {
        return Err("a committed entry is lost");
    }
    Ok(())
}

#[test]
fn every_recovery_elects_one_leader_with_all_surviving_entries() {
    for seed in 0..SEEDS {
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_model_finds_each_planted_bug() {
    for (bug, violation) in [
        (Bug::IdentifyByBroker, "no leader"),
        (Bug::IgnoreLearners, "a committed entry is lost"),
        (Bug::IgnoreOtherSurvivors, "two leaders"),
    ] {
        let mut outcomes = (0..SEEDS).map(|seed| run(seed, Some(bug)));
        assert!(outcomes.any(|it| it == Err(violation)), "{bug:?}");
    }
}
