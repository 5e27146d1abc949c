//! Follows "Recover from quorum loss" in docs/MAINTENANCE.md for every set of lost brokers, up to
//! symmetry. Of four brokers, the fourth is not a voter of the metadata.

use std::fs;

use super::{create, destroy, follow_runbook, held_records, wait_healthy, wait_held, write};
use crate::cluster::Cluster;
use crate::cluster::kafka::{Kafka, eventually};

const TOPIC: &str = "orders";
const VALUES: [&str; 2] = ["first", "second"];

/// The state of one surviving broker when the other brokers are lost.
#[derive(Clone, Copy, PartialEq)]
enum Survivor {
    Current,
    /// The survivor with the lowest id was down during the last writes.
    Stale,
    /// The survivor with the highest id has a new disk, and is being rebuilt.
    HalfRebuilt,
}

/// Every set of three brokers, at least 12 partitions in all.
fn placements(brokers: i32) -> Vec<Vec<i32>> {
    let sets = (0..1_u32 << brokers).filter(|bits| bits.count_ones() == 3);
    let sets = sets.map(|bits| {
        (1..=brokers)
            .filter(|id| bits >> (id - 1) & 1 == 1)
            .collect()
    });
    let sets: Vec<Vec<i32>> = sets.collect();
    sets.into_iter().cycle().take(12).collect()
}

fn run(brokers: i32, lost: &[i32], survivor: Survivor) {
    let mut cluster = Cluster::start_with(brokers as u16, &["--coordinator-groups=5"]);
    let survivors: Vec<i32> = (1..=brokers).filter(|id| !lost.contains(id)).collect();
    let (first, last) = (survivors[0], survivors[survivors.len() - 1]);
    let (kafka, placements) = (cluster.kafka(), placements(brokers));
    create(&kafka, TOPIC, &placements);
    // The number of committed records of each partition that some survivor has.
    let mut held = vec![0; placements.len()];
    let mut stop = |cluster: &mut Cluster, id: i32| {
        for (partition, held) in (0..).zip(&mut held) {
            *held = held_records(cluster, id, TOPIC, partition).max(*held);
        }
        assert!(cluster.node_mut(id).terminate().success());
    };
    for (records, value) in (1..).zip(VALUES) {
        if records == 2 && survivor == Survivor::Stale {
            stop(&mut cluster, first);
            create(
                &kafka,
                "late",
                &[vec![if first == last { lost[0] } else { last }]],
            );
            write(&kafka, "late", 0, "only here");
        }
        for (partition, _) in (0..).zip(&placements) {
            write(&kafka, TOPIC, partition, value);
        }
        for (partition, replicas) in (0..).zip(&placements) {
            for id in replicas.iter().filter(|id| cluster.node(**id).is_running()) {
                wait_held(&cluster, *id, TOPIC, partition, records);
            }
        }
    }
    if survivor == Survivor::HalfRebuilt {
        destroy(&mut cluster, &[last]);
        cluster.node_mut(last).start();
        let rebuilt = Kafka::new(&cluster.address(last));
        eventually("the new disk to have the metadata", || {
            let topics = rebuilt.metadata(&[TOPIC]).ok()?.topics;
            topics
                .first()
                .filter(|it| !it.partitions.is_empty())
                .map(drop)
        });
    }
    destroy(&mut cluster, lost);
    for id in &survivors {
        if cluster.node(*id).is_running() {
            stop(&mut cluster, *id);
        }
    }

    let plan = follow_runbook(&mut cluster, lost);
    wait_healthy(&cluster);
    for (partition, held) in (0..).zip(held) {
        let records = kafka.read_all(TOPIC, partition);
        let values: Vec<&str> = (records.iter())
            .map(|it| str::from_utf8(&it.value).unwrap())
            .collect();
        // A write is repeated if its response is lost.
        let mut distinct = values.clone();
        distinct.dedup();
        let name = format!("{TOPIC}-{partition} ");
        assert!(VALUES.starts_with(&distinct), "{name}: {values:?}\n{plan}");
        assert!(values.len() >= held, "{name}: {values:?} of {held}\n{plan}");
        let is_listed = plan.lines().any(|line| line.starts_with(&name));
        assert!(
            distinct == VALUES || is_listed,
            "{name}: {values:?}\n{plan}"
        );
        write(&kafka, TOPIC, partition, "after");
    }
    if survivor == Survivor::Stale && first != last {
        assert!(!kafka.read_all("late", 0).is_empty(), "{plan}");
    }
    for node in cluster.nodes_mut() {
        let log = fs::read_to_string(node.log()).unwrap();
        assert!(node.exit_status().is_none() && !log.contains("quarantined"));
    }
}

macro_rules! runbook_tests {
    ($($name:ident: $brokers:literal, $lost:expr;)*) => {$(
        mod $name {
            use super::*;

            #[test]
            fn with_current_survivors() {
                run($brokers, &$lost, Survivor::Current);
            }

            #[test]
            fn with_a_stale_survivor() {
                run($brokers, &$lost, Survivor::Stale);
            }

            #[test]
            fn with_a_half_rebuilt_survivor() {
                run($brokers, &$lost, Survivor::HalfRebuilt);
            }
        }
    )*};
}

runbook_tests! {
    three_brokers_lose_one: 3, [1];
    three_brokers_lose_two: 3, [1, 2];
    four_brokers_lose_the_learner: 4, [4];
    four_brokers_lose_one_voter: 4, [1];
    four_brokers_lose_one_voter_and_the_learner: 4, [1, 4];
    four_brokers_lose_two_voters: 4, [1, 2];
    four_brokers_lose_two_voters_and_the_learner: 4, [1, 2, 4];
    four_brokers_lose_all_voters: 4, [1, 2, 3];
    five_brokers_lose_one: 5, [1];
    five_brokers_lose_two: 5, [1, 2];
    five_brokers_lose_three: 5, [1, 2, 3];
    five_brokers_lose_four: 5, [1, 2, 3, 4];
}
