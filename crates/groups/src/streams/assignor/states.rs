//! Finds the members that have local state for each task.

use std::cmp::Reverse;

use super::{Work, Worker};
use crate::streams::tasks::{Task, has, is_active, subtopology};

/// The kind of local state that a member has for a task. Better kinds sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Active,
    /// A standby task has the state up to this offset.
    Standby(Reverse<i64>),
    /// An earlier assignment has left the state on disk.
    OnDisk(Reverse<i64>),
}

pub(super) struct TaskStates {
    pub task: Task,
    /// The members that have the task's state.
    pub holders: Vec<(State, usize)>,
}

impl TaskStates {
    /// The member in which the task was active, unless it has left.
    pub(super) fn owner(&self) -> Option<usize> {
        let active = self.holders.iter().find(|it| it.0 == State::Active);
        active.map(|(_, member)| *member)
    }

    /// The members in which the task was a standby.
    pub(super) fn standbys(&self) -> impl Iterator<Item = usize> {
        let holders = self.holders.iter();
        holders.filter_map(|(state, it)| matches!(state, State::Standby(_)).then_some(*it))
    }
}

/// Returns the stateful and then the stateless tasks, each in ascending order.
pub(super) fn collect(work: &Work<'_>) -> Vec<TaskStates> {
    let subtopologies = work.subtopologies.iter().enumerate();
    let tasks = subtopologies.flat_map(|(at, (count, _))| {
        (0..*count).map(move |partition| TaskStates {
            task: (at, partition),
            holders: Vec::new(),
        })
    });
    let mut tasks: Vec<TaskStates> = tasks.collect();
    for (number, member) in work.members.iter().enumerate() {
        for (task, state) in states(member) {
            if let Ok(at) = tasks.binary_search_by_key(&task, |it| it.task) {
                tasks[at].holders.push((state, number));
            }
        }
    }
    tasks.sort_by_key(|it| !work.is_stateful(it.task));
    tasks
}

fn states(member: &Worker<'_>) -> impl Iterator<Item = (Task, State)> {
    let offset = |task: &Task| member.offsets.and_then(|it| it.get(task).copied());
    let assigned = member.before.iter().map(move |(topic, partition)| {
        let task = (subtopology(topic), partition);
        if is_active(topic) {
            (task, State::Active)
        } else {
            (task, State::Standby(Reverse(offset(&task).unwrap_or(0))))
        }
    });
    let offsets = member.offsets.into_iter().flatten();
    let on_disk = offsets.filter(|(task, _)| !has(member.before, **task));
    assigned.chain(on_disk.map(|(task, offset)| (*task, State::OnDisk(Reverse(*offset)))))
}
