//! Slack: deleted records that are still on disk because no checkpoint follows them. Each broker
//! limits its slack, and purges it under disk pressure.

use drave_storage::DiskSpace;

use crate::cli;
use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::corruption::noise;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::reassignments::{partition_sizes, start_reassignment, wait_reassigned};
use crate::full_disk::cluster_with_small_disk;
use crate::steps::StartBrokers;

const MIB: i64 = 1 << 20;
const VALUE_BYTES: i64 = 100_000;

fn alter(cluster: &Cluster, topic: &str, config: &str) {
    let output = cli::run_at(
        &cluster.bootstrap(),
        &["topic", "alter", topic, "--config", config],
    );
    assert!(output.status.success(), "{output:?}");
}

fn wait_held_at_most(cluster: &Cluster, broker: i32, topic: &str, bytes_max: i64) {
    eventually(&format!("{topic} to shrink to {bytes_max} bytes"), || {
        let held = partition_sizes(&cluster.address(broker), topic);
        (!held.is_empty() && held.values().sum::<i64>() <= bytes_max).then_some(())
    });
}

/// Retries while the broker refuses producers.
fn produce(kafka: &Kafka, topic: &str, partition: i32, batch: &[u8]) {
    eventually("the broker to accept a batch", || {
        match kafka.produce(topic, partition, batch.to_vec()).error_code {
            code::NONE => Some(()),
            code::KAFKA_STORAGE_ERROR => None,
            error => panic!("error {error}"),
        }
    });
}

/// No partition reaches its first regular checkpoint, and the total written exceeds the disk size.
#[test]
fn many_small_partitions_do_not_fill_a_disk_with_deleted_records() {
    const PARTITIONS: i32 = 35;
    const BATCH_BYTES: i64 = 500_000;
    let Some((cluster, _disk)) = cluster_with_small_disk(1, 1) else {
        return;
    };
    let kafka = cluster.kafka();
    let topic = "many";
    kafka.create(topic, PARTITIONS, &[("retention.bytes", "2097152")]);
    let batch = Batch::of(&[("k", &noise(1, BATCH_BYTES as usize))]).encode();
    for _ in 0..20 {
        (0..PARTITIONS).for_each(|partition| produce(&kafka, topic, partition, &batch));
    }
    // Five batches are retained. The slack may take 2% of the disk's 300 MiB.
    let one_batch_each = i64::from(PARTITIONS) * (BATCH_BYTES + 1_000);
    wait_held_at_most(&cluster, 1, topic, 5 * one_batch_each + 6 * MIB);
    assert_eq!(kafka.read_all(topic, 0).len(), 5);
    alter(&cluster, topic, "retention.bytes=1");
    wait_held_at_most(&cluster, 1, topic, one_batch_each + 6 * MIB);
}

/// With 1/8 of its reserve free, a broker refuses records from producers and from leaders.
#[test]
fn delete_records_and_retention_free_space_while_producers_are_refused() {
    const RECORDS: i64 = 20;
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let value = |offset: i64| format!("{offset}:{}", noise(1, VALUE_BYTES as usize));
    let batch = |offset| Batch::of(&[("k", &value(offset))]).encode();
    let topics = ["deleted", "sized"];
    for topic in topics {
        kafka.create(topic, 1, &[]);
        start_reassignment(&kafka, topic, 1, &[1, 2]);
        wait_reassigned(&kafka, topic);
        (0..RECORDS).for_each(|offset| produce(&kafka, topic, 0, &batch(offset)));
    }
    let reserve = 8 * DiskSpace::at(cluster.dir()).expect("a disk").free;
    for broker in [1, 2] {
        let node = cluster.node_mut(broker);
        assert!(node.terminate().success());
        node.set_flag("disk-reserve-bytes", &reserve.to_string());
        node.start();
        cluster.wait_ready();
    }
    let refused = kafka.produce("deleted", 0, batch(RECORDS));
    assert_eq!(refused.error_code, code::KAFKA_STORAGE_ERROR);

    eventually("DeleteRecords to succeed", || {
        kafka.leader("deleted", 0).ok()?;
        (kafka.delete_before("deleted", 17) == (code::NONE, 17)).then_some(())
    });
    alter(&cluster, "sized", "retention.bytes=1");
    for broker in [1, 2] {
        wait_held_at_most(&cluster, broker, "deleted", 3 * VALUE_BYTES + 5_000);
        wait_held_at_most(&cluster, broker, "sized", VALUE_BYTES + 5_000);
    }

    // A new replica starts from the rebuilt checkpoint, and serves the records after a restart.
    for topic in topics {
        start_reassignment(&kafka, topic, 1, &[3]);
        wait_reassigned(&kafka, topic);
    }
    cluster.restart_and_wait(3);
    for (topic, start) in topics.into_iter().zip([17, RECORDS - 1]) {
        kafka.wait_leaders(topic, 1);
        let records = kafka.read_all(topic, 0);
        assert_eq!(records.len() as i64, RECORDS - start);
        for (record, offset) in records.iter().zip(start..) {
            assert!(record.value == value(offset).as_bytes(), "offset {offset}");
        }
    }
}
