//! While a replica is rebuilt, no broker calls it in sync: who restarts brokers one after another goes by that list.

use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::moves::{held_bytes, partitions};
use crate::moves::{FILLED, fill};
use crate::security::run;

/// Batches of 500 kB, which take more than a moment.
const BATCHES: u64 = 200;

#[test]
fn a_replica_on_an_empty_disk_is_in_sync_nowhere_until_it_has_everything() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(FILLED, 1, &[]);
    fill(&kafka, 0, BATCHES);
    let lost = partitions(&kafka, FILLED)[&0].replica_nodes[1].0;
    super::lose_disk(&mut cluster, lost);
    cluster.node_mut(lost).start();
    cluster.wait_ready();

    let brokers = [1, 2, 3].map(|id| (id, Kafka::new(&cluster.address(id))));
    let deadline = Instant::now() + Duration::from_secs(60);
    for (id, kafka) in brokers.iter().cycle() {
        assert!(Instant::now() < deadline, "broker {lost} is never in sync");
        let shown = kafka.metadata(&[FILLED]).expect("Metadata");
        if shown.topics[0].partitions[0]
            .isr_nodes
            .contains(&lost.into())
        {
            let held = held_bytes(&cluster.address(lost), FILLED);
            let bytes: i64 = held.values().sum();
            assert!(
                bytes as u64 >= BATCHES * 500_000,
                "broker {id} shows it with {bytes} bytes"
            );
            break;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn health_in_sync_holds_up_the_next_restart_until_a_broker_has_caught_up() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(FILLED, 1, &[]);
    let status = |cluster: &Cluster, path: &str| {
        let url = format!("{}{path}", cluster.node(3).http());
        let asked = ["-s", "-o", "/dev/null", "-w", "%{http_code}", &url];
        String::from_utf8(run("curl", &asked, "").stdout).unwrap()
    };
    cluster.node_mut(3).terminate();
    fill(&Kafka::new(&cluster.bootstrap_without(3)), 0, 10);
    // Without room it takes no records, and serves all the same.
    let all = (1u64 << 60).to_string();
    cluster.node_mut(3).set_flag("disk-reserve-bytes", &all);
    cluster.node_mut(3).start();
    eventually("a broker that serves", || {
        (status(&cluster, "/health") == "200").then_some(())
    });
    for _ in 0..10 {
        assert_eq!(status(&cluster, "/health?in-sync"), "503");
        std::thread::sleep(Duration::from_millis(200));
    }
    cluster.node_mut(3).terminate();
    cluster.node_mut(3).set_flag("disk-reserve-bytes", "0");
    cluster.node_mut(3).start();
    eventually("a broker that is in sync", || {
        (status(&cluster, "/health?in-sync") == "200").then_some(())
    });
    let bytes: i64 = held_bytes(&cluster.address(3), FILLED).values().sum();
    assert!(bytes >= 10 * 500_000, "in sync with {bytes} bytes");
}
