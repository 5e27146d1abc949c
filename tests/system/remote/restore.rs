//! Restores whole clusters from their buckets.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use drave_api::remote::Status;
use drave_api::restore::{Backup, Progress};
use drave_remote::catalog::PartitionBackup;

use super::TRANSACTION_TIMEOUT_MS;
use super::bucket::Bucket;
use super::fixture::{ACLS, Site};
use super::topic::{EARLIEST, EARLIEST_LOCAL, LARGE_BYTES, LATEST};
use crate::cluster::batch::{Batch, now_ms};
use crate::cluster::corruption::flip;
use crate::cluster::groups::{commit, committed};
use crate::cluster::isolation::{read_committed, read_committed_from};
use crate::cluster::kafka::{code, eventually, fetch};
use crate::cluster::keyed::{KeyedBatch, newest, pair, read};
use crate::cluster::reassignments::{start_reassignment, wait_reassigned};
use crate::cluster::transactions::{Producer, Protocol};
use crate::mirror::operator::{finish, spawn};
use crate::mirror::{append, assert_mentions, exists, produce_error};

#[track_caller]
pub(super) fn assert_contains(text: &str, phrases: &[&str]) {
    assert!(
        phrases.iter().all(|it| text.contains(it)),
        "{phrases:?}: {text}"
    );
}

/// Asserts that a table has these rows, whatever the widths of its columns.
#[track_caller]
pub(super) fn assert_rows(text: &str, rows: &[&str]) {
    assert_contains(&Vec::from_iter(text.split_whitespace()).join(" "), rows);
}

/// Kills a cluster as soon as it reports a complete backup. Returns the command that restores it.
pub(super) fn lose(source: &mut Site) -> String {
    source.wait_backup();
    source.kill();
    format!("remote restore --yes --from {}", source.bucket.url())
}

#[test]
fn a_restore_recovers_records_configs_security_and_offsets_without_changing_the_source() {
    let mut source = Site::start(ACLS);
    let tiered = source.tiered("tiered", &[("retention.ms", "987654321")]);
    source
        .kafka
        .create("plain", 3, &[("message.timestamp.type", "LogAppendTime")]);
    source.create("emptied", &[]);
    source.create("deleted", &[]).write(1);
    let starts = [("tiered", 3), ("plain", 3), ("emptied", 6)];
    for (name, start) in starts {
        for value_bytes in [20, 20, LARGE_BYTES / 2] {
            source.topic(name).write_with(2, value_bytes, now_ms());
        }
        assert_eq!(source.kafka.delete_before(name, start).0, code::NONE);
    }
    source
        .kafka
        .produce("plain", 2, Batch::of(&[("key", "third")]).encode());
    tiered.evict();
    source.kafka.delete("deleted");
    source.add_alice();
    source.set("log.retention.bytes", "123456789");
    commit(&source.kafka, "tiered", "within", 4, "note");
    commit(&source.kafka, "plain", "behind", 1, "");
    commit(&source.kafka, "plain", "ahead", 99, "");
    let lists = |site: &Site| ["user list", "acl list", "quota list"].map(|it| site.run(it));
    let logs = |site: &Site| starts.map(|(name, _)| site.topic(name).log());
    let expected = (lists(&source), logs(&source));
    let restore = lose(&mut source);
    source.bucket.add_orphan();
    let before = source.bucket.fingerprint();

    let mut site = Site::prepared(3, ACLS);
    site.restart();
    let report = site.run(&restore);
    assert_mentions(&report, &["tiered", "plain", "emptied"]);
    assert_rows(
        &report,
        &[
            "plain behind 2 0 no input_deleted",
            "plain ahead 93 0 no offset_beyond_end",
        ],
    );
    assert_eq!((lists(&site), logs(&site)), expected);
    assert_eq!(site.kafka.read_all("plain", 2)[0].value, b"third");
    assert_eq!(site.kafka.end("plain", 1), 0);
    assert!(!exists(&site.kafka, "deleted"));
    assert_mentions(&site.run("topic describe tiered"), &["987654321"]);
    assert_mentions(&site.run("cluster config"), &["123456789"]);
    assert_eq!(
        committed(&site.kafka, "tiered", "within"),
        (4, "note".into())
    );
    assert_eq!(committed(&site.kafka, "plain", "ahead").0, 6);
    assert_eq!(committed(&site.kafka, "plain", "behind").0, 3);
    assert_eq!(
        ["tiered", "plain"].map(|it| site.topic(it).offset(EARLIEST_LOCAL)),
        [3, 3]
    );
    for (name, start) in starts {
        assert_eq!(
            [EARLIEST, LATEST].map(|it| site.topic(name).offset(it)),
            [start, 6]
        );
        eventually("a writable topic", || {
            (produce_error(&site.kafka, name) == code::NONE).then_some(())
        });
    }
    site.kafka.delete_before("tiered", -1);
    site.bucket.wait_collection();
    assert_eq!(source.bucket.fingerprint(), before);
}

#[test]
fn a_restore_aborts_open_transactions_and_keeps_the_outcomes_of_completed_transactions() {
    let mut source = Site::start(&[]);
    let names = [
        source.tiered("tiered", &[]).name,
        source.create("plain", &[]).name,
    ];
    let send = |producer: &mut Producer<'_>, value: &str| {
        assert_eq!(
            names.map(|it| producer.produce(it, 0, value)),
            [code::NONE; 2]
        );
    };
    let [mut first, mut open] = ["first", "open"]
        .map(|id| Producer::start(&source.kafka, Protocol::Two, id, TRANSACTION_TIMEOUT_MS));
    // The part that stays remote has an aborted transaction whose producer id can be reused.
    send(&mut first, &"a".repeat(LARGE_BYTES));
    assert_eq!(first.end(false), code::NONE);
    source.topic("tiered").evict_to(2);
    // This transaction begins before the last stable offset, and ends after it.
    send(&mut first, &"b".repeat(LARGE_BYTES));
    send(&mut open, "open");
    assert_eq!(open.commit_offset("group", "plain", 1), code::NONE);
    assert_eq!(first.end(false), code::NONE);
    send(&mut first, "committed");
    assert_eq!(first.end(true), code::NONE);
    names
        .iter()
        .for_each(|it| source.topic(it).wait_offset(LATEST, 7));
    let restore = lose(&mut source);

    let site = Site::start_on(&source.bucket);
    let progress: Progress = site.json(&format!("{restore} --adopt")).unwrap();
    assert_eq!(progress.partitions.len(), 2);
    for partition in progress.partitions {
        let restored = partition.restored.unwrap();
        assert_eq!(
            (restored.end_offset, restored.aborted_transactions.len()),
            (8, 1)
        );
    }
    assert_eq!(committed(&site.kafka, "plain", "group").0, -1);
    for id in ["first", "open"] {
        let mut producer = Producer::start(&site.kafka, Protocol::Two, id, TRANSACTION_TIMEOUT_MS);
        send(&mut producer, "new");
        assert_eq!(producer.end(true), code::NONE);
    }
    site.topic("tiered").evict_to(12);
    for name in names {
        site.topic(name).wait_offset(LATEST, 12);
        assert_eq!(
            read_committed(&site.kafka, name),
            ["committed", "new", "new"]
        );
    }
}

#[test]
fn deleted_keys_stay_deleted_even_if_their_tombstones_were_never_uploaded() {
    let mut source = Site::start(&[]);
    let table = source.create(
        "table",
        &[
            ("cleanup.policy", "compact"),
            ("max.compaction.lag.ms", "1"),
            ("delete.retention.ms", "1"),
        ],
    );
    let put = |pairs: &[_]| append(&source.kafka, table.name, KeyedBatch::of(pairs).encode());
    put(&["a", "b", "c", "d"].map(|key| pair(key, "old")));
    source.wait_backup();
    source.change_bucket(Bucket::disconnect);
    put(&[(Some("a".into()), None)]);
    eventually("the removal of the tombstone", || {
        put(&[pair("b", "new")]);
        (!newest(&read(&source.kafka, table.name, 0)).contains_key("a")).then_some(())
    });
    table.set("delete.retention.ms", "86400000");
    let last = put(&[(Some("c".into()), None)]);
    source.change_bucket(Bucket::reconnect);
    let expected = newest(&read(&source.kafka, table.name, 0));
    let restore = lose(&mut source);

    let site = Site::start(&[]);
    site.run(&restore);
    let records = read(&site.kafka, table.name, 0);
    assert_eq!(newest(&records), expected);
    assert_eq!(records.last().unwrap().offset, last);
}

#[test]
fn a_complete_catalog_has_the_output_records_of_all_deleted_input_records() {
    let site = Site::start(&["--remote-backup-interval-ms=8000"]);
    let (input, output) = (site.create("input", &[]), site.create("output", &[]));
    commit(&site.kafka, input.name, "application", 0, "");
    site.wait_backup();
    let mut checked = BTreeSet::new();
    eventually("4 complete catalogs", || {
        for _ in 0..20 {
            let end = input.write(1)[0].0.end;
            output.write(1);
            commit(&site.kafka, input.name, "application", end, "");
            assert_eq!(site.kafka.delete_before(input.name, end).0, code::NONE);
        }
        for catalog in site.bucket.catalogs() {
            let partition = |name| {
                Some(
                    &catalog
                        .topics
                        .values()
                        .find(|it| it.name == name)?
                        .partitions[0],
                )
            };
            if let Some((input, output)) = partition(input.name).zip(partition(output.name))
                && input.complete_at_ms.min(output.complete_at_ms) == catalog.taken_at_ms
                && catalog.cluster.as_ref()?.offsets_at_ms == catalog.taken_at_ms
                && input.manifest.start_offset > 0
            {
                assert!(input.manifest.start_offset <= output.manifest.stable.end(0));
                checked.insert(catalog.id.sequence);
            }
        }
        (checked.len() >= 4).then_some(())
    });
}

#[test]
fn a_restored_cluster_adopts_the_bucket_unless_the_original_has_written_since() {
    for has_continued in [false, true] {
        let mut source = Site::start(&[]);
        let written = source.tiered("orders", &[]).write_large();
        let restore = lose(&mut source);
        let site = Site::start_on(&source.bucket);
        site.run(&restore);
        let adopt = format!("{restore} --adopt");
        if has_continued {
            source.restart();
            source.wait_backup();
            assert_mentions(&site.fails(&adopt), &["newer", "catalog"]);
            source.wait_backup();
        } else {
            site.run(&adopt);
            site.wait_backup();
        }
        assert_eq!(site.topic("orders").log(), written);
    }
}

#[test]
fn an_object_lost_before_adoption_fails_the_health_check_until_it_is_replaced() {
    const RATE: &str = "remote.log.manager.copy.max.bytes.per.second";
    let mut source = Site::start(&[]);
    let topic = source.create("orders", &[]);
    topic.write_batches(6, 900_000);
    source.wait_backup();
    let object = source.bucket.object_with(&topic.key(5));
    source.set(RATE, "1");
    let restore = lose(&mut source);
    let site = Site::start_on(&source.bucket);
    site.set(RATE, "1");
    site.run(&format!("{restore} --adopt"));
    std::fs::remove_file(object.path).unwrap();
    site.wait_logged(&["objects are missing", "orders-0"]);
    assert!(site.fails("cluster health").contains("objects are missing"));
    site.set(RATE, "1000000000");
    site.wait_logged(&["no longer fails", "integrity"]);
}

#[test]
fn an_adopted_bucket_belongs_to_the_restored_cluster() {
    let mut source = Site::start(&[]);
    let mut written = source.tiered("orders", &[]).write_large();
    let restore = lose(&mut source);
    let mut site = Site::start_on(&source.bucket);
    site.run(&format!("{restore} --adopt"));
    let topic = site.topic("orders");
    written.extend(topic.write(1));
    topic.evict();

    site.set("remote.deleted.topic.retention.ms", "0");

    // The original returns, and must not treat the new objects as orphans.
    source.restart();
    let id = site.kafka.metadata(&[]).unwrap().cluster_id.unwrap();
    source.wait_logged(&["belongs to cluster", &id]);
    source.create("late", &[]).write(1);
    site.bucket.wait_collection();
    site.restart();
    assert_eq!(topic.log(), written);
    assert_eq!(site.bucket.find("<late@"), []);
    site.kafka.delete_before(topic.name, 1);
    site.bucket.wait_deleted(&topic.key(0));
}

#[test]
fn a_restore_from_another_clusters_bucket_stays_readable_without_that_bucket() {
    let mut source = Site::start(&[]);
    let written = source.tiered("orders", &[]).write_large();
    let restore = lose(&mut source);
    let mut sites = [
        (Site::start(&[]), ""),
        (Site::start(&[]), "--topic orders"),
        (Site::start_on(&source.bucket), ""),
    ];
    for (site, flags) in &sites {
        site.run(&format!("{restore} {flags}"));
    }
    fs::remove_dir_all(source.bucket.0.join("data")).unwrap();
    for (site, _) in &mut sites {
        site.restart();
        assert_eq!(site.topic("orders").log(), written);
    }
}

#[test]
fn an_adopted_cluster_can_be_adopted_again_and_is_independent_after_a_copy() {
    let mut sites = vec![Site::start(&[])];
    let mut written = sites[0].tiered("orders", &[]).write_large();
    for flags in ["--adopt", "--adopt", ""] {
        let source = sites.last_mut().unwrap();
        let restore = lose(source);
        let (site, attached) = if flags.is_empty() {
            (Site::start(&[]), 0)
        } else {
            (Site::start_on(&source.bucket), written.len() as i64)
        };
        site.run(&format!("{restore} {flags}"));
        assert_eq!(site.topic("orders").offset(EARLIEST_LOCAL), attached);
        written.extend(site.topic("orders").write_large());
        assert_eq!(site.topic("orders").log(), written);
        sites.push(site);
    }
    let mut last = sites.pop().unwrap();
    drop(sites);
    last.topic("orders").evict();
    last.restart();
    assert_eq!(last.topic("orders").log(), written);
    last.run("remote check");
}

#[test]
fn a_restore_stalled_at_a_corrupt_object_can_be_cancelled_or_resumed_after_a_crash() {
    let mut source = Site::start(&[]);
    let original = source.tiered("orders", &[]);
    let mut written = Vec::new();
    for _ in 0..6 {
        written.extend(original.write(1));
        original.wait_uploaded();
    }
    commit(&source.kafka, original.name, "group", 6, "");
    let object = source.bucket.object_with(&original.key(5));
    let restore = lose(&mut source) + " --download";
    flip(&object.path, object.position);

    let mut site = Site::start(&[]);
    let topic = site.topic(original.name);
    let begin = |site: &Site| {
        let command = spawn(&site.cluster.bootstrap(), &restore);
        eventually("a part of the records", || {
            let status: Status = site.json("remote status --partitions").ok()?;
            status.topics.first()?.partitions[0].filter(|it| it.end_offset > 0)
        });
        // Consumers wait too, because their offsets are not restored yet.
        let mut leader = eventually("a leader", || site.kafka.leader(topic.name, 0).ok());
        let fetched = fetch(&mut leader, topic.name, 0, 0, 1).unwrap();
        for error in [fetched.error_code, produce_error(&site.kafka, topic.name)] {
            assert!(code::RETRIABLE.contains(&error), "error {error}");
        }
        command
    };
    let command = begin(&site);
    site.run("remote restore --cancel");
    finish(command, false);
    assert!(!exists(&site.kafka, topic.name));

    let mut command = begin(&site);
    command.kill().unwrap();
    command.wait().unwrap();
    site.kill();
    object.repair();
    site.restart();
    site.run(&restore);
    assert_eq!(topic.log(), written);
    assert_eq!(committed(&site.kafka, topic.name, "group").0, 6);
    topic.write(1);
}

#[test]
fn a_restore_is_refused_for_a_non_empty_cluster_an_empty_bucket_or_a_newer_format() {
    let mut source = Site::start(&[]);
    source.create("orders", &[]).write(1);
    let restore = lose(&mut source);
    let site = Site::start(&[]);
    let used = site.create("used", &[]);
    used.write(1);
    assert_mentions(&site.fails(&restore), &["used"]);
    site.kafka.delete(used.name);
    let empty = Bucket::create(&site.cluster.dir().join("empty"));
    assert!(
        site.fails(&format!("remote restore --yes --from {}", empty.url()))
            .contains(&empty.url())
    );
    fs::write(source.bucket.0.join("cluster.json"), r#"{"format":99}"#).unwrap();
    assert_mentions(&site.fails(&restore), &["format", "99"]);
    assert!(!exists(&site.kafka, "orders"));
}

#[test]
fn adoption_lists_the_deleted_topics_and_restarts_their_retention() {
    let mut source = Site::start(&[]);
    source.create("orders", &[]).write(1);
    source.wait_backup();
    source.kafka.delete("orders");
    let (restore, lost_ms) = (lose(&mut source), now_ms());
    let site = Site::start_on(&source.bucket);
    assert_contains(
        &site.run(&format!("{restore} --adopt")),
        &["skipped: orders"],
    );
    site.wait_backup();
    let topics = site.json::<Backup>("remote list").unwrap().topics;
    assert!(topics[0].deleted_at_ms > Some(lost_ms));
}

#[test]
fn a_transaction_is_restored_with_its_offsets_or_not_at_all() {
    let mut source = Site::prepared(3, &[]);
    source.restart();
    let names = [
        source.tiered("online", &[]).name,
        source
            .create("offline", &[("min.insync.replicas", "1")])
            .name,
    ];
    start_reassignment(&source.kafka, names[1], 1, &[3]);
    wait_reassigned(&source.kafka, names[1]);
    let mut producer = Producer::start(&source.kafka, Protocol::Two, "id", TRANSACTION_TIMEOUT_MS);
    for offset in [1, 2] {
        for name in names {
            assert_eq!(
                producer.produce(name, 0, &"a".repeat(LARGE_BYTES)),
                code::NONE
            );
        }
        assert_eq!(
            producer.commit_offset("group", names[0], offset),
            code::NONE
        );
        if offset == 2 {
            source.wait_backup();
            source.cluster.node_mut(3).kill();
        }
        assert_eq!(producer.end(true), code::NONE);
    }
    // The offline partition never gets its marker, and does not block the other partition.
    source.topic(names[0]).wait_offset(LATEST, 4);
    source
        .kafka
        .produce(names[0], 0, Batch::of(&[("key", "plain")]).encode());
    // The restore point still needs the deleted records, which the group had not consumed at that
    // time.
    source.topic(names[0]).wait_uploaded();
    assert_eq!(source.kafka.delete_before(names[0], 2).0, code::NONE);
    let has_all = |it: &PartitionBackup| {
        it.manifest.start_offset == 2 && it.manifest.stable.end(0) == 5 && it.offsets[0].offset == 2
    };
    eventually("the newest records and offsets in a catalog", || {
        let mut topics = source
            .bucket
            .catalogs()
            .into_iter()
            .flat_map(|it| it.topics.into_values());
        topics.find(|it| has_all(&it.partitions[0]))
    });
    source.kill();
    for (flags, start, offset) in [("--consistent", 0, 1), ("--latest", 2, 2)] {
        let site = Site::start(&[]);
        let report = site.run(&format!(
            "remote restore --from {} {flags}",
            source.bucket.url()
        ));
        assert_eq!(report.contains("partial_transactions"), flags == "--latest");
        // Two records are readable: the plain record, and that of the first or second transaction.
        assert_eq!(site.topic(names[0]).offset(EARLIEST), start);
        assert_eq!(
            read_committed_from(&site.kafka, names[0], start, 1).len(),
            2
        );
        assert_eq!(read_committed(&site.kafka, names[1]).len(), 1);
        assert_eq!(committed(&site.kafka, names[0], "group").0, offset);
    }
}

#[test]
fn restored_users_and_acls_are_audited_without_their_credentials() {
    let mut source = Site::start(ACLS);
    source.add_alice();
    let restore = lose(&mut source);
    assert_contains(&Site::start(&[]).fails(&restore), &["authorizer=off"]);
    let site = Site::start(
        &[
            ACLS,
            &["--audit-topic-enable=true", "--audit-failure-policy=reject"],
        ]
        .concat(),
    );
    site.run(&restore);
    let events = eventually("the last audit event", || {
        let events = site.run("consume __audit --from-beginning --timeout-ms 2000");
        (events.matches("producer_byte_rate").count() >= 2).then_some(events)
    });
    for event in [r#""change_requested""#, r#""change""#] {
        for detail in [
            r#""USER""#,
            r#""after":{"set":"SCRAM-SHA-512"}"#,
            "WRITE on TOPIC",
            "producer_byte_rate",
        ] {
            let parts = [event, detail, r#""api":"Restore""#, "alice"];
            assert!(
                events
                    .lines()
                    .any(|line| parts.iter().all(|it| line.contains(it))),
                "{parts:?}: {events}"
            );
        }
    }
}

#[test]
fn a_restore_source_is_read_from_the_region_in_its_url() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut site = Site::prepared(
        1,
        &[
            "--remote-log-storage-url=s3://own",
            "--remote-log-storage-region=us-east-2",
        ],
    );
    let credentials = tempfile::NamedTempFile::new().unwrap();
    fs::write(
        &credentials,
        "AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=test-secret\n",
    )
    .unwrap();
    site.set_flag(
        "remote-log-storage-credentials-file",
        credentials.path().to_str().unwrap(),
    );
    site.set_flag(
        "remote-log-storage-endpoint",
        &format!("http://{}", server.local_addr().unwrap()),
    );
    let (sender, requests) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in server.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            drop(sender.send(String::from_iter(lines.take_while(|it| !it.is_empty()))));
            drop(stream.write_all(
                b"HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            ));
        }
    });
    site.restart();
    site.fails("remote restore --from s3://other/prefix/?region=eu-west-1");
    let request = requests
        .try_iter()
        .find(|it| it.contains("/other/prefix/cluster.json"));
    assert_contains(&request.unwrap(), &["/eu-west-1/s3/"]);
    assert_contains(
        &site.fails("remote list --from s3://other?region=a.b/c"),
        &["parameters"],
    );
}

#[test]
fn offset_metadata_above_the_limit_of_the_new_cluster_is_restored() {
    let mut source = Site::start(&["--offset-metadata-max-bytes=32767"]);
    source.create("orders", &[]).write(1);
    let metadata = "m".repeat(32_767);
    commit(&source.kafka, "orders", "readers", 1, &metadata);
    let restore = lose(&mut source);
    let site = Site::start(&[]);
    site.run(&restore);
    assert!(committed(&site.kafka, "orders", "readers") == (1, metadata));
}
