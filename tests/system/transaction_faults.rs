//! Invalid transaction requests get the errors of Apache Kafka 4.4, append nothing, and leave no
//! transaction open. Running with `DRAVE_TEST_BOOTSTRAP` against Kafka validates the expectations.

mod requests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use drave_client::last_stable_offsets;
use kafka_protocol::messages::WriteTxnMarkersRequest;
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};

use self::requests::{CONTROL, Caller};
use crate::cluster;
use crate::cluster::batch::{self, Batch};
use crate::cluster::kafka::{Kafka, code, eventually, topic_name};

const TIMEOUT_MS: i32 = 60_000;
/// Versions of Produce, EndTxn and TxnOffsetCommit for transaction versions 1 and 2.
const V1: (i16, i16, i16) = (9, 3, 3);
const V2: (i16, i16, i16) = (12, 5, 5);
/// An unassigned producer id.
const UNKNOWN_ID: i64 = 1 << 40;
const INVALID_GROUP_ID: i16 = 24;
const INVALID_PRODUCER_ID_MAPPING: i16 = 49;

/// Error codes that differ from Kafka's.
#[derive(Default)]
struct Differences(Vec<String>);

impl Differences {
    fn check(&mut self, what: &str, seen: i16, expected: i16) {
        if seen != expected {
            self.0
                .push(format!("{what}: {seen} where Kafka has {expected}"));
        }
    }

    fn none(self) {
        assert!(self.0.is_empty(), "{}", self.0.join("\n"));
    }
}

fn unique(name: &str) -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    format!(
        "{name}-{}-{}",
        batch::now_ms(),
        COUNT.fetch_add(1, Ordering::Relaxed)
    )
}

/// Asserts that every partition has the expected end offset and no open transaction.
fn assert_settled(kafka: &Kafka, topic: &str, ends: &[i64]) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = drave_client::Cluster::new(&cluster::shared().bootstrap(), "test");
    let ends: BTreeMap<i32, i64> = (0..).zip(ends.iter().copied()).collect();
    let deadline = Instant::now() + Duration::from_secs(30);
    let stable = loop {
        let stable = runtime.block_on(last_stable_offsets(&client, topic));
        let stable: BTreeMap<i32, i64> = stable.expect("last stable offsets").into_iter().collect();
        if stable == ends || Instant::now() > deadline {
            break stable;
        }
    };
    let seen: BTreeMap<i32, i64> = ends.keys().map(|it| (*it, kafka.end(topic, *it))).collect();
    assert_eq!(seen, ends, "ends of {topic}");
    assert_eq!(stable, ends, "last stable offsets of {topic}");
}

#[test]
fn invalid_transactional_ids_and_timeouts_are_rejected() {
    let kafka = cluster::shared().kafka();
    let id = unique("wrong-init");
    let mut differences = Differences::default();
    let mut check = |what: &str, mut caller: Caller, timeout_ms: i32, expected: i16| {
        differences.check(what, caller.init(timeout_ms), expected);
    };
    let new = Caller::new(&kafka, &id);
    check("timeout 0", new.clone(), 0, 50);
    check("timeout -1", new.clone(), -1, 50);
    check(
        "timeout above the maximum",
        new.clone(),
        15 * 60_000 + 1,
        50,
    );
    check("an empty id", Caller::new(&kafka, ""), TIMEOUT_MS, 42);
    check(
        "a new id with a producer",
        new.but(UNKNOWN_ID, 3),
        TIMEOUT_MS,
        0,
    );
    let started = Caller::started(&kafka, &unique("wrong-init-2"), TIMEOUT_MS);
    check(
        "another producer id",
        started.but(UNKNOWN_ID, started.epoch),
        TIMEOUT_MS,
        90,
    );
    check("a higher epoch", started.later(1), TIMEOUT_MS, 90);
    check(
        "a producer id without an epoch",
        started.but(started.producer_id, -1),
        TIMEOUT_MS,
        42,
    );
    check(
        "an epoch without a producer id",
        started.but(-1, 0),
        TIMEOUT_MS,
        42,
    );
    check("the present producer", started.clone(), TIMEOUT_MS, 0);
    check("the present producer again", started.clone(), TIMEOUT_MS, 0);
    let mut next = started.later(1);
    assert_eq!(next.init(TIMEOUT_MS), code::NONE);
    check("a former producer", started, TIMEOUT_MS, 90);
    differences.none();
}

#[test]
fn a_transaction_accepts_requests_only_from_its_producer() {
    let kafka = cluster::shared().kafka();
    let topic = unique("wrong-caller");
    kafka.create(&topic, 1, &[]);
    let mut differences = Differences::default();
    for (version, (produce, end, commit)) in [("1", V1), ("2", V2)] {
        let mut producer = Caller::started(&kafka, &unique("wrong-caller"), TIMEOUT_MS);
        // Bump the epoch, so that a lower epoch exists.
        assert_eq!(producer.init(TIMEOUT_MS), code::NONE);
        differences.check(
            &format!("version {version}, TxnOffsetCommit without a group"),
            producer.commit_offset(commit, "", &topic, -1),
            INVALID_GROUP_ID,
        );
        let other = Caller::started(&kafka, &unique("other"), TIMEOUT_MS);
        let unknown = Caller::new(&kafka, &unique("unknown"));
        let callers = [
            (
                "unknown id",
                unknown.but(producer.producer_id, producer.epoch),
                INVALID_PRODUCER_ID_MAPPING,
            ),
            (
                "unknown producer",
                producer.but(UNKNOWN_ID, 0),
                INVALID_PRODUCER_ID_MAPPING,
            ),
            (
                "another id's producer",
                producer.but(other.producer_id, 0),
                INVALID_PRODUCER_ID_MAPPING,
            ),
            ("higher epoch", producer.later(1), code::PRODUCER_FENCED),
            ("lower epoch", producer.later(-1), code::PRODUCER_FENCED),
        ];
        for (who, mut caller, coordinators) in callers {
            // For a wrong epoch, partition leaders and group coordinators return a different error.
            let others = match coordinators {
                code::PRODUCER_FENCED => code::INVALID_PRODUCER_EPOCH,
                error => error,
            };
            let batch = caller.batch(0);
            let seen = [
                ("AddPartitionsToTxn", caller.add(&topic, &[0]), coordinators),
                ("AddOffsetsToTxn", caller.add_group("g"), coordinators),
                (
                    "Produce",
                    caller.produce(produce, &topic, &[(0, batch)])[0],
                    others,
                ),
                (
                    "TxnOffsetCommit",
                    caller.commit_offset(commit, "g", &topic, -1),
                    others,
                ),
                ("EndTxn", caller.end(end, true), coordinators),
            ];
            for (request, seen, expected) in seen {
                differences.check(
                    &format!("version {version}, {who}, {request}"),
                    seen,
                    expected,
                );
            }
        }
    }
    differences.none();
    assert_settled(&kafka, &topic, &[0]);
}

#[test]
fn end_txn_is_idempotent_and_rejects_invalid_state_transitions() {
    let kafka = cluster::shared().kafka();
    let topic = unique("wrong-end");
    kafka.create(&topic, 1, &[]);
    let mut differences = Differences::default();
    for (version, (produce, end, _)) in [("1", V1), ("2", V2)] {
        let mut producer = Caller::started(&kafka, &unique("wrong-end"), TIMEOUT_MS);
        let mut check = |what: &str, seen: i16, expected: i16| {
            differences.check(&format!("version {version}, {what}"), seen, expected);
        };
        check(
            "commit of nothing",
            producer.end(end, true),
            code::INVALID_TXN_STATE,
        );
        // With transaction version 2, a producer can't know whether its transaction is open.
        let aborted = [code::INVALID_TXN_STATE, code::NONE][usize::from(version == "2")];
        check("abort of nothing", producer.end(end, false), aborted);
        for (round, committed) in [true, false].into_iter().enumerate() {
            if version == "1" {
                check("partition", producer.add(&topic, &[0]), code::NONE);
            }
            let sequence = if version == "1" { round as i32 } else { 0 };
            let batch = producer.batch(sequence);
            check(
                "record",
                producer.produce(produce, &topic, &[(0, batch)])[0],
                code::NONE,
            );
            let before = producer.clone();
            check("end", producer.end(end, committed), code::NONE);
            check(
                "the same end again",
                before.clone().end(end, committed),
                code::NONE,
            );
            check(
                "the contrary",
                before.clone().end(end, !committed),
                // The coordinator cannot distinguish this commit from a commit after a timeout.
                if version == "2" && !committed {
                    code::PRODUCER_FENCED
                } else {
                    code::INVALID_TXN_STATE
                },
            );
        }
        if version == "2" {
            // The partition's leader has begun the transaction, and refused the record.
            let mut control = producer.batch(0);
            control.attributes |= CONTROL;
            let refused = producer.produce(produce, &topic, &[(0, control)]);
            check("a control record", refused[0], code::INVALID_RECORD);
            check("commit without it", producer.end(end, true), code::NONE);
        }
    }
    differences.none();
    assert_settled(&kafka, &topic, &[9]);
}

/// Returns two partitions that have the same leader, and any third partition.
fn neighbours(kafka: &Kafka, topic: &str) -> [i32; 3] {
    let leaders = kafka.leaders(topic).expect("leaders");
    let pairs = leaders
        .iter()
        .flat_map(|one| leaders.iter().map(move |other| (one, other)));
    let mut pairs = pairs.filter(|(one, other)| one.0 < other.0 && one.1 == other.1);
    let ((first, _), (second, _)) = pairs.next().expect("more partitions than brokers");
    let third = leaders.keys().find(|it| ![first, second].contains(it));
    [*first, *second, *third.expect("another partition")]
}

/// Case name, sender, batches, and the expected error of each batch.
type Sending<'a> = (&'a str, &'a Caller<'a>, Vec<(i32, Batch)>, Vec<i16>);

/// Sends requests in order, and compares the errors.
fn check_sendings(
    differences: &mut Differences,
    (version, topic): (i16, &str),
    sendings: &[Sending],
) {
    for (what, caller, batches, expected) in sendings {
        let seen = caller.produce(version, topic, batches);
        if seen != *expected {
            let difference = format!("Produce {version}, {what}: {seen:?}, Kafka has {expected:?}");
            differences.0.push(difference);
        }
    }
}

#[test]
fn batches_that_do_not_belong_to_the_transaction_are_rejected() {
    let kafka = cluster::shared().kafka();
    let mut differences = Differences::default();
    for (produce, end) in [(9, 3), (11, 4), (12, 5)] {
        let topic = unique("wrong-batch");
        kafka.create(&topic, 4, &[]);
        let [one, two, third] = neighbours(&kafka, &topic);
        let producer = Caller::started(&kafka, &topic, TIMEOUT_MS);
        let other = Caller::started(&kafka, &unique("other"), TIMEOUT_MS);
        let adds = produce < 12;
        if adds {
            assert_eq!(producer.add(&topic, &[one, two]), code::NONE);
            assert_eq!(other.add(&topic, &[one, two]), code::NONE);
        }
        let mut nameless = producer.clone();
        nameless.id.clear();
        let (plain, right) = (Batch::of(&[("k", "v")]), producer.batch(0));
        let mut marker = right.clone();
        marker.attributes |= CONTROL;
        let mut control = plain.clone();
        control.attributes = CONTROL;
        let of_both = vec![(one, right.clone()), (two, other.batch(0))];
        let beside_plain = vec![(one, right.clone()), (two, plain)];
        // Only version 2 requires every transaction to start with sequence number 0.
        let last = match produce {
            9 => (
                "a partition that was not added",
                &producer,
                vec![(third, right.clone())],
                vec![48],
            ),
            11 => (
                "a partition that was not added",
                &producer,
                vec![(third, right.clone())],
                vec![120],
            ),
            _ => (
                "a later sequence",
                &producer,
                vec![(one, producer.batch(5))],
                vec![45],
            ),
        };
        let sendings = [
            (
                "no transactional id",
                &nameless,
                vec![(one, right)],
                vec![53],
            ),
            (
                "no transactional id, with a plain batch",
                &nameless,
                beside_plain,
                vec![53, 53],
            ),
            ("a marker", &producer, vec![(one, marker)], vec![87]),
            ("a control batch", &producer, vec![(one, control)], vec![87]),
            (
                "no sequence",
                &producer,
                vec![(one, producer.batch(-1))],
                vec![87],
            ),
            ("of two producers", &producer, of_both, vec![49, 49]),
            last,
        ];
        check_sendings(&mut differences, (produce, &topic), &sendings);
        assert_settled(&kafka, &topic, &[0; 4]);
        for mut producer in [producer.clone(), other.clone()] {
            assert_eq!(producer.end(end, false), code::NONE);
        }
    }
    differences.none();
}

/// Plain records may be in a request with transactional records, and don't belong to the
/// transaction.
#[test]
fn plain_and_transactional_batches_can_share_a_request_but_not_a_partition() {
    let kafka = cluster::shared().kafka();
    let mut differences = Differences::default();
    for (produce, end) in [(9, 3), (12, 5)] {
        let topic = unique("mixed-batches");
        kafka.create(&topic, 4, &[]);
        let [one, two, _] = neighbours(&kafka, &topic);
        let producer = Caller::started(&kafka, &topic, TIMEOUT_MS);
        if produce < 12 {
            assert_eq!(producer.add(&topic, &[one, two]), code::NONE);
        }
        let plain = Batch::of(&[("k", "v")]);
        let own = |sequence| {
            plain
                .clone()
                .by(producer.producer_id, producer.epoch, sequence)
        };
        let both = vec![(one, producer.batch(0)), (two, plain.clone())];
        let sendings = [
            ("both", &producer, both, vec![0, 0]),
            (
                "plain, of the same producer",
                &producer,
                vec![(one, own(1))],
                vec![48],
            ),
            (
                "the same elsewhere",
                &producer,
                vec![(two, own(0))],
                vec![0],
            ),
            (
                "transactional after it",
                &producer,
                vec![(two, producer.batch(1))],
                vec![0],
            ),
        ];
        check_sendings(&mut differences, (produce, &topic), &sendings);
        assert_eq!(producer.clone().end(end, true), code::NONE);
        let mut ends = [0; 4];
        // Each end offset includes a marker.
        (ends[one as usize], ends[two as usize]) = (2, 4);
        assert_settled(&kafka, &topic, &ends);
    }
    differences.none();
}

/// Sends WriteTxnMarkers. Returns the error of the partition.
fn write_marker(kafka: &Kafka, topic: &str, by: (i64, i16), coordinator_epoch: i32) -> i16 {
    let written = WritableTxnMarkerTopic::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(vec![0]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(by.0.into())
        .with_producer_epoch(by.1)
        .with_coordinator_epoch(coordinator_epoch)
        .with_topics(vec![written]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    eventually("the partition's leader to respond", || {
        let response = kafka
            .leader(topic, 0)
            .ok()?
            .call(1, &request)
            .expect("WriteTxnMarkers");
        let error = response.markers[0].topics[0].partitions[0].error_code;
        (error != code::NOT_LEADER_OR_FOLLOWER).then_some(error)
    })
}

#[test]
fn markers_with_a_stale_producer_or_coordinator_epoch_are_rejected() {
    let kafka = cluster::shared().kafka();
    let topic = unique("wrong-marker");
    kafka.create(&topic, 1, &[]);
    let mut producer = Caller::started(&kafka, &topic, TIMEOUT_MS);
    assert_eq!(producer.init(TIMEOUT_MS), code::NONE);
    let (id, epoch) = (producer.producer_id, producer.epoch);
    let mut differences = Differences::default();
    let mut check = |what: &str, by: (i64, i16), coordinator_epoch: i32, expected: i16| {
        let seen = write_marker(&kafka, &topic, by, coordinator_epoch);
        differences.check(what, seen, expected);
    };
    check("of an unknown producer", (UNKNOWN_ID, 0), 1, code::NONE);
    check("without a transaction", (id, epoch), 1, code::NONE);
    check("again", (id, epoch), 1, code::NONE);
    check(
        "of a lower epoch",
        (id, epoch - 1),
        1,
        code::INVALID_PRODUCER_EPOCH,
    );
    check("of a coordinator before", (id, epoch), 0, 52);
    differences.none();
    // Kafka writes a marker even if no transaction is open.
    assert_settled(&kafka, &topic, &[3]);
}

/// Error code, and the increase of the producer epoch.
type Response = (i16, i16);

#[test]
fn a_producer_can_continue_after_a_timeout_unless_it_was_fenced() {
    let kafka = cluster::shared().kafka();
    let topic = unique("timeouts");
    kafka.create(&topic, 1, &[]);
    let start = |(version, (produce, ..)): (&str, (i16, i16, i16))| {
        let producer = Caller::started(&kafka, &unique("slow"), 1_000);
        if version == "1" {
            assert_eq!(producer.add(&topic, &[0]), code::NONE);
        }
        let batch = producer.batch(0);
        assert_eq!(
            producer.produce(produce, &topic, &[(0, batch)]),
            [code::NONE]
        );
        producer
    };
    let versions = [("1", V1), ("2", V2)];
    let slow: Vec<_> = versions
        .map(|version| [(); 4].map(|()| start(version)))
        .into();
    // Each producer has written a record and a marker.
    assert_settled(&kafka, &topic, &[16]);
    let mut differences = Differences::default();
    let expected: [[Response; 7]; 2] = [
        [(90, 0), (90, 0), (47, 0), (90, 0), (0, 1), (0, 2), (90, 0)],
        [(90, 0), (0, 1), (47, 0), (0, 1), (0, 1), (0, 2), (90, 0)],
    ];
    for (((version, (produce, end, _)), slow), expected) in
        versions.into_iter().zip(slow).zip(expected)
    {
        let mut seen: Vec<Response> = Vec::new();
        let mut see = |code: i16, before: &Caller, after: &Caller| {
            assert_eq!(after.producer_id, before.producer_id);
            seen.push((code, after.epoch - before.epoch));
        };
        let [commits, sends, assert_progress, replaced] = slow;
        let mut now = commits.clone();
        see(now.end(end, true), &commits, &now);
        see(now.end(end, false), &commits, &now);
        let mut now = sends.clone();
        let batch = now.batch(1);
        see(now.produce(produce, &topic, &[(0, batch)])[0], &sends, &now);
        see(now.end(end, false), &sends, &now);
        let mut now = assert_progress.clone();
        see(now.init(TIMEOUT_MS), &assert_progress, &now);
        let mut now = Caller::new(&kafka, &replaced.id);
        see(now.init(TIMEOUT_MS), &replaced, &now);
        let mut now = replaced.clone();
        see(now.end(end, false), &replaced, &now);
        let what = "commit, abort, another's send, abort, another's InitProducerId, a newer producer, abort";
        if seen != expected {
            differences.0.push(format!(
                "version {version}, {what}: {seen:?}, expected {expected:?}"
            ));
        }
    }
    differences.none();
    assert_settled(&kafka, &topic, &[16]);
}
