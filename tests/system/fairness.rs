//! Slow consumers and impatient producers take no memory or disk time from other clients.

use std::time::Duration;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, ProduceRequest};

use crate::cluster::batch::Batch;
use crate::cluster::corruption::noise;
use crate::cluster::kafka::{self, Kafka, code, eventually, topic_name};
use crate::cluster::reassignments::partition_sizes;
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, signal};
use crate::faulty_disk::restart_with_faults;
use crate::steps::ProduceOk;

const RECORD_BYTES: usize = 900_000;

fn large() -> Batch {
    Batch::of(&[("k", &noise(1, RECORD_BYTES))])
}

/// Sends batches on a new connection, without reading the responses.
fn send(kafka: &Kafka, acks: i16, batches: &[Vec<u8>]) -> Wire {
    let mut wire = kafka.leader("orders", 0).unwrap();
    for batch in batches {
        wire.send(9, &kafka::produce_request("orders", 0, acks, batch.clone()))
            .unwrap();
    }
    wire
}

fn receive(wire: &mut Wire, id: i32) -> std::io::Result<(i16, i64)> {
    let response = wire.receive::<ProduceRequest>(9, id)?;
    let partition = &response.responses[0].partition_responses[0];
    Ok((partition.error_code, partition.base_offset))
}

#[test]
fn consumers_that_leave_large_responses_unread_delay_nobody_and_stay_connected() {
    let cluster = Cluster::start_with(1, &["--memory-max-bytes=536870912"]);
    let (kafka, batch) = (cluster.kafka(), large().encode());
    kafka.create("backlog", 1, &[]);
    (0..45).for_each(|_| kafka.produce_ok("backlog", 0, batch.clone()));
    kafka.create("live", 1, &[]);
    kafka.produce_ok("live", 0, Batch::of(&[("k", "v")]).encode());
    let partition = FetchPartition::default().with_partition_max_bytes(50 << 20);
    let topic = FetchTopic::default()
        .with_topic(topic_name("backlog"))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_min_bytes(15 << 20)
        .with_max_bytes(50 << 20)
        .with_topics(vec![topic]);
    let slow = Vec::from_iter((0..24).map(|_| {
        let mut wire = kafka.leader("backlog", 0).unwrap();
        (wire.send(12, &request).unwrap(), wire)
    }));
    // Longer than the time after which a crowded broker disconnects such consumers.
    std::thread::sleep(Duration::from_secs(3));
    let mut wire = kafka.leader("live", 0).unwrap();
    wire.set_timeout(Duration::from_secs(20)).unwrap();
    let live = kafka::fetch(&mut wire, "live", 0, 0, 1 << 20).expect("a response");
    assert!(!live.records.unwrap().is_empty());
    for (id, mut wire) in slow {
        let response = wire
            .receive::<FetchRequest>(12, id)
            .expect("an open connection");
        assert!(
            response.responses[0].partitions[0]
                .records
                .as_ref()
                .unwrap()
                .len()
                > RECORD_BYTES
        );
    }
}

#[test]
fn repeated_batches_are_not_written() {
    let mut cluster = Cluster::start_with(1, &[]);
    let disk = restart_with_faults(&mut cluster, 1);
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);
    let ((id, epoch), batch) = (kafka.producer_id().unwrap(), large());
    let batches =
        Vec::from_iter((0..8).map(|sequence| batch.clone().by(id, epoch, sequence).encode()));
    // The repeats find their originals in flight or in the queue.
    std::fs::write(&disk.hung, "").unwrap();
    let wires = [(); 3].map(|()| {
        let wire = send(&kafka, -1, &batches[..3]);
        std::thread::sleep(Duration::from_millis(500));
        wire
    });
    std::fs::remove_file(&disk.hung).unwrap();
    for mut wire in wires {
        for offset in 0..3 {
            assert_eq!(
                receive(&mut wire, offset + 1).unwrap(),
                (code::NONE, offset.into())
            );
        }
    }
    for (offset, batch) in (0..).zip(&batches) {
        kafka.produce_at("orders", 0, batch.clone(), offset);
    }
    // The partition remembers the offsets of five batches.
    let forgotten = kafka.produce("orders", 0, batches[2].clone());
    assert_eq!(forgotten.error_code, code::OUT_OF_ORDER_SEQUENCE_NUMBER);
    kafka.produce_at("orders", 0, batches[3].clone(), 3);
    assert_eq!(
        partition_sizes(&cluster.address(1), "orders")[&0] / RECORD_BYTES as i64,
        8
    );
}

#[test]
fn a_repeated_batch_waits_for_min_insync_replicas() {
    let cluster = Cluster::start_with(3, &["--peer-dead-after-ms=30000"]);
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[("min.insync.replicas", "3")]);
    kafka.produce_ok("orders", 0, Batch::of(&[("k", "v")]).encode());
    let (id, epoch) = kafka.producer_id().unwrap();
    let batch = [Batch::of(&[("k", "v")]).by(id, epoch, 0).encode()];
    let leader = kafka.wait_leader("orders", 0);
    let (kafka, follower) = (
        Kafka::new(&cluster.address(leader)),
        cluster.node(leader % 3 + 1).pid(),
    );
    signal("STOP", follower);
    assert_eq!(
        receive(&mut send(&kafka, 1, &batch), 1).unwrap(),
        (code::NONE, 1)
    );
    let mut repeat = send(&kafka, -1, &batch);
    repeat.set_timeout(Duration::from_secs(2)).unwrap();
    assert!(receive(&mut repeat, 1).is_err(), "two replicas are too few");
    signal("CONT", follower);
    repeat.set_timeout(Duration::from_secs(60)).unwrap();
    assert_eq!(receive(&mut repeat, 1).unwrap(), (code::NONE, 1));
}

#[test]
fn the_waiting_batches_of_a_closed_connection_are_dropped_unless_they_have_acks_0() {
    let mut cluster = Cluster::start_with(1, &[]);
    let disk = restart_with_faults(&mut cluster, 1);
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);
    std::fs::write(&disk.hung, "").unwrap();
    let batches = vec![large().encode(); 3];
    let _waiting = [(); 4].map(|()| send(&kafka, -1, &batches));
    std::thread::sleep(Duration::from_secs(2));
    for (acks, key) in [(-1, "dropped"), (0, "kept")] {
        send(&kafka, acks, &[Batch::of(&[(key, "v")]).encode()]);
    }
    std::thread::sleep(Duration::from_secs(3));
    std::fs::remove_file(&disk.hung).unwrap();
    eventually("all records", || {
        (kafka.end("orders", 0) >= 13).then_some(())
    });
    kafka.produce_at("orders", 0, Batch::of(&[("k", "v")]).encode(), 13);
    assert!(
        kafka
            .read_all("orders", 0)
            .iter()
            .any(|it| it.key == b"kept")
    );
}
