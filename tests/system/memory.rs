//! Brokers stay within the manual's formula for peak memory while their followers are slow or down,
//! and partitions that cannot commit leave memory for the other clients.

use std::time::{Duration, Instant};

use drave_bench::durability::memory::{peak_bytes, peak_bytes_max};
use drave_bench::network::{Link, Network};
use kafka_protocol::messages::{ApiVersionsRequest, ProduceRequest};

use crate::cluster::batch::Batch;
use crate::cluster::kafka::{self, Kafka, code, eventually};
use crate::cluster::reassignments::{partition_sizes, start_reassignment, wait_reassigned};
use crate::cluster::wire::{self, Wire};
use crate::cluster::{Cluster, lock_machine, skipped};
use crate::faulty_disk::restart_with_faults;
use crate::steps::{ProduceOk, StartBrokers};

const BUDGET_BYTES: u64 = 64 << 20;
const TOPIC: &str = "flooded";
const BATCH_BYTES: usize = 1_000_000;
const SMALL_REQUEST_BUDGET: [&str; 2] = [
    "--request-bytes-in-flight-max=8000000",
    "--socket-request-max-bytes=2000000",
];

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

fn large_batch() -> Vec<u8> {
    Batch::of(&[("k", &"v".repeat(BATCH_BYTES))]).encode()
}

fn large_request(topic: &str, acks: i16, timeout_ms: i32) -> ProduceRequest {
    kafka::produce_request(topic, 0, acks, large_batch()).with_timeout_ms(timeout_ms)
}

fn peaks_mib(cluster: &Cluster) -> [u64; 3] {
    [1, 2, 3].map(|id| peak_bytes(cluster.node(id).pid()).expect("a broker") >> 20)
}

/// Runs `test` on a cluster in which broker 1 leads [`TOPIC`], and has slow links to its followers.
fn with_slow_followers(partitions: i32, flags: &[&str], test: impl FnOnce(&Cluster)) {
    let _alone = lock_machine();
    let network = match Network::new(3, 0) {
        Ok(network) => network,
        Err(why) => return skipped("slow followers", &why.to_string()),
    };
    let cluster = Cluster::start_in(&network, 3, &[&[&*budget_flag()], flags].concat());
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
    with_slow_followers(PARTITIONS, &[], |cluster| {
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
        let limit_mib = peak_bytes_max(BUDGET_BYTES, PARTITIONS as u64) >> 20;
        let peaks_mib = peaks_mib(cluster);
        println!("peaks of {peaks_mib:?} MiB, limit {limit_mib} MiB");
        assert!(peaks_mib.iter().all(|peak| *peak <= limit_mib));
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

/// A former leader refuses requests at once, so new requests get buffers whose pages are resident.
#[test]
fn incomplete_requests_between_refused_ones_stay_within_the_memory_limit() {
    let cluster = Cluster::start_with(1, &[&budget_flag()]);
    let connect = || Wire::connect(&cluster.address(1)).expect("a connection");
    let (mut refused, request) = (connect(), large_request("missing", 1, 1_000));
    let large = wire::frame(0, 9, 1, &large_batch());
    let peak = || peak_bytes(cluster.node(1).pid()).expect("a broker");
    let before = peak();
    let incomplete = (0..480).map(|_| {
        refused.call(9, &request).expect("Produce");
        let mut wire = connect();
        wire.send_bytes(&large[..100]).expect("the first bytes");
        wire
    });
    let _incomplete: Vec<Wire> = incomplete.collect();
    let growth = peak().saturating_sub(before);
    println!("the peak has grown by {} MiB", growth >> 20);
    assert!(growth <= 2 * BUDGET_BYTES);
}

const SLOW_PARTITIONS: i32 = 6;

/// Starts producers that send 100 MB each without reading a response.
fn start_slow_producers(cluster: &Cluster, producers: i32) {
    for producer in 0..producers {
        let mut wire = Wire::connect(&cluster.address(1)).expect("a connection");
        let mut request = large_request(TOPIC, -1, 120_000);
        request.topic_data[0].partition_data[0].index = producer % SLOW_PARTITIONS;
        std::thread::spawn(move || (0..100).try_for_each(|_| wire.send(9, &request).map(drop)));
    }
    std::thread::sleep(Duration::from_secs(5));
}

fn assert_other_producer_is_served(cluster: &Cluster) {
    let mut wire = Wire::connect(&cluster.address(1)).expect("a connection");
    let (began, request) = (Instant::now(), large_request("healthy", -1, 10_000));
    for _ in 0..20 {
        let response = wire.call(9, &request).expect("a response");
        let partition = &response.responses[0].partition_responses[0];
        assert_eq!(partition.error_code, code::NONE);
    }
    let took = began.elapsed();
    assert!(took < Duration::from_secs(15), "20 MB took {took:?}");
}

#[test]
fn slow_partitions_leave_memory_for_other_clients() {
    with_slow_followers(SLOW_PARTITIONS, &[], |cluster| {
        start_slow_producers(cluster, SLOW_PARTITIONS);
        assert_other_producer_is_served(cluster);
    });
}

#[test]
fn more_slow_producers_than_the_budget_holds_are_limited_to_their_share() {
    with_slow_followers(SLOW_PARTITIONS, &SMALL_REQUEST_BUDGET, |cluster| {
        start_slow_producers(cluster, 12);
        let mut wire = Wire::connect(&cluster.address(1)).expect("a connection");
        wire.set_timeout(Duration::from_secs(120))
            .expect("a socket");
        // These writes wait behind the requests that were read before any producer was slow.
        for _ in 0..5 {
            wire.call(9, &large_request("healthy", -1, 10_000))
                .expect("a response");
        }
        assert_other_producer_is_served(cluster);
    });
}

#[test]
fn partitions_that_wait_for_their_share_of_a_link_do_not_time_out() {
    const PARTITIONS: i32 = 16;
    with_slow_followers(PARTITIONS, &[], |cluster| {
        let mut wire = Wire::connect(&cluster.address(1)).expect("a connection");
        let mut request = large_request(TOPIC, 1, 8_000);
        let sent = Vec::from_iter((0..PARTITIONS).map(|partition| {
            request.topic_data[0].partition_data[0].index = partition;
            wire.send(9, &request).expect("a write")
        }));
        for id in sent {
            let response = wire.receive::<ProduceRequest>(9, id).expect("a response");
            assert_eq!(
                response.responses[0].partition_responses[0].error_code,
                code::NONE
            );
        }
    });
}

#[test]
fn batches_that_wait_for_a_hung_disk_leave_memory_for_other_requests() {
    let mut cluster = Cluster::start_with(1, &SMALL_REQUEST_BUDGET);
    let hung = restart_with_faults(&mut cluster, 1).hung;
    cluster.kafka().create(TOPIC, 1, &[]);
    std::fs::write(&hung, "").expect("a file");
    let connect = || Wire::connect(&cluster.address(1)).expect("a connection");
    // One connection cannot use up the budget.
    for _ in 0..12 {
        let (mut wire, request) = (connect(), large_request(TOPIC, 0, 1));
        std::thread::spawn(move || (0..100).try_for_each(|_| wire.send(9, &request).map(drop)));
    }
    eventually("the budget of requests to be crowded", || {
        (cluster.node(1).metric("drave_request_bytes_in_use") >= 4e6).then_some(())
    });
    // The producers use up their share of the remaining budget.
    std::thread::sleep(Duration::from_secs(4));
    let small = connect().call(0, &ApiVersionsRequest::default());
    let large = connect().call(9, &large_request("unknown", -1, 1));
    std::fs::remove_file(hung).expect("a file");
    small.expect("a response to a small request while the disk hangs");
    large.expect("a response to a large request while the disk hangs");
}

#[test]
fn a_small_batch_at_the_end_of_a_stalled_queue_does_not_keep_large_batches_in_memory() {
    let mut cluster = Cluster::start_with(1, &SMALL_REQUEST_BUDGET);
    let disk = restart_with_faults(&mut cluster, 1);
    cluster.kafka().create(TOPIC, 1, &[]);
    let in_use = || cluster.node(1).metric("drave_request_bytes_in_use");
    let connect = || Wire::connect(&cluster.address(1)).expect("a connection");
    disk.hang_during(|| {
        eventually("memory for requests to be scarce", || {
            connect()
                .send(9, &large_request(TOPIC, 0, 1))
                .expect("a write");
            std::thread::sleep(Duration::from_millis(200));
            (in_use() > 6.5e6).then_some(())
        });
        let small = kafka::produce_request(TOPIC, 0, 0, Batch::of(&[("k", "v")]).encode());
        connect().send(9, &small).expect("a write");
        eventually("large batches to be shed", || {
            (in_use() < 6.5e6).then_some(())
        });
    });
}

/// Stricter than the formula, because this load fills no budget. An allocation for each replica
/// that reuses the pages of freed records would keep those pages resident.
#[test]
fn writes_with_a_follower_down_and_its_catch_up_use_little_memory() {
    const PARTITIONS: i32 = 50;
    let topics = ["a", "b", "c", "d", "e", "f"];
    let _alone = lock_machine();
    let mut cluster = Cluster::start_with(3, &[&budget_flag()]);
    for topic in topics {
        cluster.kafka().create(topic, PARTITIONS, &[]);
    }
    let before_mib = peaks_mib(&cluster);
    cluster.node_mut(3).terminate();
    let kafka = Kafka::new(&cluster.bootstrap_without(3));
    let batch = large_batch();
    for topic in topics {
        for partition in 0..PARTITIONS {
            kafka.produce_ok(topic, partition, batch.clone());
        }
    }
    cluster.start_and_wait([3]);
    for topic in topics {
        eventually("the follower to catch up", || {
            let bytes: i64 = partition_sizes(&cluster.address(3), topic).values().sum();
            (bytes >= i64::from(PARTITIONS) * BATCH_BYTES as i64).then_some(())
        });
    }
    let after_mib = peaks_mib(&cluster);
    println!("peaks of {before_mib:?} MiB before, and {after_mib:?} MiB after");
    for (before, after) in before_mib.into_iter().zip(after_mib) {
        assert!(after <= before + (BUDGET_BYTES >> 20) * 3 / 2);
    }
}
