//! Open transactions, committed offsets and the lost brokers after a recovery.

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;

use super::{create, destroy, recover, wait_healthy, wait_held, write};
use crate::cluster::Cluster;
use crate::cluster::groups::{commit, committed, wait_for_feature};
use crate::cluster::kafka::{Kafka, code, eventually, topic_name};
use crate::cluster::transactions::{Producer, Protocol};
use crate::security::succeeds;

fn read_committed(kafka: &Kafka, topic: &str) -> Option<PartitionData> {
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic_request = FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_isolation_level(1)
        .with_max_bytes(1 << 20)
        .with_topics(vec![topic_request]);
    let mut response = kafka.leader(topic, 0).ok()?.call(11, &request).ok()?;
    Some(response.responses.pop()?.partitions.remove(0)).filter(|it| it.error_code == code::NONE)
}

/// Waits until no transaction is open, and returns the number of aborted ones.
fn aborted_transactions(kafka: &Kafka, topic: &str) -> usize {
    eventually("the transaction to end", || {
        let data = read_committed(kafka, topic)?;
        let aborted = data.aborted_transactions.unwrap_or_default().len();
        (data.last_stable_offset == data.high_watermark).then_some(aborted)
    })
}

#[test]
fn transactions_and_offsets_are_reconciled_with_recovered_partitions() {
    let mut cluster = Cluster::start_with(5, &["--coordinator-groups=2"]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "transaction.version");
    succeeds(&cluster.cli(1, "topic reassign __consumer_offsets --replicas 4,5,3"));
    let cases = [
        ("commit-1", Protocol::One, true),
        ("commit-2", Protocol::Two, true),
        ("abort-2", Protocol::Two, false),
    ];
    let mut producers = cases.map(|(topic, protocol, _)| {
        create(&kafka, topic, &[vec![1, 2, 3]]);
        let mut producer = Producer::start(&kafka, protocol, topic, 600_000);
        assert_eq!(producer.produce(topic, 0, "record"), code::NONE);
        wait_held(&cluster, 3, topic, 0, 1);
        producer
    });
    create(&kafka, "read", &[vec![1, 2, 3]]);
    write(&kafka, "read", 0, "kept");
    let end = kafka.end("read", 0);
    wait_held(&cluster, 3, "read", 0, end as usize);
    assert!(cluster.node_mut(3).terminate().success());
    for (producer, (topic, _, commits)) in producers.iter_mut().zip(cases) {
        assert_eq!(producer.end(commits), code::NONE);
        aborted_transactions(&kafka, topic);
        eventually("the transaction to be complete", || {
            let described = cluster.cli(4, &format!("txn describe {topic}"));
            succeeds(&described).contains("Complete").then_some(())
        });
    }
    (0..3).for_each(|_| write(&kafka, "read", 0, "lost"));
    commit(&kafka, "read", "ahead", end + 3, "its metadata");
    commit(&kafka, "read", "behind", end - 1, "");
    destroy(&mut cluster, &[1, 2]);

    succeeds(&recover(cluster.node(3), &["--lost=1,2", "--yes"]));
    [3, 1, 2]
        .into_iter()
        .for_each(|id| cluster.node_mut(id).start());
    (0..5).for_each(|_| write(&kafka, "read", 0, "new"));
    wait_healthy(&cluster);
    assert_eq!(
        committed(&kafka, "read", "ahead"),
        (end, "its metadata".into())
    );
    assert_eq!(committed(&kafka, "read", "behind").0, end - 1);
    for (topic, _, commits) in cases {
        assert_eq!(
            aborted_transactions(&kafka, topic),
            usize::from(!commits),
            "{topic}"
        );
    }
    // A commit of new records is not rewound by a restart.
    commit(&kafka, "read", "ahead", end + 4, "");
    assert!(cluster.node_mut(3).terminate().success());
    cluster.node_mut(3).start();
    wait_healthy(&cluster);
    assert_eq!(committed(&kafka, "read", "ahead").0, end + 4);
}

#[test]
fn a_recovered_coordinator_blocks_no_consumer_and_no_producer() {
    let mut cluster = Cluster::start_with(5, &["--coordinator-groups=2"]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "transaction.version");
    succeeds(&cluster.cli(1, "topic reassign __consumer_offsets --replicas 1,2,3"));
    create(&kafka, "orders", &[vec![4, 5, 3]]);
    let mut producer = Producer::start(&kafka, Protocol::Two, "payments", 600_000);
    wait_healthy(&cluster);
    assert!(cluster.node_mut(3).terminate().success());
    for _ in 0..5 {
        assert_eq!(producer.produce("orders", 0, "committed"), code::NONE);
        assert_eq!(producer.end(true), code::NONE);
    }
    assert_eq!(producer.produce("orders", 0, "open"), code::NONE);
    destroy(&mut cluster, &[1, 2]);

    succeeds(&recover(cluster.node(3), &["--lost=1,2", "--yes"]));
    [3, 1, 2]
        .into_iter()
        .for_each(|id| cluster.node_mut(id).start());
    assert_eq!(aborted_transactions(&kafka, "orders"), 1);
    // The partition knows a later epoch of the producer than the coordinator does.
    let mut restarted = Producer::start(&kafka, Protocol::Two, "payments", 600_000);
    assert_eq!(restarted.produce("orders", 0, "after"), code::NONE);
    assert_eq!(restarted.end(true), code::NONE);
}

#[test]
fn health_reports_a_transaction_that_outlasts_the_maximum_timeout() {
    let mut cluster = Cluster::start_with(
        5,
        &[
            "--transaction-max-timeout-ms=8000",
            "--coordinator-groups=2",
        ],
    );
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "transaction.version");
    succeeds(&cluster.cli(1, "topic reassign __consumer_offsets --replicas 3,4,5"));
    create(&kafka, "orders", &[vec![1]]);
    let mut producer = Producer::start(&kafka, Protocol::Two, "payments", 8_000);
    assert_eq!(producer.produce("orders", 0, "open"), code::NONE);
    cluster.node_mut(4).kill();
    cluster.node_mut(5).kill();
    let expected = "1 transaction is open beyond transaction.max.timeout.ms";
    let is_reported =
        |cluster: &Cluster| super::text(&cluster.cli(1, "cluster health")).contains(expected);
    eventually("the report", || is_reported(&cluster).then_some(()));
    cluster.node_mut(4).start();
    eventually("the end of the report", || {
        (!is_reported(&cluster)).then_some(())
    });
}

#[test]
fn lost_brokers_are_replaced_by_brokers_with_new_ids_and_removed() {
    let mut cluster = Cluster::start_with(3, &["--coordinator-groups=2"]);
    let kafka = cluster.kafka();
    create(&kafka, "orders", &[vec![1, 2, 3]]);
    write(&kafka, "orders", 0, "before");
    wait_held(&cluster, 1, "orders", 0, 1);
    wait_healthy(&cluster);
    destroy(&mut cluster, &[2, 3]);
    assert!(cluster.node_mut(1).terminate().success());
    succeeds(&recover(cluster.node(1), &["--lost=2,3", "--yes"]));
    cluster.node_mut(1).start();
    cluster.start_new(1);
    cluster.start_new(1);
    eventually("the new brokers", || {
        let topics = ["orders", "__consumer_offsets"];
        let metadata = Kafka::new(&cluster.address(1)).metadata(&topics).ok()?;
        let mut partitions = metadata.topics.iter().flat_map(|it| &it.partitions);
        let have_leaders = partitions.all(|it| *it.leader_id == 1);
        let mut brokers: Vec<i32> = metadata.brokers.iter().map(|it| *it.node_id).collect();
        brokers.sort_unstable();
        (brokers == [1, 4, 5] && have_leaders).then_some(())
    });
    for id in [2, 3] {
        succeeds(&cluster.cli(1, &format!("cluster remove {id}")));
    }
    wait_healthy(&cluster);
    cluster.node_mut(1).kill();
    let kafka = Kafka::new(&cluster.address(4));
    write(&kafka, "orders", 0, "after");
    assert_eq!(&kafka.read_all("orders", 0)[0].value[..], b"before");
}
