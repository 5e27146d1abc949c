//! Stores that fail, objects that were changed from outside, wrong buckets and full disks.

use std::collections::BTreeSet;
use std::fs;

use drave_api::remote::{CheckReport, Finding};
use kafka_protocol::messages::FetchRequest;

use super::DAY_MS;
use super::bucket::Bucket;
use super::fixture::{NO_BACKUP, NO_COLLECTOR, Site};
use super::topic::{EARLIEST, EARLIEST_LOCAL, Log, Topic, log_of};
use crate::cluster::batch::now_ms;
use crate::cluster::corruption::{cut, flip};
use crate::cluster::filler::{Filler, Shape};
use crate::cluster::kafka::{code, eventually};
use crate::cluster::small_disk::{FileSystem, MIB, SmallDisk};

/// Fetches offset 0 of two topics, with a maximum wait that exceeds the connection's timeout.
fn fetch_both(site: &Site, topics: [&Topic; 2]) -> [Log; 2] {
    let request = FetchRequest::default()
        .with_min_bytes(1)
        .with_max_wait_ms(600_000)
        .with_topics(topics.map(|it| it.wanted(0)).into());
    let responses = site.kafka.any(12, &request).unwrap().responses;
    [0, 1].map(|it| {
        log_of(
            responses[it].partitions[0]
                .records
                .as_deref()
                .unwrap_or_default(),
        )
    })
}

/// Retries a read, because a broker caches a failure for a short time.
fn wait_readable(topic: &Topic, offset: i64) {
    eventually("a remote read to succeed", || topic.fetch(offset, 1).ok());
}

#[test]
fn an_unavailable_store_affects_only_remote_reads_even_after_a_restart() {
    let mut site = Site::start(&[]);
    let (topic, plain) = (site.tiered("orders", &[]), site.create("plain", &[]));
    let mut written = topic.write(1);
    topic.evict();
    site.change_bucket(Bucket::disconnect);
    written.extend(topic.write(1));
    topic.set("local.retention.bytes", "0");
    let mut local = Vec::new();
    for restarts in [false, true] {
        if restarts {
            site.restart();
        }
        written.extend(topic.write(1));
        local.extend(plain.write(1));
        topic.wait_offset(EARLIEST_LOCAL, 1);
        assert_eq!(topic.fetch(0, 1), Err(code::KAFKA_STORAGE_ERROR));
        assert!(code::RETRIABLE.contains(&site.kafka.offset(topic.name, 0, 0).error_code));
        assert_eq!(topic.offset(EARLIEST), 0);
        assert_eq!(log_of(&topic.bytes_from(1, 1)), written[1..]);
        assert_eq!(fetch_both(&site, [&topic, &plain]), [vec![], local.clone()]);
    }
    site.change_bucket(Bucket::reconnect);
    topic.evict();
    wait_readable(&topic, 0);
    assert_eq!(topic.log(), written);
}

#[test]
fn a_hung_remote_read_times_out_and_blocks_no_other_request() {
    let mut site = Site::start(&[NO_BACKUP, "--remote-log-storage-timeout-ms=600000"]);
    let (topic, plain) = (site.tiered("orders", &[]), site.create("plain", &[]));
    topic.write(1);
    topic.evict();
    site.bucket.object_with(&topic.key(0)).hang();
    let local = plain.write(1);
    assert_eq!(fetch_both(&site, [&topic, &plain]), [vec![], local]);
    let later = topic.write(1);
    topic.evict();
    assert_eq!(log_of(&topic.bytes_from(1, 1)), later);
    assert!(site.cluster.node_mut(1).terminate().success());

    site.set_flag("remote-log-storage-timeout-ms", "300");
    site.restart();
    assert_eq!(topic.fetch(0, 1), Err(code::KAFKA_STORAGE_ERROR));
}

#[test]
fn a_changed_or_deleted_object_fails_only_its_own_offsets() {
    let site = Site::start(&[]);
    let topic = site.tiered("orders", &[]);
    let mut written = Vec::new();
    let objects = [0, 1, 2, 3, 4, 5].map(|offset| {
        written.extend(topic.write(1));
        topic.wait_uploaded();
        site.bucket.object_with(&topic.key(offset))
    });
    topic.evict();
    flip(&objects[1].path, objects[1].position);
    fs::remove_file(&objects[2].path).unwrap();
    cut(&objects[3].path, objects[3].position);
    // Replace the object with another valid object of the same size.
    fs::write(&objects[4].path, &objects[5].content).unwrap();

    for offset in 1..5 {
        assert_eq!(topic.fetch(offset, 1 << 20), Err(code::KAFKA_STORAGE_ERROR));
    }
    site.wait_logged(&["orders-0", "offsets 1 to 1", objects[1].name()]);
    assert_eq!(log_of(&topic.fetch(5, 1 << 20).unwrap()), written[5..]);
    assert_eq!(log_of(&topic.fetch(0, 1 << 20).unwrap()), written[..1]);
    let report: CheckReport = site.json("remote check").unwrap();
    let offsets = |found: Vec<Finding>| {
        BTreeSet::from_iter(found.into_iter().map(|it| it.records.unwrap().first_offset))
    };
    assert_eq!(offsets(report.missing), [2].into());
    assert_eq!(offsets(report.corrupt), [1, 3, 4].into());
    assert!(
        site.fails("remote check --quick")
            .contains(objects[2].name())
    );

    objects.iter().for_each(|it| it.repair());
    site.run("remote check");
    (1..5).for_each(|offset| wait_readable(&topic, offset));
    assert_eq!(topic.log(), written);
}

#[test]
fn a_corrupt_block_in_a_coalesced_read_fails_only_its_own_offsets() {
    let mut site = Site::start(&[NO_BACKUP, "--memory-max-bytes=1073741824"]);
    let topic = site.create("orders", &[]);
    let written = topic.write_batches(40, 530_000);
    topic.set("remote.storage.enable", "true");
    topic.evict();
    assert_eq!(topic.log(), written);
    let object = site.bucket.object_with(&topic.key(0));
    let middle_of = |block: u64| object.content.len() as u64 * (2 * block + 1) / 80;
    flip(&object.path, middle_of(30));
    cut(&object.path, middle_of(39));
    site.restart();
    for offset in 0..40 {
        let expected = match offset {
            30 | 39 => Err(code::KAFKA_STORAGE_ERROR),
            _ => Ok(written[offset..=offset].to_vec()),
        };
        assert_eq!(
            topic.fetch(offset as i64, 1).map(|it| log_of(&it)),
            expected
        );
    }
}

#[test]
fn retention_by_size_does_not_count_the_records_of_a_lost_index_page_twice() {
    let site = Site::start(&[NO_BACKUP, NO_COLLECTOR]);
    let topic = site.tiered("orders", &[]);
    let mut written = Vec::new();
    // Old blocks are not merged. The 80th object has the index page for offsets 32 to 63.
    for offset in 0..80 {
        written.extend(topic.write_with(1, 10_000, now_ms() - DAY_MS));
        topic.wait_uploaded();
        if offset == 33 {
            topic.evict();
        }
    }
    let page = site.bucket.object_with(&topic.key(79));
    fs::remove_file(&page.path).unwrap();
    topic.evict();
    page.repair();
    (32..34).for_each(|offset| wait_readable(&topic, offset));
    topic.set("retention.bytes", "900000");
    site.wait_round();
    assert_eq!(topic.log(), written);
}

#[test]
fn an_object_that_is_deleted_while_its_records_are_local_is_uploaded_again() {
    let site = Site::start(&[NO_COLLECTOR]);
    let topic = site.tiered("orders", &[]);
    let mut written = Vec::new();
    for _ in 0..3 {
        written.extend(topic.write(1));
        topic.wait_uploaded();
    }
    fs::remove_file(site.bucket.object_with(&topic.key(1)).path).unwrap();
    topic.evict();
    assert_eq!(topic.log(), written);
}

#[test]
fn a_foreign_prefix_or_a_newer_format_is_rejected_with_a_specific_error() {
    let mut owner = Site::start(&[]);
    let topic = owner.tiered("orders", &[]);
    topic.write(1);
    topic.evict();
    let id = owner.kafka.metadata(&[]).unwrap().cluster_id.unwrap();
    owner.kill();
    owner.bucket.add_orphan();
    let before = owner.bucket.fingerprint();
    let other = Site::start_on(&owner.bucket);
    let plain = other.create("plain", &[]);
    let written = plain.write(1);
    other.wait_logged(&[&owner.bucket.url(), &id]);
    assert_eq!(plain.log(), written);
    assert_eq!(owner.bucket.fingerprint(), before);

    let marker = format!(r#"{{"format":99,"cluster_id":"{id}"}}"#);
    fs::write(owner.bucket.0.join("cluster.json"), marker).unwrap();
    let before = owner.bucket.fingerprint();
    owner.restart();
    topic.write(1);
    owner.wait_logged(&["collection", "format version 99"]);
    assert_eq!(owner.bucket.fingerprint(), before);
}

#[test]
fn uploaded_records_are_evicted_early_from_a_nearly_full_disk() {
    let mut site = Site::prepared(1, &[]);
    let Some(disk) = SmallDisk::under(site.cluster.node(1), FileSystem::Tmpfs(300 * MIB)) else {
        return;
    };
    site.restart();
    let (topic, plain) = (site.tiered("orders", &[]), site.create("plain", &[]));
    let local = plain.write(1);
    let mut written = topic.write_batches(2, 900_000);
    site.wait_round();
    assert_eq!(topic.offset(EARLIEST_LOCAL), 0);
    topic.wait_uploaded();
    // The last record cannot be uploaded, and must stay.
    let data = Bucket(site.bucket.0.join("data"));
    site.change_bucket(|_| data.disconnect());
    written.extend(topic.write(1));
    // The reserve is 15 MiB.
    disk.leave_free(24 * MIB);
    topic.wait_offset(EARLIEST_LOCAL, 2);
    site.change_bucket(|_| data.reconnect());
    topic.wait_offset(EARLIEST_LOCAL, 3);
    let mut filler = Filler::create(
        &site.cluster,
        "more",
        Shape::LARGE,
        &[("remote.storage.enable", "true")],
    );
    // Write more than the free space.
    filler.write(30 * MIB);
    assert_eq!(
        site.topic("more").log().len() as u64,
        filler.bytes() / 900_000
    );
    assert_eq!(topic.log(), written);
    assert_eq!((plain.offset(EARLIEST_LOCAL), plain.log()), (0, local));
}
