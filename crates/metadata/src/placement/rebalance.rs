//! Optional reassignments: rebalancing the brokers, and relieving a disk that is above its limit.
//!
//! A rebalance first spreads the replicas of each partition over racks. It then balances bytes,
//! replica counts and preferred leaders, in that order, and moves no more replicas than necessary.

use std::cmp::Reverse;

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
        while used > disk.limit_bytes(MARGIN) {
            let excess = used - disk.limit_bytes(MARGIN);
            let candidates = partitions.iter().enumerate();
            let candidates = candidates.filter(|(_, it)| it.bytes > 0);
            let moves = candidates.filter_map(|(at, partition)| {
                let targets = self.balanced();
                let targets = targets.filter(|(to, _)| self.may_move(partition, from, *to));
                let load = |broker: &Broker| {
                    let incoming = broker.load.incoming_bytes + partition.bytes;
                    broker.disk.map_or(1.0, |disk| disk.load_with(incoming))
                };
                let (to, _) = targets.min_by(|a, b| load(a.1).total_cmp(&load(b.1)))?;
                Some((partition.bytes.abs_diff(excess), at, to))
            });
            let Some((_, at, to)) = moves.min() else {
                break;
            };
            self.move_replica(&mut partitions[at], from, to);
            used = used.saturating_sub(partitions[at].bytes);
        }
        used.saturating_sub(disk.limit_bytes(0.0))
    }

    fn balanced(&self) -> impl Iterator<Item = (u32, &Broker)> + Clone {
        self.open_brokers().filter(|(_, it)| it.is_balanced())
    }

    /// Whether the replica fits on `to`, and the move does not reduce the partition's rack count.
    fn may_move(&self, partition: &Partition, from: u32, to: u32) -> bool {
        let fits = || {
            let has_data = partition.before.contains(&to);
            has_data || self.brokers[&to].has_capacity(partition.bytes, MARGIN)
        };
        partition.replicas.contains(&from)
            && !partition.replicas.contains(&to)
            && fits()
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

    /// Moves replicas between the most imbalanced brokers. `cost(partition bytes, gap size)` ranks
    /// the candidate partitions, lowest first; `None` excludes a partition.
    fn narrow_gaps(
        &mut self,
        partitions: &mut [&mut Partition],
        measure: impl Fn(&Load) -> u64,
        tolerated: u64,
        cost: impl Fn(u64, u64) -> Option<u64>,
    ) {
        for _ in 0..partitions.len() * STEPS_PER_PARTITION_MAX {
            let found = self.gaps(&measure, tolerated).into_iter().find_map(|gap| {
                let candidates = partitions.iter().enumerate().filter_map(|(at, it)| {
                    let cost = cost(it.bytes, gap.size)?;
                    self.may_move(it, gap.from, gap.to).then_some((cost, at))
                });
                candidates.min().map(|(_, at)| (at, gap))
            });
            let Some((at, gap)) = found else {
                return;
            };
            self.move_replica(partitions[at], gap.from, gap.to);
        }
    }

    fn balance_bytes(&mut self, partitions: &mut [&mut Partition]) {
        let total: u64 = self.balanced().map(|(_, it)| it.load.bytes).sum();
        let average = total / self.balanced().count().max(1) as u64;
        let tolerated = ((average as f64 * TOLERANCE) as u64).max(SIGNIFICANT_BYTES);
        // Moving half the gap balances two brokers; moving the whole gap would only reverse it.
        let cost = |bytes: u64, gap: u64| {
            (bytes > 0 && bytes <= gap / 4 * 3).then(|| bytes.abs_diff(gap / 2))
        };
        self.narrow_gaps(partitions, |load| load.bytes, tolerated, cost);
    }

    fn balance_replicas(&mut self, partitions: &mut [&mut Partition]) {
        let cost = |bytes: u64, _| (bytes < SIGNIFICANT_BYTES).then_some(bytes);
        self.narrow_gaps(partitions, |load| load.replicas as u64, 1, cost);
    }

    /// Reorders replicas, which moves no data.
    fn balance_leaders(&mut self, partitions: &mut [&mut Partition]) {
        for _ in 0..partitions.len() * STEPS_PER_PARTITION_MAX {
            let mut gaps = self.gaps(|load| load.leaders as u64, 1).into_iter();
            let found = gaps.find_map(|gap| {
                let led = partitions.iter().enumerate();
                let mut led = led.filter(|(_, it)| it.replicas.first() == Some(&gap.from));
                led.find_map(|(at, it)| {
                    let position = it.replicas.iter().position(|id| *id == gap.to)?;
                    Some((at, position, gap))
                })
            });
            let Some((at, position, gap)) = found else {
                return;
            };
            partitions[at].replicas.swap(0, position);
            self.update(gap.from, |load| load.leaders -= 1);
            self.update(gap.to, |load| load.leaders += 1);
        }
    }
}
