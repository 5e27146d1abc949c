//! Places the standby tasks.
//!
//! The replicas of a task always run in different processes. The further goals are, in this order:
//!
//! 1. The replicas differ in as many rack-aware tags as possible.
//! 2. The members have equally many tasks, active and standby together.
//! 3. A standby runs where its state already is.
//! 4. The standbys of one process's tasks are spread over the other members. Each member takes
//!    over only its share when that process fails, so a concentration would cause cold starts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use super::loads::Loads;
use super::processes::Processes;
use super::states::{State, TaskStates};
use crate::streams::tasks::Task;

/// How many members or tasks are compared for one decision, whatever the size of the group.
const CHOICES: usize = 8;
/// Maximum number of balancing rounds. A second round rarely finds a move.
const ROUNDS_MAX: usize = 10;

pub(super) struct Placement<'a> {
    processes: &'a Processes,
    tasks: &'a [TaskStates],
    /// The members that run each task, the active one first.
    replicas: Vec<Vec<usize>>,
    loads: Loads<'a>,
    /// The average number of tasks per member, rounded down.
    quota: usize,
    /// Each member's number of standbys, by the process of their active task.
    concentrations: Vec<BTreeMap<usize, usize>>,
}

impl<'a> Placement<'a> {
    /// Keeps the previous standbys, and adds the missing ones. `owners` has the members of all
    /// active tasks, beginning with those of `tasks`.
    pub(super) fn new(
        processes: &'a Processes,
        tasks: &'a [TaskStates],
        owners: &[usize],
        standbys: usize,
    ) -> Placement<'a> {
        let replicas = processes.count().min(standbys + 1);
        let mut placement = Placement {
            processes,
            tasks,
            replicas: owners[..tasks.len()].iter().map(|it| vec![*it]).collect(),
            loads: Loads::new(processes, owners, &[]),
            quota: (owners.len() + (replicas - 1) * tasks.len()) / processes.of_member.len(),
            concentrations: vec![BTreeMap::new(); processes.of_member.len()],
        };
        let mut order: Vec<usize> = (0..tasks.len()).collect();
        // The tasks with the fewest alternatives choose first.
        order.sort_by_cached_key(|task| placement.holders(*task).count());
        for task in &order {
            while placement.replicas[*task].len() < replicas
                && let Some(member) = placement.best_holder(*task)
            {
                placement.add(*task, member);
            }
        }
        order.sort_by_key(|task| processes.of_member[owners[*task]]);
        for task in order {
            while placement.replicas[task].len() < replicas {
                let member = placement.best_member(task, &placement.replicas[task], usize::MAX);
                placement.add(task, member.expect("there is a process for each replica"));
            }
            placement.diversify(task);
        }
        placement
    }

    /// Iterates over the standby tasks, each with its member.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Task, usize)> {
        let tasks = self.tasks.iter().zip(&self.replicas);
        tasks.flat_map(|(it, replicas)| replicas[1..].iter().map(|member| (it.task, *member)))
    }

    /// Moves standbys to members that have at least two tasks fewer.
    pub(super) fn balance(&mut self) {
        for _ in 0..ROUNDS_MAX {
            if !self.balance_once() {
                break;
            }
            (0..self.tasks.len()).for_each(|task| self.diversify(task));
        }
    }

    /// Returns `false` if no standby has moved.
    fn balance_once(&mut self) -> bool {
        let mut queues = vec![VecDeque::new(); self.processes.of_member.len()];
        for (task, replicas) in self.replicas.iter().enumerate() {
            for member in &replicas[1..] {
                // Moving a standby that has no state yet costs nothing.
                if self.has_state(task, *member) {
                    queues[*member].push_back(task);
                } else {
                    queues[*member].push_front(task);
                }
            }
        }
        let members = (0..queues.len()).map(|it| (self.loads.of(it), it));
        let mut members: BinaryHeap<_> = members.collect();
        let mut moved = false;
        while let Some((load, from)) = members.pop()
            && load >= self.loads.of(self.loads.least_loaded()) + 2
        {
            if let Some((task, to)) = self.best_move(from, &mut queues[from]) {
                self.remove(task, from);
                self.add(task, to);
                members.push((self.loads.of(from), from));
                moved = true;
            }
        }
        moved
    }

    /// Chooses one of the next standbys in a member's queue, and its new member. That standby and
    /// those that cannot move leave the queue.
    fn best_move(&self, from: usize, queue: &mut VecDeque<usize>) -> Option<(usize, usize)> {
        let load_max = self.loads.of(from).checked_sub(2)?;
        let may_be_free = |task: &usize| {
            let mut threads = self
                .holders(*task)
                .map(|it| self.loads.least_loaded_thread(it.1));
            !self.has_state(*task, from) || threads.any(|it| self.loads.of(it) <= load_max)
        };
        let mut moves = Vec::new();
        while moves.len() < CHOICES
            && let Some(task) = queue.pop_front()
        {
            let Some(to) = self.best_member(task, &self.others(task, from), load_max) else {
                continue;
            };
            let restores =
                i8::from(self.has_state(task, from)) - i8::from(self.has_state(task, to));
            let [before, after] = [from, to].map(|it| self.concentration(task, it) as isize);
            moves.push(((restores, self.loads.of(to), after - before), task, to));
            // In a large group, most moves are this good, and comparing more would gain little.
            let is_least_loaded = self.loads.of(to) == self.loads.of(self.loads.least_loaded());
            if after == 0
                && is_least_loaded
                && (restores <= 0 || !queue.iter().take(CHOICES).any(may_be_free))
            {
                break;
            }
        }
        let (_, task, to) = *moves.iter().min_by_key(|it| it.0)?;
        queue.extend(moves.iter().map(|it| it.1).filter(|it| *it != task));
        Some((task, to))
    }

    /// Moves a task's standbys as long as that adds a tag value to its replicas.
    fn diversify(&mut self, task: usize) {
        while let Some((from, to)) = self.replicas[task][1..].iter().find_map(|from| {
            let others = self.others(task, *from);
            let diversity = self.processes.diversity(*from, &others);
            if diversity == self.processes.diversity_max(&others) {
                return None;
            }
            let to = self.best_member(task, &others, usize::MAX)?;
            (self.processes.diversity(to, &others) > diversity).then_some((*from, to))
        }) {
            self.remove(task, from);
            self.add(task, to);
        }
    }

    /// The members that have a task's state, in the processes that do not run it yet.
    fn holders(&self, task: usize) -> impl Iterator<Item = (State, usize)> {
        let holders = self.tasks[task].holders.iter().copied();
        holders.filter(move |(_, it)| self.processes.is_apart(*it, &self.replicas[task]))
    }

    fn best_holder(&self, task: usize) -> Option<usize> {
        let best = self.holders(task).min_by_key(|&(state, member)| {
            (
                Reverse(self.processes.diversity(member, &self.replicas[task])),
                matches!(state, State::OnDisk(_)).then_some(state),
                self.loads.of(member),
                self.concentration(task, member),
            )
        });
        best.map(|(_, member)| member)
    }

    /// Chooses a member for a standby beside the replicas `others`. Returns `None` if all members
    /// with the best tags have more than `load_max` tasks.
    fn best_member(&self, task: usize, others: &[usize], load_max: usize) -> Option<usize> {
        let (diversity, least_loaded) = self.least_loaded(task, others);
        let holders = self.tasks[task].holders.iter();
        let with_state = holders
            .flat_map(|(_, it)| [*it, self.loads.least_loaded_thread(*it)])
            .filter(|it| self.processes.is_apart(*it, others))
            .filter(|it| self.processes.diversity(*it, others) == diversity);
        let fits = |member: &usize| self.loads.of(*member) <= load_max;
        let cost = |member: &usize| {
            let load = self.loads.of(*member);
            let excess = (load + 1).saturating_sub(self.quota);
            (excess, self.concentration(task, *member), load)
        };
        let best = with_state.filter(fits).min_by_key(cost);
        best.or_else(|| least_loaded.into_iter().filter(fits).min_by_key(cost))
    }

    /// Returns the best diversity that a further replica can have, and a few of the least loaded
    /// members that have it.
    fn least_loaded(&self, task: usize, others: &[usize]) -> (usize, Vec<usize>) {
        let diversity_max = self.processes.diversity_max(others);
        let (mut best, mut found, mut zones) = (0, Vec::new(), 0);
        for members in self.loads.zones() {
            let mut taken = 0;
            for member in members.filter(|it| self.processes.is_apart(*it, others)) {
                let diversity = self.processes.diversity(member, others);
                if diversity > best {
                    (best, zones, taken) = (diversity, 0, 0);
                    found.clear();
                }
                if diversity == best && taken < CHOICES {
                    found.push(member);
                    // Later members of the zone have more load, and no lower concentration.
                    let is_best = self.concentration(task, member) == 0;
                    taken = if is_best { CHOICES } else { taken + 1 };
                }
                let bound = self.processes.zone_diversity_max(member, others);
                if bound < best || bound == best && taken == CHOICES {
                    break;
                }
            }
            zones += usize::from(taken > 0);
            // Each replica can hide the least loaded member of one zone.
            if best == diversity_max && zones > others.len() {
                break;
            }
        }
        (best, found)
    }

    /// Whether the member's process had the task's state before this assignment.
    fn has_state(&self, task: usize, member: usize) -> bool {
        let mut holders = self.tasks[task].holders.iter();
        holders.any(|(_, holder)| !self.processes.is_apart(member, &[*holder]))
    }

    /// The task's replicas other than `member`.
    fn others(&self, task: usize, member: usize) -> Vec<usize> {
        let replicas = self.replicas[task].iter().copied();
        replicas.filter(|it| *it != member).collect()
    }

    fn concentration(&self, task: usize, member: usize) -> usize {
        let process = self.active_process(task);
        self.concentrations[member]
            .get(&process)
            .copied()
            .unwrap_or(0)
    }

    fn active_process(&self, task: usize) -> usize {
        self.processes.of_member[self.replicas[task][0]]
    }

    fn add(&mut self, task: usize, member: usize) {
        self.replicas[task].push(member);
        self.loads.add(member);
        let process = self.active_process(task);
        *self.concentrations[member].entry(process).or_default() += 1;
    }

    fn remove(&mut self, task: usize, member: usize) {
        self.replicas[task].retain(|it| *it != member);
        self.loads.remove(member);
        let process = self.active_process(task);
        *self.concentrations[member].entry(process).or_default() -= 1;
    }
}
