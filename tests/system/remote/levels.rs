//! The buckets that earlier releases have written.

use std::fs;

use super::bucket::Bucket;
use super::fixture::{ACLS, Site, URL_FLAG};
use super::topic::{EARLIEST_LOCAL, LARGE_BYTES, LATEST};
use super::{DAY_MS, TRANSACTION_TIMEOUT_MS};
use crate::cluster::Cluster;
use crate::cluster::batch::now_ms;
use crate::cluster::corruption::copy;
use crate::cluster::groups::committed;
use crate::cluster::isolation::read_committed_from;
use crate::cluster::kafka::code;
use crate::cluster::transactions::{Producer, Protocol};
use crate::mirror::assert_mentions;
use crate::upgrade::{newest_level, unpack};

/// The first feature level with remote storage.
pub(crate) const REMOTE_STORAGE: i16 = 10;
/// Enough blocks to fill an index page.
const BLOCKS: i64 = 50;

/// Fills the broker's folder `bucket` with every kind of object that a later release must read.
pub(crate) fn keep_bucket(cluster: Cluster) -> Cluster {
    let mut site = Site::of(cluster, ACLS);
    site.restart();
    site.add_alice();
    let topic = site.tiered("tiered", &[]);
    for _ in 0..BLOCKS {
        // Use 1-day-old timestamps, so that the blocks are not merged.
        topic.write_with(1, 20, now_ms() - DAY_MS);
        topic.wait_uploaded();
    }
    let mut producer = Producer::start(&site.kafka, Protocol::Two, "id", TRANSACTION_TIMEOUT_MS);
    let errors = [
        producer.produce(topic.name, 0, &"a".repeat(LARGE_BYTES)),
        producer.end(false),
        producer.produce(topic.name, 0, "committed"),
        producer.end(true),
        producer.produce(topic.name, 0, "open"),
    ];
    assert_eq!(errors, [code::NONE; 5]);
    topic.evict_to(BLOCKS + 4);
    site.wait_backup();
    site.cluster
}

fn assert_kept_records(site: &Site) {
    let topic = site.topic("tiered");
    let keys = site
        .kafka
        .read_all(topic.name, 0)
        .into_iter()
        .map(|it| it.key);
    assert!(
        keys.take(BLOCKS as usize)
            .eq((0..BLOCKS).map(|it| topic.key(it).into_bytes()))
    );
    assert_eq!(
        read_committed_from(&site.kafka, topic.name, BLOCKS, 1),
        ["committed"]
    );
    assert_eq!(site.topic("kept").log().len(), 20);
    assert_eq!(committed(&site.kafka, "kept", "group-3").0, 3);
    for list in ["user list", "acl list", "quota list"] {
        assert_mentions(&site.run(list), &["alice"]);
    }
}

#[test]
fn buckets_written_at_every_feature_level_are_read_and_restored() {
    assert!(newest_level() >= REMOTE_STORAGE.into());
    for level in REMOTE_STORAGE.into()..=newest_level() {
        let mut site = Site::prepared(1, ACLS);
        unpack(
            format!("tests/levels/{level}.tar.gz").as_ref(),
            site.cluster.node_mut(1),
        );
        let (data, pristine) = (
            site.cluster.node(1).data(),
            Bucket(site.cluster.dir().join("pristine")),
        );
        fs::rename(data.join("bucket"), &pristine.0).unwrap();
        copy(&pristine.0, &site.bucket.0);
        site.restart();
        site.bucket.wait_collection();
        assert_kept_records(&site);
        assert!(site.topic("tiered").offset(EARLIEST_LOCAL) >= BLOCKS + 2);
        site.run("remote check");

        // Another cluster's records are copied, and those of an adopted bucket are attached.
        let new = Bucket::create(&site.cluster.dir().join("new"));
        for (bucket, flags) in [(&new, ""), (&pristine, "--adopt --yes")] {
            site.kill();
            fs::remove_dir_all(&data).unwrap();
            site.set_flag(URL_FLAG, &bucket.url());
            site.restart();
            // Some of the backups have a mirrored topic, or no consistent point.
            site.run(&format!(
                "remote restore --from {} --accept-unknown {flags}",
                pristine.url()
            ));
            assert_kept_records(&site);
            let topic = site.topic("tiered");
            assert_eq!(topic.offset(LATEST), BLOCKS + 6);
            assert!(flags.is_empty() || topic.offset(EARLIEST_LOCAL) >= BLOCKS + 2);
        }
    }
}

#[test]
fn a_topic_from_before_remote_storage_can_be_tiered() {
    let mut site = Site::prepared(1, &[]);
    unpack("tests/levels/9.tar.gz".as_ref(), site.cluster.node_mut(1));
    site.restart();
    let topic = site.topic("kept");
    let written = topic.log();
    assert_eq!(written.len(), 20);
    topic.set("remote.storage.enable", "true");
    topic.evict();
    assert_eq!(topic.log(), written);
}
