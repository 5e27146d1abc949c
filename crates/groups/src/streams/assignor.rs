//! The `sticky` assignor: divides the tasks of a topology among the members of a streams group.
//!
//! Both the stateful active tasks and all active tasks are balanced: the members' counts differ by
//! at most one. A member keeps its current tasks up to its share. Excess tasks go preferably to
//! members that already have their state. A standby task runs in a different process from its
//! active task, and in a different zone if client tags define zones.

use std::cmp::Reverse;
use std::collections::BTreeMap;

pub(crate) use drave_metadata::state::group_configs::STICKY;

use super::client::StreamsClient;
use super::tasks::{Role, Task, has, id, is_active, subtopology};
use crate::assigned::partitions::Partitions;

/// How far a member has the state of tasks on its disk.
pub(crate) type Offsets = BTreeMap<Task, i64>;

/// Tasks and members.
pub(crate) struct Work<'a> {
    /// Number of tasks, and whether they have state, by subtopology.
    pub subtopologies: Vec<(i32, bool)>,
    /// Standby tasks of each task with state.
    pub standbys: usize,
    /// Tags in whose values the copies of a task's state shall differ (`streams.rack.aware.assignment.tags`).
    pub tags: Vec<&'a str>,
    pub members: Vec<Worker<'a>>,
}

/// A member of the group.
pub(crate) struct Worker<'a> {
    pub client: &'a StreamsClient,
    /// Its tasks until now.
    pub before: &'a Partitions,
    pub offsets: Option<&'a Offsets>,
}

/// Returns the tasks of each member, in their order.
pub(crate) fn assign(work: &Work<'_>) -> Vec<Partitions> {
    if work.members.is_empty() {
        return Vec::new();
    }
    let mut division = Division::new(work);
    division.share_out(work.tasks(true));
    division.share_out(work.tasks(false));
    division.copy(&work.tasks(true));
    division.tasks
}

impl Work<'_> {
    /// Tasks with state, or those without.
    fn tasks(&self, have_state: bool) -> Vec<Task> {
        let subtopologies = self.subtopologies.iter().enumerate();
        let wanted = subtopologies.filter(|(_, (_, has_state))| *has_state == have_state);
        let tasks = wanted.flat_map(|(at, (count, _))| (0..*count).map(move |task| (at, task)));
        tasks.collect()
    }
}

/// What a member has of a task's state, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Active,
    /// A standby task has it, up to this offset.
    Copied(Reverse<i64>),
    /// It is left on the disk from earlier.
    Left(Reverse<i64>),
    None,
}

impl Worker<'_> {
    fn states(&self) -> impl Iterator<Item = (Task, State)> {
        let offset = |task: &Task| self.offsets.and_then(|offsets| offsets.get(task).copied());
        let had = self.before.iter().map(move |(topic, partition)| {
            let task = (subtopology(topic), partition);
            if is_active(topic) {
                (task, State::Active)
            } else {
                (task, State::Copied(Reverse(offset(&task).unwrap_or(0))))
            }
        });
        let offsets = self.offsets.into_iter().flatten();
        let left = offsets.filter(|(task, _)| !has(self.before, **task));
        had.chain(left.map(|(task, offset)| (*task, State::Left(Reverse(*offset)))))
    }
}

struct Division<'a> {
    work: &'a Work<'a>,
    /// By member: a number for its process, and its own among those of the process.
    threads: Vec<(usize, usize)>,
    /// Members with anything of a task's state, the best first.
    states: BTreeMap<Task, Vec<(State, usize)>>,
    /// Members with the active tasks.
    owners: BTreeMap<Task, usize>,
    /// By member.
    tasks: Vec<Partitions>,
    loads: Vec<usize>,
}

impl<'a> Division<'a> {
    fn new(work: &'a Work<'a>) -> Division<'a> {
        let members = &work.members;
        let mut states: BTreeMap<Task, Vec<(State, usize)>> = BTreeMap::new();
        let mut processes: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        let mut threads = Vec::with_capacity(members.len());
        for (number, member) in members.iter().enumerate() {
            for (task, state) in member.states() {
                states.entry(task).or_default().push((state, number));
            }
            let next = (processes.len(), 0);
            let thread = processes.entry(&member.client.process_id).or_insert(next);
            threads.push(*thread);
            thread.1 += 1;
        }
        states.values_mut().for_each(|states| states.sort());
        Division {
            work,
            threads,
            states,
            owners: BTreeMap::new(),
            tasks: vec![Partitions::default(); members.len()],
            loads: vec![0; members.len()],
        }
    }

    fn states(&self, task: Task) -> &[(State, usize)] {
        self.states.get(&task).map_or(&[], Vec::as_slice)
    }

    fn give(&mut self, role: Role, task: Task, member: usize) {
        self.tasks[member].insert(id(role, task.0), task.1);
        self.loads[member] += 1;
        if role == Role::Active {
            self.owners.insert(task, member);
        }
    }

    /// Makes these tasks active, so that all members have their share of them and of those before.
    fn share_out(&mut self, tasks: Vec<Task>) {
        let count = tasks.len();
        let mut had: Vec<Vec<Task>> = vec![Vec::new(); self.loads.len()];
        let mut free = Vec::new();
        for task in tasks {
            match self.states(task).first() {
                Some((State::Active, member)) => had[*member].push(task),
                _ => free.push(task),
            }
        }
        let shares = self.shares(count, &had);
        for (member, mut tasks) in had.into_iter().enumerate() {
            let room = shares[member] - self.loads[member];
            if tasks.len() > room {
                // It gives away what others have the state of.
                tasks.sort_by_key(|task| Reverse(self.best_copy(*task)));
                free.extend(tasks.drain(room..));
            }
            for task in tasks {
                self.give(Role::Active, task, member);
            }
        }
        free.sort_by_key(|task| (self.best_copy(*task), *task));
        for task in free {
            let room = |member: &usize| shares[*member] - self.loads[*member];
            let mut copies = self.states(task).iter().map(|(_, member)| *member);
            let heir = copies.find(|member| room(member) > 0);
            let heir = heir.or_else(|| (0..shares.len()).rev().max_by_key(room));
            self.give(Role::Active, task, heir.expect("there are members"));
        }
    }

    /// Number of active tasks that each member will have when there are so many more. Those that had most have one more than
    /// others, if they can't have the same.
    fn shares(&self, more: usize, had: &[Vec<Task>]) -> Vec<usize> {
        let all = self.loads.iter().sum::<usize>() + more;
        let (least, rest) = (all / self.loads.len(), all % self.loads.len());
        let mut order: Vec<usize> = (0..self.loads.len()).collect();
        order.sort_by_key(|member| {
            let load = self.loads[*member];
            let (process, number) = self.threads[*member];
            let most = (load > least, load + had[*member].len());
            (Reverse(most), number, process)
        });
        let mut shares = vec![least; self.loads.len()];
        for member in &order[..rest] {
            shares[*member] += 1;
        }
        shares
    }

    /// The best that members have of a task's state, besides the one that had it active.
    fn best_copy(&self, task: Task) -> State {
        let mut states = self.states(task).iter().map(|(state, _)| *state);
        let copy = states.find(|state| *state != State::Active);
        copy.unwrap_or(State::None)
    }

    /// Adds the standby tasks of active ones.
    fn copy(&mut self, tasks: &[Task]) {
        let processes = self.threads.iter().filter(|(_, number)| *number == 0);
        let copies = self.work.standbys.min(processes.count() - 1);
        let all = self.loads.iter().sum::<usize>() + copies * tasks.len();
        let share = all.div_ceil(self.loads.len());
        for task in tasks {
            let mut holders = vec![self.owners[task]];
            for _ in 0..copies {
                let place = self.place_for_copy(*task, &holders, share);
                self.give(Role::Standby, *task, place);
                holders.push(place);
            }
        }
    }

    /// The best member for another copy of a task's state: it is where no copy is yet, has room, and has the state already.
    fn place_for_copy(&self, task: Task, holders: &[usize], share: usize) -> usize {
        let process = |member: usize| self.threads[member].0;
        let is_elsewhere = |member: &usize| {
            let mut holders = holders.iter();
            holders.all(|holder| process(*holder) != process(*member))
        };
        let tags = |member: usize| &self.work.members[member].client.tags;
        let new_values = |member: usize| {
            let names = self.work.tags.iter().filter(|name| {
                let value = tags(member).get(**name);
                let mut holders = holders.iter();
                value.is_some() && holders.all(|holder| tags(*holder).get(**name) != value)
            });
            names.count()
        };
        let state = |member: usize| {
            let mut states = self.states(task).iter();
            let found = states.find(|(_, holder)| *holder == member);
            found.map_or(State::None, |(state, _)| *state)
        };
        let places = (0..self.loads.len()).filter(is_elsewhere);
        let best = places.min_by_key(|member| {
            let load = self.loads[*member];
            (
                Reverse(new_values(*member)),
                load >= share,
                state(*member),
                load,
            )
        });
        best.expect("there are more processes than copies")
    }
}
