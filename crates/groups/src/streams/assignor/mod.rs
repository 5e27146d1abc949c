//! The `sticky` assignor: divides the tasks of a topology among the members of a streams group.
//!
//! It places the [`active`] tasks first, and then the [`standby`] tasks. Both prefer the members
//! that have a task's [local state](states). Neither scans the members for each task, because the
//! assignor runs under the coordinator's lock.
//!
//! A new coordinator runs the assignor again, so the assignor must not change its own result.

mod active;
mod loads;
mod processes;
mod quota;
mod standby;
mod states;

use std::collections::BTreeMap;

pub(crate) use drave_metadata::state::group_configs::STICKY;

use self::processes::Processes;
use super::client::StreamsClient;
use super::tasks::{Role, Task, id};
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
    /// Whether the group is known to have changed. Otherwise a new coordinator checks the result
    /// of its predecessor.
    pub has_changed: bool,
}

impl Work<'_> {
    fn is_stateful(&self, task: Task) -> bool {
        self.subtopologies[task.0].1
    }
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
    let processes = Processes::of(work);
    let tasks = states::collect(work);
    let stateful = tasks.partition_point(|it| work.is_stateful(it.task));
    let owners = active::place(&processes, &tasks, stateful);
    let mut assigned = vec![Partitions::default(); work.members.len()];
    for (it, owner) in tasks.iter().zip(&owners) {
        assigned[*owner].insert(id(Role::Active, it.task.0), it.task.1);
    }
    let with_standbys = |standbys: &standby::Placement<'_>| {
        let mut assigned = assigned.clone();
        for (task, member) in standbys.iter() {
            assigned[member].insert(id(Role::Standby, task.0), task.1);
        }
        assigned
    };
    let mut standbys =
        standby::Placement::new(&processes, &tasks[..stateful], &owners, work.standbys);
    // Uneven standbys alone start no rebalance, so a group stays stable when its coordinator moves
    // to a broker of another version.
    if !work.has_changed {
        let kept = with_standbys(&standbys);
        if work.members.iter().map(|it| it.before).eq(&kept) {
            return kept;
        }
    }
    standbys.balance();
    with_standbys(&standbys)
}
