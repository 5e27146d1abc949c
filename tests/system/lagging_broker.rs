//! Broker 3 cannot keep up with the producers. Health, the doctor and the metrics of its leaders
//! name the limit, and the remedy that they print lets it catch up.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use drave_bench::disk::{Disk, Options, Rate};
use drave_bench::network::{Link, Network};

use crate::cluster::batch::Batch;
use crate::cluster::corruption::noise;
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::reassignments::{throttle, try_reassign, wait_reassigned};
use crate::cluster::{Cluster, skipped};

const TOPIC: &str = "events";
/// The capacity of the slow link, the slow disk or the throttle, in bytes per second.
const CAPACITY: u32 = 300_000;
/// Each of the two producers writes up to 800 kB/s. The batches are large, so that the latency of a
/// busy machine hardly lowers that rate.
const BATCH_BYTES: usize = 200_000;
const PAUSE: Duration = Duration::from_millis(250);
const NEVER: &str = "broker 3 cannot keep up, and will never catch up at this load: the limit is";

/// Writes to both partitions until it is dropped.
struct Producers {
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Producers {
    fn start(cluster: &Cluster) -> Producers {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let mut threads = Vec::new();
        for partition in 0..2 {
            let kafka = Kafka::new(&cluster.bootstrap_without(3));
            let is_stopped = is_stopped.clone();
            threads.push(thread::spawn(move || {
                produce(&kafka, partition, &is_stopped)
            }));
        }
        Producers {
            is_stopped,
            threads,
        }
    }
}

impl Drop for Producers {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        for producer in self.threads.drain(..) {
            assert!(producer.join().is_ok() || thread::panicking());
        }
    }
}

/// Keeps one connection, because a quota delays the next request of a connection.
fn produce(kafka: &Kafka, partition: i32, is_stopped: &AtomicBool) {
    let batch = Batch::of(&[("k", &noise(1, BATCH_BYTES))]).encode();
    let mut leader = kafka.leader(TOPIC, partition).expect("a leader");
    while !is_stopped.load(Ordering::Relaxed) {
        let response = crate::cluster::kafka::produce(&mut leader, TOPIC, partition, batch.clone());
        if !response.is_ok_and(|it| it.error_code == 0) {
            leader = eventually("a leader", || kafka.leader(TOPIC, partition).ok());
        }
        thread::sleep(PAUSE);
    }
}

/// Starts to place the partitions on brokers 1 and 2, which lead one each, and on `others`.
fn assign(kafka: &Kafka, others: &[i32]) {
    let first = [&[1, 2], others].concat();
    let second = [&[2, 1], others].concat();
    let replicas = [(0, Some(&first[..])), (1, Some(&second[..]))];
    eventually("the reassignment", || {
        (try_reassign(kafka, TOPIC, &replicas) == [0, 0]).then_some(())
    });
}

fn create_topic(cluster: &Cluster, others: &[i32]) -> Kafka {
    let kafka = Kafka::new(&cluster.address(1));
    kafka.create(TOPIC, 2, &[]);
    assign(&kafka, others);
    wait_reassigned(&kafka, TOPIC);
    eventually("the preferred leaders", || {
        let leaders = kafka.leaders(TOPIC).ok()?;
        leaders.into_values().eq([1, 2]).then_some(())
    });
    kafka
}

/// Waits until the command prints `words`, and returns its output.
fn wait_for_output(cluster: &Cluster, command: &str, words: &str) -> String {
    eventually(&format!("`{command}` to print `{words}`"), || {
        thread::sleep(Duration::from_millis(500));
        let output = String::from_utf8(cluster.cli(1, command).stdout).expect("text");
        output.contains(words).then_some(output)
    })
}

/// Waits for the verdict of `leader`, checks its limit, and returns the command of its remedy.
fn wait_for_remedy(cluster: &Cluster, leader: i32, limit: &str) -> String {
    let partition = format!("behind broker {leader} in {TOPIC}-{},", leader - 1);
    let health = wait_for_output(cluster, "cluster health", &partition);
    println!("{health}");
    assert!(health.starts_with("degraded"), "{health}");
    let line = health.lines().find(|line| line.contains(&partition));
    let line = line.expect("the verdict");
    assert!(line.contains(&format!("{NEVER} {limit};")), "{health}");
    let (_, command) = line.split_once("`drave ").expect("a command");
    let (command, _) = command.split_once('`').expect("its end");
    command.to_owned()
}

/// A link with half of the [`CAPACITY`].
fn slow_link() -> Link {
    Link {
        bytes_per_second: Some(CAPACITY / 2),
        ..Link::default()
    }
}

fn run(cluster: &Cluster, command: &str) {
    let output = cluster.cli(1, command);
    assert!(output.status.success(), "{command}: {output:?}");
}

#[test]
fn a_slow_link_is_named_and_the_suggested_quota_lets_the_broker_catch_up() {
    let network = match Network::new(3, 0) {
        Ok(network) => network,
        Err(why) => return skipped("a slow link", &why.to_string()),
    };
    let cluster = Cluster::start_in(&network, 3, &[]);
    create_topic(&cluster, &[3]);
    network.set(1, 3, slow_link());
    network.set(2, 3, slow_link());
    let _producers = Producers::start(&cluster);
    let quota = wait_for_remedy(&cluster, 1, "the link from broker 1 to broker 3");
    wait_for_remedy(&cluster, 2, "the link from broker 2 to broker 3");
    wait_for_output(&cluster, "doctor", &format!("{NEVER} the link"));

    run(&cluster, &quota.replace("NAME", "ANONYMOUS"));
    let health = eventually("an estimate of both leaders", || {
        let health = wait_for_output(&cluster, "cluster health", "degraded");
        let estimates = health.matches("broker 3 will catch up in about");
        (estimates.count() == 2).then_some(health)
    });
    println!("{health}");
    assert!(health.contains("the limit is the link"), "{health}");
    assert!(!health.contains("cannot keep up"), "{health}");
}

#[test]
fn a_partition_whose_majority_needs_the_lagging_broker_is_not_available() {
    let network = match Network::new(3, 0) {
        Ok(network) => network,
        Err(why) => return skipped("a slow link", &why.to_string()),
    };
    let mut cluster = Cluster::start_in(&network, 3, &[]);
    let kafka = create_topic(&cluster, &[3]);
    network.set(1, 3, slow_link());
    let batch = Batch::of(&[("k", &noise(1, BATCH_BYTES))]).encode();
    // The link needs almost a minute for these batches.
    for _ in 0..40 {
        assert_eq!(kafka.produce(TOPIC, 0, batch.clone()).error_code, 0);
    }
    let mut leader = kafka.leader(TOPIC, 0).expect("a leader");
    assert!(cluster.node_mut(2).terminate().success());
    let waiting = thread::spawn(move || {
        crate::cluster::kafka::produce(&mut leader, TOPIC, 0, batch).map(drop)
    });
    let blocked = "accept no writes until their replicas on broker 3 have caught up";
    let health = wait_for_output(&cluster, "cluster health", blocked);
    assert!(health.starts_with("not available"), "{health}");
    assert!(health.contains("is down: events-0\n"), "{health}");

    network.set(1, 3, Link::default());
    wait_for_output(&cluster, "cluster health", "degraded");
    // The request may have timed out, but its batch is committed.
    drop(waiting.join().expect("the producer"));
    assert_eq!(kafka.end(TOPIC, 0), 41);
}

#[test]
fn a_slow_disk_is_named_until_the_broker_has_caught_up() {
    let dir = tempfile::tempdir().expect("a folder");
    let [backing, mounted] = ["backing", "mounted"].map(|name| dir.path().join(name));
    fs::create_dir(&backing).expect("a writable folder");
    fs::create_dir(&mounted).expect("a writable folder");
    let disk = match Disk::mount(&backing, &mounted, Options::default()) {
        Ok(disk) => disk,
        Err(why) => return skipped("a slow disk", &why.to_string()),
    };
    let mut cluster = Cluster::prepared(3, &[]);
    let data = mounted.join("data").display().to_string();
    cluster.node_mut(3).set_flag("data", &data);
    let cluster = cluster.start_all();
    create_topic(&cluster, &[3]);
    disk.set_rate(Some(Rate {
        bytes_per_second: CAPACITY.into(),
        operations_per_second: 500,
        backlog_max: Duration::from_millis(100),
    }));
    let _producers = Producers::start(&cluster);
    wait_for_remedy(&cluster, 1, "its disk");
    let leader = cluster.node(1);
    let limit = r#"drave_replication_limit{follower="3",limit="disk"}"#;
    assert_eq!(leader.metric(limit), 1.0);
    let backlog = r#"drave_replication_backlog_bytes{follower="3"}"#;
    assert!(leader.metric(backlog) > CAPACITY.into());
    let estimate = "\ndrave_replication_catch_up_seconds{";
    assert!(!leader.metrics().contains(estimate));
    let log = fs::read_to_string(leader.log()).expect("the broker's log");
    assert!(log.contains("a follower cannot keep up with this broker"));

    disk.set_rate(None);
    eventually("the end of the report", || {
        let metrics = leader.metrics();
        (!metrics.contains(limit) && !metrics.contains(backlog)).then_some(())
    });
}

#[test]
fn a_throttle_is_named_and_the_suggested_rate_finishes_the_reassignment() {
    let cluster = Cluster::start();
    let kafka = create_topic(&cluster, &[]);
    throttle(&kafka, TOPIC, CAPACITY.into());
    let _producers = Producers::start(&cluster);
    eventually("a backlog", || (kafka.end(TOPIC, 0) > 5).then_some(()));
    assign(&kafka, &[3]);
    let raise = wait_for_remedy(&cluster, 1, "the replication throttle");
    for broker in ["1", "2", "3"] {
        run(&cluster, &raise.replace("ID", broker));
    }
    wait_reassigned(&kafka, TOPIC);
}
