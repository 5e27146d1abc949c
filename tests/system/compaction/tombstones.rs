//! A tombstone stays for `delete.retention.ms` after any replica has last served its value, however
//! long a cleaner waits.

use std::time::Instant;

use super::stuck::{make_leader, with_stuck_follower};
use super::*;
use crate::cluster::corruption::noise;

const RETENTION: Duration = Duration::from_secs(1);
const RETENTION_CONFIG: (&str, &str) = ("delete.retention.ms", "1000");
/// More than a cleaner with a rate of 1 byte per second reads before it blocks.
const BLOCKING_BYTES: usize = 200_000;

/// Writes another key, so that the leader keeps issuing permits. Returns the log end offset.
fn touch(kafka: &Kafka) -> i64 {
    write(kafka, TOPIC, &[pair("other", "1")]) + 1
}

/// Has the leader issue permits for twice the retention. Returns the log end offset.
fn outlast_the_retention(kafka: &Kafka) -> i64 {
    let began = Instant::now();
    eventually("the retention to pass", || {
        let end = touch(kafka);
        (began.elapsed() > 2 * RETENTION).then_some(end)
    })
}

/// The remaining records of the key `a` from `offset` on. A tombstone is `None`.
fn values_from(kafka: &Kafka, offset: i64) -> Vec<Option<String>> {
    let pairs = read_from(kafka, TOPIC, 0, offset)
        .into_iter()
        .map(|it| it.pair);
    pairs
        .filter(|(key, _)| key.as_deref() == Some("a"))
        .map(|(_, value)| value)
        .collect()
}

/// Releases the cleaner of a broker that still has the value of `a`. The tombstone must stay for
/// the whole retention from now on, and then be removed.
fn check_retention_after_release(cluster: &Cluster, stuck: i32) {
    let kafka = cluster.kafka();
    let released_at = Instant::now();
    release_cleaner(cluster, stuck);
    eventually("the removal of the tombstone", || {
        touch(&kafka);
        values_from(&kafka, 0).is_empty().then_some(())
    });
    let retained = released_at.elapsed();
    assert!(retained >= RETENTION, "retained for {retained:?}");
}

#[test]
fn a_tombstone_survives_a_long_wait_for_a_cleaner_thread() {
    let flags = [
        FLAGS[0],
        "--log-cleaner-threads=1",
        "--log-cleaner-io-max-bytes-per-second=1",
    ];
    let cluster = Cluster::start_with(1, &flags);
    let kafka = cluster.kafka();
    kafka.create("large", 1, &COMPACTED);
    kafka.create(TOPIC, 1, &[COMPACTED[0], COMPACTED[1], RETENTION_CONFIG]);
    write(&kafka, "large", &[pair("a", &noise(1, BLOCKING_BYTES))]);
    eventually("the other topic to occupy the thread", || {
        (cluster.node(1).metric("drave_cleaner_backlog_seconds") > 0.5).then_some(())
    });
    write(&kafka, TOPIC, &[pair("a", "1")]);
    write(&kafka, TOPIC, &[deleted("a")]);
    outlast_the_retention(&kafka);
    assert_eq!(values_from(&kafka, 0), [Some("1".to_owned()), None]);
    check_retention_after_release(&cluster, 1);
}

#[test]
fn a_consumer_gets_the_tombstone_of_a_value_from_a_stuck_replica_after_the_leader_changes() {
    let (cluster, leader, stuck) = with_stuck_follower(&[RETENTION_CONFIG]);
    let kafka = cluster.kafka();
    // The stuck replica then reports an earlier permit, instead of none.
    wait_compacted(&cluster, &[1, 2, 3], touch(&kafka));
    let value = noise(1, BLOCKING_BYTES);
    write(&kafka, TOPIC, &[pair("a", &value)]);
    let tombstone = write(&kafka, TOPIC, &[deleted("a")]);
    wait_compacted(&cluster, &[leader], outlast_the_retention(&kafka));

    make_leader(&kafka, stuck);
    assert!(values_from(&kafka, 0) == [Some(value), None]);
    make_leader(&kafka, leader);
    wait_compacted(&cluster, &[leader], touch(&kafka));
    assert_eq!(values_from(&kafka, tombstone), [None]);
    assert_eq!(values_from(&kafka, 0), [None]);
    check_retention_after_release(&cluster, stuck);
}
