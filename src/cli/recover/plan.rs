//! Plans the recovery of every Raft group from the brokers' reports. Pure: the same input always
//! gives the same plan, so each broker can apply its part alone.
//!
//! The plan keeps the best copy of a group. If Raft could not elect that copy's replica, the plan
//! makes it the only voter. A replica is identified by its data directory, so a broker that has
//! returned with a new disk does not count for the replicas that it has lost.
//!
//! A command without the other brokers' reports may not know their copies. One such replica
//! then becomes a voter too, and Raft elects the better copy once both have run the command.

#[cfg(test)]
mod simulation;
#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use drave_metadata::audit_topic::AUDIT_TOPIC;
use drave_metadata::name_brokers;
use drave_metadata::schemas_topic::SCHEMAS_TOPIC;
use drave_metadata::state::image::{METADATA_GROUP, PARTITION_GROUP_MIN};
use drave_raft::ReplicaId;
use drave_raft::quorum_loss::TERMS_AHEAD;
use uuid::Uuid;

use super::copies::{Copies, Loss, fork_of, furthest, losses};
use super::report::{GroupReport, Member, ReplicaReport, Report};
use super::running::Running;

/// The distance between the terms in which different keepers would continue as the only voter. If
/// two plans fork a group, its copies then differ in their terms, and a later plan finds the fork.
const TERMS_PER_KEEPER: u64 = 1 << 8;

/// Which groups a plan changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Only the groups that cannot elect a leader.
    QuorumLoss,
    /// All groups. Backups have lost votes, so Raft might elect a replica that lacks entries.
    Restore,
}

/// Everything that a plan is computed from.
#[derive(Clone, Copy)]
pub(super) struct Input<'a> {
    pub(super) scope: Scope,
    /// The stopped brokers, which apply the plan.
    pub(super) reports: &'a [Report],
    /// The brokers that are running. A broker's report takes precedence.
    pub(super) running: &'a BTreeMap<u32, Running>,
    /// The brokers that the operator has declared lost.
    pub(super) lost: &'a [u32],
    /// The broker whose history is kept if copies have diverged.
    pub(super) prefer: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupPlan {
    pub(super) group: u64,
    /// The replica whose copy is kept.
    pub(super) keeper: ReplicaId,
    /// The kept copy. Its log is empty if no copy has survived.
    pub(super) kept: ReplicaReport,
    /// Index and term of the entry that every leader must have.
    pub(super) floor: (u64, u64),
    /// For each broker with a copy or an assigned replica, the index after the last entry that it
    /// shares with the kept copy.
    pub(super) forks: BTreeMap<u32, u64>,
    /// The new voters, if the group could not elect the keeper.
    pub(super) new_voters: Option<BTreeSet<ReplicaId>>,
    /// The lowest term of the entries that are written after the recovery.
    pub(super) next_term: u64,
    /// A term above those of all copies, in a restore or if a discarded copy has the latest term.
    /// Its last leader would otherwise depose the keeper, and clients would ignore the new epochs.
    pub(super) vote_term: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) groups: Vec<GroupPlan>,
    /// Committed data that only discarded copies have, with the name of its group.
    pub(super) losses: Vec<(String, Loss)>,
    /// Ids and names of logs that are not in the kept metadata. They are deleted.
    pub(super) unknown: BTreeMap<u64, String>,
    /// The partitions that have no copy and do not restart empty, by group id.
    pub(super) without_copy: BTreeMap<u64, String>,
    /// The groups that are left unchanged because a copy is unreadable, by id.
    pub(super) unreadable: BTreeMap<u64, String>,
    /// The coordinators that restart empty when their brokers return, each with its first term.
    pub(super) deferred: BTreeMap<u64, u64>,
    /// The groups that the command must recover on other brokers, by id.
    pub(super) elsewhere: BTreeMap<u64, BTreeSet<u32>>,
    /// The groups of which no copy is known, but most of whose assigned replicas exist.
    pub(super) presumed: BTreeSet<u64>,
    /// The groups that have lost a voter, and need a broker that is down to elect a leader.
    pub(super) waiting: BTreeSet<u64>,
    /// The brokers that have no report, are not running and are not lost.
    pub(super) missing: BTreeSet<u32>,
    /// The replicas and brokers whose data directories the plan declares lost.
    pub(super) lost: BTreeSet<ReplicaId>,
    /// The brokers for which they include both a former directory and the registered one, while
    /// the metadata has a quorum. The operator may mean only the former directory.
    pub(super) replaced: BTreeSet<u32>,
    /// Whether `lost` includes a disk of an internal topic that has no copy. Such a topic can only be
    /// deleted after a recovery, even one that changes no group.
    pub(super) loses_internal_topic: bool,
    /// The brokers that have no report and are not lost. In a restore, they must be running.
    pub(super) other_survivors: BTreeSet<u32>,
    /// The ids in [`Input::lost`] that the cluster does not know.
    pub(super) unknown_brokers: Vec<u32>,
}

impl Plan {
    /// Returns a group for which the plan needs the reports of other brokers. Two new voters elect
    /// the better copy, but a majority of more voters may not include the best one.
    pub(super) fn undecided(&self) -> Option<&GroupPlan> {
        let has_many = |it: &&GroupPlan| it.new_voters.as_ref().is_some_and(|all| all.len() > 2);
        self.groups.iter().find(has_many)
    }

    /// Whether the metadata needs no recovery, so that the other brokers can keep serving.
    pub(super) fn keeps_controller(&self) -> bool {
        self.groups.iter().all(|it| it.group != METADATA_GROUP.0)
            && !self.elsewhere.contains_key(&METADATA_GROUP.0)
    }
}

/// Computes the plan.
pub(super) fn choose(input: Input<'_>) -> anyhow::Result<Plan> {
    let stopped = by_broker(input.reports)?;
    let mut copies: BTreeMap<u64, Copies> = BTreeMap::new();
    for report in input.reports {
        for copy in &report.replicas {
            let of_group = copies.entry(copy.group).or_default();
            of_group.insert(report.broker, copy);
        }
    }
    let of_metadata = copies.get(&METADATA_GROUP.0);
    let keeper = of_metadata.and_then(|all| furthest(all, input.prefer, |_| ()));
    let keeper = keeper
        .context("no report contains the cluster metadata: pass the reports of all brokers")?;
    let terms = copies.values().flat_map(Copies::values);
    let planner = Planner {
        input,
        metadata: stopped[&keeper],
        term_max: terms
            .filter_map(|it| Some(it.reach()?.0))
            .max()
            .unwrap_or(0),
        stopped,
    };
    let mut plan = Plan::default();
    let mut mentioned: BTreeSet<u32> = planner.stopped.keys().copied().collect();
    for (&group, known) in &planner.metadata.groups {
        let mut copies = copies.remove(&group).unwrap_or_default();
        let members = copies.values().flat_map(|copy| copy.voters());
        let members = members.chain(known.holders.iter().map(Member::id));
        mentioned.extend(members.map(|member| member.broker));
        let holders = known.holders.iter();
        let mut reports = holders.filter_map(|it| planner.stopped.get(&it.id().broker));
        // A restore replaces an unreadable copy with the best readable one.
        let is_replaced = input.scope == Scope::Restore && !copies.is_empty();
        if !is_replaced && reports.any(|it| it.is_unreadable(group)) {
            plan.unreadable.insert(group, known.name.clone());
            continue;
        }
        let foreign = planner.take_foreign(group, known, &mut copies)?;
        planner.plan_group(group, known, copies, &foreign, &mut plan);
    }
    let names = copies.into_iter().filter_map(|(group, all)| {
        let copy = all.into_values().next()?;
        Some((group, copy.name.clone()))
    });
    plan.unknown.extend(names);
    let corrupt = input.reports.iter().flat_map(|it| it.corrupt.keys());
    for &group in corrupt.filter(|it| !planner.metadata.groups.contains_key(*it)) {
        plan.unknown
            .entry(group)
            .or_insert_with(|| format!("group {group}"));
    }
    // Without a change of the metadata, each broker deletes such logs when it has caught up.
    let metadata = plan
        .groups
        .first()
        .filter(|it| it.group == METADATA_GROUP.0);
    if metadata.is_none_or(|it| it.new_voters.as_ref().is_some_and(|all| all.len() > 1)) {
        plan.unknown.clear();
    }
    let registered = planner.metadata.groups.get(&METADATA_GROUP.0);
    let registered = registered.into_iter().flat_map(|it| &it.holders);
    let registered: Vec<ReplicaId> = registered.map(Member::id).collect();
    let brokers = registered.iter().map(|it| it.broker);
    plan.missing
        .extend(brokers.filter(|broker| planner.is_missing(*broker)));
    plan.lost = planner.former_disks_of_internal_topics(&plan);
    plan.loses_internal_topic = !plan.lost.is_empty();
    let lost = planner.lost(&plan);
    plan.lost.extend(lost);
    if plan.keeps_controller() {
        let down = registered
            .iter()
            .filter(|it| planner.node(it.broker).is_none());
        let is_former = |it: &ReplicaId, now: ReplicaId| it.broker == now.broker && !it.is_on(now);
        let replaced = down.filter(|now| {
            plan.lost.contains(now) && plan.lost.iter().any(|it| is_former(it, **now))
        });
        plan.replaced = replaced.map(|it| it.broker).collect();
    }
    let is_survivor = |it: &&u32| input.scope == Scope::QuorumLoss && planner.is_missing(**it);
    let down = mentioned.iter().filter(is_survivor);
    let others = down.chain(input.running.keys()).copied();
    plan.other_survivors = (others.filter(|it| !planner.stopped.contains_key(it))).collect();
    let unknown_brokers = input.lost.iter().filter(|id| !mentioned.contains(id));
    plan.unknown_brokers = unknown_brokers.copied().collect();
    Ok(plan)
}

fn by_broker(reports: &[Report]) -> anyhow::Result<BTreeMap<u32, &Report>> {
    let mut by_broker = BTreeMap::new();
    // A new disk belongs to no cluster yet.
    let first = reports.iter().find(|report| report.cluster.is_some());
    for report in reports {
        let broker = report.broker;
        ensure!(
            by_broker.insert(broker, report).is_none(),
            "two reports are from broker {broker}: pass one report for each broker"
        );
        if let Some(first) = first.filter(|_| report.cluster.is_some()) {
            ensure!(
                report.cluster == first.cluster,
                "the reports of {} are from different clusters",
                name_brokers(&[first.broker, broker])
            );
        }
    }
    Ok(by_broker)
}

struct Planner<'a> {
    input: Input<'a>,
    stopped: BTreeMap<u32, &'a Report>,
    /// The report with the newest metadata.
    metadata: &'a Report,
    /// The highest term of any copy. A group that restarts empty continues above it, because
    /// clients ignore a lower leader epoch.
    term_max: u64,
}

/// One group, as far as the brokers have described it.
struct Group<'a> {
    id: u64,
    holders: Vec<ReplicaId>,
    /// The copies that their brokers will open.
    copies: Copies<'a>,
}

impl<'a> Planner<'a> {
    /// The data directory of a broker that has a report or is running.
    fn node(&self, broker: u32) -> Option<ReplicaId> {
        let stopped = self.stopped.get(&broker).map(|report| report.node());
        stopped.or_else(|| self.input.running.get(&broker)?.node)
    }

    fn is_missing(&self, broker: u32) -> bool {
        !self.stopped.contains_key(&broker)
            && !self.input.running.contains_key(&broker)
            && !self.input.lost.contains(&broker)
    }

    /// Whether the data directory of a replica still exists.
    fn has_directory(&self, replica: ReplicaId) -> bool {
        let broker = replica.broker;
        if let Some(node) = self.node(broker) {
            return replica.is_on(node);
        }
        if !self.is_missing(broker) && !self.input.running.contains_key(&broker) {
            return false;
        }
        // The metadata may be older than the replica, so either source suffices.
        let registered = self.metadata.groups.get(&METADATA_GROUP.0);
        let registered = registered.into_iter().flat_map(|it| &it.holders);
        let registered = registered.map(Member::id).filter(|it| it.broker == broker);
        let met = self
            .stopped
            .values()
            .filter_map(|it| it.last_seen.get(&broker));
        let met = met.map(|directory| ReplicaId {
            broker,
            directory: directory.as_u128(),
        });
        let mut current = registered.chain(met).peekable();
        current.peek().is_none() || current.any(|node| replica.is_on(node))
    }

    /// The registered brokers, and the members of the changed groups, whose directories are gone.
    fn lost(&self, plan: &Plan) -> BTreeSet<ReplicaId> {
        let groups = plan.groups.iter().map(|it| &it.group);
        let groups = groups
            .chain(plan.deferred.keys())
            .chain([&METADATA_GROUP.0]);
        let known = groups.filter_map(|group| self.metadata.groups.get(group));
        let kept = plan.groups.iter().map(|it| &it.kept);
        let members = kept.flat_map(|it| it.quorums.iter().flatten().chain(&it.learners));
        let all = known
            .flat_map(|it| &it.holders)
            .chain(members)
            .map(Member::id);
        all.filter(|it| !self.has_directory(*it)).collect()
    }

    /// The former directories of the stopped brokers of internal topics without a copy. The
    /// metadata forgets a directory when its replacement registers.
    fn former_disks_of_internal_topics(&self, plan: &Plan) -> BTreeSet<ReplicaId> {
        let groups = plan.without_copy.keys().map(|it| &self.metadata.groups[it]);
        let internal = groups.filter(|it| {
            matches!(
                it.name.rsplit_once('-'),
                Some((SCHEMAS_TOPIC | AUDIT_TOPIC, _))
            )
        });
        let holders = internal.flat_map(|it| &it.holders);
        let brokers: BTreeSet<u32> = holders.map(|it| it.id().broker).collect();
        let met = self.stopped.values().flat_map(|it| &it.met);
        met.filter(|it| {
            brokers.contains(&it.0) && self.stopped.contains_key(&it.0) && !it.1.is_nil()
        })
        .map(|it| ReplicaId {
            broker: it.0,
            directory: it.1.as_u128(),
        })
        .filter(|it| !self.has_directory(*it))
        .collect()
    }

    /// The id under which a broker with a known directory opens its replica of a group.
    fn replica_on(&self, group: &Group<'_>, broker: u32) -> Option<ReplicaId> {
        let node = self.node(broker)?;
        if group.id == METADATA_GROUP.0 {
            return Some(node);
        }
        let holder = group.holders.iter().find(|it| it.broker == broker)?;
        Some(holder.moved_to(node))
    }

    /// Whether a member can still vote.
    fn survives(&self, group: &Group<'_>, member: ReplicaId) -> bool {
        // Other brokers may have newer metadata than the reports.
        if self.stopped.contains_key(&member.broker) {
            self.replica_on(group, member.broker) == Some(member)
        } else {
            self.has_directory(member)
        }
    }

    /// Whether a broker has reported which copy of the group it has, if any.
    fn is_described(&self, group: u64, broker: u32) -> bool {
        let running = self.input.running.get(&broker);
        self.stopped.contains_key(&broker)
            || running.is_some_and(|it| it.described.contains(&group))
    }

    /// Whether Raft could elect a leader whose log is at least as far as the copy of `broker`.
    /// `may_vote` selects the brokers that are up.
    fn is_electable(&self, group: &Group<'_>, broker: u32, may_vote: impl Fn(u32) -> bool) -> bool {
        let copy = group.copies[&broker];
        let grants = |voter: &ReplicaId| {
            let own = group.copies.get(&voter.broker);
            self.survives(group, *voter)
                && may_vote(voter.broker)
                && (self.input.scope == Scope::Restore
                    || own.is_none_or(|own| own.reach() <= copy.reach()))
        };
        let has_majority = |voters: &Vec<Member>| {
            voters.iter().map(Member::id).filter(grants).count() * 2 > voters.len()
        };
        let is_candidate = |voter: &ReplicaId| {
            voter.broker == broker || !self.is_described(group.id, voter.broker)
        };
        copy.voters().filter(grants).any(|it| is_candidate(&it))
            && copy.quorums.iter().all(has_majority)
            && (self.input.scope == Scope::Restore
                || copy.floor.map(|(index, term)| (term, index)) <= copy.reach())
    }

    /// Removes the copies of another topic's partition, and returns their brokers and names.
    /// Diverged histories give the same group id to partitions of different topics.
    fn take_foreign(
        &self,
        group: u64,
        known: &GroupReport,
        copies: &mut Copies<'_>,
    ) -> anyhow::Result<BTreeMap<u32, String>> {
        let is_foreign = |broker: &u32, _: &mut &ReplicaReport| {
            let own = self.stopped[broker].groups.get(&group);
            own.is_some_and(|own| own.topic != known.topic)
        };
        let foreign = copies.extract_if(.., is_foreign);
        let foreign: BTreeMap<u32, String> =
            foreign.map(|(id, it)| (id, it.name.clone())).collect();
        if let Some((broker, name)) = foreign.first_key_value() {
            ensure!(
                !copies.is_empty(),
                "the metadata of broker {} assigns the Raft group of {name} to another topic, of \
                 which no broker has a copy: use `drave recover restore --prefer {broker}`",
                self.metadata.broker,
            );
        }
        Ok(foreign)
    }

    fn plan_group(
        &self,
        id: u64,
        known: &GroupReport,
        mut all: Copies<'a>,
        foreign: &BTreeMap<u32, String>,
        plan: &mut Plan,
    ) {
        let Input { scope, running, .. } = self.input;
        for (broker, running) in running.iter().filter(|it| !self.stopped.contains_key(it.0)) {
            if running.with_leader.contains_key(&id) {
                return;
            }
            all.extend(running.copies.get(&id).map(|copy| (*broker, copy)));
        }
        let mut group = Group {
            id,
            holders: known.holders.iter().map(Member::id).collect(),
            copies: Copies::new(),
        };
        // A broker erases its copy if the metadata assigns the group to other brokers.
        group.copies = all.clone();
        group.copies.retain(|broker, _| {
            !self.stopped.contains_key(broker) || {
                let is_holder = known.holders.iter().any(|it| it.id().broker == *broker);
                is_holder || id == METADATA_GROUP.0
            }
        });
        let is_electable = |broker: u32| self.is_electable(&group, broker, |_| true);
        if scope == Scope::QuorumLoss && group.copies.keys().any(|it| is_electable(*it)) {
            plan.waiting.extend(self.is_waiting(&group).then_some(id));
            return;
        }
        let rank = |broker: u32| (is_electable(broker), self.stopped.contains_key(&broker));
        let best = furthest(&group.copies, self.input.prefer, rank);
        if scope == Scope::Restore {
            let needed = best.map_or(group.holders.clone(), |it| all[&it].voters().collect());
            let needed = needed.iter().map(|replica| replica.broker);
            plan.missing
                .extend(needed.filter(|it| self.is_missing(*it)));
        }
        let undescribed = self.undescribed(&group, best);
        let Some(keeper) = self.keeper(&group, best, &undescribed, known, plan) else {
            if plan.without_copy.contains_key(&id) || plan.deferred.contains_key(&id) {
                self.list_losses(&all, &empty(id, known), known, plan);
            }
            return;
        };
        let kept = best.map_or_else(|| empty(id, known), |best| all[&best].clone());
        self.list_losses(&all, &kept, known, plan);
        plan.unknown
            .extend(foreign.values().map(|name| (id, name.clone())));
        let new_voters: Option<BTreeSet<ReplicaId>> = (!best.is_some_and(is_electable))
            .then(|| undescribed.into_iter().chain([keeper]).collect());
        let last_term = kept.reach().map_or(self.term_max, |(term, _)| term);
        let next_term = last_term + if new_voters.is_some() { TERMS_AHEAD } else { 1 };
        let latest_term = all.values().filter_map(|it| Some(it.reach()?.0)).max();
        let latest_term = latest_term.filter(|term| scope == Scope::Restore || *term > last_term);
        let is_only_voter = new_voters.as_ref().is_some_and(|all| all.len() == 1);
        let before = group.holders.iter().filter(|it| it.broker < keeper.broker);
        let position = if is_only_voter { before.count() } else { 0 };
        // If two logs have no known entry in common, the older log has no usable entries.
        let fork = |broker| all.get(&broker).and_then(|copy| fork_of(copy, &kept));
        let brokers = group.holders.iter().map(|holder| holder.broker);
        let brokers = brokers.chain(all.keys().chain(foreign.keys()).copied());
        let brokers = brokers.chain([keeper.broker]);
        plan.groups.push(GroupPlan {
            group: id,
            keeper,
            floor: kept.term_history.last().unwrap_or((0, next_term)),
            forks: brokers.map(|it| (it, fork(it).unwrap_or(0))).collect(),
            kept: ReplicaReport {
                name: known.name.clone(),
                ..kept.clone()
            },
            new_voters,
            next_term: next_term + position as u64 * TERMS_PER_KEEPER,
            vote_term: latest_term.map(|term| term + TERMS_PER_KEEPER),
        });
    }

    fn list_losses(
        &self,
        all: &Copies<'_>,
        kept: &ReplicaReport,
        known: &GroupReport,
        plan: &mut Plan,
    ) {
        // Without a majority, no survivor may know that its last entries were committed.
        let assumed = all.iter().map(|(broker, copy)| {
            let mut copy = (*copy).clone();
            if self.input.scope == Scope::QuorumLoss {
                copy.committed_end = copy.term_history.end();
            }
            (*broker, copy)
        });
        let assumed: Vec<(u32, ReplicaReport)> = assumed.collect();
        let lost = losses(&assumed.iter().map(|(id, it)| (*id, it)).collect(), kept);
        plan.losses
            .extend(lost.into_iter().map(|it| (known.name.clone(), it)));
    }

    /// Whether a group has lost a voter, and elects no leader unless a missing broker returns.
    fn is_waiting(&self, group: &Group<'_>) -> bool {
        let mut voters = group.copies.values().flat_map(|copy| copy.voters());
        let is_electable = |it: &u32| self.is_electable(group, *it, |it| !self.is_missing(it));
        voters.any(|voter| !self.survives(group, voter)) && !group.copies.keys().any(is_electable)
    }

    /// The surviving members whose copies are unknown. Any of them may have the best copy.
    fn undescribed(&self, group: &Group<'_>, best: Option<u32>) -> BTreeSet<ReplicaId> {
        let best = best.map(|best| group.copies[&best]);
        let members: Vec<ReplicaId> = match best {
            // A restore requires the reports of all voters, and ignores other brokers.
            _ if self.input.scope == Scope::Restore => Vec::new(),
            Some(best) => (best.voters().chain(best.learners.iter().map(Member::id))).collect(),
            None => group.holders.clone(),
        };
        let members = members.into_iter();
        let members = members.filter(|it| !self.is_described(group.id, it.broker));
        members.filter(|it| self.survives(group, *it)).collect()
    }

    /// Returns the replica that keeps its copy or restarts empty, if its broker applies this plan.
    /// Otherwise records what remains to be done.
    fn keeper(
        &self,
        group: &Group<'_>,
        best: Option<u32>,
        undescribed: &BTreeSet<ReplicaId>,
        known: &GroupReport,
        plan: &mut Plan,
    ) -> Option<ReplicaId> {
        let mut others: BTreeSet<u32> = undescribed.iter().map(|it| it.broker).collect();
        let is_stopped = |broker: &u32| self.stopped.contains_key(broker);
        let keeper = match best {
            Some(best) => Some(best),
            // These replicas have a quorum of their own, unless they are being rebuilt. Their own
            // brokers know that.
            None if others.len() * 2 > group.holders.len() => {
                plan.presumed.insert(group.id);
                return None;
            }
            None if !others.is_empty() => None,
            None => {
                // The collector would delete the objects of a partition that restarts empty.
                let may_restart = |broker: &u32| {
                    group.id < PARTITION_GROUP_MIN
                        || !self.metadata.has_bucket
                        || self.input.lost.contains(broker)
                };
                let brokers = group.holders.iter().map(|holder| holder.broker);
                let present = brokers.filter(|it| self.node(*it).is_some() && may_restart(it));
                let keeper = present.min_by_key(|broker| !is_stopped(broker));
                if keeper.is_none() && group.id < PARTITION_GROUP_MIN {
                    plan.deferred.insert(group.id, self.term_max + TERMS_AHEAD);
                } else if keeper.is_none() {
                    plan.without_copy.insert(group.id, known.name.clone());
                }
                keeper
            }
        };
        others.extend(keeper.filter(|it| !is_stopped(it)));
        if !others.is_empty() {
            plan.elsewhere.insert(group.id, others);
        }
        self.replica_on(group, keeper.filter(is_stopped)?)
    }
}

/// The copy of a group that restarts empty.
fn empty(group: u64, known: &GroupReport) -> ReplicaReport {
    ReplicaReport {
        group,
        name: known.name.clone(),
        offsets: Vec::from_iter(known.topic.map(|_| (0, 0))),
        ..ReplicaReport::default()
    }
}

/// Returns the incarnations of a data directory that the brokers have seen or that their metadata
/// lists.
pub(super) fn incarnations(reports: &[Report], broker: u32, directory: Uuid) -> Vec<u64> {
    let met = reports.iter().flat_map(|report| &report.met);
    let of_it = met.filter(|(id, on, _)| (*id, *on) == (broker, directory));
    of_it.map(|(_, _, incarnation)| *incarnation).collect()
}
