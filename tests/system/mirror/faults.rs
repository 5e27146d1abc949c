//! A fault stops only the affected partition, and `describe` names its offset.

use std::time::Duration;

use drave_api::mirror::ProblemKind;
use drave_config::limits::FETCH_BYTES_MAX;

use super::mock::Mock;
use super::operator::Mirror;
use super::{assert_mentions, assert_same, start, write};
use crate::cluster::batch::Batch;
use crate::cluster::corruption::noise;
use crate::cluster::kafka::eventually;
use crate::cluster::small_disk::{self, FileSystem, MIB};

#[test]
fn deleting_or_recreating_a_source_topic_keeps_the_mirrored_topic() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    let topics = ["deleted", "recreated", "healthy"];
    for topic in topics {
        theirs.create(topic, 1, &[]);
        write(&theirs, topic, 13);
    }
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    for topic in topics {
        mirror.wait_copied(topic, 13);
    }
    theirs.delete("deleted");
    theirs.delete("recreated");
    theirs.create("recreated", 1, &[]);
    // The new topic's second batch starts exactly at the mirrored topic's end offset.
    write(&theirs, "recreated", 13);
    write(&theirs, "recreated", 7);
    for (topic, kind) in [
        ("deleted", ProblemKind::SourceDeleted),
        ("recreated", ProblemKind::Diverged),
    ] {
        assert_mentions(&mirror.wait_problem(topic, kind), &["13"]);
        assert_eq!(ours.read_all(topic, 0).len(), 13);
    }
    write(&theirs, "healthy", 1);
    mirror.wait_copied("healthy", 14);
    mirror.fails("verify --topics recreated");
    mirror.fails("promote --yes --topics recreated");

    // Apply the two remedies.
    ours.delete("recreated");
    mirror.run("promote --now --yes --topics deleted");
    assert_eq!(write(&ours, "deleted", 1), 13);
    mirror.wait_copied("recreated", 20);
    assert_same(&theirs, &ours, "recreated", 0);
}

#[test]
fn a_source_truncated_below_the_mirrored_offset_is_reported_as_diverged() {
    let (source, (mut destination, ours)) = (Mock::start(), start(1));
    let topics = ["shorter", "same-length", "longer", "elected"];
    for topic in topics {
        source.log(topic).append(20, "old");
    }
    let mirror = Mirror::create(&destination, &source.address(), "");
    for topic in topics {
        mirror.wait_copied(topic, 20);
    }
    source.log("shorter").truncate(15);
    source.log("same-length").truncate(19).append(1, "new");
    source.log("longer").truncate(19).append(9, "new");
    source.log("elected").truncate(20).append(1, "new");
    for (topic, offset) in topics.into_iter().zip(["15", "19", "19"]) {
        assert_mentions(
            &mirror.wait_problem(topic, ProblemKind::Diverged),
            &[offset],
        );
    }
    mirror.wait_copied("elected", 21);

    destination.node_mut(1).kill();
    source.log("shorter").append(9, "new");
    let _destination = destination.start_all();
    for topic in &topics[..3] {
        mirror.wait_problem(topic, ProblemKind::Diverged);
        let values = ours.read_all(topic, 0).into_iter().map(|it| it.value);
        assert_eq!(Vec::from_iter(values), [b"old"; 20], "{topic}");
    }
}

#[test]
fn a_corrupt_or_oversized_batch_is_reported_and_not_skipped() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    let flip = || source.log("corrupt").batches.get_mut(&13).unwrap()[70] ^= 1;
    source.log("corrupt").append(20, "value");
    flip();
    source
        .log("oversized")
        .append(13, "value")
        .append(1, &"x".repeat(FETCH_BYTES_MAX))
        .append(1, "value");
    // This batch exceeds max.message.bytes, which the source may have lowered after the write.
    source.log("large").append(1, &"x".repeat(3 << 20));
    let mirror = Mirror::create(&destination, &source.address(), "");
    for topic in ["corrupt", "oversized"] {
        assert_mentions(
            &mirror.wait_problem(topic, ProblemKind::InvalidBatch),
            &["13"],
        );
        assert_eq!(ours.read_all(topic, 0).len(), 13, "{topic}");
    }
    mirror.wait_copied("large", 1);
    assert_eq!(ours.read_all("large", 0)[0].value.len(), 3 << 20);
    flip();
    mirror.wait_copied("corrupt", 20);
    mirror.run("verify --topics corrupt|large");
}

#[test]
fn raising_or_removing_the_rate_limit_takes_effect_immediately() {
    let (source, (destination, _)) = (Mock::start(), start(1));
    let value = noise(1, 50_000);
    source.log("orders").append(1, &value);
    let mirror = Mirror::create(&destination, &source.address(), "--rate 1");
    mirror.wait_copied("orders", 1);
    source.log("orders").append(1, &value);
    mirror.run("update --rate 1000000");
    mirror.wait_copied("orders", 2);
    mirror.run("update --rate 1");
    source.log("orders").append(1, &value);
    mirror.run("update --no-rate");
    mirror.wait_copied("orders", 3);
}

#[test]
fn a_mirror_waits_for_the_throttle_time_of_the_source() {
    const THROTTLE: Duration = Duration::from_millis(700);
    let (source, (destination, _)) = (Mock::start(), start(1));
    source.log("orders").append(1, "value");
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("orders", 1);
    source.throttle(THROTTLE);
    source.log("orders").append(1, "value");
    let times = eventually("three requests", || {
        Some(source.throttled_at()).filter(|it| it.len() >= 3)
    });
    assert!(
        times.windows(2).all(|it| it[1] - it[0] >= THROTTLE),
        "{times:?}"
    );
    source.throttle(Duration::ZERO);
    mirror.wait_copied("orders", 2);
}

#[test]
fn a_broker_starts_and_serves_while_the_source_is_unreachable() {
    let ((mut source, theirs), (mut destination, ours)) = (start(1), start(1));
    theirs.create("orders", 1, &[]);
    write(&theirs, "orders", 5);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied("orders", 5);
    source.node_mut(1).kill();
    destination.node_mut(1).kill();
    let _destination = destination.start_all();
    ours.create("local", 1, &[]);
    write(&ours, "local", 1);
    assert_eq!(ours.read_all("orders", 0).len(), 5);
    let message = mirror.wait_problem("orders", ProblemKind::SourceUnavailable);
    assert!(message.contains(&source.bootstrap()), "{message}");

    let _source = source.start_all();
    write(&theirs, "orders", 1);
    mirror.wait_copied("orders", 6);
    assert_same(&theirs, &ours, "orders", 0);
    mirror.wait(|it| it.problems.is_empty().then_some(()));
}

#[test]
fn create_fails_while_the_source_is_down_and_the_mirror_keeps_retrying() {
    let (mut source, theirs) = start(1);
    let (destination, _) = start(1);
    theirs.create("orders", 1, &[]);
    write(&theirs, "orders", 5);
    source.node_mut(1).kill();
    let mirror = Mirror::create_failing(&destination, &source.bootstrap(), "");
    let _source = source.start_all();
    mirror.wait_copied("orders", 5);
}

#[test]
fn mirroring_resumes_after_a_full_disk_is_freed() {
    let Some((destination, disk)) = small_disk::start(FileSystem::Tmpfs(300 * MIB), &[]) else {
        return;
    };
    let (source, ours) = (Mock::start(), destination.kafka());
    disk.leave_free(40 * MIB);
    source.log("orders").append(80, &noise(1, 900_000));
    let mirror = Mirror::create(&destination, &source.address(), "");
    assert_mentions(
        &mirror.wait_problem("orders", ProblemKind::Local),
        &["disk"],
    );
    assert!(ours.read_all("orders", 0).len() < 80);
    disk.resize(600 * MIB);
    mirror.wait_copied("orders", 80);
    assert_eq!(ours.read_all("orders", 0).len(), 80);
    mirror.run("verify");
}

#[test]
fn mirroring_stops_if_compaction_may_have_removed_an_open_transactions_marker() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    let transactional = Batch {
        attributes: 1 << 4,
        ..Batch::of(&[("key", "value")]).by(7, 0, 0)
    };
    for topic in ["gone", "survives"] {
        let mut log = source.log(topic);
        log.configs
            .extend([("cleanup.policy", "compact"), ("delete.retention.ms", "0")]);
        log.put(0, &transactional);
        // The transaction's second batch is in a later response than its first batch.
        log.append(3, &"x".repeat(600_000)).put(4, &transactional);
    }
    let mirror = Mirror::create(&destination, &source.address(), "");
    for (topic, removed) in [("gone", &[0, 4][..]), ("survives", &[0])] {
        mirror.wait_copied(topic, 5);
        let mut log = source.log(topic);
        log.batches.retain(|offset, _| !removed.contains(offset));
        log.put(9, &transactional);
    }
    mirror.wait_copied("survives", 10);
    let problem = mirror.wait_problem("gone", ProblemKind::RecordsDeleted);
    assert_mentions(&problem, &["transaction", "0"]);
    assert_eq!(ours.end("gone", 0), 5);
}
