//! The range assignor: gives each member a contiguous range of each topic's partitions.
//!
//! If members have the same subscription, each gets the same range of all topics with the same
//! partition count. This co-partitioning lets a member join the records of those topics.

use super::{Partitions, Task};

pub(super) fn assign(task: &Task<'_>) -> Vec<Partitions> {
    let mut assigned = vec![Partitions::default(); task.members.len()];
    for class in task.classes() {
        let members = i32::try_from(class.members.len()).unwrap_or(i32::MAX);
        for topic in class.topics {
            let partitions = task.topics[&topic];
            let (each, rest) = (partitions / members, partitions % members);
            let mut next = 0;
            for (place, member) in (0..).zip(&class.members) {
                let end = next + each + i32::from(place < rest);
                assigned[*member].extend((next..end).map(|partition| (topic, partition)));
                next = end;
            }
        }
    }
    assigned
}
