//! Share groups (KIP-932): Java's KafkaShareConsumer, killed members and brokers, and the responses
//! to individual requests. `DRAVE_TEST_BOOTSTRAP=HOST:PORT,…` sends these requests to Kafka.

pub(crate) mod dead_letters;
mod delivery;
pub(crate) mod java;
pub(crate) mod queues;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;

use kafka_protocol::messages::GroupId;
use kafka_protocol::messages::ShareGroupHeartbeatRequest as Heartbeat;

use self::java::Members;
use self::requests::{Acknowledgement, beat, delete, forget, join};
pub(crate) use self::requests::{Caller, alter, start_offset};
use crate::cli;
use crate::clients::install;
use crate::cluster::batch::Batch;
use crate::cluster::groups::{configure, coordinator, wait_for_feature};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::{self, Cluster, Node, drave, signal, skipped};
use crate::lag::expect_lag;
use crate::names::unique;
use crate::steps::StartBrokers;

const GROUP_ID_NOT_FOUND: i16 = 69;
const NON_EMPTY_GROUP: i16 = 68;
const FENCED_MEMBER_EPOCH: i16 = 110;
const INVALID_RECORD_STATE: i16 = 121;
const SHARE_SESSION_NOT_FOUND: i16 = 122;
const INVALID_SHARE_SESSION_EPOCH: i16 = 123;

/// Kafka's types of acknowledgements.
pub(crate) const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
pub(crate) const REJECT: i8 = 3;

fn shared() -> Kafka {
    let kafka = cluster::shared().kafka();
    wait_for_feature(&kafka, "share.version");
    kafka
}

/// Writes records into a partition, as one batch.
fn write(kafka: &Kafka, topic: &str, partition: i32, values: &[String]) {
    let records: Vec<(&str, &str)> = values.iter().map(|value| ("k", value.as_str())).collect();
    let batch = Batch::of(&records).encode();
    eventually("a write", || {
        let response = kafka.produce(topic, partition, batch.clone());
        (response.error_code == code::NONE).then_some(())
    });
}

/// Returns `count` values with the prefix `kind`.
fn values(kind: &str, count: usize) -> Vec<String> {
    (0..count).map(|at| format!("{kind}-{at}")).collect()
}

/// Creates a topic with one partition, and a group member that reads it from the beginning.
fn member(kafka: &Kafka, name: &str) -> (String, Caller) {
    let topic = unique(name);
    kafka.create(&topic, 1, &[]);
    let reset = Some("earliest");
    let set = configure(kafka, &topic, "share.auto.offset.reset", reset);
    assert_eq!(set, code::NONE);
    let caller = another(kafka, &topic, "member");
    (topic, caller)
}

/// Adds a member to the group, which is named after its topic.
pub(crate) fn another(kafka: &Kafka, topic: &str, name: &str) -> Caller {
    // Kafka initializes a share partition before it assigns the partition.
    eventually("an assignment", || {
        let joined = join(kafka, topic, topic);
        assert_eq!(joined.error, code::NONE);
        (joined.partitions > 0).then_some(())
    });
    Caller::new(kafka, topic, name, topic)
}

#[test]
fn invalid_share_group_heartbeats_get_kafkas_errors() {
    let kafka = shared();
    let topic = unique("share-heartbeats");
    kafka.create(&topic, 1, &[]);
    let nothing = |_: &mut Heartbeat| ();
    let check = |what: &str, epoch, change: fn(&mut Heartbeat), expected| {
        let beaten = beat(&kafka, &topic, epoch, change);
        assert_eq!(beaten.error, expected, "{what}");
    };
    check("no such group", 5, nothing, GROUP_ID_NOT_FOUND);
    check("no group to leave", -1, nothing, GROUP_ID_NOT_FOUND);
    check("epoch -2", -2, nothing, code::INVALID_REQUEST);
    check("no subscription", 0, nothing, code::INVALID_REQUEST);
    let no_topics = |it: &mut Heartbeat| it.subscribed_topic_names = Some(Vec::new());
    check("no topics", 0, no_topics, code::INVALID_REQUEST);
    let no_member = |it: &mut Heartbeat| it.member_id = "".into();
    check("no member id", -1, no_member, code::INVALID_REQUEST);
    let no_group = |it: &mut Heartbeat| it.group_id = GroupId("".into());
    check("no group id", -1, no_group, code::INVALID_REQUEST);

    let joined = join(&kafka, &topic, &topic);
    assert_eq!(joined.error, code::NONE);
    check(
        "a newer epoch",
        joined.epoch + 9,
        nothing,
        FENCED_MEMBER_EPOCH,
    );
    let stranger = |it: &mut Heartbeat| it.member_id = "stranger".into();
    check(
        "an unknown member",
        joined.epoch,
        stranger,
        code::UNKNOWN_MEMBER_ID,
    );
    assert_eq!(delete(&kafka, &topic), NON_EMPTY_GROUP);
    assert_eq!(alter(&kafka, &topic, &topic, 0), NON_EMPTY_GROUP);
    check("a member that leaves", -1, nothing, code::NONE);
    assert_eq!(delete(&kafka, &topic), code::NONE);
    assert_eq!(delete(&kafka, &topic), GROUP_ID_NOT_FOUND);
}

#[test]
fn assignments_track_added_partitions_and_deleted_topics() {
    let kafka = shared();
    let topic = unique("share-topics");
    kafka.create(&topic, 1, &[]);
    let has = |partitions: usize| {
        eventually(&format!("{partitions} partitions"), || {
            let joined = join(&kafka, &topic, &topic);
            (joined.partitions == partitions).then_some(())
        });
    };
    has(1);
    let altered = Command::new(drave())
        .args(["topic", "alter", &topic, "--partitions", "3"])
        .args(["--bootstrap", &cluster::shared().bootstrap()])
        .status();
    assert!(altered.expect("drave runs").success());
    has(3);
    kafka.delete(&topic);
    has(0);
}

/// Acknowledgements of a member that holds the first 30 records, with their expected errors. A
/// rejected acknowledgement changes nothing.
const ACKNOWLEDGEMENTS: [(&str, &[Acknowledgement<'_>], i16); 14] = [
    (
        "not delivered",
        &[(100, 101, &[ACCEPT])],
        code::INVALID_REQUEST,
    ),
    (
        "across the end",
        &[(25, 31, &[ACCEPT])],
        code::INVALID_REQUEST,
    ),
    ("no such type", &[(0, 1, &[9])], code::INVALID_REQUEST),
    (
        "too few types",
        &[(0, 2, &[ACCEPT, ACCEPT])],
        code::INVALID_REQUEST,
    ),
    ("no types", &[(0, 2, &[])], code::INVALID_REQUEST),
    ("backwards", &[(2, 0, &[ACCEPT])], code::INVALID_REQUEST),
    (
        "overlapping",
        &[(0, 2, &[ACCEPT]), (2, 3, &[ACCEPT])],
        INVALID_RECORD_STATE,
    ),
    (
        "in disorder",
        &[(4, 5, &[ACCEPT]), (0, 1, &[ACCEPT])],
        code::INVALID_REQUEST,
    ),
    (
        "each its own",
        &[(0, 4, &[ACCEPT, RELEASE, REJECT, 0, ACCEPT])],
        code::NONE,
    ),
    ("before the start", &[(0, 0, &[ACCEPT])], code::NONE),
    ("a released one", &[(1, 1, &[ACCEPT])], INVALID_RECORD_STATE),
    (
        "two batches",
        &[(5, 6, &[ACCEPT]), (8, 8, &[REJECT])],
        code::NONE,
    ),
    ("a rejected one", &[(8, 8, &[ACCEPT])], INVALID_RECORD_STATE),
    (
        "with one that is over",
        &[(7, 8, &[ACCEPT])],
        INVALID_RECORD_STATE,
    ),
];

#[test]
fn records_are_acquired_in_batches_and_acknowledged_individually() {
    let kafka = shared();
    let (topic, mut member) = member(&kafka, "acknowledge");
    member.epoch = 1;
    member.member = "nobody".to_owned();
    assert_eq!(member.fetch(0), Err(SHARE_SESSION_NOT_FOUND));
    member.member = "member".to_owned();
    for batch in 0..3 {
        write(&kafka, &topic, 0, &values(&batch.to_string(), 10));
    }
    member.epoch = 0;
    let outdated = member.acknowledge(&[(0, 0, &[ACCEPT])]);
    assert_eq!(outdated, INVALID_SHARE_SESSION_EPOCH);
    member.records_max = 5;
    assert_eq!(member.acquire(5_000), [(0, 9, 1)], "a whole batch");
    member.records_max = 11;
    assert_eq!(member.acquire(5_000), [(10, 19, 1), (20, 29, 1)]);
    assert_eq!(member.acquire(0), [], "nothing is left");
    let epoch = std::mem::replace(&mut member.epoch, 77);
    assert_eq!(member.fetch(0), Err(INVALID_SHARE_SESSION_EPOCH));
    member.epoch = epoch;

    let mut other = another(&kafka, &topic, "other");
    assert_eq!(other.acquire(0), []);
    assert_eq!(
        other.acknowledge(&[(0, 1, &[ACCEPT])]),
        INVALID_RECORD_STATE
    );
    for (what, batches, expected) in ACKNOWLEDGEMENTS {
        assert_eq!(member.acknowledge(batches), expected, "{what}");
    }
    // A released record is delivered up to 5 times. Closing a session also releases its records.
    for delivery in 2..=5 {
        assert_eq!(other.acquire(5_000), [(1, 1, delivery)]);
        assert_eq!(other.acknowledge(&[(1, 1, &[RELEASE])]), code::NONE);
    }
    assert_eq!(other.acquire(0), []);
    member.epoch = -1;
    assert_eq!(member.acknowledge(&[(7, 7, &[ACCEPT])]), code::NONE);
    let left = eventually("what the member has left", || {
        let acquired = other.acquire(500);
        (!acquired.is_empty()).then_some(acquired)
    });
    assert_eq!((left[0].0, left[0].2), (9, 2));
}

#[test]
fn the_offsets_of_an_empty_share_group_can_be_altered_and_deleted() {
    let kafka = shared();
    let topic = unique("share-offsets");
    kafka.create(&topic, 1, &[]);
    write(&kafka, &topic, 0, &values("a", 10));
    assert_eq!(start_offset(&kafka, &topic, &topic), -1);
    assert_eq!(alter(&kafka, &topic, &topic, 4), code::NONE);
    assert_eq!(start_offset(&kafka, &topic, &topic), 4);
    let mut member = another(&kafka, &topic, "member");
    assert_eq!(member.acquire(5_000), [(4, 9, 1)]);
    assert_eq!(member.acknowledge(&[(4, 7, &[ACCEPT])]), code::NONE);
    member.epoch = -1;
    assert_eq!(member.acknowledge(&[(8, 8, &[ACCEPT])]), code::NONE);
    eventually("the start offset", || {
        (start_offset(&kafka, &topic, &topic) == 9).then_some(())
    });
    assert_eq!(forget(&kafka, &topic, &topic), NON_EMPTY_GROUP);
    assert_eq!(beat(&kafka, &topic, -1, |_| ()).error, code::NONE);
    assert_eq!(forget(&kafka, &topic, &topic), code::NONE);
    assert_eq!(start_offset(&kafka, &topic, &topic), -1);
    assert_eq!(alter(&kafka, &topic, &topic, 9), code::NONE);
    assert_eq!(delete(&kafka, &topic), code::NONE);
    assert_eq!(start_offset(&kafka, &topic, &topic), -1);
    assert_eq!(kafka.delete_before(&topic, 6).0, code::NONE);
    // A new group with the same name starts after the deleted records.
    let reset = Some("earliest");
    let set = configure(&kafka, &topic, "share.auto.offset.reset", reset);
    assert_eq!(set, code::NONE);
    let mut member = another(&kafka, &topic, "member");
    assert_eq!(member.acquire(5_000), [(6, 9, 1)]);
}

#[test]
fn accepted_records_do_not_count_as_lag() {
    let cluster = Cluster::start();
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    let (topic, mut member) = member(&kafka, "accepted");
    write(&kafka, &topic, 0, &values("a", 10));
    assert_eq!(member.acquire(5_000), [(0, 9, 1)]);
    assert_eq!(member.acknowledge(&[(1, 9, &[ACCEPT])]), code::NONE);
    expect_lag(&cluster, &topic, 1, |seconds| seconds > 0.0);
}

#[test]
fn the_cli_shows_the_lag_and_deletes_the_offsets_of_a_share_group() {
    let kafka = shared();
    if cluster::shared().is_external() {
        return;
    }
    let (topic, mut member) = member(&kafka, "left-over");
    write(&kafka, &topic, 0, &values("a", 10));
    assert_eq!(member.acquire(5_000), [(0, 9, 1)]);
    assert_eq!(member.acknowledge(&[(1, 9, &[ACCEPT])]), code::NONE);
    let run = |arguments: &[&str]| -> serde_json::Value {
        let run = Command::new(drave())
            .arg("group")
            .args(arguments)
            .args(["--output", "json", "--bootstrap"])
            .arg(cluster::shared().bootstrap())
            .output()
            .expect("drave runs");
        serde_json::from_slice(&run.stdout).expect("JSON")
    };
    let described = run(&["describe", &topic]);
    let line = &described["offsets"][0];
    assert_eq!(line["committed"], 0, "{described}");
    assert_eq!(line["lag"], 1, "the others are accepted: {described}");
    assert_eq!(beat(&kafka, &topic, -1, |_| ()).error, code::NONE);
    let deleted = run(&["delete-offsets", &topic, "--topic", &topic]);
    assert_eq!(deleted["deleted"], 1, "{deleted}");
    assert_eq!(start_offset(&kafka, &topic, &topic), -1);
}

#[test]
fn a_leader_that_was_replaced_while_paused_delivers_no_records() {
    let cluster = Cluster::start_with(3, &[]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    let (topic, mut member) = member(&kafka, "replaced");
    assert_eq!(member.acquire(0), []);
    write(&kafka, &topic, 0, &values("a", 10));
    let leader = kafka.leaders(&topic).expect("metadata")[&0];
    signal("STOP", cluster.node(leader).pid());
    let others = Kafka::new(&cluster.bootstrap_without(leader));
    eventually("another leader", || {
        let leaders = others.leaders(&topic).ok()?;
        leaders.get(&0).filter(|now| **now != leader).map(|_| ())
    });
    let mut other = Caller::new(&others, &topic, "other", &topic);
    assert_eq!(other.acquire(5_000), [(0, 9, 1)]);
    assert_eq!(other.acknowledge(&[(0, 9, &[ACCEPT])]), code::NONE);
    // The request is already waiting when the old leader resumes.
    let asking = std::thread::spawn(move || member.fetch(0));
    std::thread::sleep(Duration::from_millis(200));
    signal("CONT", cluster.node(leader).pid());
    let fetched = asking.join().expect("a response").expect("no error");
    assert_eq!(fetched.acquired_records, [], "{fetched:?}");
}

/// Makes a share group accept the first record of a topic with two partitions and release the
/// second.
pub(crate) fn settle_some(kafka: &Kafka, topic: &str) {
    assert_eq!(alter(kafka, "sharers", topic, 0), code::NONE);
    assert_eq!(join(kafka, "sharers", topic).error, code::NONE);
    let mut member = Caller::new(kafka, "sharers", "member", topic);
    member.records_max = 2;
    assert_eq!(member.acquire(5_000), [(0, 1, 1)]);
    let settled = member.acknowledge(&[(0, 1, &[ACCEPT, RELEASE])]);
    assert_eq!(settled, code::NONE);
}

/// Checks that the group resumes from the state that `settle_some` left.
pub(crate) fn has_settled_some(kafka: &Kafka, topic: &str) {
    let mut member = Caller::new(kafka, "sharers", "another", topic);
    member.records_max = 1;
    assert_eq!(member.acquire(5_000), [(1, 1, 2)]);
    assert_eq!(start_offset(kafka, "sharers", topic), 1);
}

/// Whether the Java toolchain is installed. If not, reports the test as skipped.
pub(crate) fn has_java(test: &str) -> bool {
    let missing = install();
    if let Some(reason) = missing.get("java") {
        skipped(test, reason);
    }
    !missing.contains_key("java")
}

/// The values that members must accept.
fn acceptable<'a>(written: impl Iterator<Item = &'a String>) -> BTreeSet<String> {
    let are_over = |value: &&String| value.starts_with("never") || value.starts_with("reject");
    written.filter(|value| !are_over(value)).cloned().collect()
}

#[test]
fn three_java_share_consumers_get_each_record_until_it_is_accepted_or_archived() {
    if !has_java("share consumers") {
        return;
    }
    let kafka = shared();
    let topic = unique("java-shares");
    kafka.create(&topic, 2, &[]);
    let set = configure(&kafka, &topic, "share.auto.offset.reset", Some("earliest"));
    assert_eq!(set, code::NONE);
    let bootstrap = cluster::shared().bootstrap();
    let mut members = java::start(&bootstrap, &topic, &topic);
    members.send_command("start one");
    members.send_command("start two max.poll.records=7");
    members.send_command("start three max.poll.records=3");
    let mut written = Vec::new();
    // Members that join within one assignment interval get partitions with their next heartbeat.
    eventually("a record for each member", || {
        for partition in 0..2 {
            let value = format!("plain-early-{}", written.len());
            write(&kafka, &topic, partition, std::slice::from_ref(&value));
            written.push(value);
        }
        (members.seen().busy.len() == 3).then_some(())
    });
    for round in 0..40 {
        let kinds = ["plain", "retry", "reject", "never"];
        let batch = kinds.map(|kind| format!("{kind}-{round}"));
        write(&kafka, &topic, round % 2, &batch);
        written.extend(batch);
    }
    let acceptable = acceptable(written.iter());
    let is_over = |seen: &java::Seen| {
        let never = (0..40).map(|round| seen.deliveries.get(&format!("never-{round}")));
        let mut never = never.map(|deliveries| deliveries.map_or(0, Vec::len));
        seen.accepted == acceptable && never.all(|deliveries| deliveries == 5)
    };
    members.wait("all records to be settled", is_over);
    let seen = members.seen();
    for value in &written {
        let deliveries = &seen.deliveries[value];
        let count = match value.split('-').next() {
            Some("never") => 5,
            Some("retry") => 2,
            _ => 1,
        };
        assert_eq!(*deliveries, (1..=count).collect::<Vec<u16>>(), "{value}");
    }
    if cluster::shared().is_external() {
        return;
    }
    // A member reports the last delivery of a record before it releases the record.
    let described = eventually("a lag of 0 in both partitions", || {
        let described = cli::run_at(
            &bootstrap,
            &["group", "describe", &topic, "--output", "json"],
        );
        assert!(described.status.success(), "{described:?}");
        let described: serde_json::Value = serde_json::from_slice(&described.stdout).expect("JSON");
        let lags = described["offsets"].as_array().expect("offsets").iter();
        let lags: Vec<_> = lags.map(|partition| partition["lag"].as_i64()).collect();
        (lags == [Some(0), Some(0)]).then_some(described)
    });
    assert_eq!(described["protocol"], "share");
    assert_eq!(described["members"], 3);
}

/// A topic with one partition, and the processes of a share group that works on it.
struct Work {
    kafka: Kafka,
    processes: Vec<Members>,
    written: BTreeSet<String>,
}

impl Work {
    /// Number of deliveries of each value so far.
    fn deliveries(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for seen in self.processes.iter().map(Members::seen) {
            for (value, deliveries) in seen.deliveries {
                *counts.entry(value).or_default() += deliveries.len();
            }
        }
        counts
    }

    fn accepted(&self) -> BTreeSet<String> {
        let seen = self.processes.iter().map(Members::seen);
        seen.flat_map(|seen| seen.accepted).collect()
    }

    /// Writes records one by one, waits until all are accepted, and checks that no accepted record
    /// is redelivered.
    fn run_round(&mut self, round: &str) {
        let (before, settled) = (self.deliveries(), self.accepted());
        for value in values(round, 20) {
            write(&self.kafka, "work", 0, std::slice::from_ref(&value));
            self.written.insert(value);
        }
        eventually(&format!("all records of {round} to be accepted"), || {
            (self.accepted() == self.written).then_some(())
        });
        let after = self.deliveries();
        for value in settled {
            let counts = (before[&value], after[&value]);
            assert_eq!(counts.0, counts.1, "{value} came after it was accepted");
        }
    }

    /// Starts a process with one member.
    fn start(&mut self, bootstrap: &str, name: &str) {
        let mut members = java::start(bootstrap, "work", "workers");
        members.send_command(&format!("start {name}"));
        self.processes.push(members);
    }
}

#[test]
fn member_and_broker_kills_lose_no_record_and_redeliver_no_accepted_record() {
    if !has_java("share consumers whose brokers are killed") {
        return;
    }
    let flags = [
        "--group-share-record-lock-duration-ms=3000",
        "--group-share-heartbeat-interval-ms=500",
    ];
    let mut cluster = Cluster::start_with(3, &flags);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    kafka.create("work", 1, &[]);
    let reset = Some("earliest");
    let set = configure(&kafka, "workers", "share.auto.offset.reset", reset);
    assert_eq!(set, code::NONE);
    let mut work = Work {
        kafka,
        processes: Vec::new(),
        written: BTreeSet::new(),
    };
    work.start(&cluster.bootstrap(), "one");
    work.start(&cluster.bootstrap(), "two");
    work.run_round("first");

    // The holder of a record stalls until its lock has expired, and is killed.
    write(&work.kafka, "work", 0, &["hold".to_owned()]);
    work.written.insert("hold".to_owned());
    let holder = eventually("a member to hold the record", || {
        let holds = |it: &Members| it.seen().deliveries.contains_key("hold");
        work.processes.iter().position(holds)
    });
    signal("STOP", work.processes[holder].pid());
    let other = &work.processes[1 - holder];
    other.wait("the other to get it", |seen| seen.accepted.contains("hold"));
    assert_eq!(other.seen().deliveries["hold"], [2]);
    signal("KILL", work.processes[holder].pid());
    work.start(&cluster.bootstrap(), "three");
    work.run_round("killed-member");

    let leader = work.kafka.leaders("work").expect("metadata")[&0];
    cluster.node_mut(leader).kill();
    work.run_round("killed-leader");
    cluster.start_and_wait([leader]);
    let (killed, _) = coordinator(&work.kafka, "workers").expect("a coordinator");
    cluster.node_mut(killed).kill();
    work.run_round("killed-coordinator");
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    cluster.start_all_and_wait();
    work.run_round("restarted");
    let labels = "{group=\"workers\",topic=\"work\",partition=\"0\"}";
    let line = format!("drave_group_lag_records{labels} 0\n");
    eventually("a lag of 0 in the metrics", || {
        let mut nodes = (1..=3).map(|id| cluster.node(id).metrics());
        nodes.any(|metrics| metrics.contains(&line)).then_some(())
    });
}
