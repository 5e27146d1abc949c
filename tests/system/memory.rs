//! Brokers stay within the manual's formula for peak memory while their followers are slow or down,
//! and partitions that cannot commit leave memory for the other clients.

use std::time::{Duration, Instant};

use drave_bench::durability::memory::{peak_bytes, peak_bytes_max};
use drave_bench::network::{Link, Network};
use kafka_protocol::messages::ProduceRequest;

use crate::cluster::batch::Batch;
use crate::cluster::kafka::{self, Kafka, code, eventually};
use crate::cluster::reassignments::{partition_sizes, start_reassignment, wait_reassigned};
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, lock_machine, skipped};

const BUDGET_BYTES: u64 = 64 << 20;
const TOPIC: &str = "flooded";
const BATCH_BYTES: usize = 1_000_000;

fn budget_flag() -> String {
    format!("--memory-max-bytes={BUDGET_BYTES}")
}

/// Creates a topic whose partitions are on `replicas`, and waits until the first of them leads.
fn create(kafka: &Kafka, topic: &str, partitions: i32, replicas: &[i32]) {
    let (error, _) = kafka.try_create(topic, partitions, replicas.len() as i16, &[]);
    assert_eq!(error, code::NONE);
    kafka.wait_leaders(topic, partitions as usize);
    start_reassignment(kafka, topic, partitions, replicas);
    wait_reassigned(kafka, topic);
    eventually("one broker to lead all partitions", || {
        let mut leaders = kafka.leaders(topic).ok()?.into_values();
        leaders.all(|leader| leader == replicas[0]).then_some(())
    });
}

fn large_request(topic: &str, acks: i16, timeout_ms: i32) -> ProduceRequest {
    let batch = Batch::of(&[("k", &"v".repeat(BATCH_BYTES))]).encode();
    kafka::produce_request(topic, 0, acks, batch).with_timeout_ms(timeout_ms)
}

fn assert_within_formula(cluster: &Cluster, replicas: i32) {
    let limit_mib = peak_bytes_max(BUDGET_BYTES, replicas as u64) >> 20;
    let peaks_mib = [1, 2, 3].map(|id| peak_bytes(cluster.node(id).pid()).expect("a broker") >> 20);
    println!("peaks of {peaks_mib:?} MiB, limit {limit_mib} MiB");
    assert!(peaks_mib.iter().all(|peak| *peak <= limit_mib));
}

/// Runs `test` on a cluster in which broker 1 leads [`TOPIC`], and has slow links to its followers.
fn with_slow_followers(partitions: i32, test: impl FnOnce(&Cluster)) {
    let _alone = lock_machine();
    let network = match Network::new(3, 0) {
        Ok(network) => network,
        Err(why) => return skipped("slow followers", &why.to_string()),
    };
    let cluster = Cluster::start_in(&network, 3, &[&budget_flag()]);
    create(&cluster.kafka(), TOPIC, partitions, &[1, 2, 3]);
    create(&cluster.kafka(), "healthy", 1, &[1]);
    let slow = Link {
        bytes_per_second: Some(1_000_000),
        ..Link::default()
    };
    network.set(1, 2, slow);
    network.set(1, 3, slow);
    test(&cluster);
}

/// Sends 640 MB: as many entries as each partition may have in flight.
fn flood(acks: i16) {
    const PARTITIONS: i32 = 80;
    with_slow_followers(PARTITIONS, |cluster| {
        let connect = || Wire::connect(&cluster.address(1)).expect("a connection");
        let (mut wire, mut request) = (connect(), large_request(TOPIC, acks, 200));
        for partition in (0..8).flat_map(|_| 0..PARTITIONS) {
            request.topic_data[0].partition_data[0].index = partition;
            // A refusal with acks=0 closes the connection.
            if wire.send(9, &request).is_err() {
                wire = connect();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_within_formula(cluster, PARTITIONS);
    });
}

#[test]
fn uncommitted_batches_with_acks_0_stay_within_the_memory_limit() {
    flood(0);
}

#[test]
fn uncommitted_batches_of_timed_out_requests_stay_within_the_memory_limit() {
    flood(-1);
}

#[test]
fn partitions_that_cannot_commit_leave_memory_for_other_clients() {
    const PARTITIONS: i32 = 6;
    with_slow_followers(PARTITIONS, |cluster| {
        let connect = || Wire::connect(&cluster.address(1)).expect("a connection");
        // More than the budgets of requests and of queues, and more than a connection starts.
        for partition in 0..PARTITIONS {
            let (mut wire, mut request) = (connect(), large_request(TOPIC, -1, 120_000));
            request.topic_data[0].partition_data[0].index = partition;
            std::thread::spawn(move || (0..100).try_for_each(|_| wire.send(9, &request).map(drop)));
        }
        std::thread::sleep(Duration::from_secs(5));
        let (began, mut wire) = (Instant::now(), connect());
        let request = large_request("healthy", -1, 10_000);
        for _ in 0..20 {
            let response = wire.call(9, &request).expect("a response");
            let partition = &response.responses[0].partition_responses[0];
            assert_eq!(partition.error_code, code::NONE);
        }
        let took = began.elapsed();
        assert!(took < Duration::from_secs(15), "20 MB took {took:?}");
    });
}

#[test]
fn writes_with_a_follower_down_and_its_catch_up_stay_within_the_memory_limit() {
    const PARTITIONS: i32 = 500;
    let _alone = lock_machine();
    let mut cluster = Cluster::start_with(3, &[&budget_flag()]);
    create(&cluster.kafka(), TOPIC, PARTITIONS, &[1, 2, 3]);
    cluster.node_mut(3).terminate();
    let mut wire = Wire::connect(&cluster.address(1)).expect("a connection");
    let mut request = large_request(TOPIC, -1, 30_000);
    for partition in 0..PARTITIONS {
        request.topic_data[0].partition_data[0].index = partition;
        wire.call(9, &request).expect("a response");
    }
    cluster.node_mut(3).start();
    cluster.wait_ready();
    eventually("the follower to catch up", || {
        let sizes = [1, 3].map(|id| partition_sizes(&cluster.address(id), TOPIC));
        let [leader, follower] = sizes.map(|it| it.values().sum::<i64>());
        (follower + BATCH_BYTES as i64 > leader).then_some(())
    });
    assert_within_formula(&cluster, PARTITIONS);
}
