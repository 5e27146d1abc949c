//! Catalogs for unit tests.

use std::ops::Range;

use drave_partition::tiers::chain::{Extent, Node, ObjectId};

use super::*;

pub(crate) const NOW_MS: i64 = 1_000_000;

/// A manifest with a block for every 10 offsets.
pub(crate) fn manifest(offsets: Range<i64>) -> Arc<Manifest> {
    let block = |start| Node {
        level: 0,
        offsets: start..start + 10,
        bytes: 100,
        timestamp_max: start,
        retained_since_ms: start,
        stamps: (0, 0),
        extent: Extent {
            object: ObjectId::random(1, 0),
            position: 8,
            length: 102,
            crc: 7,
        },
    };
    let mut manifest = Manifest::starting_at(offsets.start);
    let starts = (offsets.start / 10 * 10..offsets.end).step_by(10);
    manifest.stable.nodes = starts.map(block).collect();
    manifest.into()
}

/// A complete catalog with one topic, whose id is nil.
pub(crate) fn catalog(partitions: usize, offsets: Range<i64>) -> Catalog {
    let partition = |_| PartitionBackup {
        manifest: manifest(offsets.clone()),
        complete_at_ms: NOW_MS,
        ..PartitionBackup::default()
    };
    let topic = TopicBackup {
        name: "topic".to_owned(),
        configs: Configs::new(),
        replication_factor: 1,
        deleted_at_ms: None,
        partitions: (0..partitions).map(partition).collect(),
        defaults: Arc::default(),
        is_tiered: false,
        predecessor: None,
    };
    Catalog {
        id: CatalogId {
            sequence: 1,
            nonce: Uuid::nil(),
        },
        cluster_id: Uuid::nil(),
        taken_at_ms: NOW_MS,
        sources: BTreeMap::new(),
        topics: [(Uuid::nil(), topic)].into(),
        origins: BTreeSet::new(),
        interval_ms: 1_000,
        cluster: Some(ClusterBackup {
            brokers: BTreeMap::new(),
            groups: BTreeMap::new(),
            roles: BTreeMap::new(),
            acls: Vec::new(),
            offsets_at_ms: i64::MAX,
        }),
        transactions: Transactions::Unused,
        lacks_point: false,
        may_lack_schemas: false,
        base: None,
    }
}
