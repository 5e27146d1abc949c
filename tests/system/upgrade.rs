//! Upgrades: data directories of every feature level can be opened, and brokers of the previous
//! release (built by `scripts/earlier`) and of this version form one cluster.

mod before_levels;
mod compacted_archives;
mod compaction;
mod groups;
mod mirrors;
mod mixed;
mod older_brokers;
mod rolling;
mod stored_level;

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use drave_metadata::state::feature_level::{BASELINE, KNOWN};
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, GroupId};
use serde_json::{Value, json};

use crate::cli;
use crate::cluster::batch::{Batch, now_ms};
use crate::cluster::groups::{at_coordinator, commit, committed};
use crate::cluster::kafka::{Kafka, code, eventually, text, topic_name};
use crate::cluster::ledger::wait_in_sync;
use crate::cluster::registry::avro_record;
use crate::cluster::transactions::{Producer, Protocol};
use crate::cluster::{Cluster, Node, drave};
use crate::remote::levels::{REMOTE_STORAGE, keep_bucket};
use crate::share_groups::{self, dead_letters};
use crate::steps::{ProduceOk, StartBrokers};
use crate::transactions::assert_committed;

const TOPIC: &str = "kept";
/// The first feature level with the consumer protocol.
const CONSUMER_PROTOCOL: i64 = 4;
/// The first feature level with share groups.
const SHARE_GROUPS: i64 = 5;
/// The first feature level with dead-letter queues.
const DEAD_LETTERS: i64 = 6;
/// The first feature level with mirrors.
const MIRRORS: i64 = 9;
/// The first feature level at which transaction markers identify their transaction. From this
/// feature level on, groups start at epoch 2, not 1.
const NAMED_MARKERS: i64 = 11;
/// The first feature level with the schema registry.
const SCHEMA_REGISTRY: i64 = 12;
/// A topic and a group with a committed and an open transaction.
const TRANSACTED: &str = "transacted";
/// A group with a consumer protocol member. It shares the coordinator of `group-0`, which stores a
/// checkpoint.
const SUBSCRIBERS: &str = "subscribers";
/// Environment variable with the path of a binary of the previous release.
const EARLIER: &str = "TEST_EARLIER";
/// Environment variable that makes the test write the newest level's directory first.
const UPDATE: &str = "DRAVE_UPDATE_LEVELS";

pub(crate) fn earlier() -> Option<PathBuf> {
    std::env::var_os(EARLIER).map(PathBuf::from)
}

/// `drave cluster upgrade …` as JSON.
fn upgrade(cluster: &Cluster, what: &str) -> Value {
    let output = cli::run_at(
        &cluster.bootstrap(),
        &["cluster", "upgrade", what, "--output", "json"],
    );
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{what}: {printed}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

pub(crate) fn level(cluster: &Cluster) -> i64 {
    let status = upgrade(cluster, "status");
    status["level"].as_i64().expect("a level")
}

/// Writes batches of an idempotent producer, and offsets of groups.
fn fill(kafka: &Kafka) {
    kafka.create(TOPIC, 2, &[("retention.ms", "-1")]);
    let (producer, epoch) = kafka.producer_id().expect("a producer id");
    for sequence in 0..20 {
        let batch = batch(sequence, producer, epoch);
        kafka.produce_ok(TOPIC, 0, batch);
    }
    for group in 0..5 {
        // The test that opens the directory reads the producer id from this metadata.
        let metadata = producer.to_string();
        commit(kafka, TOPIC, &format!("group-{group}"), group, &metadata);
    }
    commit_often(kafka);
}

/// Sends a heartbeat of the only member of [`SUBSCRIBERS`]; returns its epoch.
fn beat(kafka: &Kafka, epoch: i32) -> i32 {
    let mut heartbeat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(SUBSCRIBERS)))
        .with_member_id(text("member"))
        .with_member_epoch(epoch);
    if epoch == 0 {
        heartbeat = heartbeat
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_names(Some(vec![topic_name(TOPIC)]))
            .with_topic_partitions(Some(Vec::new()));
    }
    at_coordinator(kafka, SUBSCRIBERS, |wire| {
        let response = wire.call(1, &heartbeat)?;
        Ok((response.error_code, response.member_epoch))
    })
}

/// Commits the same offsets often enough that a clean stop stores a checkpoint of the coordinator.
fn commit_often(kafka: &Kafka) {
    let (offset, metadata) = committed(kafka, TOPIC, "group-0");
    for _ in 0..80 {
        commit(kafka, TOPIC, "group-0", offset, &metadata);
    }
}

fn batch(sequence: i32, producer: i64, epoch: i16) -> Vec<u8> {
    let key = sequence.to_string();
    let mut batch = Batch::of(&[(&key, "value")]).by(producer, epoch, sequence);
    // This timestamp is in the past even for a broker whose clock is set back.
    batch.base_timestamp = 1;
    batch.encode()
}

/// Checks all records and offsets, and the producer's next sequence number.
fn assert_intact(kafka: &Kafka) {
    kafka.wait_leaders(TOPIC, 2);
    let (_, producer) = committed(kafka, TOPIC, "group-0");
    let producer = producer.parse().expect("a producer id");
    let keys = kafka
        .read_all(TOPIC, 0)
        .into_iter()
        .map(|record| record.key);
    let expected = (0..20).map(|sequence| sequence.to_string().into_bytes());
    assert!(keys.eq(expected), "records are missing or in excess");
    let again = kafka.produce(TOPIC, 0, batch(19, producer, 0));
    let response = (again.error_code, again.base_offset);
    assert_eq!(response, (code::NONE, 19), "a batch that is known");
    let hole = kafka.produce(TOPIC, 0, batch(21, producer, 0));
    assert_eq!(hole.error_code, code::OUT_OF_ORDER_SEQUENCE_NUMBER);
    for group in 0..5 {
        let (offset, _) = committed(kafka, TOPIC, &format!("group-{group}"));
        assert_eq!(offset, group);
    }
}

fn first_epoch(level: i64) -> i32 {
    1 + i32::from(level >= NAMED_MARKERS)
}

fn keep_transactions(kafka: &Kafka) {
    kafka.create(TRANSACTED, 1, &[("retention.ms", "-1")]);
    let mut producer = Producer::start(kafka, Protocol::One, TRANSACTED, 900_000);
    for number in [1, 2] {
        assert_eq!(
            producer.produce(TRANSACTED, 0, &number.to_string()),
            code::NONE
        );
        assert_eq!(
            producer.commit_offset(TRANSACTED, TRANSACTED, number),
            code::NONE
        );
        if number == 1 {
            assert_eq!(producer.end(true), code::NONE);
        }
    }
}

fn mirror(cluster: &Cluster, arguments: &str) {
    let line = format!("mirror {arguments} --bootstrap {}", cluster.bootstrap());
    let output = Command::new(drave())
        .args(line.split(' '))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Creates a paused mirror whose topic has records at offsets 1 and 2.
fn keep_mirror(cluster: &Cluster) {
    let source = Cluster::start_with(1, &[]);
    source
        .kafka()
        .create("mirrored", 1, &[("retention.ms", "-1")]);
    for value in ["0", "1", "2"] {
        source
            .kafka()
            .produce("mirrored", 0, Batch::of(&[("k", value)]).encode());
    }
    source.kafka().delete_before("mirrored", 1);
    mirror(
        cluster,
        &format!("create old --from {}", source.bootstrap()),
    );
    mirror(cluster, "describe old --wait");
    mirror(cluster, "pause old");
}

fn promote_kept_mirror(cluster: &Cluster) {
    let kafka = cluster.kafka();
    // The broker's clock is set back, so it would refuse the current time.
    let batch = Batch {
        base_timestamp: 1,
        ..Batch::of(&[("k", "3")])
    };
    let produce = || kafka.produce("mirrored", 0, batch.encode());
    assert_eq!(produce().error_code, code::POLICY_VIOLATION);
    mirror(cluster, "promote old --now");
    eventually("a writable topic", || {
        (produce().error_code == code::NONE).then_some(())
    });
    let records = kafka
        .read_all("mirrored", 0)
        .into_iter()
        .map(|it| (it.offset, it.value));
    assert!(records.eq((1..=3).map(|it: i64| (it, it.to_string().into_bytes()))));
}

/// Registers a schema, and permanently deletes a later schema.
fn keep_schemas(cluster: &mut Cluster) {
    assert!(cluster.node_mut(1).terminate().success());
    cluster.node_mut(1).enable_registry();
    cluster.start_and_wait([1]);
    let registry = cluster.registry(1);
    assert_eq!(registry.register("kept", &avro_record("Kept", &["a"])), 1);
    assert_eq!(registry.register("gone", &avro_record("Gone", &["a"])), 2);
    for path in ["/subjects/gone", "/subjects/gone?permanent=true"] {
        assert_eq!(registry.call("DELETE", path, &Value::Null).0, 200);
    }
}

fn assert_kept_schemas(cluster: &Cluster) {
    let registry = cluster.registry(1);
    assert_eq!(registry.get("/subjects"), (200, json!(["kept"])));
    assert_eq!(registry.register("kept", &avro_record("Kept", &["a"])), 1);
    assert_eq!(registry.register("new", &avro_record("New", &["a"])), 3);
}

fn tar(arguments: [&OsStr; 5]) {
    let status = Command::new("tar").args(arguments).status();
    assert!(status.expect("tar runs").success());
}

/// Sets a broker's clock back to when its directory was written, because producers and offsets
/// expire after some days.
fn set_back(node: &mut Node) {
    let written = fs::metadata(node.data().join("lock")).and_then(|file| file.modified());
    let written = written.expect("a time").duration_since(UNIX_EPOCH);
    let written_s = written.expect("a time after 1970").as_secs() as i64;
    let back_s = (now_ms() / 1000 - written_s - 60).max(0);
    node.set_clock_ahead(&format!("-{back_s}"));
}

/// Archives the data directory of a stopped broker.
fn pack(data: &Path, archive: &Path) {
    let [create, from, all] = ["-czSf", "-C", "."].map(OsStr::new);
    tar([create, archive.as_os_str(), from, data.as_os_str(), all]);
}

/// Extracts an archive as the data directory of a broker that has no data directory yet.
pub(crate) fn unpack(archive: &Path, node: &mut Node) {
    assert!(
        archive.exists(),
        "{archive:?} is missing: see tests/README.md"
    );
    let data = node.data();
    fs::create_dir_all(&data).expect("created");
    let [extract, into, all] = ["-xzf", "-C", "."].map(OsStr::new);
    tar([extract, archive.as_os_str(), into, data.as_os_str(), all]);
    set_back(node);
}

/// Writes a data directory of a binary's newest feature level to `tests/levels/`.
fn keep(program: &Path) {
    let mut cluster = Cluster::start_binary(program, 1);
    fill(&cluster.kafka());
    if level(&cluster) >= MIRRORS {
        keep_mirror(&cluster);
    }
    if level(&cluster) >= SCHEMA_REGISTRY {
        keep_schemas(&mut cluster);
    }
    let has_bucket = level(&cluster) >= REMOTE_STORAGE.into();
    if has_bucket {
        cluster = keep_bucket(cluster);
    }
    if level(&cluster) >= CONSUMER_PROTOCOL {
        assert_eq!(beat(&cluster.kafka(), 0), first_epoch(level(&cluster)));
    }
    if level(&cluster) >= NAMED_MARKERS {
        keep_transactions(&cluster.kafka());
    }
    if level(&cluster) >= SHARE_GROUPS {
        share_groups::settle_some(&cluster.kafka(), TOPIC);
    }
    if level(&cluster) >= DEAD_LETTERS {
        dead_letters::leave_one(&mut cluster);
    }
    let archive = format!("tests/levels/{}.tar.gz", level(&cluster));
    assert!(cluster.node_mut(1).terminate().success());
    let data = cluster.node(1).data();
    if has_bucket {
        fs::rename(cluster.dir().join("bucket"), data.join("bucket")).expect("a bucket");
    }
    pack(&data, Path::new(&archive));
}

/// The highest feature level of this version. `tests/levels` has a directory of each level.
pub(crate) fn newest_level() -> i64 {
    KNOWN.max.into()
}

/// The log messages at which a broker is killed during its first start on an old directory: before
/// it opens the store, after that, and while it raises the level.
const FIRST_START: [&str; 3] = [
    "is below feature level",
    " starting ",
    "setting the feature level",
];

/// Starts a broker and kills it, once at each step of [`FIRST_START`].
fn crash_while_starting(node: &mut Node) {
    for step in FIRST_START {
        fs::write(node.log(), "").expect("an empty log");
        node.start();
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let log = fs::read_to_string(node.log()).expect("a log");
            // A step is skipped if an earlier start has completed it.
            if log.contains(step) || log.contains("registered with the cluster") {
                break;
            }
            assert!(Instant::now() < deadline, "no `{step}` in {log}");
            thread::sleep(Duration::from_millis(1));
        }
        node.kill();
    }
}

/// Opens the directory of each level after `prepare`, and checks all that [`keep`] has written.
fn open_every_level(prepare: fn(&mut Node)) {
    // From feature level 10 on, the directories have ACLs, which a broker enforces by default.
    let mut cluster = Cluster::start_with_registry(1, &["--authorizer=off"]);
    // A new cluster is raised to the newest feature level once its brokers have connected.
    let newest = newest_level();
    eventually("the newest feature level", || {
        (level(&cluster) == newest).then_some(())
    });
    for written_at in 1..=newest {
        cluster.node_mut(1).kill();
        fs::remove_dir_all(cluster.node(1).data()).expect("removed");
        let archive = PathBuf::from(format!("tests/levels/{written_at}.tar.gz"));
        unpack(&archive, cluster.node_mut(1));
        prepare(cluster.node_mut(1));
        cluster.start_and_wait([1]);
        assert_eq!(level(&cluster), written_at.max(BASELINE.0.into()));
        assert_intact(&cluster.kafka());
        let finalized = upgrade(&cluster, "finalize");
        assert_eq!(finalized["before"], written_at.max(BASELINE.0.into()));
        assert_eq!(finalized["level"], newest);
        commit_often(&cluster.kafka());
        assert!(cluster.node_mut(1).terminate().success());
        cluster.start_and_wait([1]);
        assert_eq!(level(&cluster), newest);
        assert_intact(&cluster.kafka());
        cluster.restart_and_wait(1);
        assert_intact(&cluster.kafka());
        assert_features_of(written_at, &cluster);
    }
}

/// Checks the state of the features that a directory of this level has used.
fn assert_features_of(level: i64, cluster: &Cluster) {
    let kafka = cluster.kafka();
    if level >= CONSUMER_PROTOCOL {
        let epoch = first_epoch(level);
        assert_eq!(beat(&kafka, epoch), epoch, "the member continues");
    }
    if level >= NAMED_MARKERS {
        Producer::start(&kafka, Protocol::One, TRANSACTED, 60_000);
        assert_eq!(committed(&kafka, TRANSACTED, TRANSACTED).0, 1);
        assert_committed(&cluster.bootstrap(), TRANSACTED, &["1"]);
    }
    if level >= SHARE_GROUPS {
        share_groups::has_settled_some(&kafka, TOPIC);
    }
    if level >= MIRRORS {
        promote_kept_mirror(cluster);
    }
    if level >= SCHEMA_REGISTRY {
        assert_kept_schemas(cluster);
    }
    if level >= DEAD_LETTERS {
        dead_letters::has_left_one(&kafka);
    }
}

#[test]
fn data_directories_of_every_feature_level_can_be_opened() {
    if std::env::var_os(UPDATE).is_some() {
        keep(drave());
    }
    open_every_level(|_| {});
}

#[test]
fn data_directories_of_every_feature_level_survive_crashes_during_their_first_start() {
    open_every_level(crash_while_starting);
}

/// Performs a rolling restart with another binary.
fn roll(cluster: &mut Cluster, program: &Path, topics: &[&str]) {
    for id in 1..=3 {
        assert!(cluster.node_mut(id).terminate().success());
        cluster.node_mut(id).set_binary(program);
        cluster.start_and_wait([id]);
        wait_in_sync(&cluster.addresses(), topics);
    }
}
