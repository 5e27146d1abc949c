//! No broker lists a replica as in sync while it is being rebuilt, because rolling restarts rely on
//! the ISR.

use std::time::{Duration, Instant};

use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::latency::report_at_most;
use crate::cluster::reassignments::{partition_sizes, partitions};
use crate::cluster::{Cluster, drave};
use crate::reassignments::{FILLED, fill};
use crate::security::run;
use crate::steps::StartBrokers;

/// Enough batches of 500 kB that the rebuild takes noticeable time.
const BATCHES: u64 = 200;

/// HTTP status of a path on broker 3.
fn status(cluster: &Cluster, path: &str) -> String {
    let url = format!("{}{path}", cluster.node(3).http());
    let asked = ["-s", "-o", "/dev/null", "-w", "%{http_code}", &url];
    String::from_utf8(run("curl", &asked, "").stdout).unwrap()
}

#[test]
fn a_replica_on_an_empty_disk_joins_the_isr_only_after_it_has_caught_up() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(FILLED, 1, &[]);
    fill(&kafka, 0, BATCHES);
    let lost = partitions(&kafka, FILLED)[&0].replica_nodes[1].0;
    super::lose_disk(&mut cluster, lost);
    cluster.start_and_wait([lost]);

    let brokers = [1, 2, 3].map(|id| (id, Kafka::new(&cluster.address(id))));
    let deadline = Instant::now() + Duration::from_secs(60);
    for (id, kafka) in brokers.iter().cycle() {
        assert!(Instant::now() < deadline, "broker {lost} is never in sync");
        let shown = kafka.metadata(&[FILLED]).expect("Metadata");
        if shown.topics[0].partitions[0]
            .isr_nodes
            .contains(&lost.into())
        {
            let held = partition_sizes(&cluster.address(lost), FILLED);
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
fn the_in_sync_health_check_fails_until_the_broker_has_caught_up() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(FILLED, 1, &[]);
    cluster.node_mut(3).terminate();
    fill(&Kafka::new(&cluster.bootstrap_without(3)), 0, 10);
    // Without free space, the broker accepts no records but still serves requests.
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
    let started = Instant::now();
    eventually("a broker that is in sync", || {
        (status(&cluster, "/health?in-sync") == "200").then_some(())
    });
    let limit = Duration::from_secs(30);
    report_at_most("catching up", started.elapsed(), limit);
    let bytes: i64 = partition_sizes(&cluster.address(3), FILLED).values().sum();
    assert!(bytes >= 10 * 500_000, "in sync with {bytes} bytes");
}

/// Starts a cluster in which broker 3 is stopped, lacks records, and has no free space for them.
fn with_a_follower_that_cannot_catch_up(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_with(3, flags);
    cluster.kafka().create(FILLED, 1, &[]);
    cluster.node_mut(3).terminate();
    fill(&Kafka::new(&cluster.bootstrap_without(3)), 0, 2);
    let all = (1u64 << 60).to_string();
    cluster.node_mut(3).set_flag("disk-reserve-bytes", &all);
    cluster
}

#[test]
fn a_new_leader_does_not_assume_that_its_followers_are_in_sync() {
    let mut cluster = with_a_follower_that_cannot_catch_up(&[]);
    // After the restart, no broker remembers broker 3's lag, and the next leader never observes
    // broker 3 as down.
    cluster.node_mut(1).kill();
    cluster.node_mut(2).kill();
    cluster.start_brokers([3, 1, 2]);
    let brokers = [1, 2, 3].map(|id| Kafka::new(&cluster.address(id)));
    let shows_it_behind = |kafka: &Kafka| {
        let shown = kafka.metadata(&[FILLED]).ok()?;
        let partition = shown.topics.first()?.partitions.first()?;
        let mut in_sync: Vec<i32> = partition.isr_nodes.iter().map(|id| id.0).collect();
        in_sync.sort_unstable();
        (partition.leader_id.0 > 0 && in_sync == [1, 2]).then_some(())
    };
    for kafka in &brokers {
        eventually("an ISR without broker 3", || {
            assert_ne!(status(&cluster, "/health?in-sync"), "200");
            shows_it_behind(kafka)
        });
    }
    eventually("a broker that serves", || {
        (status(&cluster, "/health") == "200").then_some(())
    });
    assert_eq!(status(&cluster, "/health?in-sync"), "503");
}

#[test]
fn a_stalled_replica_shows_in_status_health_and_the_log() {
    let mut cluster = with_a_follower_that_cannot_catch_up(&["--replica-lag-time-max-ms=1000"]);
    cluster.node_mut(3).start();
    let bootstrap = cluster.address(1);
    let is_reported = |text: &str| {
        let mut lines = text.lines();
        let stalled = "replicas on broker 3 have made no progress";
        lines.any(|line| line.contains(stalled) && line.contains("filled-0"))
    };
    let is_printed_by = |command: &str| {
        let output = run(
            drave(),
            &["cluster", command, "--bootstrap", &bootstrap],
            "",
        );
        is_reported(&String::from_utf8_lossy(&output.stdout))
    };
    for command in ["status", "health"] {
        eventually(command, || is_printed_by(command).then_some(()));
    }
    eventually("the leader to report it", || {
        let reports = |id| {
            let node = cluster.node(id);
            let health = run("curl", &["-s", &format!("{}/health", node.http())], "");
            let log = std::fs::read_to_string(node.log()).expect("the broker's log");
            is_reported(&String::from_utf8_lossy(&health.stdout))
                && log.contains("replicas are stalled")
        };
        (reports(1) || reports(2)).then_some(())
    });

    cluster.node_mut(3).terminate();
    cluster.node_mut(3).set_flag("disk-reserve-bytes", "0");
    cluster.node_mut(3).start();
    eventually("a broker that is in sync", || {
        (status(&cluster, "/health?in-sync") == "200").then_some(())
    });
    eventually("the report to end", || {
        (!is_printed_by("status")).then_some(())
    });
}
