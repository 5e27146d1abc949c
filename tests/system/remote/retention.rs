//! Retention in both tiers, and the collection of objects.

use std::fs;

use super::DAY_MS;
use super::fixture::{NO_BACKUP, Site};
use super::topic::{EARLIEST, EARLIEST_LOCAL, MAX_TIMESTAMP};
use crate::cluster::batch::now_ms;
use crate::cluster::kafka::code;
use crate::cluster::small_disk::{FileSystem, MIB, SmallDisk};

#[test]
fn retention_by_time_first_evicts_and_then_deletes() {
    let site = Site::start(&[]);
    let topic = site.tiered("orders", &[("segment.ms", "1")]);
    let mut written = Vec::new();
    for days in [6, 4, 2, 0] {
        written.extend(topic.write_with(2, 20, now_ms() - days * DAY_MS));
        topic.wait_uploaded();
    }
    topic.set("local.retention.ms", &(3 * DAY_MS).to_string());
    topic.wait_offset(EARLIEST_LOCAL, 4);
    assert_eq!(topic.log(), written);
    topic.set("local.retention.ms", "-2");
    for (days, start) in [(5, 2), (1, 6)] {
        topic.set("retention.ms", &(days * DAY_MS).to_string());
        topic.wait_offset(EARLIEST, start);
        assert_eq!(topic.fetch(start - 1, 1), Err(code::OFFSET_OUT_OF_RANGE));
        site.bucket.wait_deleted(&topic.key(start - 1));
        assert_eq!(topic.log(), written[start as usize / 2..]);
    }
}

#[test]
fn remote_records_expire_in_steps() {
    let site = Site::start(&[]);
    let limits = [
        ("retention.ms", [DAY_MS * 11 / 2, DAY_MS * 9 / 2]),
        ("retention.bytes", [48_000, 38_000]),
    ];
    for (config, [within, beyond]) in limits {
        let topic = site.tiered(config, &[]);
        for days in (1..=6).rev() {
            topic.write_with(1, 10_000, now_ms() - days * DAY_MS);
            topic.wait_uploaded();
        }
        topic.evict();
        topic.set(config, &within.to_string());
        site.wait_round();
        assert_eq!(topic.offset(EARLIEST), 0, "{config}");
        topic.set(config, &beyond.to_string());
        topic.wait_offset(EARLIEST, 2);
    }
}

#[test]
fn an_expired_read_only_tier_does_not_wait_for_a_step() {
    let site = Site::start(&[NO_BACKUP]);
    let topic = site.tiered("orders", &[]);
    topic.write_with(2, 20, now_ms() - 6 * DAY_MS);
    topic.evict();
    topic.set("remote.log.copy.disable", "true");
    topic.write_with(2, 20, now_ms() - 6 * DAY_MS);
    topic.set("retention.ms", &(DAY_MS * 11 / 2).to_string());
    topic.wait_offset(EARLIEST, 4);
}

#[test]
fn a_low_disk_expires_both_parts_of_a_read_only_tier_in_one_check() {
    let mut site = Site::prepared(1, &[NO_BACKUP, "--disk-reserve-bytes=100000000"]);
    let Some(disk) = SmallDisk::under(site.cluster.node(1), FileSystem::Tmpfs(1024 * MIB)) else {
        return;
    };
    site.restart();
    let topic = site.tiered("orders", &[]);
    topic.write_with(2, 20, now_ms() - 6 * DAY_MS);
    topic.evict();
    topic.set("remote.log.copy.disable", "true");
    topic.write_with(2, 20, now_ms() - 6 * DAY_MS);
    topic.write(1);
    topic.set("retention.ms", &(DAY_MS * 11 / 2).to_string());
    site.set_flag("log-retention-check-interval-ms", "3600000");
    site.restart();
    disk.leave_free(150 * MIB);
    site.topic("orders").wait_offset(EARLIEST, 4);
}

#[test]
fn a_timestamp_in_the_future_delays_neither_the_upload_nor_the_eviction() {
    let site = Site::start(&[NO_BACKUP]);
    let configs = [
        ("local.retention.ms", "500"),
        ("remote.copy.lag.ms", "100"),
        ("message.timestamp.after.max.ms", "864000000"),
    ];
    let topic = site.tiered("orders", &configs);
    let written = [0, DAY_MS, 0].map(|ms| topic.write_with(1, 20, now_ms() + ms));
    topic.wait_offset(EARLIEST_LOCAL, 3);
    assert_eq!(topic.log(), written.concat());
}

#[test]
fn retention_by_size_counts_each_offset_once() {
    let site = Site::start(&[NO_BACKUP]);
    let topic = site.tiered(
        "orders",
        &[
            ("local.retention.bytes", "25000"),
            ("segment.bytes", "1000"),
        ],
    );
    let mut written = Vec::new();
    for _ in 0..6 {
        written.extend(topic.write_batches(1, 10_000));
        topic.wait_uploaded();
    }
    topic.wait_offset(EARLIEST_LOCAL, 3);
    topic.set("local.retention.bytes", "-2");
    topic.set("remote.log.copy.disable", "true");
    written.extend(topic.write_batches(2, 10_000));
    // 30 kB are only remote, 30 kB are in both tiers, and 20 kB are only local.
    for (bytes, start) in [("65000", 1), ("35000", 4), ("5000", 7)] {
        topic.set("retention.bytes", bytes);
        topic.wait_offset(EARLIEST, start);
        site.wait_round();
        assert_eq!(topic.log(), written[start as usize..]);
    }
}

#[test]
fn a_log_of_many_small_uploads_supports_timestamp_lookups_retention_and_object_deletion() {
    let mut site = Site::start(&[]);
    // Recent blocks are merged. Old blocks stay separate, and are listed in an index page.
    let (merged, paged) = (
        site.tiered("merged", &[]),
        site.tiered("paged", &[("segment.ms", "1")]),
    );
    let (mut recent, mut old, epoch) = (Vec::new(), Vec::new(), now_ms() - 6 * DAY_MS);
    let time = |offset: i64| epoch + offset * DAY_MS / 10;
    for offset in 0..50 {
        recent.extend(merged.write(1));
        old.extend(paged.write_with(1, 20, time(offset)));
        paged.wait_uploaded();
    }
    merged.evict();
    paged.evict();
    site.bucket.wait_collection();
    site.restart();
    assert_eq!((merged.log(), paged.log()), (recent, old.clone()));
    for offset in 0..50 {
        assert_eq!(paged.offset(time(offset) - 1), offset);
    }
    assert_eq!(site.kafka.delete_before(merged.name, -1), (code::NONE, 50));
    paged.set("retention.ms", &(5 * DAY_MS + DAY_MS / 20).to_string());
    paged.wait_offset(EARLIEST, 10);
    site.bucket.wait_deleted(&paged.key(9));
    site.restart();
    assert_eq!([0, MAX_TIMESTAMP].map(|it| paged.offset(it)), [10, 49]);
    assert_eq!(paged.log(), old[10..]);
}

#[test]
fn the_collector_keeps_shared_objects_recently_deleted_topics_and_unknown_files() {
    let site = Site::start(&[NO_BACKUP]);
    let (kept, deleted) = (site.tiered("kept", &[]), site.tiered("deleted", &[]));
    deleted.write(1);
    deleted.wait_uploaded();
    // One upload then takes the records of both topics.
    site.set("remote.log.manager.task.interval.ms", "3600000");
    let written = kept.write(1);
    deleted.write(1);
    site.set("remote.log.manager.task.interval.ms", "50");
    kept.evict();
    let unknown = ["notes.txt", "data/notes.txt"].map(|it| site.bucket.0.join(it));
    unknown.iter().for_each(|it| fs::write(it, "text").unwrap());
    site.bucket.wait_collection();

    site.kafka.delete(deleted.name);
    site.bucket.wait_collection();
    assert!(!site.bucket.find(&deleted.key(0)).is_empty());
    site.set("remote.deleted.topic.retention.ms", "0");
    site.bucket.wait_deleted(&deleted.key(0));
    assert_eq!(kept.log(), written);
    site.kafka.delete(kept.name);
    site.bucket.wait_deleted("DRAVE");
    assert!(unknown.iter().all(|it| it.exists()));
}
