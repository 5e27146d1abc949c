//! Records and commits that reach the source around a cutover are copied or reported.

use drave_metadata::state::account::{Cause, Row};

use super::mock::{DENIED_GROUP, Mock};
use super::operator::{Mirror, drave, finish};
use super::{assert_mentions, start, write};
use crate::cluster::batch::Batch;
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{Kafka, code, eventually, produce_request};
use crate::cluster::ledger::wait_in_sync;

/// Appends 10 orders, and commits offset 2 for a group.
fn add_orders(source: &Mock, group: &'static str) {
    let mut log = source.log("orders");
    log.append(10, "order").committed.insert(group, 2);
}

#[test]
fn records_above_the_high_watermark_of_the_source_block_the_promotion() {
    let ((mut source, theirs), (destination, ours)) = (start(3), start(1));
    theirs.create("orders", 1, &[("min.insync.replicas", "3")]);
    wait_in_sync(&source.addresses(), &["orders"]);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied("orders", 0);
    let leader = eventually("a leader", || theirs.leaders("orders").ok()?.remove(&0));
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    source.node_mut(follower).kill();
    let theirs = Kafka::new(&source.bootstrap_without(follower));
    eventually("records with acks=1", || {
        let request = produce_request("orders", 0, 1, Batch::of(&[("k", "v"); 5]).encode());
        let response = theirs.leader("orders", 0).ok()?.call(9, &request).ok()?;
        (response.responses[0].partition_responses[0].error_code == code::NONE).then_some(())
    });
    // A source without one broker can also make the promotion time out for other reasons.
    eventually("a refusal that names the high watermark", || {
        let refusal = mirror.fails("promote --quiet-period 0 --wait-timeout 1");
        refusal.find("offsets above its high watermark 0")
    });

    source.node_mut(follower).start();
    mirror.run("promote --quiet-period 0");
    assert!(ours.end("orders", 0) >= 5);
    assert_eq!(ours.end("orders", 0), theirs.end("orders", 0));
}

#[test]
fn commits_for_a_promoted_input_are_copied_with_the_promotion_of_the_output() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    for topic in ["orders", "invoices"] {
        theirs.create(topic, 1, &[]);
    }
    write(&theirs, "orders", 10);
    for group in ["billing", "replayed"] {
        commit(&theirs, "orders", group, 2, "");
    }
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied("orders", 10);
    mirror.run("promote --topics orders --quiet-period 0");
    commit(&ours, "orders", "replayed", 0, "");
    commit(&theirs, "orders", "billing", 10, "");
    write(&theirs, "invoices", 10);
    mirror.run("promote --quiet-period 0");
    let offsets = ["billing", "replayed"].map(|it| committed(&ours, "orders", it).0);
    assert_eq!(offsets, [10, 0]);
}

#[test]
fn late_commits_that_are_not_copied_block_the_next_promotion() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    add_orders(&source, "billing");
    source.log("invoices").append(2, "invoice");
    source.log("other").append(1, "value");
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("orders", 10);
    mirror.run("promote --topics orders|invoices --quiet-period 0");

    // Only the source has the output for these commits.
    source.log("invoices").append(7, "invoice");
    mirror.wait_problem_message("not copied: 7");
    source.log("orders").committed.insert("billing", 9);
    assert_mentions(
        &mirror.fails("promote --quiet-period 0"),
        &["billing", "orders"],
    );
    assert_eq!(mirror.counts(Some("billing")), (0, 7));
    assert_eq!(committed(&ours, "orders", "billing").0, 2);
    commit(&ours, "orders", "billing", 9, "");
    source.log("orders").committed.insert("newcomer", 4);
    assert_mentions(
        &mirror.fails("promote --quiet-period 0"),
        &["newcomer", "orders"],
    );
    source.log("orders").committed.remove("newcomer");
    mirror.run("promote --quiet-period 0");
}

#[test]
fn a_group_that_moves_before_its_last_commit_is_copied_is_reported_with_a_count() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    let groups = ["hasty", "patient"];
    source
        .log("orders")
        .append(100, "order")
        .committed
        .extend(groups.map(|it| (it, 20)));
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.run("describe --wait");

    // The first group passes its last offset in the source before the mirror reads that offset.
    commit(&ours, "orders", "hasty", 90, "");
    source
        .log("orders")
        .committed
        .extend(groups.map(|it| (it, 57)));
    let described = mirror.run("describe --wait");
    assert_mentions(&described, &["hasty", "REPEATED", "37"]);
    assert!(!described.contains("patient"));
    assert_eq!(groups.map(|it| committed(&ours, "orders", it).0), [90, 57]);

    assert_mentions(&mirror.run("promote --quiet-period 0"), &["hasty", "37"]);
    source.log("orders").committed.insert("patient", 100);
    mirror.run("describe --wait");
    assert_eq!(committed(&ours, "orders", "patient").0, 100);
    assert_mentions(&mirror.run("delete"), &["hasty", "37"]);
}

#[test]
fn a_group_that_has_consumed_late_writes_in_the_source_is_reported_with_a_count() {
    let (source, (destination, _)) = (Mock::start(), start(1));
    (source.log("orders").append(10, "order").committed).insert("billing", 10);
    source.log("invoices").append(10, "invoice");
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("orders", 10);
    mirror.run("promote --topics orders --quiet-period 0");
    (source.log("orders").append(8, "order").committed).insert("billing", 17);
    source.log("invoices").append(7, "invoice");
    let report = mirror.run("promote --quiet-period 0");
    assert_mentions(&report, &["billing", "7"]);
    assert_eq!(mirror.counts(Some("billing")), (0, 7));
}

#[test]
fn a_promotion_requires_30_quiet_seconds_by_default() {
    let (source, (destination, _)) = (Mock::start(), start(1));
    // The open transaction keeps the promotion undecided.
    source.log("orders").append(1, "order").stable = Some(0);
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("orders", 1);
    let command = mirror.spawn("promote");
    assert_eq!(mirror.wait(|it| it.promotion.clone()).quiet_ms, 30_000);
    mirror.run("pause");
    finish(command, false);
}

#[test]
fn a_source_that_cannot_list_acls_is_promoted_with_a_warning() {
    let (source, (destination, _)) = (Mock::start(), start(1));
    source.fail_acls(kafka_protocol::ResponseError::UnknownServerError.code());
    source.log("orders").append(1, "order");
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("orders", 1);
    assert_mentions(
        &mirror.run("promote --quiet-period 0 --wait-timeout 20"),
        &["ACLs", "checked"],
    );
}

#[test]
fn a_commit_whose_output_is_written_during_a_pass_is_not_copied() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    add_orders(&source, "billing");
    source.log("invoices").append(2, "invoice");
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("orders", 10);
    mirror.run("promote --quiet-period 0");
    mirror.run("describe --wait");
    source.before_offset_fetch(Box::new(|logs| {
        logs.get_mut("invoices").unwrap().append(7, "invoice");
        logs.get_mut("orders")
            .unwrap()
            .committed
            .insert("billing", 9);
    }));
    mirror.wait_problem_message("not copied: 7");
    assert_eq!(committed(&ours, "orders", "billing").0, 2);
}

#[test]
fn late_commits_survive_a_new_local_partition_but_not_a_deleted_source_topic() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    for topic in ["orders", "invoices", "other"] {
        theirs.create(topic, 1, &[]);
    }
    write(&theirs, "orders", 10);
    commit(&theirs, "orders", "billing", 2, "");
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied("orders", 10);
    mirror.run("promote --topics orders|invoices --quiet-period 0");
    drave(&destination, "topic alter invoices --partitions 2");
    commit(&theirs, "orders", "billing", 5, "");
    mirror.run("describe --wait");
    assert_eq!(committed(&ours, "orders", "billing").0, 5);

    drave(&source, "topic delete invoices");
    mirror.run("describe --wait");
    let unknown = Row::new(Some("invoices"), None, Cause::RecordsNotCopied).unknown(true);
    assert_eq!(mirror.wait(|it| Some(it.account.clone())).rows(), [unknown]);
    commit(&theirs, "orders", "billing", 9, "");
    assert_mentions(
        &mirror.fails("promote --quiet-period 0"),
        &["billing", "output", "reset"],
    );
    assert_eq!(committed(&ours, "orders", "billing").0, 5);
    commit(&ours, "orders", "billing", 9, "");
    mirror.run("promote --quiet-period 0");
}

#[test]
fn a_group_without_a_local_offset_blocks_only_if_it_has_committed_in_the_source() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    add_orders(&source, "retired");
    source.log("other").append(1, "value");
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("orders", 10);
    mirror.run("promote --topics orders --quiet-period 0");
    drave(&destination, "group delete retired");
    assert_mentions(&mirror.run("describe --wait"), &["retired"]);

    commit(&ours, "other", "moved", 1, "");
    source.log("orders").committed.insert("moved", 4);
    assert_mentions(
        &mirror.fails("promote --quiet-period 0"),
        &["moved", "orders"],
    );
    source.log("orders").committed.remove("moved");
    mirror.run("promote --quiet-period 0");
}

#[test]
fn a_forced_promotion_prints_the_obstacles_from_before_the_loss_of_the_source() {
    let (source, (destination, _)) = (Mock::start(), start(1));
    source
        .log("orders")
        .append(1, "order")
        .committed
        .insert(DENIED_GROUP, 0);
    let mirror = Mirror::create_failing(&destination, &source.address(), "");
    mirror.wait_copied("orders", 1);
    assert_mentions(&mirror.fails("describe --wait"), &[DENIED_GROUP]);
    drop(source);
    mirror.wait(|it| {
        let findings = &it.readiness.findings;
        findings
            .iter()
            .position(|it| it.message.contains("last complete check"))
    });
    assert_mentions(&mirror.run("promote --now"), &[DENIED_GROUP]);
}
