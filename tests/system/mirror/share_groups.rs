//! The start offsets of a share group follow the source until the group has migrated.

use super::operator::{Mirror, drave};
use super::{assert_mentions, start, write};
use crate::cluster::batch::Batch;
use crate::cluster::groups::{commit, wait_for_feature};
use crate::cluster::kafka::{Kafka, code, eventually, produce_request};
use crate::share_groups::{alter, another, start_offset};

/// The name of the topic, and of its share group.
const JOBS: &str = "jobs";

fn set_start(kafka: &Kafka, group: &str, offset: i64) {
    wait_for_feature(kafka, "share.version");
    assert_eq!(alter(kafka, group, JOBS, offset), code::NONE);
}

#[test]
fn a_share_group_keeps_its_backlog_and_follows_resets_until_it_has_members_here() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    theirs.create(JOBS, 1, &[]);
    write(&theirs, JOBS, 10);
    set_start(&theirs, JOBS, 7);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    assert_mentions(&mirror.run("describe --wait"), &["share", JOBS]);
    assert_eq!(start_offset(&ours, JOBS, JOBS), 7);
    assert_eq!(
        mirror.counts(Some(JOBS)),
        (0, 3),
        "possible acknowledgements"
    );
    set_start(&theirs, JOBS, 4);
    mirror.run("promote --quiet-period 0");
    assert_eq!(another(&ours, JOBS, "member").acquire(60_000), [(4, 9, 1)]);

    set_start(&theirs, JOBS, 10);
    assert_mentions(&mirror.run("describe --wait"), &["REPEATED", "6", JOBS]);
    assert_eq!(start_offset(&ours, JOBS, JOBS), 4);
}

#[test]
fn a_share_group_that_is_not_copied_is_named() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    theirs.create(JOBS, 1, &[]);
    write(&theirs, JOBS, 10);
    set_start(&theirs, "taken", 3);
    ours.create("local", 1, &[]);
    commit(&ours, "local", "taken", 0, "");
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied(JOBS, 10);
    assert_mentions(
        &mirror.fails("promote --quiet-period 0"),
        &["share", "taken"],
    );
    drave(&destination, "group delete taken");
    mirror.run("promote --quiet-period 0");
    assert_eq!(start_offset(&ours, "taken", JOBS), 3);

    set_start(&theirs, "newcomer", 5);
    assert_mentions(&mirror.fails("describe --wait"), &["newcomer", JOBS]);
}

#[test]
fn a_partition_with_records_and_without_a_start_offset_blocks_the_promotion() {
    let ((source, theirs), (destination, _)) = (start(1), start(1));
    theirs.create(JOBS, 2, &[]);
    set_start(&theirs, "workers", 0);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.run("describe --wait");
    eventually("a record in partition 1", || {
        let request = produce_request(JOBS, 1, -1, Batch::of(&[("k", "v")]).encode());
        let response = theirs.leader(JOBS, 1).ok()?.call(9, &request).ok()?;
        (response.responses[0].partition_responses[0].error_code == code::NONE).then_some(())
    });
    assert_mentions(
        &mirror.fails("promote --quiet-period 0"),
        &["workers", JOBS, "1"],
    );
    mirror.run("update --groups other");
    mirror.run("promote --quiet-period 0");
}
