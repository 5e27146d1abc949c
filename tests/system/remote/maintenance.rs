//! Repacking, erasure and the repair of lost objects.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use drave_api::remote::CheckReport;

use super::bucket::Bucket;
use super::fixture::{NO_BACKUP, NO_COLLECTOR, Site};
use super::operations::metric;
use super::topic::{Log, Topic};
use crate::cluster::batch::Batch;
use crate::cluster::corruption::copy;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::small_disk::{FileSystem, MIB, SmallDisk};
use crate::mirror::append;

const FLUSH_INTERVAL: &str = "remote.log.manager.task.interval.ms";
const COMPACT: (&str, &str) = ("cleanup.policy", "compact");

fn put(site: &Site, topic: &Topic, key: &str, value: &str) {
    append(&site.kafka, topic.name, Batch::of(&[(key, value)]).encode());
}

fn wait_problem(site: &Site, activity: &str, value: f64) {
    let series = format!("drave_remote_problems{{activity=\"{activity}\"}}");
    eventually(&series, || metric(site, &series).filter(|it| *it == value));
}

/// Creates an object with 20 kB of a remote topic and `bytes` of a deleted record `<busy@0>`.
fn share_object(site: &Site, bytes: usize) -> (Topic, Log) {
    let (slow, busy) = (site.tiered("slow", &[]), site.tiered("busy", &[]));
    site.wait_round();
    site.set(FLUSH_INTERVAL, "3600000");
    let written = slow.write_batches(2, 10_000);
    busy.write_batches(1, bytes);
    site.set(FLUSH_INTERVAL, "50");
    slow.evict();
    busy.evict();
    assert_eq!(site.kafka.delete_before(busy.name, 1), (code::NONE, 1));
    (slow, written)
}

/// Replaces the cluster by one that is restored from its bucket.
fn restore(mut site: Site, flags: &str) -> Site {
    site.kill();
    let restored = Site::start_on(&site.bucket);
    restored.run(&format!("remote restore {flags}"));
    restored
}

#[test]
fn a_sparse_object_is_reported_and_repacked_even_on_a_nearly_full_disk() {
    let mut site = Site::prepared(1, &[NO_BACKUP, "--remote-log-repack-enable=false"]);
    let disk = SmallDisk::under(site.cluster.node(1), FileSystem::Tmpfs(300 * MIB));
    site.restart();
    let (slow, written) = share_object(&site, 100_000);
    site.bucket.wait_collection();
    site.bucket.wait_collection();
    let check = || site.json::<CheckReport>("remote check").unwrap();
    let report = check();
    assert_eq!(
        (report.wasted_bytes / 1_000, report.sparse_objects),
        (100, 1)
    );
    assert!(site.run("remote check --quick").contains("1 sparse object"));

    if let Some(disk) = &disk {
        // Leave less free space than the reserve.
        disk.leave_free(12 * MIB);
    }
    site.set("remote.log.repack.enable", "true");
    site.bucket.wait_deleted("<busy@0>");
    let report = check();
    assert_eq!((report.stored_bytes / 1_000, report.wasted_bytes), (20, 0));
    assert_eq!(slow.log(), written);
}

#[test]
fn a_deleted_record_is_erased_from_a_dense_object_at_the_deadline() {
    let site = Site::start(&[NO_BACKUP]);
    let (slow, written) = share_object(&site, 20);
    site.bucket.wait_collection();
    site.bucket.object_with("<busy@0>");
    site.set("remote.log.erasure.lag.ms", "2000");
    site.bucket.wait_deleted("<busy@0>");
    assert_eq!(slow.log(), written);
}

#[test]
fn a_superseded_value_is_removed_from_the_bucket_within_the_compaction_lag() {
    let site = Site::start(&[]);
    let configs = [COMPACT, ("max.compaction.lag.ms", "500")];
    let topics = [
        site.create("users", &configs),
        site.create("idle", &configs),
        site.create("plain", &[]),
    ];
    put(&site, &topics[0], "alice", "<secret>");
    let written = topics.each_ref().map(|it| it.write_batches(1, 10_000));
    site.wait_backup();
    site.bucket.object_with("<secret>");
    put(&site, &topics[0], "alice", "<redacted>");
    site.bucket.wait_deleted("<secret>");
    let restored = restore(site, "");
    let log = restored.topic("users").log();
    assert!(
        log.contains(&written[0][0]) && log[log.len() - 1].0 == (2..3),
        "{log:?}"
    );
    assert_eq!(
        ["idle", "plain"].map(|it| restored.topic(it).log()),
        written[1..]
    );
}

#[test]
fn an_upload_that_outlasts_the_tombstone_retention_completes() {
    let site = Site::start(&[
        NO_BACKUP,
        "--remote-log-manager-copy-max-bytes-per-second=1000000",
    ]);
    let table = site.create(
        "table",
        &[
            COMPACT,
            ("max.compaction.lag.ms", "1"),
            ("delete.retention.ms", "1"),
        ],
    );
    let written = table.write_batches(12, 500_000);
    site.set("remote.backup.enable", "true");
    let is_complete = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            eventually("a backup during compaction", || {
                put(&site, &table, "counter", "1");
                is_complete.load(Ordering::Relaxed).then_some(())
            });
        });
        // The first completed backup reports the time at which it began, so wait for a second
        // backup.
        site.wait_backup();
        site.wait_backup();
        is_complete.store(true, Ordering::Relaxed);
    });
    assert_eq!(
        restore(site, "--accept-unknown").topic(table.name).log()[..12],
        written
    );
}

#[test]
fn objects_missing_from_a_rolled_back_bucket_are_uploaded_again() {
    let mut site = Site::start(&[NO_COLLECTOR]);
    let topic = site.create("orders", &[]);
    let mut written = topic.write(1);
    site.wait_backup();
    let older = Bucket(site.cluster.dir().join("older"));
    site.kill();
    copy(&site.bucket.0, &older.0);
    site.restart();
    written.extend(topic.write(1));
    site.wait_backup();
    site.change_bucket(|bucket| {
        fs::rename(&bucket.0, bucket.0.with_extension("lost")).unwrap();
        fs::rename(&older.0, &bucket.0).unwrap();
    });
    written.extend(topic.write(1));
    site.wait_logged(&["uploading them again", "orders", "offset=1"]);
    site.set("remote.log.collector.interval.ms", "500");
    wait_problem(&site, "integrity", 0.0);
    site.wait_backup();
    assert_eq!(restore(site, "").topic(topic.name).log(), written);
}

#[test]
fn a_lost_object_of_evicted_records_fails_the_health_check_until_it_returns() {
    let mut site = Site::start(&[]);
    let topic = site.tiered("orders", &[]);
    let mut written = topic.write(1);
    topic.evict();
    written.extend(topic.write(1));
    site.bucket.wait_collection();
    let objects = [0, 1].map(|it| site.bucket.object_with(&topic.key(it)));
    objects
        .iter()
        .for_each(|it| fs::remove_file(&it.path).unwrap());
    // The second record is still local.
    site.bucket.object_with(&topic.key(1));
    wait_problem(&site, "integrity", 1.0);
    assert!(site.fails("cluster health").contains("objects are missing"));
    let status = site.run("remote status");
    assert!(
        status.contains("Backup:  incomplete") && status.contains("orders-0"),
        "{status}"
    );
    site.bucket.wait_collection();
    assert!(site.fails("cluster health").contains("objects are missing"));
    site.restart();
    site.wait_logged(&["the previous controller has found missing objects"]);
    objects[0].repair();
    wait_problem(&site, "integrity", 0.0);
    topic.evict();
    assert_eq!(topic.log(), written);
}

#[test]
fn the_records_after_a_lost_object_stay_in_the_backup_during_the_repair() {
    const RATE: &str = "remote.log.manager.copy.max.bytes.per.second";
    let site = Site::start(&[]);
    let topic = site.create("orders", &[]);
    let mut written = topic.write(1);
    site.wait_backup();
    written.extend(topic.write_batches(6, 900_000));
    site.wait_backup();
    let intact = site.bucket.object_with(&topic.key(6));
    site.set(RATE, "1");
    fs::remove_file(site.bucket.object_with(&topic.key(0)).path).unwrap();
    site.wait_logged(&["uploading them again"]);
    site.bucket.wait_collection();
    site.bucket.wait_collection();
    assert!(intact.path.exists());
    assert!(site.run("remote status").contains("Backup:  incomplete"));
    site.set(RATE, "1000000000");
    site.wait_backup();
    assert_eq!(restore(site, "").topic(topic.name).log(), written);
}
