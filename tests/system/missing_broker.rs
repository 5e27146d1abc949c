//! Clients and commands continue while one broker is frozen or down.

use std::net::TcpListener;
use std::process::Output;
use std::time::{Duration, Instant};

use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, ApiVersionsRequest, BrokerId, CreateTopicsRequest, GroupId,
    TransactionalId,
};

use crate::cluster::groups::committed;
use crate::cluster::kafka::{Kafka, code, eventually, text, topic_name};
use crate::cluster::transactions::{Producer, Protocol};
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, drave, signal};
use crate::console::ask;
use crate::security::{fails, run, succeeds};
use crate::slow_dns::with_slow_dns;

/// Sends AddOffsetsToTxn to a single broker, and returns the connection. `id` also names the group.
fn add_offsets(cluster: &Cluster, software: &str, id: &str, producer: &Producer<'_>) -> Wire {
    let request = AddOffsetsToTxnRequest::default()
        .with_transactional_id(TransactionalId(text(id)))
        .with_producer_id(producer.producer_id.into())
        .with_producer_epoch(producer.epoch)
        .with_group_id(GroupId(text(id)));
    let mut wire = Wire::connect(&cluster.address(1)).unwrap();
    let hello = ApiVersionsRequest::default()
        .with_client_software_name(text(software))
        .with_client_software_version(text("2.17.0"));
    assert_eq!(wire.call(3, &hello).unwrap().error_code, code::NONE);
    assert_eq!(wire.call(3, &request).unwrap().error_code, code::NONE);
    wire
}

/// Returns the connection of an AddOffsetsToTxn that `next_step` has followed within 1 s. A slower
/// producer may lose its connection.
fn add_offsets_and(cluster: &Cluster, id: &str, next_step: fn(&mut Producer<'_>) -> i16) -> Wire {
    let kafka = cluster.kafka();
    let mut producer = Producer::start(&kafka, Protocol::One, id, 600_000);
    eventually("two requests within 1 s", || {
        let started = Instant::now();
        let wire = add_offsets(cluster, "librdkafka", id, &producer);
        assert_eq!(next_step(&mut producer), code::NONE);
        (started.elapsed() < Duration::from_secs(1)).then_some(wire)
    })
}

/// librdkafka looks for a new group coordinator only when one of its connections closes or opens.
#[test]
fn only_librdkafka_is_disconnected_for_withholding_its_offsets_and_it_keeps_its_transaction() {
    let cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);
    let slow = Producer::start(&kafka, Protocol::One, "slow", 600_000);
    let spared = [
        add_offsets(&cluster, "apache-kafka-java", "slow", &slow),
        add_offsets_and(&cluster, "sends", |it| it.send_offset("sends", "orders", 3)),
        add_offsets_and(&cluster, "aborts", |it| it.end(false)),
    ];

    let mut producer = Producer::start(&kafka, Protocol::One, "hangs", 600_000);
    let mut wire = add_offsets(&cluster, "confluent-kafka-python", "hangs", &producer);
    assert_eq!(wire.read_frame().expect("a closed connection"), None);
    assert_eq!(producer.send_offset("hangs", "orders", 7), code::NONE);
    assert_eq!(producer.end(true), code::NONE);
    assert_eq!(committed(&kafka, "orders", "hangs").0, 7);

    for mut wire in spared {
        wire.call(0, &ApiVersionsRequest::default()).unwrap();
    }
}

#[test]
fn commands_skip_a_frozen_broker_behind_the_bootstrap_name() {
    let cluster = Cluster::start_with(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let (program, _) = with_slow_dns(cluster.dir());
    // As with a frozen broker, only the kernel accepts connections.
    let _frozen = TcpListener::bind(cluster.address(1).replace("127.0.0.1", "127.0.0.2")).unwrap();
    let name = cluster.address(1).replace("127.0.0.1", "two.test");
    let bootstrap = format!("--bootstrap={name}");

    let health = succeeds(&run(&program, &["cluster", "health", &bootstrap], ""));
    assert!(health.starts_with("healthy"), "{health}");
    let topics = succeeds(&run(&program, &["topic", "list", &bootstrap], ""));
    assert!(topics.contains("orders"), "{topics}");
    let doctor = run(&program, &["doctor", &bootstrap], "");
    let checks = String::from_utf8(doctor.stdout).unwrap();
    let check = checks.lines().find(|it| it.contains(&name)).unwrap();
    assert!(check.contains(" ok "), "{checks}");
}

#[test]
fn the_hint_for_a_frozen_broker_does_not_blame_its_port() {
    let cluster = Cluster::start_with(1, &[]);
    signal("STOP", cluster.node(1).pid());
    let health = cluster.cli(1, "cluster health");
    signal("CONT", cluster.node(1).pid());
    let printed = fails(&health);
    assert!(printed.contains("may be frozen"), "{printed}");
    assert!(!printed.contains("not a Kafka listener"), "{printed}");
}

/// Starts three brokers, and kills the only replica of partitions 0 and 2 of `orders`.
fn start_with_leaderless_partitions() -> Cluster {
    let mut cluster = Cluster::start_with(3, &["--console-allow=produce"]);
    let kafka = cluster.kafka();
    let assignments = [(0, 3), (1, 1), (2, 3)].map(|(partition, broker)| {
        CreatableReplicaAssignment::default()
            .with_partition_index(partition)
            .with_broker_ids(vec![BrokerId(broker)])
    });
    let topic = CreatableTopic::default()
        .with_name(topic_name("orders"))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(assignments.to_vec());
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    assert_eq!(
        kafka.any(7, &request).unwrap().topics[0].error_code,
        code::NONE
    );
    kafka.wait_leaders("orders", 3);
    cluster.node_mut(3).kill();
    for id in [1, 2] {
        let kafka = Kafka::new(&cluster.address(id));
        eventually("the metadata to omit broker 3", || {
            (kafka.metadata(&["orders"]).ok()?.brokers.len() == 2).then_some(())
        });
    }
    cluster
}

fn command(cluster: &Cluster, line: &str, input: &str) -> Output {
    let line = format!("{line} --bootstrap {}", cluster.bootstrap());
    run(drave(), &Vec::from_iter(line.split(' ')), input)
}

#[test]
fn only_commands_that_need_a_leaderless_partition_fail() {
    let cluster = start_with_leaderless_partitions();
    succeeds(&command(&cluster, "produce orders --partition 1", "a\n"));
    succeeds(&command(
        &cluster,
        "produce orders",
        &"keyless\n".repeat(1_500),
    ));
    let post = [
        "-H",
        "content-type: application/json",
        "-d",
        r#"{"value":"b"}"#,
    ];
    let (written, _) = ask(&cluster.node(1).http(), "topics/orders/records", &post);
    assert_eq!(written["offset"], 1_501, "{written}");

    let all = succeeds(&command(
        &cluster,
        "consume orders --partition 1 --from beginning -e",
        "",
    ));
    assert_eq!(all.lines().count(), 1_502);
    let last = succeeds(&command(
        &cluster,
        "consume orders --partition 1 --from -1 -e",
        "",
    ));
    assert_eq!(last, "b\n");
    let unknown = fails(&command(&cluster, "consume orders --partition 3 -e", ""));
    assert!(unknown.contains("has partitions 0 to 2"), "{unknown}");
    succeeds(&command(&cluster, "topic alter orders --partitions 4", ""));
    let line = "topic create orders --if-not-exists";
    let exists = succeeds(&command(&cluster, line, ""));
    assert!(exists.contains("already exists"), "{exists}");

    for line in [
        "produce orders --partition 0",
        "consume orders --partition 0 --from beginning -e",
        "consume orders --from beginning -e",
    ] {
        let printed = fails(&command(&cluster, &format!("{line} --timeout 2"), "c\n"));
        assert!(printed.contains("orders-0 has no leader"), "{printed}");
    }
}
