//! A broker catches up over a link that is so slow that the transfer takes much longer than any
//! request timeout.

use std::time::{Duration, Instant};

use drave_bench::network::{Link, Network};

use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::reassignments::{partition_sizes, start_reassignment, wait_reassigned};
use crate::cluster::{Cluster, skipped};
use crate::reassignments::{FILLED, fill};
use crate::steps::StartBrokers;

const PARTITIONS: i32 = 4;
/// Number of 500 kB batches.
const BATCHES: u64 = 16;
const BYTES: u64 = PARTITIONS as u64 * BATCHES * 500_000;
const RATE: u32 = 1_000_000;
/// Time to transfer the batches over the link.
const NEEDED: Duration = Duration::from_secs(BYTES / RATE as u64);

#[test]
fn a_broker_catches_up_over_a_slow_link_without_repeated_transfers() {
    let network = match Network::new(3, 0) {
        Ok(network) => network,
        Err(why) => return skipped("a slow link", &why.to_string()),
    };
    let mut cluster = Cluster::start_in(&network, 3, &[]);
    let kafka = Kafka::new(&cluster.address(1));
    kafka.create(FILLED, PARTITIONS, &[]);
    start_reassignment(&kafka, FILLED, PARTITIONS, &[1, 2, 3]);
    wait_reassigned(&kafka, FILLED);
    cluster.node_mut(3).terminate();
    eventually("one broker to lead all partitions", || {
        let leaders = kafka.leaders(FILLED).ok()?.into_values();
        leaders.eq([1; PARTITIONS as usize]).then_some(())
    });
    (0..PARTITIONS).for_each(|partition| fill(&kafka, partition, BATCHES));

    let slow = Link {
        bytes_per_second: Some(RATE),
        ..Link::default()
    };
    network.set(1, 3, slow);
    network.set(2, 3, slow);
    let passed = || network.traffic(1, 3).passed_bytes + network.traffic(2, 3).passed_bytes;
    let (began, before) = (Instant::now(), passed());
    cluster.start_and_wait([3]);
    let has = || {
        partition_sizes(&cluster.address(3), FILLED)
            .values()
            .sum::<i64>() as u64
    };
    println!("ready after {:?}, with {} bytes", began.elapsed(), has());
    assert!(has() < BYTES / 2, "the metadata does not wait for records");
    while has() < BYTES {
        assert!(began.elapsed() < NEEDED * 4, "it has {} bytes", has());
        std::thread::sleep(Duration::from_millis(200));
    }
    let sent = passed() - before;
    println!("caught up after {:?}, by {sent} bytes", began.elapsed());
    assert!(sent < BYTES * 5 / 4, "{sent} bytes were sent");
}
