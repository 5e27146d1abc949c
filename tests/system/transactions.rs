//! Transactions, from the view of producers, consumers and operators.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use drave_client::{ProducerConfig, TransactionManager, last_stable_offsets};
use serde_json::Value;

use crate::cli;
use crate::cluster::batch::Batch;
use crate::cluster::groups::committed;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::replication::wait_fully_replicated;
use crate::cluster::transactions::{Producer, Protocol, coordinator};
use crate::cluster::wire::Wire;
use crate::cluster::{self, Cluster, signal};
use crate::names::unique;
use crate::steps::ProduceOk;

const BOTH: [Protocol; 2] = [Protocol::One, Protocol::Two];
/// `transaction.timeout.ms` for transactions that must not time out.
const LONG_MS: i32 = 60_000;
const COMMIT: bool = true;
const ABORT: bool = false;

/// Reads partition 0 to its end with kcat, at this isolation level.
fn read(bootstrap: &str, topic: &str, isolation: &str) -> Vec<String> {
    read_as(bootstrap, topic, isolation, "%s\\n")
}

/// Like `read`, with a kcat format for each record.
pub(crate) fn read_as(bootstrap: &str, topic: &str, isolation: &str, format: &str) -> Vec<String> {
    let output = Command::new("timeout")
        .args(["60", "kcat", "-C", "-q", "-e", "-b", bootstrap, "-t", topic])
        .args(["-p", "0", "-o", "beginning", "-f", format])
        .args(["-X", &format!("isolation.level={isolation}")])
        .output()
        .expect("kcat");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let printed = String::from_utf8(output.stdout).expect("text");
    printed.lines().map(str::to_owned).collect()
}

/// Checks the records that `read_committed` consumers get. They may become visible shortly after
/// the EndTxn response.
pub(crate) fn assert_committed<T: AsRef<str>>(bootstrap: &str, topic: &str, expected: &[T]) {
    let expected: Vec<_> = expected.iter().map(|value| value.as_ref()).collect();
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let read = read(bootstrap, topic, "read_committed");
        if read == expected || Instant::now() > deadline {
            assert_eq!(read, expected, "{topic}");
            return;
        }
    }
}

/// Writes lines with kcat, in one transaction.
fn write_with_kcat(bootstrap: &str, topic: &str, lines: &str) {
    let mut kcat = Command::new("timeout")
        .args(["60", "kcat", "-P", "-b", bootstrap, "-t", topic, "-p", "0"])
        .args(["-X", &format!("transactional.id=kcat-{topic}")])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("kcat");
    let mut input = kcat.stdin.take().expect("piped");
    input.write_all(lines.as_bytes()).expect("written");
    drop(input);
    let output = kcat.wait_with_output().expect("kcat's end");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}

#[test]
fn read_committed_consumers_get_no_aborted_records() {
    let target = cluster::shared();
    let (kafka, bootstrap) = (target.kafka(), target.bootstrap());
    for protocol in BOTH {
        let topic = unique("committed");
        kafka.create(&topic, 1, &[]);
        let mut producer = Producer::start(&kafka, protocol, &topic, LONG_MS);
        for (value, ending) in [("a", COMMIT), ("b", ABORT), ("c", COMMIT), ("d", ABORT)] {
            for part in 1..=2 {
                let value = format!("{value}{part}");
                assert_eq!(producer.produce(&topic, 0, &value), code::NONE);
            }
            assert_eq!(producer.end(ending), code::NONE);
        }
        write_with_kcat(&bootstrap, &topic, "e1\ne2\n");
        let committed = ["a1", "a2", "c1", "c2", "e1", "e2"];
        assert_committed(&bootstrap, &topic, &committed);
        let all = ["a1", "a2", "b1", "b2", "c1", "c2", "d1", "d2", "e1", "e2"];
        assert_eq!(read(&bootstrap, &topic, "read_uncommitted"), all);
        let ours = drave(&[
            "consume",
            &topic,
            "--from-beginning",
            "--committed-only",
            "--timeout-ms=5000",
        ]);
        assert_eq!(ours.lines().collect::<Vec<_>>(), committed, "{protocol:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_committed_consumers_stop_at_an_open_transaction_of_the_drave_client() {
    let bootstrap = cluster::shared().bootstrap();
    let client = drave_client::Cluster::new(&bootstrap, "test");
    let topic = unique("open");
    let kafka = Kafka::new(&bootstrap);
    kafka.create(&topic, 1, &[]);
    let within = Duration::from_secs(30);
    let manager = TransactionManager::init(client.clone(), &topic, within, within);
    let manager = manager.await.unwrap();
    let config = ProducerConfig {
        transactional: Some(manager.identity().clone()),
        ..ProducerConfig::default()
    };
    let producer = drave_client::Producer::new(client.clone(), &topic, config, |_| ());
    let producer = producer.await.unwrap();
    for (ending, stable_before) in [(COMMIT, 0), (ABORT, 3)] {
        manager.add_partitions(&topic, &[0], within).await.unwrap();
        producer.send(0, None, Some(b"in it")).await.unwrap();
        producer.flush().await.unwrap();
        // The open transaction also holds back a later non-transactional record.
        kafka.produce_ok(&topic, 0, Batch::of(&[("k", "outside")]).encode());
        let stable = last_stable_offsets(&client, &topic).await.unwrap();
        assert_eq!(stable, BTreeMap::from([(0, stable_before)]));
        manager.end(ending, within).await.unwrap();
    }
    assert_committed(&bootstrap, &topic, &["in it", "outside", "outside"]);
}

#[test]
fn a_fenced_producer_can_neither_write_nor_commit() {
    let kafka = cluster::shared().kafka();
    for protocol in BOTH {
        let topic = unique("fenced");
        kafka.create(&topic, 1, &[]);
        let mut zombie = Producer::start(&kafka, protocol, &topic, LONG_MS);
        assert_eq!(zombie.produce(&topic, 0, "lost"), code::NONE);
        let mut producer = Producer::start(&kafka, protocol, &topic, LONG_MS);
        let fenced = [code::INVALID_PRODUCER_EPOCH, code::PRODUCER_FENCED];
        for error in [zombie.produce(&topic, 0, "late"), zombie.end(COMMIT)] {
            assert!(fenced.contains(&error), "{protocol:?}: error {error}");
        }
        assert_eq!(producer.produce(&topic, 0, "kept"), code::NONE);
        assert_eq!(producer.end(COMMIT), code::NONE);
        assert_committed(&cluster::shared().bootstrap(), &topic, &["kept"]);
    }
}

#[test]
fn a_transaction_is_aborted_after_its_timeout() {
    let target = cluster::shared();
    let (kafka, bootstrap) = (target.kafka(), target.bootstrap());
    let topic = unique("slow");
    kafka.create(&topic, 1, &[]);
    let mut producer = Producer::start(&kafka, Protocol::Two, &topic, 5_000);
    assert_eq!(producer.produce(&topic, 0, "lost"), code::NONE);
    assert_eq!(producer.commit_offset(&topic, &topic, 1), code::NONE);
    let after = kafka.produce(&topic, 0, Batch::of(&[("k", "after")]).encode());
    assert_eq!(after.error_code, code::NONE);
    assert_committed(&bootstrap, &topic, &["after"]);
    assert_eq!(committed(&kafka, &topic, &topic).0, -1);
    assert_ne!(producer.end(COMMIT), code::NONE);
}

/// The coordinator has stored the decision to commit, but one partition lacks its marker because
/// its leader is paused.
#[test]
fn a_prepared_commit_completes_after_the_loss_of_its_coordinator() {
    let mut cluster = Cluster::start();
    let (kafka, bootstrap) = (cluster.kafka(), cluster.bootstrap());
    for (round, protocol) in BOTH.into_iter().enumerate() {
        let topics: Vec<_> = (0..3).map(|number| format!("{round}-{number}")).collect();
        for topic in &topics {
            kafka.create(topic, 1, &[]);
        }
        let id = format!("payments-{round}");
        let mut producer = Producer::start(&kafka, protocol, &id, LONG_MS);
        for topic in &topics {
            assert_eq!(producer.produce(topic, 0, "paid"), code::NONE);
        }
        assert_eq!(producer.commit_offset(&id, &topics[0], 1), code::NONE);
        let (prepares, address) = eventually("a coordinator", || coordinator(&kafka, &id));
        let mut wire = Wire::connect(&address).expect("connected");
        let mut leaders = topics.iter().map(|topic| kafka.leaders(topic).unwrap()[&0]);
        let stalls = leaders.find(|leader| *leader != prepares);
        let stalls = stalls.expect("topics are spread over the brokers");
        let pid = cluster.node(stalls).pid();
        signal("STOP", pid);
        producer.send_end_txn(&mut wire, COMMIT).expect("sent");
        std::thread::sleep(Duration::from_millis(100));
        cluster.node_mut(prepares).kill();
        signal("CONT", pid);

        assert_eq!(producer.end(COMMIT), code::NONE, "{protocol:?}");
        for topic in &topics {
            assert_committed(&bootstrap, topic, &["paid"]);
        }
        assert_eq!(committed(&kafka, &topics[0], &id).0, 1);
        cluster.node_mut(prepares).start();
        wait_fully_replicated(&cluster, prepares);
    }
}

/// A consume-transform-produce loop commits its offsets in each transaction. Some transactions are
/// aborted, and some are followed by a restart of the process.
#[test]
fn consume_transform_produce_writes_each_record_exactly_once() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let records: Vec<String> = (0..40).map(|number| number.to_string()).collect();
    for protocol in BOTH {
        let (from, to) = (unique("from"), unique("to"));
        kafka.create(&from, 1, &[]);
        kafka.create(&to, 1, &[]);
        for record in &records {
            kafka.produce_ok(&from, 0, Batch::of(&[("k", record)]).encode());
        }
        let mut producer = Producer::start(&kafka, protocol, &from, LONG_MS);
        for round in 1.. {
            let next = committed(&kafka, &from, &from).0.max(0) as usize;
            if next == records.len() {
                break;
            }
            let end = records.len().min(next + 7);
            for record in &records[next..end] {
                assert_eq!(producer.produce(&to, 0, record), code::NONE);
            }
            let error = producer.commit_offset(&from, &from, end as i64);
            assert_eq!(error, code::NONE);
            match round % 4 {
                1 => assert_eq!(producer.end(ABORT), code::NONE),
                2 => producer = Producer::start(&kafka, protocol, &from, LONG_MS),
                _ => assert_eq!(producer.end(COMMIT), code::NONE),
            }
        }
        assert_committed(&target.bootstrap(), &to, &records);
    }
}

#[test]
fn a_transactional_producer_can_write_only_within_its_open_transaction() {
    let kafka = cluster::shared().kafka();
    let topic = unique("mixed");
    kafka.create(&topic, 2, &[]);
    let mut producer = Producer::start(&kafka, Protocol::One, &topic, LONG_MS);
    let unasked = producer.produce_without_adding(&topic, 0, "hanging");
    assert_eq!(unasked, code::INVALID_TXN_STATE, "in no transaction");
    assert_eq!(producer.produce(&topic, 0, "in it"), code::NONE);
    let unasked = producer.produce_without_adding(&topic, 1, "hanging");
    assert_eq!(unasked, code::INVALID_TXN_STATE, "of another partition");
    let plain = Batch::of(&[("k", "mixed in")]).by(producer.producer_id, producer.epoch, 1);
    let refused = kafka.produce(&topic, 0, plain.encode());
    assert_eq!(refused.error_code, code::INVALID_TXN_STATE);
    assert_eq!(producer.end(COMMIT), code::NONE);
    assert_committed(&cluster::shared().bootstrap(), &topic, &["in it"]);
    assert_eq!(kafka.end(&topic, 0), 2, "a record and a marker");
    assert_eq!(kafka.end(&topic, 1), 0);
}

/// Runs a client command; returns its standard output.
fn drave(arguments: &[&str]) -> String {
    let output = cli::run_shared(arguments);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {errors}");
    String::from_utf8(output.stdout).expect("text")
}

fn json(arguments: &[&str]) -> Value {
    let printed = drave(&[arguments, &["--output", "json"]].concat());
    serde_json::from_str(&printed).expect("JSON")
}

#[test]
fn the_cli_lists_and_aborts_an_open_transaction() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let topic = unique("stuck");
    kafka.create(&topic, 2, &[]);
    let mut producer = Producer::start(&kafka, Protocol::One, &topic, LONG_MS);
    assert_eq!(producer.produce(&topic, 1, "lost"), code::NONE);

    let state = |line: &Value| line["state"].as_str().map(str::to_owned);
    let listed = json(&["txn", "list"]);
    let lines = listed.as_array().expect("a list");
    let line = lines
        .iter()
        .find(|line| line["transactional_id"] == topic[..]);
    assert_eq!(state(line.expect("its line")).as_deref(), Some("Ongoing"));
    let described = json(&["txn", "describe", &topic]);
    assert_eq!(described["producer_id"], producer.producer_id);
    let partition = serde_json::json!([{ "topic": topic, "partition": 1 }]);
    assert_eq!(described["partitions"], partition);
    let producers = json(&["producers", &topic, "--open"]);
    assert_eq!(producers.as_array().map(Vec::len), Some(1));
    let found = (
        &producers[0]["partition"],
        &producers[0]["transaction_from"],
    );
    assert_eq!(found, (&1.into(), &0.into()));

    drave(&["txn", "abort", &topic]);
    assert_ne!(producer.end(COMMIT), code::NONE, "its producer is fenced");
    eventually("the transaction to be aborted", || {
        let described = json(&["txn", "describe", &topic]);
        (state(&described)? != "Ongoing").then_some(())
    });
    let producers = json(&["producers", &topic, "--open"]);
    assert_eq!(producers.as_array().map(Vec::len), Some(0));
}

#[test]
fn a_transaction_whose_timeout_exceeds_a_lowered_maximum_is_aborted() {
    let mut cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    kafka.create("stuck", 1, &[]);
    let mut producer = Producer::start(&kafka, Protocol::One, "patient", LONG_MS);
    assert_eq!(producer.produce("stuck", 0, "lost"), code::NONE);
    let node = cluster.node_mut(1);
    node.terminate();
    node.set_flag("transaction-max-timeout-ms", "10000");
    node.start();
    cluster.wait_ready();
    drave(&[
        "txn",
        "abort",
        "patient",
        "--bootstrap",
        &cluster.bootstrap(),
    ]);
    assert_committed::<&str>(&cluster.bootstrap(), "stuck", &[]);
}

#[test]
fn a_consumer_waits_for_a_pending_transactional_offset_commit_and_starts_at_that_offset() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let topic = unique("pending");
    kafka.create(&topic, 1, &[]);
    for value in ["0", "1", "2"] {
        kafka.produce_ok(&topic, 0, Batch::of(&[("k", value)]).encode());
    }
    let mut producer = Producer::start(&kafka, Protocol::Two, &topic, LONG_MS);
    assert_eq!(producer.commit_offset(&topic, &topic, 1), code::NONE);
    assert_eq!(producer.end(COMMIT), code::NONE);
    assert_eq!(producer.commit_offset(&topic, &topic, 2), code::NONE);
    let member = Command::new(cluster::drave())
        .args(["consume", &topic, "--group", &topic, "--max-messages", "1"])
        .env("DRAVE_BOOTSTRAP", target.bootstrap())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the built binary");
    eventually("the member to join", || {
        (json(&["group", "describe", &topic])["members"] == 1).then_some(())
    });
    assert_eq!(producer.end(COMMIT), code::NONE);
    let output = member.wait_with_output().expect("the output");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "2\n");
}

#[test]
fn the_cli_shows_that_a_transaction_blocks_a_group() {
    let kafka = cluster::shared().kafka();
    let topic = unique("offsets");
    kafka.create(&topic, 1, &[]);
    let mut producer = Producer::start(&kafka, Protocol::Two, &topic, LONG_MS);
    assert_eq!(producer.commit_offset(&topic, &topic, 1), code::NONE);
    let described = json(&["txn", "describe", &topic]);
    let written = described["partitions"].as_array().expect("a list");
    assert_eq!(written.len(), 1, "{described}");
    assert_eq!(written[0]["topic"], "__consumer_offsets");
    let refused = cli::run_shared(&["group", "delete", &topic]);
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(error.contains("an open transaction"), "{error}");
    assert_eq!(producer.end(ABORT), code::NONE);
}
