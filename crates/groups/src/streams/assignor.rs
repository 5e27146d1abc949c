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

/// The offset that a member's local state has reached, by task.
pub(crate) type Offsets = BTreeMap<Task, i64>;

/// The input of the assignor: tasks and members.
pub(crate) struct Work<'a> {
    /// Each subtopology's number of tasks, and whether they are stateful.
    pub subtopologies: Vec<(i32, bool)>,
    /// Number of standby replicas per stateful task.
    pub standbys: usize,
    /// Tags whose values should differ between a task's replicas
    /// (`streams.rack.aware.assignment.tags`).
    pub tags: Vec<&'a str>,
    pub members: Vec<Worker<'a>>,
}

pub(crate) struct Worker<'a> {
    pub client: &'a StreamsClient,
    /// The member's previous assignment.
    pub before: &'a Partitions,
    pub offsets: Option<&'a Offsets>,
}

/// Returns each member's tasks, in member order.
pub(crate) fn assign(work: &Work<'_>) -> Vec<Partitions> {
    if work.members.is_empty() {
        return Vec::new();
    }
    let mut division = Division::new(work);
    division.distribute(work.tasks(true));
    division.distribute(work.tasks(false));
    division.copy(&work.tasks(true));
    division.tasks
}

impl Work<'_> {
    /// Lists either the stateful or the stateless tasks.
    fn tasks(&self, have_state: bool) -> Vec<Task> {
        let subtopologies = self.subtopologies.iter().enumerate();
        let wanted = subtopologies.filter(|(_, (_, has_state))| *has_state == have_state);
        let tasks = wanted.flat_map(|(at, (count, _))| (0..*count).map(move |task| (at, task)));
        tasks.collect()
    }
}

/// The kind of local state that a member has for a task. Better kinds sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Active,
    /// A standby task has the state up to this offset.
    Copied(Reverse<i64>),
    /// An earlier assignment has left the state on disk.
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
    /// Each member's process index, and its thread index within that process.
    threads: Vec<(usize, usize)>,
    /// The members that have a copy of each task's state, with the best copy first.
    states: BTreeMap<Task, Vec<(State, usize)>>,
    /// The owner of each active task.
    owners: BTreeMap<Task, usize>,
    /// The assignment of each member.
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

    /// Assigns these tasks as active, balanced together with the tasks assigned earlier.
    fn distribute(&mut self, tasks: Vec<Task>) {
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
            let spare = shares[member] - self.loads[member];
            if tasks.len() > spare {
                // The member first gives up the tasks for which other members have local state.
                tasks.sort_by_key(|task| Reverse(self.best_copy(*task)));
                free.extend(tasks.drain(spare..));
            }
            for task in tasks {
                self.give(Role::Active, task, member);
            }
        }
        free.sort_by_key(|task| (self.best_copy(*task), *task));
        for task in free {
            let spare = |member: &usize| shares[*member] - self.loads[*member];
            let mut copies = self.states(task).iter().map(|(_, member)| *member);
            let recipient = copies.find(|member| spare(member) > 0);
            let recipient = recipient.or_else(|| (0..shares.len()).rev().max_by_key(spare));
            self.give(Role::Active, task, recipient.expect("there are members"));
        }
    }

    /// Each member's quota of active tasks after `more` are added. Any remainder goes to the
    /// members that had the most tasks.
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

    /// The best copy of a task's state, excluding that of its previous active owner.
    fn best_copy(&self, task: Task) -> State {
        let mut states = self.states(task).iter().map(|(state, _)| *state);
        let copy = states.find(|state| *state != State::Active);
        copy.unwrap_or(State::None)
    }

    /// Assigns the standby replicas of these active tasks.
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

    /// Chooses the member for a standby task, among the processes that do not have the task yet.
    /// Prefers members whose client tag values differ from those of `holders`, then members with
    /// spare capacity, then members that have the task's state.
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
