//! Brokers whose disks hang, or return EIO for a RocksDB table.

use std::fs;
use std::path::PathBuf;

use crate::cli;
use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::corruption::{noise, read_with_retries};
use crate::cluster::faulty_disk::FaultyDisk;
use crate::cluster::kafka::eventually;
use crate::cluster::reassignments::partitions;
use crate::cluster::replication::wait_fully_replicated;
use crate::steps::{ProduceOk, StartBrokers};

const TOPIC: &str = "archive";
const RECORDS: i64 = 300;

/// Fills a topic, and makes one of its records unreadable on its preferred leader. Returns that
/// broker, and the file whose deletion ends the fault.
fn break_leader(cluster: &mut Cluster) -> (i32, PathBuf) {
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    for offset in 0..RECORDS {
        // Payloads this small are stored in SST files.
        let marker = if offset == RECORDS / 2 {
            "<bad sector>"
        } else {
            ""
        };
        let batch = Batch::of(&[("k", &(noise(offset as u64, 300) + marker))]).encode();
        kafka.produce_ok(TOPIC, 0, batch);
    }
    let leader = partitions(&kafka, TOPIC)[&0].replica_nodes[0].0;
    let fault = restart_with_faults(cluster, leader).bad_sector;
    fs::write(&fault, "").unwrap();
    (leader, fault)
}

/// Restarts a broker on a disk that can fail.
pub(crate) fn restart_with_faults(cluster: &mut Cluster, id: i32) -> FaultyDisk {
    let disk = FaultyDisk::new(cluster.dir());
    assert!(cluster.node_mut(id).terminate().success());
    cluster.node_mut(id).set_binary(&disk.binary);
    cluster.start_and_wait([id]);
    disk
}

fn wait_for_health(cluster: &Cluster, text: &str) {
    eventually(text, || {
        let health = cli::run_at(&cluster.bootstrap(), &["cluster", "health"]);
        String::from_utf8_lossy(&health.stdout)
            .contains(text)
            .then_some(())
    });
}

#[test]
fn health_and_metrics_report_a_hung_disk() {
    let mut cluster = Cluster::start();
    let hung = restart_with_faults(&mut cluster, 3).hung;
    let (kafka, node) = (cluster.kafka(), cluster.node(3));
    kafka.create(TOPIC, 3, &[]);
    fs::write(&hung, "").unwrap();
    let leaders = kafka.leaders(TOPIC).unwrap();
    let (partition, _) = leaders.iter().find(|(_, leader)| **leader != 3).unwrap();
    kafka.produce(TOPIC, *partition, Batch::of(&[("k", "v")]).encode());
    let reason = format!("the disk of {} is stalled", node.data().display());
    let health = eventually(&reason, || {
        Some(node.get("/health")).filter(|it| it.contains(&reason))
    });
    assert!(health.starts_with("HTTP/1.1 503"), "{health}");
    let series = format!("drave_disk_stalled{{directory={:?}}}", node.data());
    assert_eq!(node.metric(&series), 1.0);
    wait_for_health(&cluster, &reason);
    fs::remove_file(hung).unwrap();
    eventually("readiness", || {
        node.get("/health")
            .starts_with("HTTP/1.1 200")
            .then_some(())
    });
}

#[test]
fn an_unreadable_table_causes_a_failover_and_a_new_data_directory() {
    let mut cluster = Cluster::start_with(3, &["--pack-interval-ms=0"]);
    let (broken, fault) = break_leader(&mut cluster);
    let (kafka, node) = (cluster.kafka(), cluster.node(broken));
    // The broker hits the fault once it leads again, in a read for a consumer or a follower.
    eventually("the table to be reported", || {
        read_with_retries(&kafka, TOPIC, 0, RECORDS);
        (node.metric("drave_storage_unreadable") == 1.0).then_some(())
    });
    wait_for_health(&cluster, ".sst is unreadable");
    eventually("another leader", || {
        (kafka.wait_leader(TOPIC, 0) != broken).then_some(())
    });
    eventually("the data directory to be replaced", || {
        assert_ne!(kafka.wait_leader(TOPIC, 0), broken);
        fs::read_to_string(node.log())
            .unwrap()
            .contains("data.damaged-")
            .then_some(())
    });
    fs::remove_file(fault).unwrap();
    cluster.wait_ready();
    wait_fully_replicated(&cluster, broken);
}

#[test]
fn a_single_broker_reports_an_unreadable_table_and_completes_its_scrub_passes() {
    let mut cluster = Cluster::start_with(1, &["--pack-interval-ms=0", "--scrub-interval-ms=1000"]);
    let (_, fault) = break_leader(&mut cluster);
    let node = cluster.node(1);
    let wait = |value: f64| {
        for name in ["drave_storage_unreadable", "drave_scrub_unrepaired"] {
            eventually(name, || (node.metric(name) == value).then_some(()));
        }
    };
    wait(1.0);
    assert!(node.get("/health").contains(".sst is unreadable"));
    let passes = node.metric("drave_scrub_passes_total");
    eventually("two passes", || {
        (node.metric("drave_scrub_passes_total") >= passes + 2.0).then_some(())
    });
    fs::remove_file(fault).unwrap();
    wait(0.0);
    read_with_retries(&cluster.kafka(), TOPIC, 0, RECORDS);
}

#[test]
fn the_shutdown_of_a_broker_with_a_hung_disk_has_a_deadline() {
    let mut cluster = Cluster::start();
    let hung = restart_with_faults(&mut cluster, 3).hung;
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 3, &[]);
    let led = eventually("broker 3 to lead", || {
        (0..3).find(|partition| kafka.wait_leader(TOPIC, *partition) == 3)
    });
    fs::write(hung, "").unwrap();
    assert!(!cluster.node_mut(3).terminate().success());
    let log = fs::read_to_string(cluster.node(3).log()).unwrap();
    assert!(
        log.contains("cannot shut down cleanly: the disk of"),
        "{log}"
    );
    eventually("another leader", || {
        (kafka.wait_leader(TOPIC, led) != 3).then_some(())
    });
}
