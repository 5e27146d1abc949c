//! Dead-letter queues of share groups (KIP-1191): their content, when records wait or are dropped,
//! and their durability when brokers fail.

use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::records::RecordBatchDecoder;

use super::requests::{Caller, alter, beat, delete, forget, start_offset};
use super::{ACCEPT, NON_EMPTY_GROUP, REJECT, RELEASE, another, shared, unique, values, write};
use crate::cli;
use crate::cluster::groups::{configure, wait_for_feature};
use crate::cluster::kafka::{Kafka, code, eventually, text, topic_name};
use crate::cluster::{Cluster, shared as shared_cluster};
use crate::steps::StartBrokers;

const ENABLE: &str = "errors.deadletterqueue.group.enable";
const TOPIC: &str = "errors.deadletterqueue.topic.name";
const COPIES: &str = "errors.deadletterqueue.copy.record.enable";

/// A record of a dead-letter queue.
#[derive(Debug, PartialEq)]
struct Letter {
    key: Option<String>,
    value: Option<String>,
    /// The record's headers, in order.
    headers: Vec<(String, String)>,
}

impl Letter {
    /// Offset of the original record.
    fn offset(&self) -> i64 {
        let mut headers = self.headers.iter();
        let offset = headers.find(|(name, _)| name == "__dlq.errors.offset");
        offset.expect("an offset").1.parse().expect("a number")
    }
}

/// All records in the first partition of a topic.
fn letters(kafka: &Kafka, topic: &str) -> Vec<Letter> {
    let (mut letters, mut next) = (Vec::new(), 0);
    while next < kafka.end(topic, 0) {
        let fetched = kafka.fetch(topic, 0, next);
        let mut records = fetched.records.unwrap_or_default();
        let batches = RecordBatchDecoder::decode_all(&mut records).expect("batches");
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
        for record in batches.into_iter().flat_map(|batch| batch.records) {
            next = record.offset + 1;
            let headers = record.headers.iter().map(|(name, value)| {
                let value = value.as_deref().expect("a value");
                (name.to_string(), text(value))
            });
            letters.push(Letter {
                headers: headers.collect(),
                key: record.key.as_deref().map(text),
                value: record.value.as_deref().map(text),
            });
        }
    }
    letters
}

/// Creates a topic, and a member of a share group with the same name that reads it from the
/// beginning. Dead letters go to `queue`.
fn member(kafka: &Kafka, topic: &str, queue: &str, copies: bool) -> Caller {
    // Set the configs before creating the topic, so that its leader has them from the start.
    for (name, value) in [
        ("share.auto.offset.reset", "earliest"),
        (TOPIC, queue),
        (COPIES, if copies { "true" } else { "false" }),
    ] {
        assert_eq!(configure(kafka, topic, name, Some(value)), code::NONE);
    }
    kafka.create(topic, 1, &[]);
    another(kafka, topic, "member")
}

/// Processes the next two offsets, and checks that the start offset has passed all earlier records.
fn assert_progress(kafka: &Kafka, member: &mut Caller, next: i64) {
    let topic = member.group.clone();
    for next in [next, next + 1] {
        write(kafka, &topic, 0, &values("next", 1));
        assert_eq!(member.acquire(5_000), [(next, next, 1)]);
        assert_eq!(member.acknowledge(&[(next, next, &[ACCEPT])]), code::NONE);
    }
    // On each acknowledgement, Kafka stores the start offset from before that acknowledgement.
    eventually("the start offset behind the first of them", || {
        (start_offset(kafka, &topic, &topic) > next).then_some(())
    });
}

fn expected(topic: &str, offset: i64, deliveries: u16, message: &str) -> Vec<(String, String)> {
    let headers = [
        ("__dlq.errors.topic", topic.to_owned()),
        ("__dlq.errors.partition", "0".to_owned()),
        ("__dlq.errors.offset", offset.to_string()),
        ("__dlq.errors.group", topic.to_owned()),
        ("__dlq.errors.delivery.count", deliveries.to_string()),
        ("__dlq.errors.message", message.to_owned()),
    ];
    let headers = headers.into_iter();
    headers
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

#[test]
fn records_that_are_rejected_or_exceed_the_delivery_limit_go_to_the_dead_letter_queue() {
    let kafka = shared();
    for copies in [false, true] {
        let topic = unique("undeliverable");
        let queue = format!("dlq.{topic}");
        kafka.create(&queue, 1, &[(ENABLE, "true")]);
        let mut member = member(&kafka, &topic, &queue, copies);
        write(&kafka, &topic, 0, &values("a", 3));
        assert_eq!(member.acquire(5_000), [(0, 2, 1)]);
        let judged = member.acknowledge(&[(0, 2, &[ACCEPT, REJECT, RELEASE])]);
        assert_eq!(judged, code::NONE);
        for delivery in 2..=5 {
            assert_eq!(member.acquire(5_000), [(2, 2, delivery)]);
            assert_eq!(member.acknowledge(&[(2, 2, &[RELEASE])]), code::NONE);
        }
        assert_eq!(member.acquire(0), [], "nothing is left");
        let letters = eventually("two dead letters", || {
            let letters = letters(&kafka, &queue);
            (letters.len() >= 2).then_some(letters)
        });
        let messages = [
            (1, 1, "Offset rejected by client."),
            (2, 5, "Offset delivery count exceeded the threshold."),
        ];
        let expected = messages.map(|(offset, deliveries, message)| Letter {
            key: copies.then(|| "k".to_owned()),
            value: copies.then(|| format!("a-{offset}")),
            headers: expected(&topic, offset, deliveries, message),
        });
        assert_eq!(letters, expected);
        assert_progress(&kafka, &mut member, 3);
    }
}

#[test]
fn a_name_that_no_dead_letter_queue_can_have_is_refused() {
    let (kafka, group) = (shared(), unique("misnamed"));
    let set = |name| configure(&kafka, &group, TOPIC, Some(name));
    assert_eq!(set("__internal"), code::INVALID_CONFIG);
    assert_eq!(["dlq.later", ""].map(set), [code::NONE; 2]);
    // Kafka accepts these names, and drops the records.
    if !shared_cluster().is_external() {
        assert_eq!(["jobs-dlq", "dlq.a b"].map(set), [code::INVALID_CONFIG; 2]);
    }
}

#[test]
fn records_wait_for_correct_configs_and_are_dropped_only_without_a_queue() {
    let prefix = "errors-deadletterqueue-topic-name-prefix";
    let mut cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    let mut member = member(&kafka, "work", "dlq.work", false);
    write(&kafka, "work", 0, &values("a", 2));
    assert_eq!(member.acquire(5_000), [(0, 1, 1)]);
    assert_eq!(member.acknowledge(&[(0, 1, &[REJECT])]), code::NONE);
    let run = |cluster: &Cluster, line: &str| {
        let output = cli::run_at(&cluster.bootstrap(), &Vec::from_iter(line.split(' ')));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let assert_waiting = |cluster: &Cluster, pending: usize, reason: &str| {
        let labels = r#"{group="work",topic="work",partition="0"}"#;
        let metric = format!("drave_share_pending_dead_letters{labels} {pending}\n");
        eventually(&metric, || {
            cluster.node(1).metrics().contains(&metric).then_some(())
        });
        let described = run(cluster, "group describe work");
        assert!(
            described.contains(&format!("{pending} pending dead letter")),
            "{described}"
        );
        for printed in [described, run(cluster, "doctor")] {
            assert!(printed.contains(reason), "{printed}");
        }
    };
    assert_waiting(&cluster, 2, "the dead-letter topic does not exist");
    kafka.create("dlq.work", 1, &[("cleanup.policy", "compact")]);
    assert_waiting(&cluster, 2, ENABLE);
    run(
        &cluster,
        &format!("topic alter dlq.work --config {ENABLE}=true --config max.message.bytes=100"),
    );
    assert_waiting(&cluster, 2, "max.message.bytes of at least 604");
    run(
        &cluster,
        "topic alter dlq.work --config max.message.bytes=604",
    );
    assert_waiting(&cluster, 2, "is compacted");
    assert_eq!(configure(&kafka, "work", COPIES, Some("true")), code::NONE);
    assert_waiting(&cluster, 2, "is compacted");
    run(
        &cluster,
        "topic alter dlq.work --config cleanup.policy=delete",
    );
    expect_counts(&cluster, 2, 0);
    assert_progress(&kafka, &mut member, 2);
    assert!(!run(&cluster, "doctor").contains("dead-letter"));

    // A stored name that has become wrong still loads.
    let broker = cluster.node_mut(1);
    assert!(broker.terminate().success());
    broker.set_flag(prefix, "failed.");
    cluster.start_and_wait([1]);
    let mut member = another(&kafka, "work", "other");
    write(&kafka, "work", 0, &values("b", 1));
    assert_eq!(member.acquire(5_000), [(4, 4, 1)]);
    assert_eq!(member.acknowledge(&[(4, 4, &[REJECT])]), code::NONE);
    assert_waiting(&cluster, 1, "must begin with 'failed.'");
    assert_eq!(configure(&kafka, "work", TOPIC, None), code::NONE);
    expect_counts(&cluster, 0, 1);
}

#[test]
fn an_original_record_that_is_too_large_for_the_queue_is_omitted() {
    let kafka = shared();
    if shared_cluster().is_external() {
        // Kafka drops the whole dead letter.
        return;
    }
    let topic = unique("large");
    let queue = format!("dlq.{topic}");
    let configs = [(ENABLE, "true"), ("max.message.bytes", "2000")];
    kafka.create(&queue, 1, &configs);
    let mut member = member(&kafka, &topic, &queue, true);
    let sizes = [10, 3_000, 900, 900, 900];
    let written: Vec<String> = sizes.iter().map(|size| "x".repeat(*size)).collect();
    write(&kafka, &topic, 0, &written);
    assert_eq!(member.acquire(5_000), [(0, 4, 1)]);
    assert_eq!(member.acknowledge(&[(0, 4, &[REJECT])]), code::NONE);
    let letters = eventually("all dead letters", || {
        let letters = letters(&kafka, &queue);
        (letters.len() >= sizes.len()).then_some(letters)
    });
    let offsets: Vec<i64> = letters.iter().map(Letter::offset).collect();
    assert_eq!(offsets, [0, 1, 2, 3, 4]);
    let copied = letters.iter().map(|it| it.value.as_ref().map(String::len));
    let copied: Vec<_> = copied.collect();
    assert_eq!(copied, [Some(10), None, Some(900), Some(900), Some(900)]);
}

#[test]
fn the_dead_letter_queue_is_auto_created_if_that_is_enabled() {
    let enable = "--errors-deadletterqueue-auto-create-topics-enable=true";
    let cluster = Cluster::start_with(1, &[enable]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    let mut member = member(&kafka, "work", "dlq.new", false);
    write(&kafka, "work", 0, &values("a", 2));
    assert_eq!(member.acquire(5_000), [(0, 1, 1)]);
    assert_eq!(member.acknowledge(&[(0, 1, &[REJECT])]), code::NONE);
    let letters = eventually("the queue with the records", || {
        kafka.leader("dlq.new", 0).ok()?;
        let letters = letters(&kafka, "dlq.new");
        (letters.len() == 2).then_some(letters)
    });
    let offsets: Vec<i64> = letters.iter().map(Letter::offset).collect();
    assert_eq!(offsets, [0, 1]);
    expect_counts(&cluster, 2, 0);
}

#[test]
fn dead_letters_wait_if_the_name_of_their_queue_collides_with_another_topic() {
    let enable = "--errors-deadletterqueue-auto-create-topics-enable=true";
    let cluster = Cluster::start_with(1, &[enable]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    kafka.create("dlq.a_b", 1, &[]);
    let mut member = member(&kafka, "work", "dlq.a.b", false);
    write(&kafka, "work", 0, &values("a", 1));
    assert_eq!(member.acquire(5_000), [(0, 0, 1)]);
    assert_eq!(member.acknowledge(&[(0, 0, &[REJECT])]), code::NONE);
    eventually("the warning", || {
        let log = std::fs::read_to_string(cluster.node(1).log()).ok()?;
        log.contains("dead letters are waiting").then_some(())
    });
}

/// Waits until broker 1 has counted exactly these numbers of dead letters.
fn expect_counts(cluster: &Cluster, written: u64, dropped: u64) {
    let lines = [("written", written), ("dropped", dropped)].map(|(outcome, count)| {
        format!("drave_dead_letters_total{{outcome=\"{outcome}\"}} {count}\n")
    });
    eventually(&lines.concat(), || {
        let metrics = cluster.node(1).metrics();
        lines.iter().all(|it| metrics.contains(it)).then_some(())
    });
}

/// Creates a topic with one partition and one replica.
fn create_on(kafka: &Kafka, topic: &str, broker: i32) {
    let assignment = CreatableReplicaAssignment::default().with_broker_ids(vec![broker.into()]);
    let config = CreatableTopicConfig::default()
        .with_name(text(ENABLE))
        .with_value(Some(text("true")));
    let topic = CreatableTopic::default()
        .with_name(topic_name(topic))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(vec![assignment])
        .with_configs(vec![config]);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    let created = kafka.any(7, &request).expect("CreateTopics");
    assert_eq!(created.topics[0].error_code, code::NONE);
}

#[test]
fn dead_letters_survive_a_queue_outage_and_a_leader_kill() {
    let mut cluster = Cluster::start_with(3, &[]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    let (topic, queue) = ("work", "dlq.work");
    let mut first = member(&kafka, topic, queue, true);
    let leader = kafka.leaders(topic).expect("metadata")[&0];
    let keeper = leader % 3 + 1;
    create_on(&kafka, queue, keeper);
    kafka.wait_leaders(queue, 1);
    cluster.node_mut(keeper).kill();
    write(&kafka, topic, 0, &values("a", 10));
    assert_eq!(first.acquire(5_000), [(0, 9, 1)]);
    assert_eq!(first.acknowledge(&[(0, 9, &[REJECT])]), code::NONE);
    // The unavailable dead-letter queue does not block consumers.
    write(&kafka, topic, 0, &values("b", 1));
    assert_eq!(first.acquire(5_000), [(10, 10, 1)]);
    assert_eq!(first.acknowledge(&[(10, 10, &[ACCEPT])]), code::NONE);

    cluster.node_mut(leader).kill();
    // Only this broker knows its lower size limit, which is too small for a batch of 10 records.
    let keeper = cluster.node_mut(keeper);
    keeper.set_flag("message-max-bytes", "1024");
    keeper.start();
    let others = Kafka::new(&cluster.bootstrap_without(leader));
    let letters = eventually("all dead letters", || {
        others.leader(queue, 0).ok()?;
        let letters = letters(&others, queue);
        (letters.len() >= 10).then_some(letters)
    });
    let mut offsets: Vec<i64> = letters.iter().map(Letter::offset).collect();
    offsets.sort_unstable();
    offsets.dedup();
    assert!(offsets.into_iter().eq(0..10), "{letters:?}");
    assert!(letters.iter().all(|it| it.value.is_some()), "{letters:?}");
    let mut second = Caller::new(&others, topic, "second", topic);
    assert_eq!(second.acquire(0), [], "none is delivered again");
}

/// Restarts the only broker, with or without free space for records.
fn restart(cluster: &mut Cluster, has_capacity: bool) {
    let reserve: u64 = if has_capacity { 0 } else { 1 << 50 };
    let broker = cluster.node_mut(1);
    assert!(broker.terminate().success());
    broker.set_flag("disk-reserve-bytes", &reserve.to_string());
    broker.start();
    cluster.wait_ready();
}

/// Makes a share group reject all `count` records of its topic while the dead-letter queue rejects
/// all writes.
fn leave(cluster: &mut Cluster, topic: &str, queue: &str, count: usize) {
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    kafka.create(queue, 1, &[(ENABLE, "true")]);
    member(&kafka, topic, queue, true);
    write(&kafka, topic, 0, &values("a", count));
    restart(cluster, false);
    let last = count as i64 - 1;
    let mut member = another(&kafka, topic, "member");
    assert_eq!(member.acquire(5_000), [(0, last, 1)]);
    assert_eq!(member.acknowledge(&[(0, last, &[REJECT])]), code::NONE);
}

#[test]
fn resetting_or_deleting_a_group_waits_for_its_pending_dead_letters() {
    let mut cluster = Cluster::start_with(1, &[]);
    let (topic, queue) = ("kept", "dlq.kept");
    leave(&mut cluster, topic, queue, 3);
    let kafka = cluster.kafka();
    assert_eq!(beat(&kafka, topic, -1, |_| ()).error, code::NONE);
    assert_eq!(alter(&kafka, topic, topic, 3), NON_EMPTY_GROUP);
    assert_eq!(forget(&kafka, topic, topic), NON_EMPTY_GROUP);
    assert_eq!(delete(&kafka, topic), NON_EMPTY_GROUP);
    assert_eq!(kafka.end(queue, 0), 0);
    restart(&mut cluster, true);
    // The deletion waits for the dead letters.
    assert_eq!(delete(&kafka, topic), code::NONE);
    let mut offsets: Vec<i64> = letters(&kafka, queue).iter().map(Letter::offset).collect();
    offsets.dedup();
    assert_eq!(offsets, [0, 1, 2]);
}

#[test]
fn pending_dead_letters_whose_records_are_deleted_are_counted_once() {
    let mut cluster = Cluster::start_with(1, &[]);
    let (topic, queue) = ("trimmed", "dlq.trimmed");
    leave(&mut cluster, topic, queue, 5);
    let kafka = cluster.kafka();
    assert_eq!(kafka.delete_before(topic, 3), (code::NONE, 3));
    expect_counts(&cluster, 0, 3);
    // After a kill, the broker applies the deletion again.
    let broker = cluster.node_mut(1);
    broker.kill();
    broker.set_flag("disk-reserve-bytes", "0");
    broker.start();
    cluster.wait_ready();
    expect_counts(&cluster, 2, 0);
}

/// Leaves one rejected record pending for its dead-letter queue.
pub(crate) fn leave_one(cluster: &mut Cluster) {
    leave(cluster, "left", "dlq.left", 1);
    assert_eq!(cluster.kafka().end("dlq.left", 0), 0);
}

/// Checks that the record from `leave_one` reaches its queue.
pub(crate) fn has_left_one(kafka: &Kafka) {
    let letters = eventually("the dead letter", || {
        let letters = letters(kafka, "dlq.left");
        (!letters.is_empty()).then_some(letters)
    });
    assert_eq!(letters[0].value.as_deref(), Some("a-0"));
    let headers = expected("left", 0, 1, "Offset rejected by client.");
    assert_eq!(letters[0].headers, headers);
}
