//! A restore with missing records fails and lists them, unless the operator accepts the loss.

use std::fs;
use std::ops::Range;

use drave_admin::inspect::times;
use drave_api::restore::Progress;
use drave_metadata::state::account::Cause;

use super::fixture::Site;
use super::restore::{assert_contains, lose};
use super::topic::{EARLIEST, LARGE_BYTES};
use super::{DAY_MS, TRANSACTION_TIMEOUT_MS};
use crate::cluster::batch::now_ms;
use crate::cluster::corruption::flip;
use crate::cluster::groups::{commit, committed};
use crate::cluster::isolation::read_committed;
use crate::cluster::kafka::{code, eventually, fetch};
use crate::cluster::transactions::{Producer, Protocol};
use crate::mirror::exists;

/// Runs a restore with `--skip-missing`, and returns the gaps.
fn skip(site: &Site, restore: &str) -> Vec<(i64, i64)> {
    let progress: Progress = site.json(&format!("{restore} --skip-missing")).unwrap();
    let partitions = progress.partitions;
    let account = progress.account.unwrap();
    let missing = account
        .rows()
        .iter()
        .filter(|it| it.cause == Cause::MissingRecords);
    let offsets = partitions
        .iter()
        .flat_map(|it| &it.gaps)
        .flat_map(|it| it.offsets.clone());
    assert_eq!(
        missing.map(|it| it.lost).sum::<u64>(),
        offsets.count() as u64
    );
    assert!(
        partitions
            .iter()
            .all(|it| it.complete_at_ms.is_some() == it.gaps.is_empty())
    );
    let gaps = partitions.into_iter().flat_map(|it| it.gaps);
    gaps.map(|it| it.offsets)
        .map(|Range { start, end }| (start, end))
        .collect()
}

fn restore_until(name: &str, ms: i64) -> String {
    let time = times::utc(ms).trim_end_matches(" UTC").replace(' ', "T");
    format!("remote restore --topic orders --as {name} --until {time}")
}

/// Waits until the next whole second has passed, and returns its timestamp in milliseconds.
fn pass_a_second() -> i64 {
    let ms = (now_ms() / 1000 + 1) * 1000;
    eventually("a later time", || (now_ms() > ms).then_some(ms))
}

#[test]
fn missing_and_corrupt_objects_are_listed_and_skipped_only_on_request() {
    let mut source = Site::start(&[]);
    let topic = source.tiered("orders", &[]);
    (0..7).for_each(|_| drop(topic.write_large()));
    let [first, middle, corrupt, last] =
        [0, 2, 4, 6].map(|it| source.bucket.object_with(&topic.key(it)));
    let restore = lose(&mut source);
    for object in [&first, &middle, &last] {
        fs::remove_file(&object.path).unwrap();
    }
    flip(&corrupt.path, corrupt.position);

    let mut site = Site::start(&[]);
    assert_contains(
        &site.fails(&restore),
        &[
            "orders-0: offsets 2 to 2",
            first.name(),
            last.name(),
            "--skip-missing",
        ],
    );
    for _ in 0..2 {
        assert_eq!(skip(&site, &restore), [(0, 1), (2, 3), (4, 5), (6, 7)]);
        site.restart();
    }
    site.topic("orders").write(1);
    let mut leader = eventually("a leader", || site.kafka.leader(topic.name, 0).ok());
    for offset in [1, 3, 5, 7] {
        eventually("a restored record", || {
            let records = fetch(&mut leader, topic.name, 0, offset, 1).ok()?.records?;
            String::from_utf8_lossy(&records).find(&topic.key(offset))
        });
    }
}

#[test]
fn a_lost_abort_marker_does_not_expose_aborted_records() {
    let mut source = Site::start(&[]);
    let topic = source.tiered("orders", &[]);
    let mut producer = Producer::start(&source.kafka, Protocol::One, "id", TRANSACTION_TIMEOUT_MS);
    assert_eq!(
        producer.produce(topic.name, 0, &"a".repeat(LARGE_BYTES)),
        code::NONE
    );
    // The second block has this record and the marker.
    topic.write_batches(1, LARGE_BYTES);
    assert_eq!(producer.end(false), code::NONE);
    topic.evict_to(3);
    assert_eq!(
        [
            producer.produce(topic.name, 0, "committed"),
            producer.end(true)
        ],
        [code::NONE; 2]
    );
    let restore = lose(&mut source) + " --download";
    for (path, position) in source.bucket.find(&topic.key(1)) {
        flip(&path, position);
    }
    let site = Site::start(&[]);
    assert_eq!(skip(&site, &restore), [(1, 3)]);
    assert!(read_committed(&site.kafka, topic.name) == ["committed"]);
}

#[test]
fn a_point_in_time_restore_ignores_a_future_timestamp_and_reports_unordered_timestamps() {
    let site = Site::start(&[]);
    let (topic, now) = (
        site.create(
            "orders",
            &[("message.timestamp.after.max.ms", "999999999999")],
        ),
        now_ms(),
    );
    for days in [-5, 365, -5, -1, -3] {
        topic.write_with(2, 20, now + days * DAY_MS);
    }
    site.wait_backup();
    site.run(&restore_until("ordered", now - 4 * DAY_MS));
    assert_eq!(site.kafka.read_all("ordered", 0).len(), 6);
    let restore = restore_until("mixed", now - 2 * DAY_MS);
    assert_contains(&site.fails(&restore), &["offsets 6 to 9", "--skip-missing"]);
    assert!(!exists(&site.kafka, "mixed"));
    assert_eq!(skip(&site, &restore), [(6, 10)]);
    assert_contains(
        &site.fails(&restore_until("ahead", now + DAY_MS)),
        &["offsets from 10 on"],
    );
}

#[test]
fn the_default_backup_restores_records_deleted_by_retention_and_reports_their_expiry() {
    let mut site = Site::prepared(1, &[]);
    site.cluster
        .node_mut(1)
        .remove_flag("remote-backup-history-ms");
    site.restart();
    let topic = site.create("orders", &[]);
    let written = [topic.write(3), topic.write(3)].concat();
    site.wait_backup();
    let before = pass_a_second();
    site.kafka.delete_before(topic.name, 4);
    site.wait_backup();
    topic.set("retention.ms", "1");
    topic.wait_offset(EARLIEST, 6);
    site.restart();
    site.bucket.wait_collection();
    site.wait_backup();
    site.run(&restore_until("saved", before));
    site.wait_round();
    assert_eq!(site.topic("saved").log(), written);

    site.kafka.delete("saved");
    site.set("remote.deleted.topic.retention.ms", "0");
    site.set("remote.backup.history.ms", "0");
    site.bucket.wait_deleted(&topic.key(5));
    assert_contains(
        &site.fails(&restore_until("late", before)),
        &["offsets 0 to 5", "retention"],
    );
}

#[test]
fn an_unfinished_initial_upload_is_reported_and_does_not_delay_group_offsets() {
    let mut source = Site::start(&[]);
    source.tiered("small", &[]).write(3);
    source.wait_backup();
    source.set("remote.backup.enable", "false");
    source.set("remote.log.manager.copy.max.bytes.per.second", "1");
    source.bucket.wait_collection();
    source.create("large", &[]).write_batches(3, LARGE_BYTES);
    commit(&source.kafka, "small", "group", 2, "");
    source.set("remote.backup.enable", "true");
    let catalog = eventually("the offset in a catalog", || {
        let mut catalogs = source.bucket.catalogs().into_iter();
        catalogs.find(|it| {
            it.topics
                .values()
                .any(|it| !it.partitions[0].offsets.is_empty())
        })
    });
    assert_eq!(catalog.complete_at_ms(), None);
    source.kill();

    let (site, restore) = (
        Site::start(&[]),
        format!("remote restore --from {}", source.bucket.url()),
    );
    assert_contains(&site.fails(&restore), &["large-0", "not uploaded"]);
    assert_eq!(skip(&site, &restore).len(), 1);
    assert_eq!(committed(&site.kafka, "small", "group").0, 2);
}

#[test]
fn a_repaired_object_is_no_longer_reported_as_a_gap() {
    let mut source = Site::start(&[]);
    let topic = source.tiered("orders", &[]);
    (0..6).for_each(|_| drop(topic.write_large()));
    let [first, last] = [0, 5].map(|it| source.bucket.object_with(&topic.key(it)));
    let restore = lose(&mut source) + " --download";
    fs::write(&first.path, "truncated").unwrap();
    let mut site = Site::start(&[]);
    assert_contains(&site.fails(&restore), &[first.name()]);
    flip(&last.path, last.position);
    first.repair();
    eventually("the next gap", || {
        site.fails(&restore).contains(last.name()).then_some(())
    });
    site.restart();
    assert_eq!(skip(&site, &restore), [(5, 6)]);
    assert_eq!(site.topic(topic.name).offset(EARLIEST), 0);
}
