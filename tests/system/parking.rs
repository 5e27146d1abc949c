//! Clients do not notice that idle replicas are parked.

use std::time::Duration;

use crate::cluster::Cluster;
use crate::cluster::kafka::{code, produce_request};
use crate::cluster::raw_batch::{RawBatch, RawRecord};

/// A wake involves two threads, so the simulation cannot find its races.
#[test]
fn the_first_write_to_a_parked_leader_is_not_refused() {
    const PARTITIONS: i32 = 150;
    let cluster = Cluster::start_with(3, &["--replica-park-after-ms=100"]);
    let (kafka, topic) = (cluster.kafka(), "parked");
    kafka.create(topic, PARTITIONS, &[]);
    let epochs = || -> Vec<i32> {
        let partitions = &kafka.metadata(&[topic]).unwrap().topics[0].partitions;
        partitions.iter().map(|it| it.leader_epoch).collect()
    };
    let mut counted = 0;
    for round in 0..8 {
        let before = epochs();
        let leaders = (0..PARTITIONS).filter_map(|it| Some((it, kafka.leader(topic, it).ok()?)));
        let leaders = Vec::from_iter(leaders);
        std::thread::sleep(Duration::from_millis(300));
        let mut codes = Vec::new();
        for (partition, mut wire) in leaders {
            let batch = RawBatch::of(&[RawRecord::of("value")]).encode();
            let response = wire.call(9, &produce_request(topic, partition, -1, batch));
            let code = response.unwrap().responses[0].partition_responses[0].error_code;
            codes.push((partition as usize, code));
        }
        let after = epochs();
        // An election is a valid reason for a refusal.
        for (partition, code) in codes.into_iter().filter(|it| before[it.0] == after[it.0]) {
            assert_eq!(code, code::NONE, "round {round}, partition {partition}");
            counted += 1;
        }
    }
    assert!(counted > 4 * PARTITIONS, "{counted} writes");
}
