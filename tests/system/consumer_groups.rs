//! Groups with `group.protocol=consumer` (KIP-848): real clients, a killed coordinator, and the
//! errors for invalid requests. `DRAVE_TEST_BOOTSTRAP=HOST:PORT,…` runs these tests against Kafka.

mod java;
mod requests;

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use kafka_protocol::messages::GroupId;

use self::requests::{Caller, Heartbeat, wait_for_protocol};
use crate::cli;
use crate::clients::{compat, install};
use crate::cluster::batch::Batch;
use crate::cluster::groups::coordinator;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::{self, Cluster, Node, skipped};
use crate::names::unique;
use crate::steps::{ProduceOk, StartBrokers};

const INCONSISTENT_GROUP_PROTOCOL: i16 = 23;
const NON_EMPTY_GROUP: i16 = 68;
const GROUP_ID_NOT_FOUND: i16 = 69;
const FENCED_INSTANCE_ID: i16 = 82;
const GROUP_SUBSCRIBED_TO_TOPIC: i16 = 86;
const FENCED_MEMBER_EPOCH: i16 = 110;
const UNRELEASED_INSTANCE_ID: i16 = 111;
const UNSUPPORTED_ASSIGNOR: i16 = 112;
const STALE_MEMBER_EPOCH: i16 = 113;
const INVALID_REGULAR_EXPRESSION: i16 = 128;

/// Error codes that differ from Kafka's.
#[derive(Default)]
struct Differences(Vec<String>);

impl Differences {
    fn check(&mut self, what: &str, seen: i16, expected: i16) {
        if seen != expected {
            let line = format!("{what}: {seen} where Kafka has {expected}");
            self.0.push(line);
        }
    }

    fn none(self) {
        assert!(self.0.is_empty(), "{}", self.0.join("\n"));
    }
}

type Change = fn(&mut Heartbeat);

/// Invalid variants of a joining heartbeat, with their expected errors.
const WRONG_JOINS: [(&str, Change, i16); 15] = [
    (
        "no group id",
        |it| it.group_id = GroupId("".into()),
        code::INVALID_REQUEST,
    ),
    (
        "no member id",
        |it| it.member_id = "".into(),
        code::INVALID_REQUEST,
    ),
    (
        "no instance id",
        |it| it.instance_id = Some("".into()),
        code::INVALID_REQUEST,
    ),
    (
        "no rack",
        |it| it.rack_id = Some("".into()),
        code::INVALID_REQUEST,
    ),
    (
        "no rebalance timeout",
        |it| it.rebalance_timeout_ms = -1,
        code::INVALID_REQUEST,
    ),
    (
        "no subscription",
        |it| it.subscribed_topic_names = None,
        code::INVALID_REQUEST,
    ),
    (
        "no partitions",
        |it| it.topic_partitions = None,
        code::INVALID_REQUEST,
    ),
    ("epoch -3", |it| it.member_epoch = -3, code::INVALID_REQUEST),
    (
        "-2 without an instance",
        |it| it.member_epoch = -2,
        code::INVALID_REQUEST,
    ),
    (
        "no such assignor",
        |it| it.server_assignor = Some("fair".into()),
        UNSUPPORTED_ASSIGNOR,
    ),
    (
        "no pattern",
        |it| it.subscribed_topic_regex = Some("(".into()),
        INVALID_REGULAR_EXPRESSION,
    ),
    (
        "no such group",
        |it| it.member_epoch = 1,
        GROUP_ID_NOT_FOUND,
    ),
    (
        "no group to leave",
        |it| it.member_epoch = -1,
        GROUP_ID_NOT_FOUND,
    ),
    (
        "no topics",
        |it| it.subscribed_topic_names = Some(Vec::new()),
        code::NONE,
    ),
    ("now it exists", |it| it.member_epoch = -1, code::NONE),
];

#[test]
fn invalid_heartbeats_get_kafkas_errors() {
    let kafka = cluster::shared().kafka();
    wait_for_protocol(&kafka);
    let topic = unique("wrong-heartbeats");
    kafka.create(&topic, 2, &[]);
    let mut seen = Differences::default();
    let new = Caller::new(&kafka, &unique("wrong"), &topic);
    for (what, change, expected) in WRONG_JOINS {
        seen.check(what, new.clone().with(change).beat().error_code, expected);
    }
    let other = |id: &str| new.clone().with(|it| it.member_id = id.to_owned().into());
    let fixed = |id: &str| other(id).with(|it| it.instance_id = Some("fixed".into()));
    let (mut member, mut first) = (new.clone(), fixed("first"));
    assert_eq!((member.join(), first.join()), (code::NONE, code::NONE));
    let cases = [
        (
            "a greater epoch",
            member.clone(),
            member.epoch() + 1,
            FENCED_MEMBER_EPOCH,
        ),
        ("no member", other("nobody"), 1, code::UNKNOWN_MEMBER_ID),
        (
            "no member leaves",
            other("nobody"),
            -1,
            code::UNKNOWN_MEMBER_ID,
        ),
        (
            "an instance in use",
            fixed("second"),
            0,
            UNRELEASED_INSTANCE_ID,
        ),
        (
            "another member of an instance",
            fixed("second"),
            1,
            FENCED_INSTANCE_ID,
        ),
        ("a static member goes", first.clone(), -2, code::NONE),
        ("and comes back", fixed("second"), 0, code::NONE),
        (
            "the first one is a zombie",
            first.clone(),
            first.epoch(),
            FENCED_INSTANCE_ID,
        ),
    ];
    for (what, caller, epoch, expected) in cases {
        let response = caller.with(|it| it.member_epoch = epoch).beat();
        seen.check(what, response.error_code, expected);
    }
    seen.none();
}

#[test]
fn offset_and_classic_group_apis_return_kafkas_errors_for_a_consumer_protocol_group() {
    let kafka = cluster::shared().kafka();
    wait_for_protocol(&kafka);
    let topic = unique("epochs");
    kafka.create(&topic, 2, &[]);
    let mut member = Caller::new(&kafka, &unique("epochs"), &topic);
    assert_eq!(member.join(), code::NONE);
    let (id, epoch) = (member.request.member_id.to_string(), member.epoch());
    let id = id.as_str();
    let responses = [
        ("a commit", member.commit(9, id, epoch), code::NONE),
        (
            "an old client",
            member.commit(8, id, epoch),
            code::UNSUPPORTED_VERSION,
        ),
        (
            "another epoch",
            member.commit(9, id, epoch + 1),
            STALE_MEMBER_EPOCH,
        ),
        (
            "a stranger",
            member.commit(9, "nobody", epoch),
            code::UNKNOWN_MEMBER_ID,
        ),
        ("nobody", member.commit(9, "", -1), code::UNKNOWN_MEMBER_ID),
        ("a fetch", member.fetch(Some(id), epoch), code::NONE),
        ("a fetch of a tool", member.fetch(None, -1), code::NONE),
        (
            "in another epoch",
            member.fetch(Some(id), epoch + 1),
            STALE_MEMBER_EPOCH,
        ),
        (
            "of a stranger",
            member.fetch(Some("nobody"), epoch),
            code::UNKNOWN_MEMBER_ID,
        ),
        (
            "DescribeGroups",
            member.describe_classic(),
            GROUP_ID_NOT_FOUND,
        ),
        ("DeleteGroups", member.delete(), NON_EMPTY_GROUP),
        (
            "OffsetDelete",
            member.delete_offset(),
            GROUP_SUBSCRIBED_TO_TOPIC,
        ),
        (
            "JoinGroup",
            member.join_classic("connect"),
            INCONSISTENT_GROUP_PROTOCOL,
        ),
    ];
    let mut seen = Differences::default();
    for (what, response, expected) in responses {
        seen.check(what, response, expected);
    }
    seen.none();
}

#[test]
fn a_group_is_described_listed_and_deleted() {
    let kafka = cluster::shared().kafka();
    wait_for_protocol(&kafka);
    let topic = unique("described");
    kafka.create(&topic, 2, &[]);
    let mut member = Caller::new(&kafka, &unique("described"), &topic);
    // The coordinator may not know the topic yet.
    let described = eventually("the member to have partitions", || {
        assert_eq!(member.join(), code::NONE);
        let described = member.describe();
        let assigned = &described.members[0].assignment.topic_partitions;
        (!assigned.is_empty()).then_some(described)
    });
    let partitions = |assignment: &requests::Assignment| {
        let topics = assignment.topic_partitions.iter();
        let named = topics.map(|topic| (topic.topic_name.to_string(), topic.partitions.clone()));
        named.collect::<Vec<_>>()
    };
    let one = &described.members[0];
    let group = (&described.group_state[..], &described.assignor_name[..]);
    assert_eq!(group, ("Stable", "uniform"));
    assert_eq!(described.members.len(), 1);
    assert_eq!((one.member_epoch, one.member_type), (member.epoch(), 1));
    assert_eq!(partitions(&one.assignment), [(topic.clone(), vec![0, 1])]);
    assert_eq!(
        partitions(&one.assignment),
        partitions(&one.target_assignment)
    );
    assert_eq!(member.listed("consumer"), Some("Stable".to_owned()));
    assert_eq!(member.listed("classic"), None);
    let left = member.clone().with(|it| it.member_epoch = -1).beat();
    assert_eq!((left.error_code, left.member_epoch), (code::NONE, -1));
    assert_eq!(member.listed("consumer"), Some("Empty".to_owned()));
    assert_eq!(member.fetch(None, -1), code::NONE);
    assert_eq!(member.delete(), code::NONE);
    assert_eq!(member.listed("consumer"), None);
    let again = member.with(|it| it.member_epoch = 0).beat();
    assert_eq!(again.error_code, code::NONE);
}

#[test]
fn timeouts_can_be_configured_per_group() {
    const INTERVAL: &str = "consumer.heartbeat.interval.ms";
    let kafka = cluster::shared().kafka();
    wait_for_protocol(&kafka);
    let mut member = Caller::new(&kafka, &unique("timeouts"), "none-yet");
    assert_eq!(member.join(), code::NONE);
    assert_eq!(member.beat().heartbeat_interval_ms, 5_000);
    let (default, source) = member.config(INTERVAL);
    assert_eq!(default, "5000");
    assert_eq!(member.configure(INTERVAL, Some("7000")), code::NONE);
    let interval_is = |member: &mut Caller<'_>, interval_ms| {
        eventually("another interval", || {
            (member.beat().heartbeat_interval_ms == interval_ms).then_some(())
        });
    };
    interval_is(&mut member, 7_000);
    let dynamic_group_config = 8;
    assert_eq!(
        member.config(INTERVAL),
        ("7000".to_owned(), dynamic_group_config)
    );
    let refused = [
        (INTERVAL, Some("0")),
        ("consumer.unknown", Some("1")),
        (INTERVAL, Some("x")),
        (INTERVAL, Some("4999")),
        (INTERVAL, Some("15001")),
        ("consumer.session.timeout.ms", Some("44999")),
        ("share.session.timeout.ms", Some("60001")),
        ("share.delivery.count.limit", Some("11")),
        ("share.record.lock.duration.ms", Some("1000")),
        ("streams.num.standby.replicas", Some("3")),
    ];
    for (name, value) in refused {
        assert_eq!(
            member.configure(name, value),
            code::INVALID_CONFIG,
            "{name} {value:?}"
        );
    }
    assert_eq!(member.configure(INTERVAL, None), code::NONE);
    interval_is(&mut member, 5_000);
    assert_eq!(member.config(INTERVAL), (default, source));
}

/// Whether the toolchain is installed. If not, reports the test as skipped.
fn has(toolchain: &str, test: &str) -> bool {
    let missing = install();
    if let Some(reason) = missing.get(toolchain) {
        skipped(test, reason);
    }
    !missing.contains_key(toolchain)
}

#[test]
fn clients_read_each_record_once_with_the_consumer_protocol() {
    let bootstrap = cluster::shared().bootstrap();
    wait_for_protocol(&cluster::shared().kafka());
    for (client, toolchain) in [("java", "java"), ("librdkafka", "python")] {
        if !has(toolchain, "the consumer protocol of a real client") {
            continue;
        }
        let topic = unique(client);
        let client = format!("{client}-consumer-protocol");
        let output = Command::new("timeout")
            .arg("100")
            .arg(compat("run"))
            .args([&client, &bootstrap, &topic, "none", "3"])
            .stdin(Stdio::null())
            .output()
            .expect("tests/compat/run runs");
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "{client}: {printed}");
    }
}

fn write(kafka: &Kafka, topic: &str, round: usize) -> BTreeSet<String> {
    let values = (0..4).map(|partition| {
        let value = format!("{round}-{partition}");
        let batch = Batch::of(&[("k", &value)]).encode();
        eventually("a write", || {
            let response = kafka.produce(topic, partition, batch.clone());
            (response.error_code == code::NONE).then_some(())
        });
        value
    });
    values.collect()
}

#[test]
fn members_continue_without_a_rebalance_when_their_coordinator_is_killed() {
    if !has("java", "members with a killed coordinator") {
        return;
    }
    let flags = [
        "--group-consumer-heartbeat-interval-ms=500",
        "--group-consumer-session-timeout-ms=10000",
    ];
    let mut cluster = Cluster::start_with(3, &flags);
    let kafka = cluster.kafka();
    wait_for_protocol(&kafka);
    kafka.create("shared", 4, &[]);
    let mut members = java::start(&cluster.bootstrap(), "shared", "readers");
    members.send_command("start one");
    members.wait("one assigned", |seen| seen.owned("one").len() == 4);
    members.send_command("start two");
    members.wait("both have two partitions", |seen| {
        (seen.owned("one").len(), seen.owned("two").len()) == (2, 2)
    });
    let mut written = write(&kafka, "shared", 0);
    members.wait("the first records", |seen| seen.has_read(&written));

    let rebalances = members.seen().rebalances;
    let (killed, _) = coordinator(&kafka, "readers").expect("a coordinator");
    cluster.node_mut(killed).kill();
    for round in 1..4 {
        written.extend(write(&kafka, "shared", round));
        members.wait("records after the kill", |seen| seen.has_read(&written));
    }
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    cluster.start_all_and_wait();
    written.extend(write(&kafka, "shared", 4));
    members.wait("records after a restart", |seen| seen.has_read(&written));
    let seen = members.seen();
    assert_eq!(seen.rebalances, rebalances, "{seen:?}");
    let described = cli::run_at(&cluster.bootstrap(), &["group", "describe", "readers"]);
    let described = String::from_utf8_lossy(&described.stdout).into_owned();
    assert!(
        described.starts_with("group readers: Stable, 2 members"),
        "{described}"
    );

    members.send_command("stop one");
    members.wait("two takes over", |seen| seen.owned("two").len() == 4);
    members.send_command("start three group.instance.id=three");
    members.wait("three has its share", |seen| seen.owned("three").len() == 2);
    written.extend(write(&kafka, "shared", 6));
    members.wait("the last records", |seen| seen.has_read(&written));
    assert_eq!(members.seen().read_twice, 0, "{:?}", members.seen());
}

/// Members restart one at a time with the other protocol, as in an application upgrade, and then
/// switch back.
#[test]
fn a_group_migrates_between_protocols_while_it_consumes() {
    if !has("java", "a group that changes its protocol") {
        return;
    }
    let target = cluster::shared();
    let kafka = target.kafka();
    wait_for_protocol(&kafka);
    let topic = unique("protocols");
    kafka.create(&topic, 4, &[]);
    let mut members = java::start(&target.bootstrap(), &topic, &topic);
    let cooperative =
        "partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor";
    let classic = "group.protocol=classic heartbeat.interval.ms=300";
    let (mut written, mut present) = (BTreeSet::new(), BTreeSet::<String>::new());
    let mut round = 0;
    let mut restart = |stopped: Option<&str>, started: &str, settings: &str| {
        if let Some(stopped) = stopped {
            members.send_command(&format!("stop {stopped}"));
        }
        members.send_command(&format!("start {started} {settings}"));
        present.retain(|member| Some(member.as_str()) != stopped);
        present.insert(started.to_owned());
        members.wait(&format!("{present:?} to have equal shares"), |seen| {
            let owned = seen.all_owned();
            owned.keys().eq(&present)
                && owned
                    .values()
                    .all(|partitions| partitions.len() == 4 / present.len())
        });
        written.extend(write(&kafka, &topic, round));
        round += 1;
        members.wait("its records", |seen| seen.has_read(&written));
    };
    restart(None, "one", classic);
    restart(None, "two", classic);
    restart(Some("one"), "three", "");
    restart(Some("two"), "four", "");
    restart(Some("three"), "five", &format!("{classic} {cooperative}"));
    restart(Some("four"), "six", &format!("{classic} {cooperative}"));
    restart(Some("five"), "seven", "");
    assert_eq!(members.seen().read_twice, 0, "{:?}", members.seen());
}

#[test]
fn a_pattern_subscription_tracks_created_and_deleted_topics() {
    if !has("java", "members with a pattern") {
        return;
    }
    let target = cluster::shared();
    let kafka = target.kafka();
    wait_for_protocol(&kafka);
    let name = unique("pattern");
    kafka.create(&format!("{name}-a"), 2, &[]);
    let mut members = java::start(&target.bootstrap(), &format!("^{name}-.*"), &name);
    members.send_command("start one");
    members.wait("the first topic", |seen| seen.owned("one").len() == 2);
    kafka.create(&format!("{name}-b"), 3, &[]);
    members.wait("the second topic", |seen| seen.owned("one").len() == 5);
    // The Java client retries OffsetFetch for a deleted topic until a timeout (KAFKA-20165). After
    // the member has read and committed every partition, no request for offsets is pending.
    let mut values = BTreeSet::new();
    for (suffix, partition) in [("a", 0), ("a", 1), ("b", 0), ("b", 1), ("b", 2)] {
        let value = format!("{suffix}-{partition}");
        let batch = Batch::of(&[("k", &value)]).encode();
        kafka.produce_ok(&format!("{name}-{suffix}"), partition, batch);
        values.insert(value);
    }
    members.wait("a commit of every partition", |seen| seen.has_read(&values));
    kafka.delete(&format!("{name}-a"));
    members.wait("the first topic to go", |seen| seen.owned("one").len() == 3);
}
