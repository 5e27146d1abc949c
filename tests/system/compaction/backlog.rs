//! The cleaner keeps up with many partitions and many records, and a replica with a slow cleaner
//! stays small.

use super::*;
use crate::cluster::Cluster;
use crate::cluster::corruption::noise;
use crate::steps::{ProduceOk, StartBrokers};
use crate::topics::configs::alter;
use crate::topics::log_dir_bytes;

pub(super) const TOPIC: &str = "accounts";

pub(super) fn wait_compacted(cluster: &Cluster, id: i32, offset: i64) {
    faults::wait_compacted(cluster, &[id], offset);
}

/// Starts three brokers. The cleaner of one follower finishes no round above 128 KiB. Returns the
/// ids of the leader and of that follower.
pub(super) fn with_stuck_follower(configs: &[(&str, &str)]) -> (Cluster, i32, i32) {
    let mut cluster = Cluster::start_with(3, FLAGS);
    cluster
        .kafka()
        .create(TOPIC, 1, &[&COMPACTED[..], configs].concat());
    let replicas = &cluster::reassignments::partitions(&cluster.kafka(), TOPIC)[&0].replica_nodes;
    let (leader, stuck) = (replicas[0].0, replicas[2].0);
    (cluster.node_mut(stuck)).set_flag("log-cleaner-io-max-bytes-per-second", "1");
    cluster.restart_and_wait(stuck);
    (cluster, leader, stuck)
}

#[test]
fn the_cleaner_does_not_pause_between_partitions() {
    const PARTITIONS: i32 = 150;
    let cluster = Cluster::start_with(1, &["--log-cleaner-backoff-ms=1000"]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, PARTITIONS, &COMPACTED);
    for partition in 0..PARTITIONS {
        kafka.produce_ok(TOPIC, partition, KeyedBatch::of(&[pair("a", "1")]).encode());
    }
    eventually("a round for each partition", || {
        let rounds = cluster.node(1).metric("drave_cleaner_rounds_total");
        (rounds == f64::from(PARTITIONS)).then_some(())
    });
}

#[test]
fn a_round_is_limited_by_its_distinct_keys() {
    // The buffer has room for 32,766 keys.
    let flags = [FLAGS[0], "--log-cleaner-dedupe-buffer-size=1048576"];
    for (keys, rounds) in [(1_000, 1.0), (50_000, 3.0)] {
        let cluster = Cluster::start_with(1, &flags);
        let kafka = cluster.kafka();
        kafka.create(TOPIC, 1, &COMPACTED[1..]);
        for batch in 0..10 {
            let pairs = (0..10_000).map(|at| pair(&((batch * 10_000 + at) % keys).to_string(), ""));
            write(&kafka, TOPIC, &pairs.collect::<Vec<_>>());
        }
        assert_eq!(
            alter(&kafka, TOPIC, "cleanup.policy", "compact").0,
            code::NONE
        );
        wait_compacted(&cluster, 1, 100_000);
        assert_eq!(cluster.node(1).metric("drave_cleaner_rounds_total"), rounds);
        let offsets = read(&kafka, TOPIC, 0).into_iter().map(|it| it.offset);
        assert!(offsets.eq(100_000 - keys..100_000));
    }
}

#[test]
fn a_replica_with_a_stuck_cleaner_skips_rounds_and_frees_its_log() {
    let (cluster, leader, stuck) = with_stuck_follower(&[]);
    let kafka = cluster.kafka();
    let compact = |value: &str| {
        let end = write(&kafka, TOPIC, &[pair(&value.len().to_string(), value)]) + 1;
        wait_compacted(&cluster, leader, end);
    };
    (0..13).for_each(|number| compact(&noise(number, 800_000)));
    for address in cluster.addresses() {
        eventually("a purge while rounds continue", || {
            compact("small");
            (log_dir_bytes(&Kafka::new(&address), TOPIC) < 3_000_000).then_some(())
        });
    }
    assert_eq!(
        cluster.node(stuck).metric("drave_cleaner_rounds_total"),
        0.0
    );
}

#[test]
fn a_deletion_is_pending_on_a_replica_that_has_not_run_its_round() {
    let (mut cluster, leader, stuck) = with_stuck_follower(&[("erasure.lag.ms", "10000")]);
    write(&cluster.kafka(), TOPIC, &[pair("a", "small")]);
    wait_compacted(&cluster, stuck, 1);
    let pairs = [pair("a", &noise(1, 800_000)), deleted("a")];
    write(&cluster.kafka(), TOPIC, &pairs);
    wait_compacted(&cluster, leader, 3);
    let overdue = |cluster: &Cluster| cluster.node(stuck).metric("drave_erasure_overdue_seconds");
    eventually("a missed deadline", || {
        (overdue(&cluster) > 1.0).then_some(())
    });
    assert_eq!(
        cluster.cli(leader, "cluster erasure").status.code(),
        Some(3)
    );
    let before = overdue(&cluster);
    cluster.restart_and_wait(stuck);
    eventually("the same deadline after a crash", || {
        let seconds = overdue(&cluster);
        assert!(seconds > 0.0, "the deadline has moved");
        (seconds > before + 5.0).then_some(())
    });
    write(&cluster.kafka(), TOPIC, &[pair("b", "1")]);
    let oldest = || cluster.node(stuck).metric("drave_erasure_oldest_seconds");
    eventually("the erasure", || (oldest() == 0.0).then_some(()));
}

#[test]
fn a_growing_backlog_is_reported_until_the_cleaner_has_caught_up() {
    let cluster = Cluster::start_with(1, &[FLAGS[0], "--log-cleaner-io-max-bytes-per-second=1"]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &COMPACTED);
    let backlog = |what| {
        cluster
            .node(1)
            .metric(&format!("drave_cleaner_backlog_{what}"))
    };
    let warns = |command| {
        let output = cluster.cli(1, command);
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
            .contains("backlog is growing")
    };
    write(&kafka, TOPIC, &[pair("a", &noise(1, 200_000))]);
    eventually("a long round", || (backlog("seconds") > 10.0).then_some(()));
    assert_eq!(backlog("growing"), 0.0);
    write(&kafka, TOPIC, &[pair("a", &noise(2, 800_000))]);
    eventually("a warning", || (backlog("growing") == 1.0).then_some(()));
    assert!(backlog("bytes") >= 1e6 && warns("cluster health") && warns("doctor"));
    let raise = "cluster config --config log.cleaner.io.max.bytes.per.second=1000000000";
    assert!(cluster.cli(1, raise).status.success());
    eventually("no backlog", || (backlog("bytes") == 0.0).then_some(()));
    assert!(!warns("cluster health"));
}

#[test]
fn the_delay_continues_if_a_round_leaves_more_dirty_bytes_than_it_had() {
    let rate = "--log-cleaner-io-max-bytes-per-second=100000";
    let cluster = Cluster::start_with(1, &[FLAGS[0], rate]);
    let (kafka, metric) = (cluster.kafka(), |name| cluster.node(1).metric(name));
    kafka.create(TOPIC, 1, &COMPACTED);
    let delay = || Some(metric("drave_cleaner_backlog_seconds")).filter(|it| *it > 0.0);
    write(&kafka, TOPIC, &[pair("a", &noise(1, 300_000))]);
    eventually("the first round", delay);
    for number in 2..6 {
        write(&kafka, TOPIC, &[pair("a", &noise(number, 800_000))]);
    }
    let mut before = 0.0;
    eventually("the end of the first round", || {
        before = delay().unwrap_or(0.0).max(before);
        (metric("drave_cleaner_rounds_total") > 0.0).then_some(())
    });
    eventually("a longer delay", || {
        let seconds = delay().unwrap_or(0.0);
        assert!(
            seconds >= before,
            "the delay fell from {before} s to {seconds} s"
        );
        (seconds > before + 2.0).then_some(())
    });
}

#[test]
fn the_replication_throttle_limits_the_copy_of_a_compacted_log() {
    use crate::cluster::reassignments::{
        partitions, start_reassignment, throttle, wait_reassigned,
    };
    let cluster = Cluster::start_with(3, FLAGS);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &COMPACTED);
    let leader = partitions(&kafka, TOPIC)[&0].replica_nodes[0].0;
    start_reassignment(&kafka, TOPIC, 1, &[leader]);
    wait_reassigned(&kafka, TOPIC);
    for key in 0..12 {
        write(
            &kafka,
            TOPIC,
            &[pair(&key.to_string(), &noise(key, 500_000))],
        );
    }
    wait_compacted(&cluster, leader, 12);
    // The compacted log has 6 MB, and the Raft log may keep a quarter of that size.
    let on_leader = Kafka::new(&cluster.address(leader));
    eventually("the purge", || {
        (log_dir_bytes(&on_leader, TOPIC) < 7_600_000).then_some(())
    });
    throttle(&kafka, TOPIC, 1_000_000);
    let began = std::time::Instant::now();
    start_reassignment(&kafka, TOPIC, 1, &[leader, leader % 3 + 1]);
    wait_reassigned(&kafka, TOPIC);
    assert!(
        began.elapsed() > Duration::from_secs(5),
        "{:?}",
        began.elapsed()
    );
    assert_eq!(read(&kafka, TOPIC, 0).len(), 12);
}
