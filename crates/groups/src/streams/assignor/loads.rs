//! Counts the members' tasks, and finds the least loaded members in logarithmic time.

use std::collections::BTreeSet;

use super::processes::Processes;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    is_full: bool,
    tasks: usize,
    /// Tasks that the member will probably get later.
    expected: usize,
}

/// Orders members from the least to the most loaded.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    load: Load,
    /// Tasks per 1,024 threads of the member's process.
    process_load: usize,
    member: usize,
}

pub(super) struct Loads<'a> {
    processes: &'a Processes,
    members: Vec<Load>,
    process_tasks: Vec<usize>,
    /// For each process, its members by load.
    by_process: Vec<BTreeSet<(Load, usize)>>,
    /// For each zone, the least loaded member of each of its processes.
    by_zone: Vec<BTreeSet<Rank>>,
    /// The least loaded member of each zone.
    zones: BTreeSet<Rank>,
}

impl<'a> Loads<'a> {
    /// `owners` has the member of each task. The tasks of `expected` only break ties.
    pub(super) fn new(processes: &'a Processes, owners: &[usize], expected: &[usize]) -> Loads<'a> {
        let mut loads = Loads {
            processes,
            members: vec![Load::default(); processes.of_member.len()],
            process_tasks: vec![0; processes.count()],
            by_process: vec![BTreeSet::new(); processes.count()],
            by_zone: vec![BTreeSet::new(); processes.zone_count],
            zones: BTreeSet::new(),
        };
        owners.iter().for_each(|it| loads.members[*it].tasks += 1);
        expected
            .iter()
            .for_each(|it| loads.members[*it].expected += 1);
        for (member, process) in processes.of_member.iter().enumerate() {
            loads.process_tasks[*process] += loads.members[member].tasks;
            loads.by_process[*process].insert((loads.members[member], member));
        }
        for (process, zone) in processes.zones.iter().enumerate() {
            let first = loads.first_of(process);
            loads.by_zone[*zone].insert(first);
        }
        let firsts = loads.by_zone.iter().filter_map(BTreeSet::first);
        loads.zones = firsts.copied().collect();
        loads
    }

    pub(super) fn of(&self, member: usize) -> usize {
        self.members[member].tasks
    }

    /// The member's rank, whether or not it is full.
    pub(super) fn rank(&self, member: usize) -> Rank {
        let mut rank = self.search_rank(member);
        rank.load.is_full = false;
        rank
    }

    fn search_rank(&self, member: usize) -> Rank {
        let process = self.processes.of_member[member];
        Rank {
            load: self.members[member],
            process_load: 1_024 * self.process_tasks[process] / self.by_process[process].len(),
            member,
        }
    }

    pub(super) fn add(&mut self, member: usize) {
        self.update(member, |it| it.tasks += 1);
    }

    pub(super) fn remove(&mut self, member: usize) {
        self.update(member, |it| it.tasks -= 1);
    }

    /// Makes searches prefer all other members. Returns `false` if the member was already full.
    pub(super) fn set_full(&mut self, member: usize) -> bool {
        let is_new = !self.members[member].is_full;
        if is_new {
            self.update(member, |it| it.is_full = true);
        }
        is_new
    }

    pub(super) fn least_loaded(&self) -> usize {
        self.zones.first().expect("there are members").member
    }

    /// The least loaded member of the process in which `member` runs.
    pub(super) fn least_loaded_thread(&self, member: usize) -> usize {
        self.first_of(self.processes.of_member[member]).member
    }

    /// For each zone, the least loaded member of each of its processes. Both are ordered by load.
    pub(super) fn zones(&self) -> impl Iterator<Item = impl Iterator<Item = usize>> {
        self.zones.iter().map(|first| {
            let zone = self.processes.zones[self.processes.of_member[first.member]];
            self.by_zone[zone].iter().map(|it| it.member)
        })
    }

    fn first_of(&self, process: usize) -> Rank {
        let first = self.by_process[process].first();
        self.search_rank(first.expect("a process has a member").1)
    }

    fn update(&mut self, member: usize, change: fn(&mut Load)) {
        let process = self.processes.of_member[member];
        let before = self.first_of(process);
        self.by_process[process].remove(&(self.members[member], member));
        self.process_tasks[process] -= self.of(member);
        change(&mut self.members[member]);
        self.process_tasks[process] += self.of(member);
        self.by_process[process].insert((self.members[member], member));
        let after = self.first_of(process);
        let zone = &mut self.by_zone[self.processes.zones[process]];
        self.zones
            .remove(zone.first().expect("a zone has a process"));
        zone.remove(&before);
        zone.insert(after);
        self.zones.extend(zone.first());
    }
}
