//! The assignor for share groups, in which several members can share a partition.
//!
//! Among topics with the same subscribers, either each partition gets one member or each member
//! gets one partition, whichever leaves none without. The counts on the other side differ by at
//! most one. Within these bounds a member keeps its partitions, so that few fetches restart.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::{Partitions, Task};

/// The load of one partition, which is divided among the members that share it.
const PARTITION_LOAD: usize = 1 << 16;

pub(super) fn assign(task: &Task<'_>) -> Vec<Partitions> {
    let mut assigned = vec![Partitions::default(); task.members.len()];
    let mut loads = vec![0; task.members.len()];
    for class in task.classes() {
        let topics = class.topics.iter();
        let partitions = topics.flat_map(|topic| (0..task.topics[topic]).map(|at| (*topic, at)));
        let partitions: Vec<(Uuid, i32)> = partitions.collect();
        // A remainder goes to the members with the least load from other topics.
        let mut members = Vec::from_iter(class.members.into_iter().zip(class.before));
        members.sort_by_key(|(member, _)| loads[*member]);
        let before = members.iter().enumerate().flat_map(|(place, (_, before))| {
            let known = before
                .iter()
                .filter_map(|it| partitions.binary_search(it).ok());
            known.map(move |partition| (partition, place))
        });
        let mut give = |partition: usize, place: usize, sharing: usize| {
            let member = members[place].0;
            assigned[member].extend([partitions[partition]]);
            loads[member] += PARTITION_LOAD / sharing;
        };
        if partitions.len() >= members.len() {
            let by_member = distribute(partitions.len(), members.len(), before);
            for (place, owned) in by_member.iter().enumerate() {
                owned.iter().for_each(|it| give(*it, place, 1));
            }
        } else if !partitions.is_empty() {
            let before = before.map(|(partition, place)| (place, partition));
            let by_partition = distribute(members.len(), partitions.len(), before);
            for (partition, places) in by_partition.iter().enumerate() {
                places
                    .iter()
                    .for_each(|it| give(partition, *it, places.len()));
            }
        }
    }
    assigned
}

/// Puts each item into one bin, so that the bins' sizes differ by at most one. Keeps the previous
/// (item, bin) pairs where that is possible, and returns the items of each bin.
fn distribute(
    items: usize,
    bins: usize,
    before: impl Iterator<Item = (usize, usize)>,
) -> Vec<Vec<usize>> {
    let before: Vec<(usize, usize)> = before.collect();
    let (quota, mut remainder) = (items / bins, items % bins);
    let mut filled = vec![Vec::new(); bins];
    let mut free: BTreeSet<usize> = (0..items).collect();
    for (item, bin) in &before {
        if filled[*bin].len() < quota && free.remove(item) {
            filled[*bin].push(*item);
        }
    }
    for (item, bin) in &before {
        if remainder > 0 && filled[*bin].len() == quota && free.remove(item) {
            filled[*bin].push(*item);
            remainder -= 1;
        }
    }
    let mut by_size: BTreeSet<(usize, usize)> = filled.iter().map(Vec::len).zip(0..).collect();
    for item in free {
        let (size, bin) = by_size.pop_first().expect("there are bins");
        filled[bin].push(item);
        by_size.insert((size + 1, bin));
    }
    filled
}
