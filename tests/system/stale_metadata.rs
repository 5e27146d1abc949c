//! A broker that was stopped, paused or isolated leads partitions with stale metadata or a wrong
//! clock. The broker serves the partitions, but does nothing irreversible.

use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{GroupId, ShareFetchRequest};

use crate::cli;
use crate::cluster::batch::Batch;
use crate::cluster::groups::configure;
use crate::cluster::kafka::{Kafka, code, eventually, text};
use crate::cluster::reassignments::{
    partition_sizes, start_reassignment, stored_partitions, throttle, try_reassign, wait_reassigned,
};
use crate::cluster::wire::Wire;
use crate::cluster::{self, Cluster};
use crate::mirror::operator::wait_for_metadata;
use crate::reassignments::{FILLED, fill};
use crate::share_groups::{self, Caller};
use crate::steps::ProduceOk;
use crate::topics::configs::alter;

/// Time for a broker to persist that a metadata change is committed.
const COMMIT_PERSISTED: Duration = Duration::from_secs(2);
/// The ListOffsets timestamp for the log start offset.
const EARLIEST: i64 = -2;
/// How long a test waits for a broker to act.
const REACTION_TIME: Duration = Duration::from_secs(4);

fn stop(cluster: &mut Cluster, brokers: &[i32]) {
    for broker in brokers {
        cluster.node_mut(*broker).terminate();
    }
}

fn start(cluster: &mut Cluster, brokers: &[i32]) {
    for broker in brokers {
        cluster.node_mut(*broker).start();
    }
}

/// Waits until a broker leads the only partition. Without a controller, only the broker's metrics
/// show its leadership.
fn wait_leading(cluster: &Cluster, broker: i32) {
    let node = cluster.node(broker);
    eventually("the broker to listen", || {
        TcpStream::connect(node.http()).ok()
    });
    eventually("it to lead", || {
        let leads = r#"drave_groups_led{kind="partition"} 1"#;
        node.metrics().contains(leads).then_some(())
    });
}

fn remove_voter(cluster: &Cluster, broker: &str) {
    let output = cli::run_at(&cluster.bootstrap(), &["cluster", "remove-voter", broker]);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_stale_broker_does_not_complete_a_cancelled_reassignment() {
    const BATCHES: u64 = 8;
    let mut cluster = Cluster::start_with(5, &[]);
    remove_voter(&cluster, "4");
    remove_voter(&cluster, "5");
    let kafka = Kafka::new(&cluster.address(1));
    kafka.create(FILLED, 1, &[]);
    start_reassignment(&kafka, FILLED, 1, &[3, 2, 5]);
    wait_reassigned(&kafka, FILLED);
    fill(&kafka, 0, BATCHES);

    // Brokers 3 and 4 know of a started reassignment, which could complete at once if the partition
    // had a leader.
    throttle(&kafka, FILLED, 100_000);
    start_reassignment(&kafka, FILLED, 1, &[3, 4]);
    eventually("a part of the log to be copied", || {
        let copied = partition_sizes(&cluster.address(4), FILLED).remove(&0)?;
        (copied > 0).then_some(())
    });
    stop(&mut cluster, &[2, 5]);
    throttle(&kafka, FILLED, 1 << 40);
    sleep(COMMIT_PERSISTED);
    stop(&mut cluster, &[4, 3]);

    start(&mut cluster, &[2, 5]);
    assert_eq!(try_reassign(&kafka, FILLED, &[(0, None)]), [code::NONE]);
    // The cancelled reassignment is no longer listed, and ends when the partition has a leader.
    sleep(REACTION_TIME);

    // Broker 3 is the preferred leader. If broker 4 became a voter now, its vote would be lost when
    // it erases its replica.
    stop(&mut cluster, &[1, 2]);
    start(&mut cluster, &[3, 4]);
    wait_leading(&cluster, 3);
    sleep(REACTION_TIME);

    cluster.node_mut(3).kill();
    start(&mut cluster, &[1, 2]);
    eventually("what was copied to be deleted", || {
        stored_partitions(&cluster.address(4), FILLED)
            .is_empty()
            .then_some(())
    });
    start(&mut cluster, &[3]);
    cluster.wait_ready();
    fill(&kafka, 0, 1);
    assert_eq!(kafka.read_all(FILLED, 0).len() as u64, BATCHES + 1);
}

#[test]
fn a_restarted_broker_does_not_apply_a_stale_retention_config() {
    const TOPIC: &str = "kept";
    let mut cluster = Cluster::start();
    let kafka = Kafka::new(&cluster.address(1));
    let (created, why) = kafka.try_create(TOPIC, 1, 1, &[("retention.ms", "60000")]);
    assert_eq!(created, code::NONE, "{why}");
    start_reassignment(&kafka, TOPIC, 1, &[3]);
    wait_reassigned(&kafka, TOPIC);
    // A broker runs its first retention check 30 s after startup.
    stop(&mut cluster, &[3]);
    start(&mut cluster, &[3]);
    cluster.wait_ready();
    let mut old = Batch::of(&[("k", "v")]);
    old.base_timestamp -= 120_000;
    kafka.produce_ok(TOPIC, 0, old.encode());

    stop(&mut cluster, &[3]);
    assert_eq!(alter(&kafka, TOPIC, "retention.ms", "-1").0, code::NONE);
    stop(&mut cluster, &[1, 2]);
    (cluster.node_mut(3)).set_flag("log-retention-check-interval-ms", "1000");
    start(&mut cluster, &[3]);
    sleep(REACTION_TIME);

    start(&mut cluster, &[1, 2]);
    cluster.wait_ready();
    assert_eq!(kafka.read_all(TOPIC, 0).len(), 1);
}

#[test]
fn a_share_group_does_not_start_at_an_offset_from_a_stale_config() {
    const TOPIC: &str = "shared";
    let mut cluster = Cluster::start();
    let kafka = Kafka::new(&cluster.address(1));
    let id = kafka.create(TOPIC, 1, &[]);
    start_reassignment(&kafka, TOPIC, 1, &[3]);
    wait_reassigned(&kafka, TOPIC);
    let record = Batch::of(&[("k", "v")]).encode();
    kafka.produce_ok(TOPIC, 0, record);
    sleep(COMMIT_PERSISTED);

    stop(&mut cluster, &[3]);
    let configured = configure(
        &kafka,
        "workers",
        "share.auto.offset.reset",
        Some("earliest"),
    );
    assert_eq!(configured, code::NONE);
    stop(&mut cluster, &[1, 2]);
    start(&mut cluster, &[3]);
    wait_leading(&cluster, 3);
    let topic = FetchTopic::default()
        .with_topic_id(id)
        .with_partitions(vec![FetchPartition::default()]);
    let early = ShareFetchRequest::default()
        .with_group_id(Some(GroupId(text("workers"))))
        .with_member_id(Some(text("early")))
        .with_max_bytes(1 << 20)
        .with_max_records(10)
        .with_batch_size(10)
        .with_topics(vec![topic]);
    let mut wire = eventually("the broker to listen", || {
        Wire::connect(&cluster.address(3)).ok()
    });
    assert!(wire.call(1, &early).is_err(), "it waits for the metadata");

    start(&mut cluster, &[1, 2]);
    cluster.wait_ready();
    let fetched = Caller::new(&kafka, "workers", "late", TOPIC).fetch(5_000);
    assert_eq!(fetched.expect("no error").acquired_records.len(), 1);
}

#[test]
fn a_new_leader_that_has_missed_a_pause_delivers_nothing_to_the_share_group() {
    const NAME: &str = "jobs";
    let mut cluster = Cluster::start();
    wait_for_metadata(&cluster);
    remove_voter(&cluster, "2");
    remove_voter(&cluster, "3");
    let kafka = Kafka::new(&cluster.address(1));
    kafka.create(NAME, 1, &[]);
    start_reassignment(&kafka, NAME, 1, &[3, 2, 1]);
    wait_reassigned(&kafka, NAME);
    wait_leading(&cluster, 3);
    kafka.produce_ok(NAME, 0, Batch::of(&[("k", "v"); 3]).encode());
    assert_eq!(share_groups::alter(&kafka, NAME, NAME, 0), code::NONE);
    let mut member = share_groups::another(&kafka, NAME, "member");
    let run = |cluster: &Cluster, line: &str| {
        let output = cluster.cli(1, line);
        assert!(output.status.success(), "{output:?}");
    };

    // The pause must not reach the socket buffers of broker 3.
    cluster::signal("STOP", cluster.node(3).pid());
    sleep(REACTION_TIME);
    run(&cluster, "group pause jobs");
    run(&cluster, "group reset-offsets jobs --to-offset 1");
    cluster.node_mut(1).kill();
    cluster::signal("CONT", cluster.node(3).pid());
    let fetched = eventually("broker 3 to lead again", || {
        member
            .fetch(0)
            .ok()
            .filter(|it| it.error_code == code::NONE)
    });
    assert!(fetched.acquired_records.is_empty(), "{fetched:?}");

    start(&mut cluster, &[1]);
    cluster.wait_ready();
    run(&cluster, "group resume jobs");
    assert_eq!(member.acquire(20_000), [(1, 2, 1)]);
}

/// Creates a topic whose only replica is on broker 3.
fn create_on_broker_3(kafka: &Kafka, topic: &str, configs: &[(&str, &str)]) {
    let (created, why) = kafka.try_create(topic, 1, 1, configs);
    assert_eq!(created, code::NONE, "{why}");
    start_reassignment(kafka, topic, 1, &[3]);
    wait_reassigned(kafka, topic);
}

/// Waits until broker 3 has run retention with a controller, by letting a new record expire.
fn wait_for_retention(kafka: &Kafka) {
    create_on_broker_3(kafka, "expiring", &[("retention.ms", "1")]);
    let record = Batch::of(&[("k", "v")]).encode();
    kafka.produce_ok("expiring", 0, record);
    eventually("an expired record to be deleted", || {
        (kafka.offset("expiring", 0, EARLIEST).offset == 1).then_some(())
    });
}

#[test]
fn a_paused_broker_does_not_apply_a_stale_retention_config() {
    const TOPIC: &str = "kept";
    const RETENTION: Duration = Duration::from_secs(8);
    let cluster = Cluster::start_with(3, &["--log-retention-check-interval-ms=200"]);
    let kafka = Kafka::new(&cluster.address(1));
    let retention_ms = RETENTION.as_millis().to_string();
    create_on_broker_3(&kafka, TOPIC, &[("retention.ms", &retention_ms)]);
    let record = Batch::of(&[("k", "v")]).encode();
    kafka.produce_ok(TOPIC, 0, record);
    let expires_at = Instant::now() + RETENTION;

    cluster::signal("STOP", cluster.node(3).pid());
    eventually("broker 3 to be fenced", || {
        (kafka.metadata(&[]).ok()?.brokers.len() == 2).then_some(())
    });
    assert_eq!(alter(&kafka, TOPIC, "retention.ms", "-1").0, code::NONE);
    sleep(expires_at.saturating_duration_since(Instant::now()));
    cluster::signal("CONT", cluster.node(3).pid());

    eventually("broker 3 to be back", || {
        (kafka.metadata(&[]).ok()?.brokers.len() == 3).then_some(())
    });
    wait_for_retention(&kafka);
    assert_eq!(kafka.read_all(TOPIC, 0).len(), 1);
}

#[test]
fn an_isolated_broker_whose_clock_is_days_ahead_deletes_nothing() {
    const TOPIC: &str = "kept";
    let mut cluster = Cluster::start_with(3, &["--log-retention-check-interval-ms=200"]);
    stop(&mut cluster, &[3]);
    cluster.node_mut(3).set_clock_ahead("+9d");
    start(&mut cluster, &[3]);
    cluster.wait_ready();
    let kafka = Kafka::new(&cluster.address(1));
    create_on_broker_3(&kafka, TOPIC, &[("retention.ms", "604800000")]);
    let record = Batch::of(&[("k", "v")]).encode();
    kafka.produce_ok(TOPIC, 0, record);

    // The other brokers return while a trim based on the wrong clock waits for a controller.
    stop(&mut cluster, &[1, 2]);
    sleep(REACTION_TIME);
    start(&mut cluster, &[1, 2]);
    cluster.wait_ready();
    wait_for_retention(&kafka);
    assert_eq!(kafka.read_all(TOPIC, 0).len(), 1);
}
