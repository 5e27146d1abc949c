//! Represents Streams tasks as partitions, so that streams groups can share the assignment code.
//!
//! A subtopology corresponds to a topic, and its tasks to partitions. The task's role (active,
//! standby or warm-up) is encoded in the topic id.

use uuid::Uuid;

use super::topology::Topology;
use crate::assigned::partitions::Partitions;

/// A member's role for a task. Persisted: never reuse a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The member processes the task's records. A task has one active member.
    Active = 1,
    /// The member keeps a copy of the task's state.
    Standby = 2,
    /// The member restores the task's state in order to take the task over.
    Warmup = 3,
}

pub(crate) const ROLES: [Role; 3] = [Role::Active, Role::Standby, Role::Warmup];

/// The subtopology's position, and the index of the partitions that the task reads.
pub(crate) type Task = (usize, i32);

/// Tasks in Kafka's format: subtopology ids, each with partition indexes.
pub type NamedTasks = Vec<(String, Vec<i32>)>;

/// Returns the id that represents a subtopology in [`Partitions`]. The id is persisted.
pub(crate) fn id(role: Role, subtopology: usize) -> Uuid {
    Uuid::from_u64_pair(role as u64, subtopology as u64)
}

/// Returns the index of the subtopology that an id represents.
pub(crate) fn subtopology(id: Uuid) -> usize {
    usize::try_from(id.as_u64_pair().1).unwrap_or(usize::MAX)
}

pub(crate) fn is_active(id: Uuid) -> bool {
    id.as_u64_pair().0 == Role::Active as u64
}

/// Converts the id of active tasks to that of their standbys, and the reverse.
pub(crate) fn in_other_role(tasks: Uuid) -> Uuid {
    let role = if is_active(tasks) {
        Role::Standby
    } else {
        Role::Active
    };
    id(role, subtopology(tasks))
}

/// Whether a member has the task, in any role.
pub(crate) fn has(tasks: &Partitions, (subtopology, partition): Task) -> bool {
    let mut roles = ROLES.iter();
    roles.any(|role| tasks.contains(id(*role, subtopology), partition))
}

/// Converts a member's tasks from Kafka's format. The error is an unknown subtopology id.
pub(crate) fn read(
    topology: &Topology,
    tasks: &[(Role, NamedTasks)],
) -> Result<Partitions, String> {
    let mut read = Partitions::default();
    for (role, named) in tasks {
        for (name, partitions) in named {
            let position = topology.position(name).ok_or_else(|| name.clone())?;
            let partitions = partitions.iter();
            read.extend(partitions.map(|partition| (id(*role, position), *partition)));
        }
    }
    Ok(read)
}

/// Converts a member's tasks with this role to Kafka's format.
pub fn named(topology: &Topology, tasks: &Partitions, role: Role) -> NamedTasks {
    let subtopologies = topology.subtopologies.iter().enumerate();
    let named = subtopologies.filter_map(|(position, subtopology)| {
        let partitions = tasks.of(id(role, position))?;
        Some((subtopology.id.clone(), partitions.iter().copied().collect()))
    });
    named.collect()
}
