//! Places the active tasks. The goals are, in this order:
//!
//! 1. The members' numbers of tasks differ by at most one.
//! 2. As few tasks as possible move.
//! 3. A task whose owner has left goes to a member with its standby.
//! 4. The stateful tasks are balanced.
//! 5. A task that moves goes to a member with its state.

use std::collections::BinaryHeap;
use std::ops::Range;

use super::loads::Loads;
use super::processes::Processes;
use super::quota::Quota;
use super::states::{State, TaskStates};

/// Returns the owner of each task. The first `stateful` tasks are stateful.
pub(super) fn place(processes: &Processes, tasks: &[TaskStates], stateful: usize) -> Vec<usize> {
    let mut owners: Vec<Option<usize>> = tasks.iter().map(TaskStates::owner).collect();
    for pass in [0..stateful, stateful..tasks.len()] {
        Placement::new(processes, tasks, &mut owners, pass).complete();
    }
    owners.into_iter().flatten().collect()
}

/// Whether a task may move to a member that has this state of the task.
type Allows = fn(&Placement<'_>, usize, State, usize) -> bool;

struct Placement<'a> {
    tasks: &'a [TaskStates],
    owners: &'a mut [Option<usize>],
    /// The tasks to place.
    pass: Range<usize>,
    members: usize,
    /// Counts the tasks up to the end of this pass, as `loads` does.
    so_far: Quota,
    loads: Loads<'a>,
    /// Counts all tasks. A task moves only from its excess to its capacity.
    total: Quota,
}

impl<'a> Placement<'a> {
    fn new(
        processes: &'a Processes,
        tasks: &'a [TaskStates],
        owners: &'a mut [Option<usize>],
        pass: Range<usize>,
    ) -> Placement<'a> {
        let members = processes.of_member.len();
        let (so_far, later) = owners.split_at(pass.end);
        let counted: Vec<usize> = so_far.iter().flatten().copied().collect();
        let standbys = tasks.iter().flat_map(TaskStates::standbys);
        let expected: Vec<usize> = later.iter().flatten().copied().chain(standbys).collect();
        Placement {
            so_far: Quota::new(members, so_far),
            loads: Loads::new(processes, &counted, &expected),
            total: Quota::new(members, owners),
            tasks,
            owners,
            pass,
            members,
        }
    }

    fn complete(mut self) {
        let keeps_balance: Allows = |it, _, _, member| it.so_far.has_capacity(member);
        let is_failover: Allows =
            |it, task, state, _| it.owners[task].is_none() && matches!(state, State::Standby(_));
        for allows in [keeps_balance, is_failover] {
            // Only the thread that has an in-memory store can reuse it. Other stores are on disk.
            self.move_to_state(|_, holder| holder, allows);
            self.move_to_state(Self::least_loaded_thread, allows);
        }
        for task in self.pass.clone() {
            if self.owners[task].is_none() {
                let member = self.with_capacity(Loads::least_loaded);
                self.give(task, member);
            }
        }
        self.move_excess();
    }

    /// Repeats a search until it finds a member with capacity, or all of its candidates are full.
    fn with_capacity(&mut self, search: impl Fn(&Loads<'a>) -> usize) -> usize {
        loop {
            let member = search(&self.loads);
            if self.total.has_capacity(member) || !self.loads.set_full(member) {
                return member;
            }
        }
    }

    fn least_loaded_thread(&mut self, member: usize) -> usize {
        self.with_capacity(|loads| loads.least_loaded_thread(member))
    }

    fn give(&mut self, task: usize, member: usize) {
        if let Some(owner) = self.owners[task].replace(member) {
            self.so_far.remove(owner);
            self.total.remove(owner);
            self.loads.remove(owner);
        }
        self.so_far.add(member);
        self.total.add(member);
        self.loads.add(member);
    }

    /// Moves unowned and excess tasks to the `recipient` of a member that has their state.
    fn move_to_state(&mut self, recipient: fn(&mut Self, usize) -> usize, allows: Allows) {
        let tasks = self.tasks;
        let mut order: Vec<usize> = self.pass.clone().collect();
        // The tasks with the fewest alternatives choose first.
        order.sort_by_key(|it| (self.owners[*it].is_some(), tasks[*it].holders.len()));
        for task in order {
            let has_excess = |it| self.total.has_excess(it) && self.so_far.has_excess(it);
            if !self.owners[task].is_none_or(has_excess) {
                continue;
            }
            let choices = tasks[task].holders.iter().filter_map(|(state, holder)| {
                let member = recipient(self, *holder);
                let fits = self.total.has_capacity(member) && allows(self, task, *state, member);
                fits.then(|| (*state, self.loads.rank(member), member))
            });
            if let Some((_, _, member)) = choices.min() {
                self.give(task, member);
            }
        }
    }

    /// Moves excess tasks from the most to the least loaded members, while that improves the
    /// balance. The next pass moves the remaining excess.
    fn move_excess(&mut self) {
        let mut owned = vec![Vec::new(); self.members];
        for task in self.pass.clone() {
            if let Some(owner) = self.owners[task] {
                owned[owner].push(task);
            }
        }
        // Moving the highest partitions leaves each member with a mix of subtopologies.
        for tasks in &mut owned {
            tasks.sort_by_key(|it| self.tasks[*it].task.1);
        }
        let members = (0..self.members).map(|it| (self.loads.rank(it), it));
        let mut members: BinaryHeap<_> = members.collect();
        while let Some((_, from)) = members.pop() {
            let to = self.with_capacity(Loads::least_loaded);
            if self.total.has_excess(from)
                && self.loads.of(from) >= self.loads.of(to) + 2
                && let Some(task) = owned[from].pop()
            {
                self.give(task, to);
                members.push((self.loads.rank(from), from));
            }
        }
    }
}
