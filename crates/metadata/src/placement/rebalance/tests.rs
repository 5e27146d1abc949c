//! The cost of plans, and the index of moves compared with a search through all partitions.

use drave_corpus::growth::assert_linear;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::placement::Disk;

fn planner(disks: &[Option<Disk>], partitions: &[Partition]) -> Planner {
    let brokers = disks.iter().map(|disk| Broker {
        is_up: true,
        accepts_replicas: true,
        disk: *disk,
        ..Broker::default()
    });
    let mut planner = Planner::new((1..).zip(brokers));
    for partition in partitions {
        planner.count(&partition.replicas, partition.bytes);
    }
    planner
}

/// Rebalances partitions that are all on brokers 1 to 3, and led by broker 1.
fn assert_linear_rebalance(brokers: usize, bytes: u64) {
    assert_linear(250, |count| {
        let partitions = vec![Partition::new(vec![1, 2, 3], bytes); count];
        move || {
            let mut planned = partitions.clone();
            planner(&vec![None; brokers], &planned).rebalance(&mut planned);
            assert!(planned.iter().filter(|it| it.is_changed()).count() > count / 2);
        }
    });
}

#[test]
fn the_cost_of_balancing_bytes_is_linear() {
    assert_linear_rebalance(4, SIGNIFICANT_BYTES);
}

#[test]
fn the_cost_of_balancing_replica_counts_is_linear() {
    assert_linear_rebalance(4, 0);
}

#[test]
fn the_cost_of_balancing_leaders_is_linear() {
    assert_linear_rebalance(3, 0);
}

#[test]
fn the_cost_of_relieving_a_disk_is_linear() {
    assert_linear(250, |count| {
        let partitions = vec![Partition::new(vec![1], 100); count];
        let total = 100 * count as u64;
        let disks = [Some(Disk::new(total, 0, 0.5, false)), None];
        move || {
            let mut planned = partitions.clone();
            assert_eq!(planner(&disks, &planned).relieve(1, 0, &mut planned), 0);
        }
    });
}

#[test]
fn the_index_finds_the_same_move_as_a_search_through_all_partitions() {
    for seed in 0..200 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let partitions = (0..30).map(|_| {
            let mut replicas = vec![1, 2, 3, 4, 5];
            replicas.shuffle(rng);
            replicas.truncate(rng.random_range(1..=3));
            Partition::new(replicas, rng.random_range(0..12))
        });
        let mut partitions: Vec<Partition> = partitions.collect();
        let disks = [(); 5].map(|()| Some(Disk::new(100, rng.random_range(20..60), 0.8, false)));
        let mut planner = planner(&disks, &partitions);
        for broker in planner.brokers.values_mut() {
            broker.rack = Some(rng.random_range(0..3).to_string());
        }
        let mut moves = Moves::default();
        for _ in 0..100 {
            let (from, to) = (rng.random_range(1..=5), rng.random_range(1..=5));
            let sizes = Sizes {
                allowed: rng.random_range(0..3)..=rng.random_range(0..14),
                ideal: rng.random_range(0..14),
            };
            let all = partitions.iter().enumerate();
            let expected = all
                .filter(|(_, it)| sizes.allowed.contains(&it.bytes))
                .filter(|(_, it)| planner.may_move(it, from, to))
                .map(|(at, it)| (it.bytes.abs_diff(sizes.ideal), at))
                .min();
            let found = moves.best(&planner, &partitions, (from, to), &sizes);
            assert_eq!(found, expected, "seed {seed}");
            if let Some((_, at)) = found {
                moves.apply(&mut planner, (at, &mut partitions[at]), (from, to));
            }
        }
    }
}
