//! The configs of a group follow the source while its offsets do.

use super::offsets::join;
use super::operator::{Mirror, drave};
use super::{assert_mentions, overrides, start, write};
use crate::cluster::Cluster;
use crate::cluster::groups::{GROUP_RESOURCE, commit, committed, configure, wait_for_feature};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::share_groups::alter;

const TOPIC: &str = "jobs";
const TIMEOUT: &str = "consumer.session.timeout.ms";
const ORDERING: &str = "share.ordering";
/// The source describes this config only while it is set.
const OFFLOAD: &str = "consumer.assignor.offload.enable";

#[track_caller]
fn set(kafka: &Kafka, group: &str, name: &str, value: Option<&str>) {
    assert_eq!(configure(kafka, group, name, value), code::NONE);
}

fn get(kafka: &Kafka, group: &str, name: &str) -> Option<String> {
    overrides(kafka, GROUP_RESOURCE, group).remove(name)
}

#[test]
fn group_configs_follow_the_source_until_the_group_moves_or_its_topic_is_promoted() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    theirs.create(TOPIC, 1, &[]);
    write(&theirs, TOPIC, 10);
    wait_for_feature(&theirs, "share.version");
    assert_eq!(alter(&theirs, "workers", TOPIC, 0), code::NONE);
    set(&theirs, "workers", ORDERING, Some("key"));
    let groups = ["kept", "reverted", "moved", "unselected"];
    for group in groups {
        commit(&theirs, TOPIC, group, 5, "");
        set(&theirs, group, TIMEOUT, Some("50000"));
    }
    set(&theirs, "reverted", OFFLOAD, Some("false"));
    let are_set = || groups.map(|it| get(&ours, it, TIMEOUT).is_some());
    let flags = "--groups workers|kept|reverted|moved";
    let mirror = Mirror::create(&destination, &source.bootstrap(), flags);
    assert!(!mirror.run("describe --wait").contains("configs"));
    assert_eq!(are_set(), [true, true, true, false]);
    assert!(get(&ours, "reverted", OFFLOAD).is_some());

    set(&theirs, "reverted", TIMEOUT, None);
    set(&theirs, "reverted", OFFLOAD, None);
    commit(&ours, TOPIC, "moved", 6, "");
    // A pass that began before the commit can still copy the group's configs.
    mirror.run("describe --wait");
    set(&ours, "moved", TIMEOUT, None);
    mirror.run("describe --wait");
    assert_eq!(are_set(), [true, false, false, false]);
    assert_eq!(get(&ours, "reverted", OFFLOAD), None);

    mirror.run("promote --now --yes");
    mirror.wait_synced();
    set(&theirs, "workers", ORDERING, None);
    mirror.wait_synced();
    mirror.wait_synced();
    assert_eq!(get(&ours, "workers", ORDERING).as_deref(), Some("key"));
}

#[test]
fn group_configs_that_the_mirror_may_not_read_are_a_warning() {
    let flags = ["--authorizer=on", "--allow-everyone-if-no-acl-found=true"];
    let (source, (destination, ours)) = (Cluster::start_with(1, &flags), start(1));
    let theirs = source.kafka();
    theirs.create(TOPIC, 1, &[]);
    write(&theirs, TOPIC, 10);
    commit(&theirs, TOPIC, "billing", 5, "");
    drave(&source, "acl allow ANONYMOUS describe group:billing");
    set(&ours, "billing", TIMEOUT, Some("50000"));
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied(TOPIC, 10);
    let printed = mirror.run("promote --quiet-period 0");
    assert_mentions(&printed, &["DescribeConfigs", "billing"]);
    assert_eq!(committed(&ours, TOPIC, "billing").0, 5);
    assert!(get(&ours, "billing", TIMEOUT).is_some());
}

#[test]
fn a_running_group_of_the_same_name_keeps_its_configs() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    theirs.create(TOPIC, 1, &[]);
    write(&theirs, TOPIC, 10);
    join(&ours, "running");
    for group in ["running", "copied"] {
        commit(&theirs, TOPIC, group, 5, "");
        set(&theirs, group, TIMEOUT, Some("50000"));
    }
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    eventually("the copied config", || get(&ours, "copied", TIMEOUT));
    mirror.wait_synced();
    assert_eq!(get(&ours, "running", TIMEOUT), None);
}

#[test]
fn a_dead_letter_topic_that_is_not_copied_is_a_warning() {
    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    let (queue, configs) = (
        "dlq.jobs",
        [("errors.deadletterqueue.group.enable", "true")],
    );
    theirs.create(TOPIC, 1, &[]);
    theirs.create(queue, 1, &configs);
    write(&theirs, TOPIC, 10);
    wait_for_feature(&theirs, "share.version");
    assert_eq!(alter(&theirs, "workers", TOPIC, 0), code::NONE);
    let name = "errors.deadletterqueue.topic.name";
    set(&theirs, "workers", name, Some(queue));
    let mirror = Mirror::create(&destination, &source.bootstrap(), "--topics jobs");
    assert!(mirror.run("describe --wait").contains("dead-letter topic"));

    ours.create(queue, 1, &configs);
    mirror.wait_synced();
    assert!(!mirror.run("describe --wait").contains("dead-letter topic"));
}

#[test]
fn a_dead_letter_topic_with_a_wrong_prefix_is_copied_with_a_warning() {
    let any_prefix = ["--errors-deadletterqueue-topic-name-prefix=jobs"];
    let source = crate::cluster::Cluster::start_with(1, &any_prefix);
    let (theirs, (destination, ours)) = (source.kafka(), start(1));
    wait_for_feature(&theirs, "share.version");
    theirs.create(TOPIC, 1, &[]);
    ours.create("jobs-dlq", 1, &[]);
    write(&theirs, TOPIC, 10);
    assert_eq!(alter(&theirs, "workers", TOPIC, 0), code::NONE);
    let name = "errors.deadletterqueue.topic.name";
    set(&theirs, "workers", name, Some("jobs-dlq"));
    let mirror = Mirror::create(&destination, &source.bootstrap(), "--topics jobs");
    assert!(mirror.run("describe --wait").contains("rejects or limits"));
    assert_eq!(get(&ours, "workers", name).as_deref(), Some("jobs-dlq"));
}
