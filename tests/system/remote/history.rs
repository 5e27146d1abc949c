//! Point-in-time restores across the changes of a log's identity, and lost objects of the history.

use std::fs;

use drave_admin::inspect::times;
use drave_api::restore::Progress;

use super::fixture::Site;
use super::restore::assert_contains;
use crate::cluster::batch::{Batch, now_ms};
use crate::cluster::kafka::eventually;
use crate::mirror::operator::Mirror;
use crate::mirror::{append, exists};

const HISTORY: &str = "remote.backup.history.ms";
const COMPACT: [(&str, &str); 2] = [
    ("cleanup.policy", "compact"),
    ("max.compaction.lag.ms", "1"),
];

/// Starts a broker that keeps deleted topics only as a part of the history.
fn start() -> Site {
    Site::start(&[
        "--remote-backup-history-ms=3600000",
        "--remote-deleted-topic-retention-ms=0",
    ])
}

/// Returns a command that restores the topic to a time after all earlier writes and catalogs. The
/// backup is complete up to that time.
fn checkpoint(site: &Site) -> impl Fn(&str) -> String + use<> {
    site.wait_backup();
    site.wait_backup();
    let until = pass_a_second();
    site.wait_backup();
    until
}

fn pass_a_second() -> impl Fn(&str) -> String {
    let ms = (now_ms() / 1000 + 1) * 1000;
    eventually("a later time", || (now_ms() > ms).then_some(()));
    let time = times::utc(ms).trim_end_matches(" UTC").replace(' ', "T");
    move |name| format!("remote restore --topic orders --as {name} --until {time}")
}

/// Asserts that a restore fails, and that it is not called complete with `--skip-missing`.
#[track_caller]
fn assert_incomplete(site: &Site, until: &impl Fn(&str) -> String, cause: &str) {
    assert_contains(&site.fails(&until("refused")), &["refused-0", cause]);
    assert!(!exists(&site.kafka, "refused"));
    let progress: Progress = site.json(&(until("accepted") + " --skip-missing")).unwrap();
    assert_eq!(progress.partitions[0].complete_at_ms, None);
}

/// Writes a value that compaction removes from the log and the backup after the returned time.
fn overwrite(site: &Site) -> impl Fn(&str) -> String + use<> {
    let topic = site.create("orders", &COMPACT);
    let put = |value| {
        append(
            &site.kafka,
            topic.name,
            Batch::of(&[("key", value)]).encode(),
        )
    };
    put("<first>");
    site.wait_backup();
    let until = pass_a_second();
    put("<second>");
    site.wait_backup();
    site.bucket.wait_deleted("<first>");
    // A copy of the topic does not compact its own log.
    topic.set("max.compaction.lag.ms", "86400000");
    topic.set("min.compaction.lag.ms", "86400000");
    until
}

#[test]
fn the_log_from_before_a_resync_is_restored_until_the_history_expires() {
    let (source, mut site) = (Site::start(&[]), start());
    let old = source.create("orders", &[]).write(2);
    let mirror = Mirror::create(&site.cluster, &source.cluster.bootstrap(), "");
    mirror.wait_copied("orders", 2);
    let before = checkpoint(&site);

    // The next catalog finds a longer log, and another controller writes it.
    site.bucket.disconnect();
    source.kafka.delete("orders");
    let new = source.create("orders", &[]).write(3);
    mirror.run("resync --topics orders --partitions 0");
    mirror.wait_copied("orders", 3);
    site.kill();
    site.bucket.reconnect();
    site.restart();
    let after = checkpoint(&site);
    site.bucket.wait_collection();
    for (until, name, expected) in [(&before, "old", old), (&after, "new", new)] {
        site.run(&until(name));
        assert_eq!(site.topic(name).log(), expected);
    }

    site.set(HISTORY, "0");
    site.wait_backup();
    assert_incomplete(&site, &before, "replaced");
}

#[test]
fn the_log_from_before_a_recreation_is_restored_until_the_history_expires() {
    let site = start();
    site.set("remote.deleted.topic.retention.ms", "3600000");
    let old = site.create("orders", &[]).write(2);
    let before = checkpoint(&site);
    site.kafka.delete("orders");
    site.create("orders", &[]).write(3);
    site.wait_backup();
    site.set("remote.deleted.topic.retention.ms", "0");
    site.bucket.wait_collection();
    site.run(&before("old"));
    assert_eq!(site.topic("old").log(), old);

    site.set(HISTORY, "0");
    site.wait_backup();
    assert_incomplete(&site, &before, "replaced");
}

#[test]
fn a_restored_cluster_does_not_claim_records_that_were_compacted_before_the_restore() {
    let mut source = start();
    let until = overwrite(&source);
    source.wait_backup();
    source.kill();
    let site = start();
    site.run(&format!(
        "remote restore --from {} --download",
        source.bucket.url()
    ));
    site.wait_backup();
    assert_incomplete(&site, &until, "replaced");
}

#[test]
fn a_mirror_does_not_claim_records_that_were_compacted_before_its_first_copy() {
    let (source, site) = (Site::start(&[]), start());
    let until = overwrite(&source);
    Mirror::create(&site.cluster, &source.cluster.bootstrap(), "").wait_copied("orders", 2);
    site.wait_backup();
    assert_incomplete(&site, &until, "compaction");
}

#[test]
fn a_lost_object_of_the_history_degrades_health_until_it_returns_or_expires() {
    let site = start();
    let topic = site.create("orders", &[]);
    topic.write(1);
    site.wait_backup();
    site.kafka.delete_before(topic.name, 1);
    site.wait_backup();
    site.bucket.wait_collection();
    let object = site.bucket.object_with(&topic.key(0));
    let wait_health = |expected: &str| {
        eventually(expected, || {
            let health: serde_json::Value = site.json("cluster health").ok()?;
            health.to_string().contains(expected).then_some(())
        });
    };
    for is_repaired in [true, false] {
        fs::remove_file(&object.path).unwrap();
        wait_health("objects are missing");
        assert_contains(&site.run("remote status"), &["the history of orders-0"]);
        if is_repaired {
            object.repair();
        } else {
            assert_contains(&site.fails("remote check"), &[HISTORY]);
            site.set(HISTORY, "0");
        }
        wait_health("\"healthy\"");
    }
}
