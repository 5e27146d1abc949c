//! A reassignment waits for the copy of a compacted log, but not for a cleaner, and loses no key.

use std::time::Instant;

use super::stuck::{wait_leader, with_stuck_follower};
use super::*;
use crate::cluster::corruption::noise;
use crate::cluster::keyed_writer::KeyedWriter;
use crate::cluster::reassignments::{
    ongoing, partitions, start_reassignment, throttle, wait_reassigned,
};
use crate::steps::StartBrokers;

const KEYS: u64 = 10;
const VALUE_BYTES: usize = 200_000;
const LIVE_BYTES: u64 = KEYS * VALUE_BYTES as u64;
/// The rate at which a copy takes 40 s.
const SLOW_RATE: u64 = LIVE_BYTES / 40;
const UNLIMITED_RATE: u64 = 1_000_000_000;

/// A partition that a new replica must copy, because its leader has purged the first entries.
struct Compacted {
    cluster: Cluster,
    leader: i32,
    /// A broker with a stuck cleaner.
    target: i32,
    writer: KeyedWriter,
}

impl Compacted {
    fn with_one_replica() -> Compacted {
        let (cluster, leader, target) = with_stuck_follower(&[]);
        start_reassignment(&cluster.kafka(), TOPIC, 1, &[leader]);
        wait_reassigned(&cluster.kafka(), TOPIC);
        Compacted::fill(cluster, leader, target)
    }

    fn with_three_replicas() -> Compacted {
        let (cluster, leader, target) = with_stuck_follower(&[]);
        Compacted::fill(cluster, leader, target)
    }

    fn fill(cluster: Cluster, leader: i32, target: i32) -> Compacted {
        let mut writer = KeyedWriter::all(TOPIC, 1, || cluster.kafka()).remove(0);
        for number in 0..2 * KEYS {
            let value = noise(number, VALUE_BYTES);
            writer.write((number % KEYS).to_string(), Some(value));
        }
        wait_compacted(&cluster, &[leader], cluster.kafka().end(TOPIC, 0));
        // The Raft log may keep 1 MiB of compacted entries.
        wait_smaller(&cluster, leader, LIVE_BYTES as i64 + 1_200_000);
        Compacted {
            cluster,
            leader,
            target,
            writer,
        }
    }

    /// Starts a throttled reassignment to the target, and waits until the copy has begun.
    fn start_copy(&self, rate: u64) {
        let kafka = self.cluster.kafka();
        throttle(&kafka, TOPIC, rate);
        start_reassignment(&kafka, TOPIC, 1, &[self.target]);
        eventually("the start of a copy", || {
            let log = std::fs::read_to_string(self.cluster.node(self.target).log());
            let log = log.expect("the broker's log");
            log.contains("copying a compacted log").then_some(())
        });
    }

    /// Kills the only voter, and waits until the target reports no leader.
    fn kill_old_replica(&mut self) {
        let kafka = Kafka::new(&self.cluster.address(self.target));
        self.cluster.node_mut(self.leader).kill();
        eventually("no leader", || {
            (partitions(&kafka, TOPIC)[&0].leader_id == -1).then_some(())
        });
    }

    /// Completes the reassignment while the target's cleaner is stuck. The target must then serve
    /// every key, and must compact once its cleaner is released.
    fn finish_move(mut self) {
        let kafka = self.cluster.kafka();
        throttle(&kafka, TOPIC, UNLIMITED_RATE);
        wait_reassigned(&kafka, TOPIC);
        wait_leader(&kafka, self.target);
        self.writer.write("0".to_owned(), Some("last".to_owned()));
        assert!(newest(&read(&kafka, TOPIC, 0)) == self.writer.live());
        release_cleaner(&self.cluster, self.target);
        self.writer.check(&kafka);
    }
}

#[test]
fn a_lower_replication_factor_does_not_wait_for_a_stuck_cleaner() {
    let compacted = Compacted::with_three_replicas();
    start_reassignment(&compacted.cluster.kafka(), TOPIC, 1, &[compacted.target]);
    compacted.finish_move();
}

#[test]
fn the_old_replica_serves_a_partition_whose_target_fails_without_the_compacted_log() {
    let mut compacted = Compacted::with_one_replica();
    compacted.start_copy(SLOW_RATE);
    compacted.cluster.node_mut(compacted.target).kill();
    compacted
        .writer
        .write("1".to_owned(), Some("new".to_owned()));
    compacted.cluster.start_and_wait([compacted.target]);
    compacted.finish_move();
}

#[test]
fn a_reassignment_waits_for_a_restarting_old_replica_that_has_the_only_compacted_log() {
    let mut compacted = Compacted::with_one_replica();
    compacted.start_copy(SLOW_RATE);
    compacted.kill_old_replica();
    let moves = ongoing(&compacted.cluster.kafka(), TOPIC);
    assert_eq!(moves.len(), 1, "the old replica is erased");
    compacted.cluster.start_and_wait([compacted.leader]);
    compacted.finish_move();
}

#[test]
fn a_cancellation_fails_while_no_original_replica_leads() {
    let mut compacted = Compacted::with_one_replica();
    compacted.start_copy(SLOW_RATE);
    compacted.kill_old_replica();
    let cluster = &mut compacted.cluster;
    let output = cluster.cli(compacted.target, "topic reassign accounts --cancel");
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{output:?}");
    assert!(message.contains("no original replica leads"), "{message}");
    cluster.start_and_wait([compacted.leader]);
    compacted
        .writer
        .write("0".to_owned(), Some("last".to_owned()));
    compacted.writer.check(&cluster.kafka());
}

#[test]
fn a_copy_completes_while_its_source_keeps_compacting() {
    let mut compacted = Compacted::with_one_replica();
    let kafka = compacted.cluster.kafka();
    compacted.start_copy(LIVE_BYTES / 2);
    let mut number = 0;
    eventually("the reassignment while passes continue", || {
        number += 1;
        let key = format!("small-{}", number % 7);
        compacted.writer.write(key, Some(number.to_string()));
        ongoing(&kafka, TOPIC).is_empty().then_some(())
    });
    compacted.finish_move();
}

#[test]
fn the_replication_throttle_limits_the_copy_of_a_compacted_log() {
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
    wait_compacted(&cluster, &[leader], 12);
    // The compacted log has 6 MB, and the Raft log may keep a quarter of that size.
    wait_smaller(&cluster, leader, 7_600_000);
    throttle(&kafka, TOPIC, 1_000_000);
    let began = Instant::now();
    start_reassignment(&kafka, TOPIC, 1, &[leader, leader % 3 + 1]);
    wait_reassigned(&kafka, TOPIC);
    let elapsed = began.elapsed();
    assert!(elapsed > Duration::from_secs(5), "{elapsed:?}");
    assert_eq!(read(&kafka, TOPIC, 0).len(), 12);
}
