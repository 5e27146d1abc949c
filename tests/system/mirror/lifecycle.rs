//! Pausing, limiting and deleting a mirror, and name conflicts with local topics.

use std::time::{Duration, Instant};

use drave_api::mirror::ProblemKind;

use super::mock::Mock;
use super::operator::{Mirror, drave};
use super::{assert_mentions, assert_same, exists, produce_error, start, wait_log_start, write};
use crate::cluster::kafka::code;

#[test]
fn a_paused_mirror_copies_nothing_and_detects_deleted_records_when_it_resumes() {
    let ((source, theirs), (mut destination, ours)) = (start(1), start(1));
    // The log start offsets after the pause.
    let topics = [("kept", 0), ("trimmed", 13), ("lost", 14)];
    for (topic, _) in topics {
        theirs.create(topic, 1, &[]);
        write(&theirs, topic, 13);
    }
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    for (topic, _) in topics {
        mirror.wait_copied(topic, 13);
    }
    mirror.run("pause");
    for (topic, log_start) in topics {
        write(&theirs, topic, 1);
        write(&theirs, topic, 6);
        theirs.delete_before(topic, log_start);
    }
    destination.node_mut(1).terminate();
    destination = destination.start_all();
    assert_eq!(produce_error(&ours, "kept"), code::POLICY_VIOLATION);
    assert_mentions(&drave(&destination, "mirror list"), &["old", "paused"]);
    assert_eq!(ours.end("kept", 0), 13);

    mirror.run("resume");
    for (topic, log_start) in &topics[..2] {
        mirror.wait_copied(topic, 20);
        wait_log_start(&ours, topic, *log_start);
        assert_same(&theirs, &ours, topic, 0);
    }
    assert_mentions(
        &mirror.wait_problem("lost", ProblemKind::RecordsDeleted),
        &["13"],
    );
    assert_eq!(ours.read_all("lost", 0).len(), 13);
    assert_mentions(&mirror.fails("promote --yes"), &["lost", "13"]);
    assert_eq!(produce_error(&ours, "kept"), code::POLICY_VIOLATION);
}

#[test]
fn the_rate_limit_holds_until_it_is_removed() {
    let (source, (destination, _)) = (Mock::start(), start(1));
    // The limit allows 10 records per second, so copying would outlast the test's timeout.
    source.log("orders").append(2_000, &"x".repeat(1_000));
    let started = Instant::now();
    let mirror = Mirror::create(&destination, &source.address(), "--rate 10000");
    let status = mirror.wait_status("orders", |it| it.end_offset >= 15);
    let allowed = 10.0 * (started.elapsed() + Duration::from_secs(1)).as_secs_f64();
    assert!(status.end_offset as f64 <= allowed, "{status:?}");
    assert_eq!(status.lag_records, Some(2_000 - status.end_offset));
    assert!(status.lag_ms > Some(0), "{status:?}");
    let refusal = mirror.fails("promote --yes --quiet-period 1 --wait-timeout 2");
    assert_mentions(&refusal, &["orders", "2000"]);
    mirror.run("update --no-rate");
    mirror.wait_copied("orders", 2_000);
    mirror.run("verify");
}

#[test]
fn a_local_topic_is_neither_overwritten_nor_deleted_with_the_mirror() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    ours.create("taken", 1, &[]);
    write(&ours, "taken", 2);
    let before = ours.read_all("taken", 0);
    for topic in ["taken", "mirrored", "promoted"] {
        source.log(topic).append(5, "value");
    }
    let mirror = Mirror::create(
        &destination,
        &source.address(),
        "--topics mirrored|promoted",
    );
    mirror.fails_with(4, "update --topics .*");
    mirror.wait_copied("mirrored", 5);
    let conflict = mirror.wait(|it| {
        it.problems
            .iter()
            .find(|it| it.kind == ProblemKind::Conflict)
            .cloned()
    });
    assert_mentions(&conflict.message, &["taken"]);
    assert_eq!(write(&ours, "taken", 1), 2);
    mirror.fails(&format!("create --from {}", source.address()));
    mirror.run("promote --yes --topics promoted --quiet-period 1");

    mirror.fails("delete --yes");
    assert!(exists(&ours, "mirrored"));
    mirror.run("delete --delete-topics --yes");
    mirror.fails("describe");
    assert_eq!(ours.read_all("taken", 0)[..2], before);
    assert_eq!(write(&ours, "promoted", 1), 5);
    ours.create("mirrored", 1, &[]);
    assert_eq!(write(&ours, "mirrored", 1), 0);
}
