//! Cost of many partitions: creation, idle CPU, failover and restart.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};

use crate::cluster::batch::Batch;
use crate::cluster::kafka::{Kafka, code, topic_name};
use crate::cluster::latency::report_at_most;
use crate::cluster::wire::Wire;
use crate::cluster::{self, Cluster};
use crate::print_line;

const TOPIC: &str = "many";
/// Partitions that one request writes to.
const PARTITIONS_PER_REQUEST: usize = 50;
/// Timeout for a partition that accepts no write.
const GIVE_UP: Duration = Duration::from_secs(60);

/// Time limit from CreateTopics of 1,000 partitions with 3 replicas until all have accepted a
/// write.
const USABLE_MAX: Duration = Duration::from_secs(10);
/// Limit on the total CPU cores of the three idle brokers.
const IDLE_CORES_MAX: f64 = 0.05;
/// Time limit from a kill until all partitions of the broker have accepted a write.
const FAILOVER_MAX: Duration = Duration::from_secs(3);
/// Partitions of the second test, unless `DRAVE_SCALE_PARTITIONS` is set.
const MANY: i32 = 3_000;
/// Time limit from the start of all brokers until all `MANY` partitions have a leader.
const RESTART_MAX: Duration = Duration::from_secs(20);
/// Time limit from a kill until all `MANY` partitions have a leader.
const LED_MAX: Duration = Duration::from_secs(5);
/// Time limit from the process start until all partitions have accepted a write.
const READY_MAX: Duration = Duration::from_secs(2);

#[test]
fn a_cluster_with_1000_partitions_uses_little_idle_cpu_and_fails_over() {
    let _alone = crate::lock_machine();
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let all: BTreeSet<i32> = (0..1_000).collect();

    let asked = Instant::now();
    let (error, message) = kafka.try_create(TOPIC, 1_000, 3, &[]);
    assert_eq!(error, code::NONE, "{message}");
    let answered = asked.elapsed();
    let usable = latest(&write_each(&kafka, &all), asked);
    print_line(&format!(
        "1,000 partitions of 3 replicas: CreateTopics answered after {answered:.2?}, all took a write after {usable:.2?}"
    ));

    // Wait until the preferred replicas lead and the state is persisted.
    std::thread::sleep(Duration::from_secs(15));
    let running = idle_cores(&cluster, Duration::from_secs(12));
    // The replicas are parked 30 s after their last write, which costs CPU time once.
    std::thread::sleep(Duration::from_secs(13));
    let parked = idle_cores(&cluster, Duration::from_secs(20));
    print_line(&format!(
        "three idle brokers: {running:.3} cores, and {parked:.3} after parking"
    ));

    let leaders = kafka.leaders(TOPIC).expect("metadata");
    let led: BTreeSet<i32> = all
        .iter()
        .filter(|partition| leaders[partition] == 1)
        .copied()
        .collect();
    assert!(led.len() > 200, "broker 1 leads {} partitions", led.len());
    let killed = Instant::now();
    cluster.node_mut(1).kill();
    let failed_over = latest(
        &write_each(&Kafka::new(&cluster.bootstrap_without(1)), &led),
        killed,
    );
    print_line(&format!(
        "after a kill: all {} partitions of the broker took a write after {failed_over:.2?}",
        led.len()
    ));

    report_at_most("topic creation", usable, USABLE_MAX);
    assert!(
        running <= IDLE_CORES_MAX,
        "{running:.3} cores before parking"
    );
    assert!(parked <= IDLE_CORES_MAX, "{parked:.3} cores after parking");
    assert!(
        failed_over <= FAILOVER_MAX,
        "failed over after {failed_over:?}"
    );
}

#[test]
fn thousands_of_partitions_elect_leaders_after_a_restart_or_kill() {
    let _alone = crate::lock_machine();
    let given = std::env::var("DRAVE_SCALE_PARTITIONS").ok();
    let partitions = given.map_or(MANY, |given| given.parse().expect("a number"));
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let all: BTreeSet<i32> = (0..partitions).collect();
    let (error, message) = kafka.try_create(TOPIC, partitions, 3, &[]);
    assert_eq!(error, code::NONE, "{message}");
    let created = all_led(&kafka, partitions, Instant::now());
    print_line(&format!(
        "{partitions} partitions: all led {created:.2?} after CreateTopics"
    ));
    std::thread::sleep(Duration::from_secs(5));

    for node in cluster.nodes_mut() {
        cluster::signal("TERM", node.pid());
    }
    for node in cluster.nodes_mut() {
        assert!(node.wait().success());
    }
    let started = Instant::now();
    for node in cluster.nodes_mut() {
        node.start();
    }
    let restarted = all_led(&kafka, partitions, started);
    print_line(&format!("all led {restarted:.2?} after a clean restart"));

    std::thread::sleep(Duration::from_secs(10));
    let killed = Instant::now();
    cluster.node_mut(1).kill();
    let others = Kafka::new(&cluster.bootstrap_without(1));
    let failed_over = all_led(&others, partitions, killed);
    print_line(&format!("all led {failed_over:.2?} after a kill"));
    write_each(&others, &all);

    report_at_most("leaders after a restart", restarted, RESTART_MAX);
    assert!(failed_over <= LED_MAX, "led after {failed_over:?}");
}

/// The CPU cores that all brokers use together during the next `period`.
fn idle_cores(cluster: &Cluster, period: Duration) -> f64 {
    let (before, began) = (cpu_seconds(cluster), Instant::now());
    std::thread::sleep(period);
    (cpu_seconds(cluster) - before) / began.elapsed().as_secs_f64()
}

/// Waits until every partition has a leader; returns the time since `from`.
fn all_led(kafka: &Kafka, partitions: i32, from: Instant) -> Duration {
    loop {
        let led = kafka.leaders(TOPIC).map_or(0, |leaders| leaders.len());
        if led == partitions as usize {
            return from.elapsed();
        }
        assert!(
            from.elapsed() < GIVE_UP,
            "{led} of {partitions} have a leader"
        );
        std::thread::sleep(Duration::from_millis(250));
    }
}

#[test]
fn a_broker_with_1_gib_in_500_partitions_restarts() {
    let _alone = crate::lock_machine();
    let mut cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    let all: BTreeSet<i32> = (0..500).collect();
    kafka.create(TOPIC, 500, &[]);
    // About 2 MiB per partition.
    let value = "v".repeat(700_000);
    let batch = Batch::of(&[("k", &value)]).encode();
    let mut wire = Wire::connect(&cluster.address(1)).expect("the broker");
    for partition in &all {
        for _ in 0..3 {
            let response = cluster::kafka::produce(&mut wire, TOPIC, *partition, batch.clone());
            assert_eq!(response.expect("Produce").error_code, code::NONE);
        }
    }
    drop(wire);

    let mut readies = Vec::new();
    for how in ["SIGTERM", "kill -9"] {
        match how {
            "SIGTERM" => assert!(cluster.node_mut(1).terminate().success()),
            _ => cluster.node_mut(1).kill(),
        }
        let started = Instant::now();
        cluster.node_mut(1).start();
        let ready = latest(&write_each(&kafka, &all), started);
        print_line(&format!(
            "restart after {how}: all 500 partitions with 1 GiB took a write {ready:.2?} after the process started"
        ));
        for partition in [0, 250, 499] {
            let record = &kafka.fetch(TOPIC, partition, 2);
            assert_eq!(record.error_code, code::NONE);
        }
        readies.push(ready);
    }
    let slowest = readies.into_iter().max().expect("two restarts");
    report_at_most("the slowest restart", slowest, READY_MAX);
}

/// Writes a small batch to each partition until it is accepted. Returns the acknowledgement times.
fn write_each(kafka: &Kafka, partitions: &BTreeSet<i32>) -> BTreeMap<i32, Instant> {
    let began = Instant::now();
    let mut taken = BTreeMap::new();
    while taken.len() < partitions.len() {
        assert!(
            began.elapsed() < GIVE_UP,
            "{} of {} partitions took no write for {GIVE_UP:?}",
            partitions.len() - taken.len(),
            partitions.len()
        );
        let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
        let Ok(leaders) = kafka.leaders(TOPIC) else {
            std::thread::sleep(Duration::from_millis(5));
            continue;
        };
        for (partition, leader) in leaders {
            if partitions.contains(&partition) && !taken.contains_key(&partition) {
                by_leader.entry(leader).or_default().push(partition);
            }
        }
        let wrote: Vec<(i32, Instant)> = std::thread::scope(|scope| {
            let writers: Vec<_> = by_leader
                .values()
                .map(|partitions| scope.spawn(|| write_at(kafka, partitions)))
                .collect();
            let wrote = writers
                .into_iter()
                .flat_map(|writer| writer.join().expect("a writer"));
            wrote.collect()
        });
        if wrote.is_empty() {
            std::thread::sleep(Duration::from_millis(20));
        }
        taken.extend(wrote);
    }
    taken
}

/// Writes to partitions of one leader; returns the partitions that accepted the write.
fn write_at(kafka: &Kafka, partitions: &[i32]) -> Vec<(i32, Instant)> {
    let mut taken = Vec::new();
    let Ok(mut wire) = kafka.leader(TOPIC, partitions[0]) else {
        return taken;
    };
    if wire.set_timeout(Duration::from_secs(5)).is_err() {
        return taken;
    }
    for some in partitions.chunks(PARTITIONS_PER_REQUEST) {
        match write_some(&mut wire, some) {
            Ok(some) => taken.extend(
                some.into_iter()
                    .map(|partition| (partition, Instant::now())),
            ),
            Err(_) => break,
        }
    }
    taken
}

fn write_some(wire: &mut Wire, partitions: &[i32]) -> io::Result<Vec<i32>> {
    let batch = Bytes::from(Batch::of(&[("k", "v")]).encode());
    let data = partitions.iter().map(|partition| {
        PartitionProduceData::default()
            .with_index(*partition)
            .with_records(Some(batch.clone()))
    });
    let topic = TopicProduceData::default()
        .with_name(topic_name(TOPIC))
        .with_partition_data(data.collect());
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(1_000)
        .with_topic_data(vec![topic]);
    let response = wire.call(9, &request)?;
    let responses = &response.responses[0].partition_responses;
    let taken = responses
        .iter()
        .filter(|reply| reply.error_code == code::NONE);
    Ok(taken.map(|reply| reply.index).collect())
}

fn latest(taken: &BTreeMap<i32, Instant>, from: Instant) -> Duration {
    let last = taken.values().max().expect("at least one partition");
    last.saturating_duration_since(from)
}

/// Total CPU time of the brokers.
fn cpu_seconds(cluster: &Cluster) -> f64 {
    (1..=3).map(|id| cluster.node(id).cpu_seconds()).sum()
}
