//! Indexes of the partitions that can move between two brokers. With them, a step of a plan takes
//! logarithmic time in the number of partitions.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use crate::placement::capacity::MARGIN;
use crate::placement::{Partition, Planner};

/// Partitions as their size and their position in the plan.
type BySize = BTreeSet<(u64, usize)>;

/// The partitions whose replica on one broker may move to another broker, regardless of capacity.
#[derive(Default)]
struct Route {
    /// Replicas that the target would have to copy.
    copied: BySize,
    /// Replicas that the plan has moved off the target. They need no space there.
    returning: BySize,
}

impl Route {
    fn set_for(&mut self, partition: &Partition, to: u32) -> &mut BySize {
        if partition.before.contains(&to) {
            &mut self.returning
        } else {
            &mut self.copied
        }
    }
}

/// The sizes of the replicas that a step may move.
pub(super) struct Sizes {
    pub allowed: RangeInclusive<u64>,
    pub ideal: u64,
}

/// The possible moves of replicas, by source and target broker. A route is indexed when it is first
/// used. All moves must go through [`Moves::apply`].
#[derive(Default)]
pub(super) struct Moves(BTreeMap<u32, BTreeMap<u32, Route>>);

impl Moves {
    /// Finds the replica that may move and whose size is closest to the ideal. Returns that
    /// distance and the partition's position. The first partition wins a tie.
    pub(super) fn best(
        &mut self,
        planner: &Planner,
        partitions: &[impl Borrow<Partition>],
        (from, to): (u32, u32),
        sizes: &Sizes,
    ) -> Option<(u64, usize)> {
        let route = self.0.entry(from).or_default().entry(to);
        let route = route.or_insert_with(|| {
            let mut route = Route::default();
            for (at, partition) in partitions.iter().map(Borrow::borrow).enumerate() {
                if planner.may_replace(partition, from, to) {
                    route.set_for(partition, to).insert((partition.bytes, at));
                }
            }
            route
        });
        let capacity = planner.brokers[&to].capacity_bytes(MARGIN);
        let copied = capacity.and_then(|bytes_max| closest(&route.copied, sizes, bytes_max));
        let returning = closest(&route.returning, sizes, u64::MAX);
        copied.into_iter().chain(returning).min()
    }

    /// Moves a replica of the partition at position `at`.
    pub(super) fn apply(
        &mut self,
        planner: &mut Planner,
        (at, partition): (usize, &mut Partition),
        (from, to): (u32, u32),
    ) {
        planner.move_replica(partition, from, to);
        let entry = (partition.bytes, at);
        for source in partition.replicas.iter().chain([&from]) {
            for (target, route) in self.0.get_mut(source).into_iter().flatten() {
                let set = route.set_for(partition, *target);
                if planner.may_replace(partition, *source, *target) {
                    set.insert(entry);
                } else {
                    set.remove(&entry);
                }
            }
        }
    }
}

fn closest(set: &BySize, sizes: &Sizes, bytes_max: u64) -> Option<(u64, usize)> {
    let (least, most) = (*sizes.allowed.start(), bytes_max.min(*sizes.allowed.end()));
    if least > most {
        return None;
    }
    let split = sizes.ideal.clamp(least, most);
    let first_from = |bytes| set.range((bytes, 0)..=(most, usize::MAX)).next();
    let below = set.range((least, 0)..(split, 0)).next_back();
    let below = below.and_then(|(bytes, _)| first_from(*bytes));
    let neighbors = below.into_iter().chain(first_from(split));
    let distances = neighbors.map(|(bytes, at)| (bytes.abs_diff(sizes.ideal), *at));
    distances.min()
}

/// The positions of the partitions, by the brokers of the preferred leader and of a follower.
#[derive(Default)]
pub(super) struct Successions(BTreeSet<(u32, u32, usize)>);

impl Successions {
    pub(super) fn insert(&mut self, at: usize, replicas: &[u32]) {
        let followers = replicas.iter().skip(1);
        (self.0).extend(followers.map(|follower| (replicas[0], *follower, at)));
    }

    pub(super) fn remove(&mut self, at: usize, replicas: &[u32]) {
        for follower in replicas.iter().skip(1) {
            self.0.remove(&(replicas[0], *follower, at));
        }
    }

    /// The first partition with this preferred leader and this follower.
    pub(super) fn first(&self, leader: u32, follower: u32) -> Option<usize> {
        let all = (leader, follower, 0)..=(leader, follower, usize::MAX);
        self.0.range(all).next().map(|(.., at)| *at)
    }
}
