//! Optional reassignments: rebalancing the brokers, and relieving a disk that is above its limit.
//!
//! A rebalance first spreads the replicas of each partition over racks. It then balances bytes,
//! replica counts and preferred leaders, in that order, and moves no more replicas than necessary.

mod candidates;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use self::candidates::{Moves, Sizes, Successions};
use super::capacity::MARGIN;
use super::{Broker, Load, Partition, Planner, SIGNIFICANT_BYTES};

/// Brokers whose bytes differ by less than this fraction of the average count as balanced.
const TOLERANCE: f64 = 0.1;
/// Every step narrows the gap between two brokers; this bound is only a safeguard.
const STEPS_PER_PARTITION_MAX: usize = 4;

/// An imbalance between two brokers: `from` has a higher load than `to`.
#[derive(Clone, Copy)]
struct Gap {
    size: u64,
    from: u32,
    to: u32,
}

impl Broker {
    fn is_balanced(&self) -> bool {
        self.is_up && self.accepts_replicas && self.disk.is_none_or(|disk| !disk.is_full)
    }
}

impl Planner {
    /// Rebalances the brokers that are up, accept replicas and are not full. A partition with a
    /// replica on any other broker stays as it is.
    pub fn rebalance(&mut self, partitions: &mut [Partition]) {
        let is_balanced = |id: &u32| self.brokers.get(id).is_some_and(Broker::is_balanced);
        let movable = partitions.iter_mut();
        let movable = movable.filter(|it| it.replicas.iter().all(is_balanced));
        let mut movable: Vec<&mut Partition> = movable.collect();
        for partition in &mut movable {
            self.spread_over_racks(partition);
        }
        self.balance_bytes(&mut movable);
        self.balance_replicas(&mut movable);
        self.balance_leaders(&mut movable);
    }

    /// Whether a rebalance would move anything if all disks were large enough.
    pub fn would_rebalance_without_limits(mut self, partitions: &[Partition]) -> bool {
        for broker in self.brokers.values_mut() {
            broker.disk = None;
        }
        let mut planned = partitions.to_vec();
        self.rebalance(&mut planned);
        planned != partitions
    }

    /// Moves replicas off a broker until its disk usage is `MARGIN` below the limit.
    /// `leaving_bytes` is the size of the replicas that are already being moved off the broker.
    /// Returns the bytes by which the disk usage remains above the limit.
    pub fn relieve(&mut self, from: u32, leaving_bytes: u64, partitions: &mut [Partition]) -> u64 {
        let Some(disk) = self.brokers.get(&from).and_then(|broker| broker.disk) else {
            return 0;
        };
        let mut used = disk.used.saturating_sub(leaving_bytes);
        let mut moves = Moves::default();
        while used > disk.limit_bytes(MARGIN) {
            let sizes = Sizes {
                allowed: 1..=u64::MAX,
                ideal: used - disk.limit_bytes(MARGIN),
            };
            let targets = self.balanced();
            let best =
                targets.filter_map(|(to, _)| moves.best(self, partitions, (from, to), &sizes));
            let Some((_, at)) = best.min() else {
                break;
            };
            let Some(to) = self.emptiest_target(&partitions[at], from) else {
                break;
            };
            moves.apply(self, (at, &mut partitions[at]), (from, to));
            used = used.saturating_sub(partitions[at].bytes);
        }
        used.saturating_sub(disk.limit_bytes(0.0))
    }

    /// The broker that can take the replica on `from`, and has the lowest disk usage afterwards.
    fn emptiest_target(&self, partition: &Partition, from: u32) -> Option<u32> {
        let targets = self.balanced();
        let targets = targets.filter(|(to, _)| self.may_move(partition, from, *to));
        let load = |broker: &Broker| {
            let incoming = broker.load.incoming_bytes + partition.bytes;
            broker.disk.map_or(1.0, |disk| disk.load_with(incoming))
        };
        let emptiest = targets.min_by(|a, b| load(a.1).total_cmp(&load(b.1)));
        emptiest.map(|(to, _)| to)
    }

    fn balanced(&self) -> impl Iterator<Item = (u32, &Broker)> + Clone {
        self.open_brokers().filter(|(_, it)| it.is_balanced())
    }

    /// Whether the replica may move to `to`, and fits there.
    fn may_move(&self, partition: &Partition, from: u32, to: u32) -> bool {
        let has_data = partition.before.contains(&to);
        self.may_replace(partition, from, to)
            && (has_data || self.brokers[&to].has_capacity(partition.bytes, MARGIN))
    }

    /// Whether `to` can replace `from` without reducing the partition's rack count.
    fn may_replace(&self, partition: &Partition, from: u32, to: u32) -> bool {
        partition.replicas.contains(&from)
            && !partition.replicas.contains(&to)
            && self.shared_racks(&partition.with(from, to))
                <= self.shared_racks(&partition.replicas)
    }

    fn spread_over_racks(&mut self, partition: &mut Partition) {
        while let shared @ 1.. = self.shared_racks(&partition.replicas) {
            let moves = partition.replicas.iter().flat_map(|from| {
                let targets = self.balanced();
                targets.map(|(to, broker)| (*from, to, broker.load.bytes))
            });
            let better = moves.filter(|(from, to, _)| {
                self.may_move(partition, *from, *to)
                    && self.shared_racks(&partition.with(*from, *to)) < shared
            });
            let Some((from, to, _)) = better.min_by_key(|(.., bytes)| *bytes) else {
                return;
            };
            self.move_replica(partition, from, to);
        }
    }

    /// Pairs of brokers that differ by more than `tolerated`, the largest difference first.
    fn gaps(&self, measure: impl Fn(&Load) -> u64, tolerated: u64) -> Vec<Gap> {
        let mut gaps = Vec::new();
        for (from, more) in self.balanced() {
            for (to, less) in self.balanced() {
                let size = measure(&more.load).saturating_sub(measure(&less.load));
                gaps.extend((size > tolerated).then_some(Gap { size, from, to }));
            }
        }
        gaps.sort_by_key(|gap| (Reverse(gap.size), gap.from, gap.to));
        gaps
    }

    /// Moves replicas between the most imbalanced brokers. `sizes` selects the replicas for a gap
    /// of the given size.
    fn narrow_gaps(
        &mut self,
        partitions: &mut [&mut Partition],
        measure: impl Fn(&Load) -> u64,
        tolerated: u64,
        sizes: impl Fn(u64) -> Sizes,
    ) {
        let mut moves = Moves::default();
        for _ in 0..partitions.len() * STEPS_PER_PARTITION_MAX {
            let found = self.gaps(&measure, tolerated).into_iter().find_map(|gap| {
                let route = (gap.from, gap.to);
                let (_, at) = moves.best(self, partitions, route, &sizes(gap.size))?;
                Some((at, route))
            });
            let Some((at, route)) = found else {
                return;
            };
            moves.apply(self, (at, &mut *partitions[at]), route);
        }
    }

    fn balance_bytes(&mut self, partitions: &mut [&mut Partition]) {
        let total: u64 = self.balanced().map(|(_, it)| it.load.bytes).sum();
        let average = total / self.balanced().count().max(1) as u64;
        let tolerated = ((average as f64 * TOLERANCE) as u64).max(SIGNIFICANT_BYTES);
        // Moving half the gap balances two brokers; moving the whole gap would only reverse it.
        let sizes = |gap: u64| Sizes {
            allowed: 1..=gap / 4 * 3,
            ideal: gap / 2,
        };
        self.narrow_gaps(partitions, |load| load.bytes, tolerated, sizes);
    }

    fn balance_replicas(&mut self, partitions: &mut [&mut Partition]) {
        let sizes = |_| Sizes {
            allowed: 0..=SIGNIFICANT_BYTES - 1,
            ideal: 0,
        };
        self.narrow_gaps(partitions, |load| load.replicas as u64, 1, sizes);
    }

    /// Reorders replicas, which moves no data.
    fn balance_leaders(&mut self, partitions: &mut [&mut Partition]) {
        let mut successions = Successions::default();
        for (at, partition) in partitions.iter().enumerate() {
            successions.insert(at, &partition.replicas);
        }
        for _ in 0..partitions.len() * STEPS_PER_PARTITION_MAX {
            let mut gaps = self.gaps(|load| load.leaders as u64, 1).into_iter();
            let found = gaps.find_map(|gap| {
                let at = successions.first(gap.from, gap.to)?;
                let position = partitions[at]
                    .replicas
                    .iter()
                    .position(|id| *id == gap.to)?;
                Some((at, position, gap))
            });
            let Some((at, position, gap)) = found else {
                return;
            };
            let replicas = &mut partitions[at].replicas;
            successions.remove(at, replicas);
            replicas.swap(0, position);
            successions.insert(at, replicas);
            self.update(gap.from, |load| load.leaders -= 1);
            self.update(gap.to, |load| load.leaders += 1);
        }
    }
}
