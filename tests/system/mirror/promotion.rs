//! Planned promotions, and `promote --now` after the loss of the source.

use std::time::Duration;

use drave_api::mirror::FindingKind;
use drave_metadata::state::mirrors::Phase;

use super::mock::Mock;
use super::operator::{Mirror, drave, finish};
use super::{
    TRANSACTION_TIMEOUT_MS, append, assert_mentions, assert_same, produce_error, read_committed,
    start, write,
};
use crate::cluster::batch::Batch;
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::transactions::{Producer, Protocol};

#[test]
fn only_topics_that_are_no_longer_written_can_be_promoted() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    for topic in ["idle", "busy", "empty"] {
        theirs.create(topic, 1, &[]);
    }
    write(&theirs, "idle", 3);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    for (topic, end) in [("idle", 3), ("busy", 0), ("empty", 0)] {
        mirror.wait_copied(topic, end);
    }
    let under_load = |command, succeeds| {
        let mut command = mirror.spawn(command);
        eventually("the command to exit", || {
            write(&theirs, "busy", 1);
            command.try_wait().unwrap()
        });
        finish(command, succeeds)
    };
    let refusal = under_load("promote --yes --quiet-period 60", false);
    assert_mentions(&refusal, &["busy", "offset", "advanced"]);
    assert_eq!(produce_error(&ours, "idle"), code::POLICY_VIOLATION);

    under_load("promote --yes --quiet-period 1 --topics idle|empty", true);
    assert_eq!(write(&ours, "empty", 1), 0);
    assert_eq!(produce_error(&ours, "busy"), code::POLICY_VIOLATION);
    // A promoted topic follows neither writes nor deletions.
    write(&theirs, "idle", 5);
    theirs.delete_before("idle", 2);
    mirror.wait_copied("busy", write(&theirs, "busy", 1) + 1);
    assert_same(&theirs, &ours, "busy", 0);
    assert_eq!(write(&ours, "idle", 1), 3);
    assert_eq!(ours.read_all("idle", 0).len(), 4);
    mirror.run("verify --topics busy|empty");
    assert_mentions(&mirror.fails("verify"), &["idle", "promoted", "3"]);
    drave(&source, "topic alter empty --partitions 2");
    assert_mentions(
        &mirror.fails("verify --topics empty"),
        &["more", "partitions"],
    );
}

#[test]
fn promote_arm_promotes_each_topic_when_its_source_becomes_idle() {
    let ((source, theirs), (mut destination, ours)) = (start(1), start(1));
    for topic in ["idle", "busy"] {
        theirs.create(topic, 1, &[]);
    }
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    let wait_error = |topic, error| {
        eventually(&format!("error {error} from {topic}"), || {
            (produce_error(&ours, topic) == error).then_some(())
        })
    };
    assert!(
        mirror
            .run("promote --arm --quiet-period 600")
            .contains("delivery.timeout.ms")
    );
    wait_error("idle", code::NOT_ENOUGH_REPLICAS);
    mirror.run("promote --disarm");
    wait_error("idle", code::POLICY_VIOLATION);

    let mut command = mirror.spawn("promote --arm --quiet-period 8");
    eventually("the command to exit", || {
        write(&theirs, "busy", 1);
        command.try_wait().unwrap()
    });
    finish(command, true);
    destination.node_mut(1).kill();
    let _destination = destination.start_all();
    mirror.wait(|it| {
        write(&theirs, "busy", 1);
        (it.topics[1].phase == Phase::Promoted).then_some(())
    });
    assert_eq!(produce_error(&ours, "busy"), code::NOT_ENOUGH_REPLICAS);
    let end = theirs.end("busy", 0);
    commit(&theirs, "busy", "app", end, "");
    wait_error("busy", code::NONE);
    assert_eq!(
        (ours.end("busy", 0), committed(&ours, "busy", "app").0),
        (end + 1, end)
    );

    write(&theirs, "idle", 1);
    mirror.wait_problem_message("idle-0 was promoted");
    mirror.fails("describe --wait");
    assert_mentions(&mirror.fails_with(4, "delete"), &["warning", "idle"]);
}

#[test]
fn new_producers_that_reuse_source_producer_ids_lose_no_records() {
    let ((source, theirs), (mut destination, ours)) = (start(1), start(1));
    theirs.create("orders", 1, &[]);
    let ids = [(); 3].map(|()| ours.producer_id().unwrap().0);
    let batch = |value, id, epoch| Batch::of(&[("key", value)]).by(id, epoch, 0).encode();
    // If the source's producer state were kept, an equal producer epoch could make a new batch a
    // duplicate, and a higher epoch could fence the new producer.
    for (id, epoch) in ids.into_iter().zip([0, 9, 0]) {
        append(&theirs, "orders", batch("old", id, epoch));
    }
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied("orders", 3);
    mirror.run("promote --yes --quiet-period 1");
    let produce = |ids: &[i64]| {
        for (offset, id) in (3..).zip(ids) {
            assert_eq!(append(&ours, "orders", batch("new", *id, 0)), offset);
        }
    };
    produce(&ids[..2]);
    destination.node_mut(1).kill();
    let _destination = destination.start_all();
    // The first two producers retry their batches, and the third writes for the first time.
    produce(&ids);
    assert_eq!(
        read_committed(&ours, "orders"),
        ["old", "old", "old", "new", "new", "new"]
    );
}

#[test]
fn a_promotion_waits_for_a_transaction_and_survives_the_loss_of_the_controller() {
    let ((source, theirs), (mut destination, ours)) = (start(1), start(3));
    let topics = ["input", "output"];
    for topic in topics {
        theirs.create(topic, 3, &[]);
    }
    write(&theirs, "input", 4);
    let mut producer = Producer::start(&theirs, Protocol::Two, "app", TRANSACTION_TIMEOUT_MS);
    assert_eq!(producer.produce("output", 0, "result"), code::NONE);
    assert_eq!(producer.commit_offset("app", "input", 4), code::NONE);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied("input", 4);
    mirror.wait_copied("output", 1);
    // Retry, because a leader election can also make the promotion time out.
    eventually("a refusal that names the transaction", || {
        let refusal = mirror.fails("promote --yes --quiet-period 1 --wait-timeout 2");
        refusal.find("output-0 has an open transaction")
    });

    let command = mirror.spawn("promote --yes --quiet-period 1");
    for topic in topics {
        eventually("a retriable error", || {
            let error = produce_error(&ours, topic);
            assert_ne!(error, code::NONE);
            (error == code::NOT_ENOUGH_REPLICAS).then_some(())
        });
    }
    let controller = eventually("a controller", || {
        Some(ours.metadata(&[]).ok()?.controller_id.0).filter(|id| *id >= 0)
    });
    destination.node_mut(controller).kill();
    let ours = Kafka::new(&destination.bootstrap_without(controller));
    mirror.wait_phase("input", Phase::Draining);
    assert_eq!(producer.end(true), code::NONE);
    finish(command, true);

    assert_eq!(committed(&ours, "input", "app").0, 4);
    assert_eq!(read_committed(&ours, "output"), ["result"]);
    for topic in topics {
        for partition in 0..3 {
            let response = ours.produce(topic, partition, Batch::of(&[("key", "new")]).encode());
            assert_eq!(
                (response.error_code, response.base_offset),
                (code::NONE, theirs.end(topic, partition))
            );
        }
    }
}

#[test]
fn promote_now_reports_the_lag_and_aborts_open_transactions() {
    let ((mut source, theirs), (mut destination, ours)) = (start(1), start(1));
    theirs.create("orders", 1, &[]);
    write(&theirs, "orders", 37);
    commit(&theirs, "orders", "app", 30, "");
    let mut old = Producer::start(&theirs, Protocol::Two, "app", TRANSACTION_TIMEOUT_MS);
    assert_eq!(old.produce("orders", 0, "open"), code::NONE);
    // At the mirror's rate, the first of these batches delays the others by 10 minutes.
    let large = "x".repeat(600_000);
    for _ in 0..2 {
        append(&theirs, "orders", Batch::of(&[("key", &large)]).encode());
    }
    write(&theirs, "orders", 122);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "--rate 1000");
    mirror.wait_status("orders", |it| it.lag_records == Some(123));
    eventually("the group's offset", || {
        (committed(&ours, "orders", "app").0 == 30).then_some(())
    });
    source.node_mut(1).kill();

    assert_mentions(&mirror.run("promote --now --yes"), &["orders", "123", "37"]);
    let mut new = Producer::start(&ours, Protocol::Two, "app", TRANSACTION_TIMEOUT_MS);
    assert_eq!(
        [new.produce("orders", 0, "new"), new.end(true)],
        [code::NONE; 2]
    );
    let check = || {
        let values = eventually("the commit marker", || {
            Some(read_committed(&ours, "orders")).filter(|it| it.ends_with(&["new".to_owned()]))
        });
        assert_eq!(values.len(), 39);
        assert!(values[37] == large);
        assert_eq!(committed(&ours, "orders", "app").0, 30);
    };
    check();
    destination.node_mut(1).kill();
    let _destination = destination.start_all();
    check();
}

#[test]
fn slow_lookups_in_the_source_are_no_obstacle_to_a_promotion() {
    let (source, (destination, _)) = (Mock::start(), start(1));
    let topics = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for topic in topics {
        source.log(topic).append(10, "value").start = 5;
        source.log(topic).committed.insert("readers", 5);
    }
    let mirror = Mirror::create(&destination, &source.address(), "");
    for topic in topics {
        mirror.wait_copied(topic, 10);
    }
    // A check looks up each log that starts earlier in the source than in the copy.
    for topic in topics {
        source.log(topic).start = 0;
    }
    // Together, the lookups exceed the timeout of one request, which is 10 s.
    source.delay_lookups(Duration::from_millis(1_400));
    let mut findings = mirror.wait(|it| {
        let readiness = it.readiness.clone();
        let check_ms = readiness.checked_ms_ago?.checked_sub(it.synced_ms_ago?)?;
        (check_ms > 9_000).then_some(readiness.findings)
    });
    findings.retain(|it| it.kind != FindingKind::Warning);
    assert_eq!(findings, []);
}
