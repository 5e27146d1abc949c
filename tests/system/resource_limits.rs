//! Tests a broker that has more clients than file descriptors.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kafka_protocol::messages::MetadataRequest;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::cluster::batch::Batch;
use crate::cluster::kafka::{self, Kafka, code, eventually};
use crate::cluster::{self, Cluster, Node};
use crate::steps::ProduceOk;

/// Raises this process's limit of open files. Returns false if it remains too low for
/// `connections`.
fn may_hold(connections: u64) -> bool {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).expect("the limit is raised");
    let enough = limit.current.is_none_or(|files| files > connections + 200);
    if !enough {
        cluster::skipped("crowds of clients", "the limit of open files is too low");
    }
    enough
}

/// Connects and sends nothing.
fn silent(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).expect("a connection is taken, if only to be closed");
    stream.set_nonblocking(true).expect("a socket");
    stream
}

fn is_open(mut stream: &TcpStream) -> bool {
    matches!(stream.read(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock)
}

/// Status line of `/health`.
fn health(node: &Node) -> Option<String> {
    let mut stream = TcpStream::connect(node.http()).ok()?;
    let wait = Some(Duration::from_secs(5));
    stream.set_read_timeout(wait).ok()?;
    let request = b"GET /health HTTP/1.1\r\nHost: drave\r\n\r\n";
    stream.write_all(request).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    response.lines().next().map(str::to_owned)
}

fn refusals(node: &Node) -> usize {
    let log = std::fs::read_to_string(node.log()).expect("the broker's log");
    assert!(!log.contains("Too many open files"), "descriptors ran out");
    log.matches("refusing a client").count()
}

fn idle_connections_end_in_refusals(open_files: u32) {
    if !may_hold(u64::from(open_files) * 2) {
        return;
    }
    let mut cluster = Cluster::start_with_open_files(1, &[], open_files);
    let kafka = cluster.kafka();
    kafka.create("served", 1, &[]);
    let mut served = kafka.leader("served", 0).expect("a leader");
    let began = Instant::now();
    let node = cluster.node(1);
    let mut others: Vec<TcpStream> = Vec::new();
    // Open idle connections, and connections that send only part of a request.
    for address in [node.http(), node.peer()] {
        others.extend((0..open_files / 2).map(|_| silent(&address)));
    }
    for mut half in others.iter().step_by(3) {
        half.write_all(b"GET /hea").ok();
    }
    let clients: Vec<_> = (0..open_files + 50)
        .map(|_| silent(&node.address()))
        .collect();
    eventually("refusals", || {
        let open = clients.iter().filter(|client| is_open(client)).count();
        (open < open_files as usize).then_some(())
    });
    let open = clients.iter().filter(|client| is_open(client)).count();
    assert!(open >= open_files as usize / 4, "only {open} clients fit");

    // Earlier clients are still served, the store can open files, and `/health` responds.
    let value = "v".repeat(100_000);
    for key in 0..300 {
        let batch = Batch::of(&[(&key.to_string(), &value)]).encode();
        let response = kafka::produce(&mut served, "served", 0, batch).expect("Produce");
        assert_eq!(response.error_code, code::NONE);
    }
    assert_eq!(health(node).as_deref(), Some("HTTP/1.1 200 OK"));
    let (lines, seconds) = (refusals(node), began.elapsed().as_secs() as usize);
    assert!(
        (1..=seconds + 2).contains(&lines),
        "{lines} lines in {seconds} s"
    );

    // Closing a connection frees a slot for a new connection.
    drop(clients);
    eventually("a place", || kafka.metadata(&["served"]).ok());
    eventually("silent http connections to be ended", || {
        let silent = &others[..open_files as usize / 2];
        silent.iter().all(|other| !is_open(other)).then_some(())
    });
    assert!(
        cluster.node_mut(1).exit_status().is_none(),
        "the broker ended"
    );
}

#[test]
fn excess_connections_are_refused_at_256_open_files() {
    idle_connections_end_in_refusals(256);
}

#[test]
fn excess_connections_are_refused_at_1024_open_files() {
    idle_connections_end_in_refusals(1_024);
}

#[test]
fn auto_created_topics_stop_at_the_partition_limit() {
    let cluster = Cluster::start_with(1, &["--partitions-max=20", "--num-partitions=3"]);
    let kafka = cluster.kafka();
    let named = |number: usize| {
        let name = kafka::topic_name(&format!("topic-{number}"));
        let topic = MetadataRequestTopic::default().with_name(Some(name));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![topic]))
            .with_allow_auto_topic_creation(true);
        let response = kafka.any(12, &request).expect("Metadata");
        response.topics[0].error_code
    };
    let codes: Vec<i16> = (0..10).map(named).collect();
    assert_eq!(
        codes,
        [0, 0, 0, 0, 0, 0, 44, 44, 44, 44],
        "44: policy violation"
    );
    assert_eq!(kafka.try_create("more", 3, -1, &[]).0, 44);
    assert_eq!(kafka.try_create("fits", 2, -1, &[]).0, code::NONE);
}

/// Idle clients that connect to the next broker whenever a connection is closed.
fn connect_again(addresses: &[String], clients: usize, over: &AtomicBool, refused: &AtomicUsize) {
    let mut connections: Vec<Option<TcpStream>> = (0..clients).map(|_| None).collect();
    for round in 0.. {
        for (number, connection) in connections.iter_mut().enumerate() {
            if over.load(Ordering::Relaxed) {
                return;
            }
            if connection.as_ref().is_some_and(is_open) {
                continue;
            }
            refused.fetch_add(usize::from(connection.is_some()), Ordering::Relaxed);
            let address = &addresses[(number + round) % addresses.len()];
            *connection = TcpStream::connect(address).ok();
            if let Some(connection) = connection {
                connection.set_nonblocking(true).expect("a socket");
            }
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn brokers_survive_the_reconnect_storm_when_another_broker_restarts() {
    const CLIENTS: usize = 2_400;
    if !may_hold(CLIENTS as u64) {
        return;
    }
    let mut cluster = Cluster::start_with_open_files(3, &[], 1_024);
    let kafka = cluster.kafka();
    kafka.create("served", 3, &[]);
    let (over, refused) = (AtomicBool::new(false), AtomicUsize::new(0));
    let addresses = cluster.addresses();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| connect_again(&addresses, CLIENTS / 4, &over, &refused));
        }
        // Stops the clients even if an assertion fails.
        let restarted = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            eventually("a crowd", || {
                (refused.load(Ordering::Relaxed) > 100).then_some(())
            });
            for id in [1, 2] {
                assert!(cluster.node_mut(id).terminate().success(), "a clean stop");
                std::thread::sleep(Duration::from_secs(3));
                cluster.node_mut(id).start();
                eventually("the broker to be back", || {
                    health(cluster.node(id)).filter(|line| line.contains("200"))
                });
            }
            std::thread::sleep(Duration::from_secs(3));
        }));
        over.store(true, Ordering::Relaxed);
        restarted.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    for node in cluster.nodes_mut() {
        assert!(node.exit_status().is_none(), "broker {} ended", node.id);
        refusals(node);
    }
    let kafka = Kafka::new(&cluster.bootstrap());
    kafka.wait_leaders("served", 3);
    kafka.produce_ok("served", 0, Batch::of(&[("k", "v")]).encode());
}

/// The producers exceed `producers_max`, but not `producers_per_partition_max` in any partition.
#[test]
fn excess_producers_are_evicted_oldest_first() {
    const TOPIC: &str = "many-producers";
    let flags = ["--producers-max=64"];
    let cluster = Cluster::start_with(1, &flags);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 2, &[]);
    let batch = |(id, epoch)| Batch::of(&[("k", "v")]).by(id, epoch, 0).encode();
    let producers: Vec<_> = (0..50)
        .map(|_| kafka.producer_id().expect("a producer id"))
        .collect();
    for partition in 0..2 {
        for (producer, offset) in producers.iter().zip(0..) {
            kafka.produce_at(TOPIC, partition, batch(*producer), offset);
        }
    }
    // A duplicate batch gets its original offset while the partition has the producer's state.
    let repeat = |place: usize| kafka.produce(TOPIC, 0, batch(producers[place])).base_offset;
    eventually("the oldest to be forgotten", || {
        (repeat(0) != 0).then_some(())
    });
    assert_eq!(repeat(49), 49);
}
