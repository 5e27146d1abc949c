//! A copy of a compacted topic has the keys of its source, or its partition stops.

use drave_api::mirror::ProblemKind;

use super::mock::{Log, Mock};
use super::operator::{Mirror, drave};
use super::{TRANSACTION_TIMEOUT_MS, append, assert_mentions, offsets_of, start};
use crate::cluster::batch::Batch;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::keyed::{KeyedBatch, pair, read};
use crate::cluster::transactions::{Producer, Protocol};

/// Makes a source topic compacted, with one record for each key. Its tombstones expire at once.
fn fill(log: &mut Log, keys: &[&str]) {
    log.configs.extend([
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "0"),
        ("min.compaction.lag.ms", "3600000"),
    ]);
    for (offset, key) in (0..).zip(keys) {
        put(log, offset, key);
    }
}

fn put(log: &mut Log, offset: i64, key: &str) {
    log.put(offset, &Batch::of(&[(key, "value")]));
}

fn put_tombstone(log: &mut Log, offset: i64, key: &str) {
    let mut batch = KeyedBatch::of(&[(Some(key.to_owned()), None)]).encode();
    batch[..8].copy_from_slice(&offset.to_be_bytes());
    batch[12..16].copy_from_slice(&log.leader_epoch.to_be_bytes());
    log.batches.insert(offset, batch);
}

#[test]
fn an_interrupted_mirror_stops_only_the_partitions_that_have_missed_a_tombstone() {
    let source = Mock::start();
    let (mut destination, ours) = start(1);
    let topics = ["missed", "overwritten", "retained"];
    for topic in topics {
        fill(&mut source.log(topic), &["a", "b"]);
    }
    let mirror = Mirror::create(&destination, &source.address(), "");
    for topic in topics {
        mirror.wait_copied(topic, 2);
    }

    destination.node_mut(1).kill();
    for topic in topics {
        source.log(topic).batches.remove(&0);
        put(&mut source.log(topic), 9, "c");
    }
    put(&mut source.log("overwritten"), 5, "a");
    put_tombstone(&mut source.log("retained"), 5, "a");
    destination = destination.start_all();
    mirror.wait_copied("overwritten", 10);
    mirror.wait_copied("retained", 10);
    mirror.run("verify --topics overwritten|retained");
    let problem = mirror.wait_problem("missed", ProblemKind::RecordsDeleted);
    assert_mentions(&problem, &["tombstone", "0"]);

    destination.node_mut(1).kill();
    let _destination = destination.start_all();
    mirror.wait_problem("missed", ProblemKind::RecordsDeleted);
    assert_mentions(&mirror.fails("promote"), &["missed", "resync"]);
    mirror.run("resync");
    mirror.wait_copied("missed", 10);
    assert_eq!(offsets_of(&read(&ours, "missed", 0)), [1, 9]);
}

#[test]
fn a_slow_first_copy_restarts_only_if_it_has_missed_a_tombstone() {
    let source = Mock::start();
    let (mut destination, ours) = start(1);
    let topics = ["missed", "overwritten"];
    for topic in topics {
        let mut log = source.log(topic);
        fill(&mut log, &["a", "b"]);
        put(&mut log, 5, "c");
        put(&mut log, 9, "d");
        log.withheld_from = Some(5);
    }
    let mirror = Mirror::create(&destination, &source.address(), "");
    for topic in topics {
        mirror.wait_status(topic, |it| it.end_offset == 2);
        let mut log = source.log(topic);
        log.batches.remove(&0);
        log.withheld_from = Some(9);
    }
    // The gap is imported before the restart, and the last record has none before it.
    for topic in topics {
        mirror.wait_status(topic, |it| it.end_offset == 6);
    }
    destination.node_mut(1).kill();
    put(&mut source.log("missed"), 6, "e");
    put(&mut source.log("overwritten"), 6, "a");
    for topic in topics {
        let mut log = source.log(topic);
        log.batches.remove(&9);
        log.withheld_from = None;
    }
    let _destination = destination.start_all();
    for topic in topics {
        mirror.wait_copied(topic, 7);
    }
    assert_eq!(offsets_of(&read(&ours, "missed", 0)), [1, 5, 6]);
    assert_eq!(offsets_of(&read(&ours, "overwritten", 0)), [0, 1, 5, 6]);
}

#[test]
fn verify_reports_a_key_that_only_the_copy_has() {
    let source = Mock::start();
    let (destination, _) = start(1);
    fill(&mut source.log("revived"), &["a", "b", "c"]);
    fill(&mut source.log("overwritten"), &["a", "b", "b"]);
    fill(&mut source.log("deleted"), &["a", "b"]);
    put_tombstone(&mut source.log("deleted"), 2, "b");
    put(&mut source.log("deleted"), 3, "c");
    let mirror = Mirror::create(&destination, &source.address(), "");
    for (topic, end) in [("revived", 3), ("overwritten", 3), ("deleted", 4)] {
        mirror.wait_copied(topic, end);
        source.log(topic).batches.remove(&1);
    }
    source.log("deleted").batches.remove(&2);
    mirror.run("verify --topics overwritten|deleted");
    let report = mirror.fails_with(3, "verify --topics revived");
    assert_mentions(&report, &["revived", "1", "resync"]);
}

#[test]
fn a_mirror_continues_after_the_source_has_compacted_transactions_and_markers() {
    let (source, theirs) = start(1);
    let (destination, ours) = start(1);
    let configs = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "0"),
        ("min.compaction.lag.ms", "3600000"),
    ];
    theirs.create("table", 1, &configs);
    let mut producer = Producer::start(&theirs, Protocol::Two, "writer", TRANSACTION_TIMEOUT_MS);
    assert_eq!(producer.produce("table", 0, "aborted"), code::NONE);
    assert_eq!(producer.end(false), code::NONE);
    let overwrite = KeyedBatch::of(&[pair("busy", "value")]).encode();
    append(&theirs, "table", overwrite.clone());
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied("table", 3);

    mirror.run("pause");
    drave(
        &source,
        "topic alter table --config min.compaction.lag.ms=0 --config max.compaction.lag.ms=1",
    );
    eventually("the source to compact records that are not copied", || {
        append(&theirs, "table", overwrite.clone());
        (read(&theirs, "table", 0).first()?.offset > 5).then_some(())
    });
    mirror.run("resume");
    let end = theirs.end("table", 0);
    mirror.wait_copied("table", end);
    mirror.run("verify");
    eventually("the copy's own compaction", || {
        (offsets_of(&read(&ours, "table", 0)) == [end - 1]).then_some(())
    });
    mirror.run("verify");
    mirror.run("promote --quiet-period 0");
}
