//! Full disks of a majority of followers do not block the deletion that frees them.

use crate::cluster::batch::Batch;
use crate::cluster::damage::noise;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::moves::{start_move, wait_moved};
use crate::cluster::small_disk::{self, FileSystem, MIB, SmallDisk};

const DISK: FileSystem = FileSystem::Tmpfs(128 * MIB);
const TOPIC: &str = "filled";
const VALUE_BYTES: usize = 100_000;

#[test]
fn records_can_be_deleted_when_both_followers_are_full() {
    let Some((cluster, _second)) = small_disk::prepare(3, 2, DISK, &[]) else {
        return;
    };
    let _third = SmallDisk::under(cluster.node(3), DISK).expect("a second small disk");
    let cluster = cluster.start_all();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    start_move(&kafka, TOPIC, 1, &[1, 2, 3]);
    wait_moved(&kafka, TOPIC);
    eventually("the large broker to lead", || {
        (kafka.leaders(TOPIC).ok()?.get(&0) == Some(&1)).then_some(())
    });
    let batch = Batch::of(&[("k", &noise(1, VALUE_BYTES))]).encode();
    let produce = || kafka.produce(TOPIC, 0, batch.clone());
    let mut answers = (0..128 * MIB / VALUE_BYTES as u64).map(|_| produce());
    let refused = answers
        .find(|it| it.error_code != code::NONE)
        .expect("a refusal");
    assert_eq!(refused.error_code, code::KAFKA_STORAGE_ERROR);
    let reason = refused.error_message.expect("a reason");
    assert!(reason.contains("no majority"), "{reason}");
    assert_eq!(kafka.delete_before(TOPIC, -1).0, code::NONE);
    eventually("producers to be served", || {
        (produce().error_code == code::NONE).then_some(())
    });
}
