//! The uniform assignor: balances partitions as evenly as the subscriptions allow, and moves no
//! more partitions than necessary.
//!
//! Members first keep their current partitions. Each unassigned partition goes to the member with
//! the fewest partitions. A partition then moves whenever an eligible member has at least two
//! partitions fewer than its owner. This repeats until no such move is left, or for a bounded
//! number of rounds.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::{Class, Partitions, Task};

/// Maximum number of balancing rounds. Identical subscriptions need one round. A chain of
/// overlapping subscriptions could need very many, and is left almost balanced.
const ROUNDS_MAX: usize = 100;

pub(super) fn assign(task: &Task<'_>) -> Vec<Partitions> {
    let mut loads = vec![0; task.members.len()];
    let mut shares: Vec<Share> = task.classes().into_iter().map(Share::new).collect();
    for share in &mut shares {
        share.keep(&mut loads);
    }
    for share in &mut shares {
        share.assign_unowned(task, &mut loads);
    }
    for _ in 0..ROUNDS_MAX {
        let mut moved = false;
        for share in &mut shares {
            moved |= share.balance(&mut loads);
        }
        if !moved {
            break;
        }
    }
    let mut assigned = vec![Partitions::default(); task.members.len()];
    for share in shares {
        for (member, held) in share.class.members.iter().zip(share.held) {
            assigned[*member].extend(held);
        }
    }
    assigned
}

/// The assignment of one class of topics.
struct Share {
    class: Class,
    /// Partitions of each member of the class.
    held: Vec<BTreeSet<(Uuid, i32)>>,
}

impl Share {
    fn new(class: Class) -> Share {
        let held = vec![BTreeSet::new(); class.members.len()];
        Share { class, held }
    }

    /// Lets the members keep their current partitions.
    fn keep(&mut self, loads: &mut [usize]) {
        let mut taken = BTreeSet::new();
        let members = self.class.members.iter().zip(&self.class.before);
        for ((member, before), held) in members.zip(&mut self.held) {
            held.extend(before.iter().filter(|it| taken.insert(**it)));
            loads[*member] += held.len();
        }
    }

    /// Assigns the unassigned partitions to the least loaded members.
    fn assign_unowned(&mut self, task: &Task<'_>, loads: &mut [usize]) {
        let taken: BTreeSet<(Uuid, i32)> = self.held.iter().flatten().copied().collect();
        let mut by_load = self.by_load(loads);
        for topic in &self.class.topics {
            for partition in 0..task.topics[topic] {
                if taken.contains(&(*topic, partition)) {
                    continue;
                }
                let Some((load, place)) = by_load.pop_first() else {
                    return;
                };
                self.held[place].insert((*topic, partition));
                loads[self.class.members[place]] = load + 1;
                by_load.insert((load + 1, place));
            }
        }
    }

    /// Moves partitions from the most to the least loaded members. Returns `false` if none moved.
    fn balance(&mut self, loads: &mut [usize]) -> bool {
        let mut takers = self.by_load(loads);
        let mut givers = takers.clone();
        givers.retain(|(_, place)| !self.held[*place].is_empty());
        let mut moved = false;
        while let (Some(few), Some(many)) = (takers.first().copied(), givers.last().copied()) {
            if many.0 < few.0 + 2 {
                break;
            }
            let Some(partition) = self.held[many.1].pop_last() else {
                break;
            };
            self.held[few.1].insert(partition);
            for (before, load) in [(many, many.0 - 1), (few, few.0 + 1)] {
                let place = before.1;
                loads[self.class.members[place]] = load;
                takers.remove(&before);
                givers.remove(&before);
                takers.insert((load, place));
                if !self.held[place].is_empty() {
                    givers.insert((load, place));
                }
            }
            moved = true;
        }
        moved
    }

    /// Each member's load and position, the least loaded first.
    fn by_load(&self, loads: &[usize]) -> BTreeSet<(usize, usize)> {
        let members = self.class.members.iter().enumerate();
        members
            .map(|(place, member)| (loads[*member], place))
            .collect()
    }
}
