//! Places the active tasks.
//!
//! Both the stateful tasks and all tasks are balanced: every member gets the same quota, and some
//! get one task of the remainder. A task leaves its owner only if this requires it. The remainder
//! is not allotted in advance, so it goes to the members that have the state of a task that moves.

use std::collections::BinaryHeap;

use super::loads::Loads;
use super::processes::Processes;
use super::states::TaskStates;

/// Returns the owners of the stateful tasks, followed by those of the stateless tasks.
pub(super) fn place(
    processes: &Processes,
    stateful: &[TaskStates],
    stateless: &[TaskStates],
) -> Vec<usize> {
    let expected: Vec<usize> = stateless.iter().filter_map(TaskStates::owner).collect();
    let mut owners = Placement::new(processes, stateful, &[], &expected).complete();
    owners.extend(Placement::new(processes, stateless, &owners, &[]).complete());
    owners
}

struct Placement<'a> {
    tasks: &'a [TaskStates],
    owners: Vec<Option<usize>>,
    loads: Loads<'a>,
    members: usize,
    quota: usize,
    remainder: usize,
    /// The number of members with more tasks than the quota. In the end it equals the remainder.
    above_quota: usize,
}

impl<'a> Placement<'a> {
    /// Starts with the previous owners. `placed` and `expected` are the owners of the tasks that
    /// are placed before and after these.
    fn new(
        processes: &'a Processes,
        tasks: &'a [TaskStates],
        placed: &[usize],
        expected: &[usize],
    ) -> Placement<'a> {
        let owners: Vec<Option<usize>> = tasks.iter().map(TaskStates::owner).collect();
        let counted: Vec<usize> = owners.iter().flatten().chain(placed).copied().collect();
        let loads = Loads::new(processes, &counted, expected);
        let (all, members) = (placed.len() + tasks.len(), processes.of_member.len());
        let quota = all / members;
        Placement {
            above_quota: (0..members).filter(|it| loads.of(*it) > quota).count(),
            remainder: all % members,
            tasks,
            owners,
            loads,
            members,
            quota,
        }
    }

    fn complete(mut self) -> Vec<usize> {
        // Only the thread that has an in-memory store can reuse it. Other stores are on disk.
        self.move_to_state(|_, holder| holder);
        self.move_to_state(Loads::least_loaded_thread);
        self.release_excess();
        for task in 0..self.tasks.len() {
            if self.owners[task].is_none() {
                self.give(task, self.loads.least_loaded());
            }
        }
        self.owners.into_iter().flatten().collect()
    }

    fn has_capacity(&self, member: usize) -> bool {
        self.loads.of(member) < self.quota + usize::from(self.above_quota < self.remainder)
    }

    fn has_excess(&self, member: usize) -> bool {
        self.loads.of(member) > self.quota + usize::from(self.above_quota <= self.remainder)
    }

    fn release(&mut self, task: usize) {
        if let Some(owner) = self.owners[task].take() {
            self.loads.remove(owner);
            self.above_quota -= usize::from(self.loads.of(owner) == self.quota);
        }
    }

    fn give(&mut self, task: usize, member: usize) {
        self.release(task);
        self.above_quota += usize::from(self.loads.of(member) == self.quota);
        self.loads.add(member);
        self.owners[task] = Some(member);
    }

    /// Moves unowned and excess tasks to the `recipient` of a member that has their state.
    fn move_to_state(&mut self, recipient: impl Fn(&Loads<'a>, usize) -> usize) {
        let mut order: Vec<usize> = (0..self.tasks.len()).collect();
        // The tasks with the fewest alternatives choose first.
        order.sort_by_key(|it| (self.owners[*it].is_some(), self.tasks[*it].holders.len()));
        for task in order {
            if self.owners[task].is_some_and(|owner| !self.has_excess(owner)) {
                continue;
            }
            let best = (self.tasks[task].holders.iter())
                .map(|(state, holder)| (*state, recipient(&self.loads, *holder)))
                .filter(|(_, member)| self.has_capacity(*member))
                .min_by_key(|(state, member)| (*state, self.loads.rank(*member)));
            if let Some((_, member)) = best {
                self.give(task, member);
            }
        }
    }

    /// Takes tasks from the most loaded members until none has too many.
    fn release_excess(&mut self) {
        let mut owned = vec![Vec::new(); self.members];
        for (task, owner) in self.owners.iter().enumerate() {
            if let Some(owner) = owner {
                owned[*owner].push(task);
            }
        }
        // Releasing the highest partitions leaves each member with a mix of subtopologies.
        for tasks in &mut owned {
            tasks.sort_by_key(|it| self.tasks[*it].task.1);
        }
        let members = (0..self.members).map(|it| (self.loads.rank(it), it));
        let mut members: BinaryHeap<_> = members.collect();
        while let Some((_, member)) = members.pop() {
            if self.has_excess(member)
                && let Some(task) = owned[member].pop()
            {
                self.release(task);
                members.push((self.loads.rank(member), member));
            }
        }
    }
}
