//! A restore shows what it discards, and keeps the input and the alternatives that are still needed.

use std::fs;

use drave_admin::inspect::times;
use drave_api::restore::CatalogId;
use drave_remote::catalog::{Catalog, Transactions};
use drave_remote::format::Key;
use kafka_protocol::records::Compression;
use uuid::Uuid;

use super::TRANSACTION_TIMEOUT_MS;
use super::fixture::Site;
use super::restore::{assert_contains, assert_rows, lose};
use super::topic::EARLIEST;
use crate::cluster::batch::now_ms;
use crate::cluster::groups::committed;
use crate::cluster::isolation::read_committed;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::reassignments::{start_reassignment, wait_reassigned};
use crate::cluster::transactions::{Producer, Protocol};
use crate::mirror::exists;
use crate::mirror::operator::Mirror;

const HISTORY: &str = "remote.backup.history.ms";

fn wait_catalog(site: &Site, what: &str, is_wanted: impl Fn(&Catalog) -> bool) -> Catalog {
    eventually(what, || site.bucket.catalogs().into_iter().find(&is_wanted))
}

/// Whether the catalog has the first partition of a topic from `start` to `end`.
fn has_log(catalog: &Catalog, name: &str, start: i64, end: i64) -> bool {
    let topics = catalog.topics.values().filter(|it| it.name == name);
    let mut manifests = topics.map(|it| &it.partitions[0].manifest);
    manifests.any(|it| it.start_offset == start && it.stable.end(start) == end)
}

/// Returns a cluster that has billed 4 orders, and has deleted all but the last one. An
/// unrelated partition went offline after the first invoice, which stalled the consistent point.
fn stall_point() -> Site {
    let mut source = Site::prepared(3, &[]);
    source.restart();
    let orders = source.create("orders", &[("retention.bytes", "20000")]);
    source.create("invoices", &[]);
    source.create("scratch", &[("min.insync.replicas", "1")]);
    start_reassignment(&source.kafka, "scratch", 1, &[3]);
    wait_reassigned(&source.kafka, "scratch");
    let mut producer = Producer::start(&source.kafka, Protocol::Two, "id", TRANSACTION_TIMEOUT_MS);
    for end in 1..=4 {
        orders.write_batches(1, 15_000);
        assert_eq!(producer.produce("invoices", 0, "invoice"), code::NONE);
        assert_eq!(producer.commit_offset("billing", "orders", end), code::NONE);
        if end > 1 {
            assert_eq!(producer.commit_offset("late", "orders", end), code::NONE);
        }
        let ending_at = now_ms();
        assert_eq!(producer.end(true), code::NONE);
        if end == 1 {
            source.wait_backup();
            // A backup can be complete before it has a consistent point.
            wait_catalog(
                &source,
                "a consistent point",
                |it| matches!(it.transactions, Transactions::ConsistentAt(ms) if ms >= ending_at),
            );
            source.cluster.node_mut(3).kill();
        }
        wait_catalog(&source, "the order", |it| {
            (0..end).any(|start| has_log(it, "orders", start, end))
        });
        assert_eq!(source.kafka.delete_before("orders", end - 1).0, code::NONE);
    }
    wait_catalog(&source, "an old point", |it| {
        let is_old = matches!(it.transactions, Transactions::ConsistentAt(ms) if it.taken_at_ms - ms > 3_000);
        is_old && has_log(it, "orders", 3, 4) && has_log(it, "invoices", 0, 8)
    });
    source
}

#[test]
fn a_partly_deleted_batch_after_an_open_transaction_is_restored() {
    let mut source = stall_point();
    let mut producer = Producer::start(&source.kafka, Protocol::Two, "id", TRANSACTION_TIMEOUT_MS);
    assert_eq!(producer.produce("orders", 0, "open"), code::NONE);
    let first = wait_catalog(&source, "the open transaction", |it| {
        it.manifests().any(|it| it.unstable.end(0) == 5)
    });
    // A catalog is visible before its write has ended. A write that fails leaves no history.
    wait_catalog(&source, "the next catalog", |it| {
        it.id.sequence > first.id.sequence
    });
    // No catalog has offset 5, but its batch is uploaded for offset 6.
    source.bucket.disconnect();
    let pairs = ["a", "b"].map(|it| (None, Some(it.to_owned())));
    let produced = producer.produce_pairs("orders", Compression::None, &pairs);
    assert_eq!([produced, producer.end(true)], [code::NONE; 2]);
    assert_eq!(source.kafka.delete_before("orders", 6).0, code::NONE);
    source.bucket.reconnect();
    wait_catalog(&source, "the deletion", |it| has_log(it, "orders", 6, 8));
    source.kill();

    let site = Site::start_on(&source.bucket);
    let printed = site.run("remote restore --adopt --yes --consistent --accept-unknown");
    assert_rows(&printed, &["orders - 3 0 no after_point"]);
    assert!(!printed.contains("deleted_after_point"), "{printed}");
}

#[test]
fn an_old_point_needs_a_choice_and_keeps_its_input_and_the_alternative() {
    let mut source = stall_point();
    source.kill();
    let mut site = Site::start_on(&source.bucket);
    let rows = [
        "invoices - 3 0 no after_point",
        "orders billing 0 3 no rewound",
        "orders late",
    ];
    let refusal = site.fails("remote restore --adopt --yes");
    assert_contains(&refusal, &["choose --consistent"]);
    assert_rows(&refusal, &rows);
    assert!(!exists(&site.kafka, "orders"));

    let restore = "remote restore --adopt --yes --consistent";
    assert_rows(&site.run(restore), &rows);
    site.restart();
    assert_rows(&site.run(restore), &rows);
    site.wait_backup();
    site.wait_round();
    site.bucket.wait_collection();
    assert_eq!(read_committed(&site.kafka, "invoices").len(), 1);
    assert_eq!(committed(&site.kafka, "orders", "billing").0, 1);
    let start = site.topic("orders").offset(EARLIEST);
    assert_eq!(committed(&site.kafka, "orders", "late").0, start);
    assert_contains(&refusal, &["3 records lost"]);
    // The group `late` skips the first order if the backup had deleted it before the point.
    assert_eq!(refusal.contains("groups skip 1 record "), start == 1);
    let log = site.topic("orders").log();
    let offsets = log.iter().map(|it| it.0.clone()).filter(|it| it.start > 0);
    assert_eq!(Vec::from_iter(offsets), [1..2, 2..3, 3..4]);
    assert!(site.topic("orders").bytes_from(1, 1 << 20).len() > 3 * 15_000);

    let other = Site::start(&[]);
    let restore = format!(
        "remote restore --from {} --before-adoption --latest --download",
        source.bucket.url()
    );
    other.run(&restore);
    assert_eq!(read_committed(&other.kafka, "invoices").len(), 4);
    assert_eq!(other.topic("orders").offset(EARLIEST), 3);
}

#[test]
fn a_missing_object_does_not_hide_the_other_discarded_records() {
    let mut source = stall_point();
    source.kill();
    for (path, _) in source.bucket.find("<orders@3>") {
        fs::remove_file(path).unwrap();
    }
    let restore = format!("remote restore --from {}", source.bucket.url());
    let site = Site::start(&[]);
    let refusal = site.fails(&format!("{restore} --consistent"));
    assert_rows(
        &refusal,
        &[
            "orders - 0 0 yes missing_records",
            "orders billing",
            "--accept-unknown",
        ],
    );
    assert!(!exists(&site.kafka, "orders"));
}

#[test]
fn a_repeated_restore_fails_if_the_source_has_a_newer_backup() {
    let mut source = Site::start(&[]);
    source.create("orders", &[]).write(1);
    let (restore, site) = (lose(&mut source), Site::start(&[]));
    assert_contains(
        &site.run(&restore),
        &["Restored 1 topic", "No records are lost"],
    );
    assert_contains(&site.run(&restore), &["An earlier command has restored"]);
    source.restart();
    source.wait_backup();
    assert_contains(&site.fails(&restore), &["nothing was restored"]);
}

#[test]
fn a_corrupt_catalog_from_before_an_adoption_is_not_skipped() {
    let mut source = Site::start(&[]);
    source.create("orders", &[]).write(1);
    let restore = lose(&mut source);
    let last = source.bucket.catalogs().iter().map(|it| it.id).max();
    let mut site = Site::start_on(&source.bucket);
    site.run(&format!("{restore} --adopt"));
    lose(&mut site);
    let key = Key::Catalog(CatalogId {
        sequence: last.unwrap().sequence + 1,
        nonce: Uuid::nil(),
    });
    let path = source.bucket.0.join(key.to_string());
    fs::write(&path, "corrupt").unwrap();
    let (other, earlier) = (Site::start(&[]), format!("{restore} --before-adoption"));
    assert_contains(&other.fails(&earlier), &[&key.to_string(), "is corrupt"]);
    fs::remove_file(path).unwrap();
    other.run(&earlier);
}

#[test]
fn the_backup_from_before_an_adoption_expires_with_the_deleted_topics() {
    let mut source = Site::start(&[]);
    source.create("orders", &[]).write(1);
    let restore = lose(&mut source);
    let (site, other) = (Site::start_on(&source.bucket), Site::start(&[]));
    let earlier = format!("{restore} --before-adoption");
    assert_contains(&other.fails(&earlier), &["no backup from before"]);
    site.run(&format!("{restore} --adopt"));
    site.set("remote.deleted.topic.retention.ms", "0");
    site.wait_backup();
    eventually("the deletion of the original's catalogs", || {
        let catalogs = site.bucket.catalogs();
        catalogs
            .iter()
            .all(|it| it.origins.len() == 2)
            .then_some(())
    });
    assert_contains(&other.fails(&earlier), &["no backup from before"]);
}

#[test]
fn an_adoption_keeps_the_history_or_is_refused() {
    let mut source = Site::start(&["--remote-backup-history-ms=3600000"]);
    let written = source.create("orders", &[]).write(3);
    let until = (now_ms() / 1000 + 1) * 1000;
    eventually("a later time", || (now_ms() > until).then_some(()));
    source.wait_backup();
    assert_eq!(source.kafka.delete_before("orders", 3).0, code::NONE);
    let restore = lose(&mut source);

    let site = Site::start_on(&source.bucket);
    let adopt = format!("{restore} --adopt");
    assert_contains(&site.fails(&adopt), &[HISTORY]);
    assert_contains(&site.run(&restore), &["remote.backup.history.ms=0"]);
    assert_contains(&site.fails(&adopt), &[HISTORY]);
    site.set(HISTORY, "3600000");
    site.set("remote.deleted.topic.retention.ms", "0");
    site.run(&adopt);
    site.wait_backup();
    site.bucket.wait_collection();
    let until = times::utc(until).trim_end_matches(" UTC").replace(' ', "T");
    site.run(&format!(
        "remote restore --topic orders --as earlier --until {until}"
    ));
    assert_eq!(site.topic("earlier").log(), written);
}

#[test]
fn a_restore_warns_about_the_transactions_of_a_mirror_until_its_promotion() {
    let (source, copy) = (Site::start(&[]), Site::start(&[]));
    source.create("orders", &[]);
    let mut producer = Producer::start(&source.kafka, Protocol::Two, "id", TRANSACTION_TIMEOUT_MS);
    assert_eq!(producer.produce("orders", 0, "order"), code::NONE);
    assert_eq!(producer.end(true), code::NONE);
    let mirror = Mirror::create(&copy.cluster, &source.cluster.bootstrap(), "");
    mirror.wait_copied("orders", 2);
    // The catalog that is being restored must not be collected.
    copy.set("remote.log.collector.interval.ms", "3600000");
    for is_promoted in [false, true] {
        if is_promoted {
            mirror.run("promote --now");
        }
        copy.wait_backup();
        let restore = format!(
            "remote restore --accept-unknown --from {}",
            copy.bucket.url()
        );
        let report = Site::start(&[]).run(&restore);
        assert_eq!(
            report.contains("partial_transactions"),
            !is_promoted,
            "{report}"
        );
    }
}

#[test]
fn a_consistent_restore_is_refused_without_a_consistent_point() {
    let mut source = Site::start(&["--remote-backup-commit-pause-max-ms=0"]);
    source.create("orders", &[]).write(1);
    let (restore, site) = (lose(&mut source), Site::start(&[]));
    let refusal = site.fails(&format!("{restore} --consistent"));
    assert_contains(&refusal, &["has no consistent point"]);
    assert_contains(&site.fails(&restore), &["--accept-unknown"]);
    let report = site.run(&format!("{restore} --accept-unknown"));
    assert_rows(&report, &["* - 0 0 yes partial_transactions"]);
}

#[test]
fn a_later_adoption_cannot_change_the_point_of_the_restore() {
    for (used, other) in [("--consistent", "--latest"), ("--latest", "--consistent")] {
        let mut source = Site::start(&[]);
        source.create("orders", &[]).write(1);
        let (restore, site) = (lose(&mut source), Site::start_on(&source.bucket));
        assert_contains(
            &site.run(&format!("{restore} {used}")),
            &["ABORTED TRANSACTIONS"],
        );
        let refusal = site.fails(&format!("{restore} --adopt {other}"));
        assert_contains(&refusal, &["is already restored with"]);
        site.run(&format!("{restore} --adopt {used}"));
    }
}
