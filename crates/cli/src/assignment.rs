//! Computes an even, rack-aware assignment of replicas to brokers. Performs no I/O.

use std::collections::BTreeMap;

/// Assigns replicas to `brokers`, given the `present` replicas of each partition. Each partition
/// gets `factor` replicas, or keeps its current count, with at most one per broker. The brokers'
/// replica and preferred leader counts differ by at most one. Replicas of a partition go to
/// different `racks` first, and ties favor the current placement.
pub(crate) fn spread(
    present: &[Vec<i32>],
    factor: Option<usize>,
    brokers: &[i32],
    racks: &BTreeMap<i32, String>,
) -> Vec<Vec<i32>> {
    let mut replicas: BTreeMap<i32, usize> = brokers.iter().map(|id| (*id, 0)).collect();
    let mut leaders = replicas.clone();
    let mut spread = Vec::with_capacity(present.len());
    for before in present {
        let count = factor.unwrap_or(before.len()).min(replicas.len());
        let mut chosen: Vec<i32> = Vec::with_capacity(count);
        while chosen.len() < count {
            let is_rack_used = |id: &i32| {
                let rack = racks.get(id);
                rack.is_some() && chosen.iter().any(|other| racks.get(other) == rack)
            };
            let free = replicas.iter().filter(|(id, _)| !chosen.contains(id));
            let best = free
                .min_by_key(|(id, count)| (is_rack_used(id), **count, !before.contains(id), **id));
            let Some(id) = best.map(|(id, _)| *id) else {
                break;
            };
            chosen.push(id);
            *replicas.entry(id).or_default() += 1;
        }
        // The preferred leader is first.
        let first = before.first();
        chosen.sort_by_key(|id| (leaders[id], Some(id) != first));
        if let Some(leader) = chosen.first() {
            *leaders.entry(*leader).or_default() += 1;
        }
        spread.push(chosen);
    }
    spread
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_new_broker_gets_its_share_and_other_replicas_stay() {
        let present = vec![vec![1, 2, 3]; 4];
        let racks = BTreeMap::new();
        let spread = spread(&present, None, &[1, 2, 3, 4], &racks);
        let moved = spread.iter().filter(|replicas| replicas.contains(&4));
        assert_eq!(moved.count(), 3, "{spread:?}");
        let leaders: BTreeSet<i32> = spread.iter().map(|replicas| replicas[0]).collect();
        assert_eq!(leaders.len(), 4, "{spread:?}");
    }

    #[test]
    fn raising_the_replication_factor_also_spreads_the_leaders() {
        let present = vec![vec![1]; 3];
        let spread = spread(&present, Some(3), &[1, 2, 3], &BTreeMap::new());
        assert!(spread.iter().all(|replicas| replicas.len() == 3));
        let leaders: BTreeSet<i32> = spread.iter().map(|replicas| replicas[0]).collect();
        assert_eq!(leaders.len(), 3, "{spread:?}");
    }

    #[test]
    fn the_replicas_of_a_partition_are_placed_in_different_racks() {
        let racks = [(1, "a"), (2, "a"), (3, "b"), (4, "b")];
        let racks = racks.map(|(id, rack)| (id, rack.to_owned())).into();
        for replicas in spread(&vec![vec![1, 2]; 6], None, &[1, 2, 3, 4], &racks) {
            assert_ne!(racks[&replicas[0]], racks[&replicas[1]], "{replicas:?}");
        }
    }

    proptest! {
        #[test]
        fn replica_counts_of_brokers_differ_by_at_most_1(
            factor in 1usize..5,
            partitions in 1usize..40,
            count in 1i32..8,
        ) {
            let brokers: Vec<i32> = (1..=count).collect();
            let present = vec![(11..11 + factor as i32).collect::<Vec<_>>(); partitions];
            let spread = spread(&present, None, &brokers, &BTreeMap::new());
            let of = |id: &i32| spread.iter().filter(|replicas| replicas.contains(id)).count();
            let counts: Vec<usize> = brokers.iter().map(of).collect();
            prop_assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1);
            for replicas in &spread {
                prop_assert_eq!(replicas.len(), factor.min(brokers.len()));
                prop_assert_eq!(replicas.iter().collect::<BTreeSet<_>>().len(), replicas.len());
            }
        }
    }
}
