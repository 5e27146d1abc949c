//! Brokers rewrite small batches as packs, and serve, replicate and delete them like other records.

use crate::cluster::filler::{Filler, Shape, fill};
use crate::cluster::kafka::{code, eventually};
use crate::cluster::small_disk::{self, FileSystem, MIB};
use crate::cluster::{Cluster, Node};
use crate::steps::StartBrokers;

/// The tail cache is small, because it would otherwise serve the records instead of the packs.
const FLAGS: [&str; 2] = ["--pack-interval-ms=100", "--tail-cache-bytes=65536"];

/// Waits until a broker has written this many bytes of packs since its start.
pub(crate) fn wait_packed(node: &Node, bytes: u64) {
    eventually("packs", || {
        (node.metric("drave_storage_packed_bytes_total") as u64 >= bytes).then_some(())
    });
}

fn shape(value_bytes: usize) -> Shape {
    Shape {
        partitions: 10,
        value_bytes,
        ..Shape::SMALL
    }
}

#[test]
fn existing_records_are_packed_and_survive_kills_and_deletions() {
    let mut cluster = Cluster::start_with(1, &["--pack-interval-ms=0", FLAGS[1]]);
    let mut fillers = [("tiny", 200), ("small", 2_000)]
        .map(|(topic, bytes)| Filler::create(&cluster, topic, shape(bytes), &[]));
    fillers.iter_mut().for_each(|filler| filler.write(MIB / 2));
    assert_eq!(
        cluster.node(1).metric("drave_storage_packed_bytes_total"),
        0.0
    );
    cluster.node_mut(1).set_flag("pack-interval-ms", "100");
    for packed_bytes in [MIB, MIB / 8, 0] {
        cluster.restart_and_wait(1);
        for filler in &mut fillers {
            filler.reconnect(&cluster);
            filler.write(MIB / 8);
        }
        wait_packed(cluster.node(1), packed_bytes);
        fillers.iter_mut().for_each(Filler::check);
    }
    let kafka = cluster.kafka();
    let before = kafka.read_all("tiny", 0);
    assert_eq!(kafka.delete_before("tiny", 100), (code::NONE, 100));
    let after = kafka.read_all("tiny", 0);
    let values = |records: &[crate::cluster::batch::Record]| -> Vec<(i64, Vec<u8>)> {
        (records.iter().map(|it| (it.offset, it.value.clone()))).collect()
    };
    assert!(values(&after) == values(&before[100..]));
}

#[test]
fn a_disk_filled_with_packs_accepts_records_again_after_a_deletion() {
    let Some((cluster, _disk)) = small_disk::start(FileSystem::Tmpfs(128 * MIB), &FLAGS) else {
        return;
    };
    let mut kept = Filler::create(&cluster, "kept", shape(8_000), &[]);
    let mut deleted = Filler::create(&cluster, "deleted", shape(8_000), &[]);
    while kept.bytes() < 15 * MIB {
        kept.write(1);
        deleted.write(1);
    }
    wait_packed(cluster.node(1), 28 * MIB);
    fill(&mut [(&mut kept, 1), (&mut deleted, 1)]);
    assert!(kept.bytes() > 35 * MIB, "{} bytes", kept.bytes());
    cluster.kafka().delete("deleted");
    kept.write(25 * MIB);
    kept.check();
}
