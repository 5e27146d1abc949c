//! The assignor for share groups, in which several members can share a partition. Every partition
//! gets at least one member, and every member at least one partition.
//!
//! The assignment is sticky: a member keeps its partitions up to its fair share, so that few
//! fetches restart when members join or leave.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::{Class, Partitions, Task};

pub(super) fn assign(task: &Task<'_>) -> Vec<Partitions> {
    let mut assigned = vec![Partitions::default(); task.members.len()];
    for class in task.classes() {
        distribute(task, &class, &mut assigned);
    }
    assigned
}

/// Divides the partitions of a class of topics among the members that are subscribed to them.
fn distribute(task: &Task<'_>, class: &Class, assigned: &mut [Partitions]) {
    let topics = class.topics.iter();
    let partitions = topics.flat_map(|topic| (0..task.topics[topic]).map(|at| (*topic, at)));
    let mut members_of: BTreeMap<(Uuid, i32), usize> = partitions.map(|at| (at, 0)).collect();
    if members_of.is_empty() {
        return;
    }
    let pairs = members_of.len().max(class.members.len());
    let (partitions_max, members_max) = (
        pairs.div_ceil(class.members.len()),
        pairs.div_ceil(members_of.len()),
    );
    let mut loads = vec![0; class.members.len()];
    for (place, member) in class.members.iter().enumerate() {
        for partition in task.members[*member].before.iter() {
            let members = members_of.get_mut(&partition);
            let Some(members) = members.filter(|members| **members < members_max) else {
                continue;
            };
            if loads[place] < partitions_max {
                *members += 1;
                loads[place] += 1;
                assigned[*member].insert(partition.0, partition.1);
            }
        }
    }
    let mut by_load: BTreeSet<(usize, usize)> = loads.into_iter().zip(0..).collect();
    let without: Vec<(Uuid, i32)> = (members_of.iter())
        .filter(|(_, members)| **members == 0)
        .map(|(partition, _)| *partition)
        .collect();
    for partition in without {
        let Some((load, place)) = by_load.pop_first() else {
            return;
        };
        by_load.insert((load + 1, place));
        members_of.insert(partition, 1);
        assigned[class.members[place]].insert(partition.0, partition.1);
    }
    let partitions = members_of.into_iter();
    let mut by_members: BTreeSet<(usize, (Uuid, i32))> = partitions
        .map(|(partition, members)| (members, partition))
        .collect();
    for (_, place) in by_load.into_iter().filter(|(load, _)| *load == 0) {
        let Some((members, partition)) = by_members.pop_first() else {
            return;
        };
        by_members.insert((members + 1, partition));
        assigned[class.members[place]].insert(partition.0, partition.1);
    }
}
