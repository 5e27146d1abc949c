//! Conditional append: a record with the header `drave.expected.offset` gets that offset, or is
//! refused.

mod counter;
mod resends;

use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::records::Compression;

use crate::cluster::isolation::read_committed;
use crate::cluster::kafka::{Kafka, code, eventually, produce_request};
use crate::cluster::keyed::{CODECS, read};
use crate::cluster::raw_batch::{RawBatch, RawRecord};
use crate::cluster::transactions::{Producer, Protocol};
use crate::cluster::{Cluster, drave, shared};
use crate::console::ask;
use crate::security::{fails, run, succeeds};

pub(crate) const ENABLED: (&str, &str) = ("conditional.append.enable", "true");
pub(crate) const DISABLED: (&str, &str) = ("conditional.append.enable", "false");
const HEADER: &str = "drave.expected.offset";

/// A batch of one record that expects an offset.
pub(crate) fn at(offset: i64, value: &str) -> RawBatch {
    RawBatch::of(&[RawRecord::of(value).at(offset)])
}

/// The base offset of an appended batch, or the error code.
pub(crate) fn outcome(response: &PartitionProduceResponse) -> Result<i64, i16> {
    match response.error_code {
        code::NONE => Ok(response.base_offset),
        error => Err(error),
    }
}

fn send(kafka: &Kafka, topic: &str, batch: &RawBatch) -> Result<i64, i16> {
    outcome(&kafka.produce(topic, 0, batch.encode()))
}

/// Sends all batches on one connection before it reads a response.
pub(crate) fn pipeline(kafka: &Kafka, topic: &str, batches: &[RawBatch]) -> Vec<Result<i64, i16>> {
    let mut wire = eventually("a leader", || kafka.leader(topic, 0).ok());
    let mut requests = Vec::new();
    for batch in batches {
        let request = produce_request(topic, 0, -1, batch.encode());
        requests.push(wire.send(9, &request).unwrap());
    }
    let receive = |request: i32| {
        let response = wire.receive::<ProduceRequest>(9, request).unwrap();
        outcome(&response.responses[0].partition_responses[0])
    };
    requests.into_iter().map(receive).collect()
}

fn values(kafka: &Kafka, topic: &str) -> Vec<String> {
    let records = read(kafka, topic, 0).into_iter();
    records.filter_map(|record| record.pair.1).collect()
}

const REFUSED: Result<i64, i16> = Err(code::INVALID_RECORD);

#[test]
fn a_record_is_appended_at_its_expected_offset_or_rejected_with_the_log_end_offset() {
    let (kafka, topic) = (shared().kafka(), "conditional-single");
    kafka.create(topic, 1, &[ENABLED]);
    let (id, epoch) = kafka.producer_id().unwrap();
    let first = at(0, "a").by(id, epoch, 0);
    assert_eq!(send(&kafka, topic, &first), Ok(0));
    for stale in [0, 2] {
        let response = kafka.produce(topic, 0, at(stale, "refused").encode());
        assert_eq!(outcome(&response), REFUSED);
        assert_eq!(
            response.error_message.unwrap().to_string(),
            format!("the batch expects offset {stale}, but the log end offset is 1")
        );
    }
    let unconditional = RawBatch::of(&[RawRecord::of("b")]).by(id, epoch, 1);
    assert_eq!(send(&kafka, topic, &unconditional), Ok(1));
    assert_eq!(send(&kafka, topic, &first), Ok(0), "a retry");
    assert_eq!(values(&kafka, topic), ["a", "b"]);
}

#[test]
fn a_batch_in_any_compression_is_appended_or_refused_as_a_whole() {
    let cluster = Cluster::start_with(1, &["--record-validation-enable=false"]);
    let (kafka, topic) = (cluster.kafka(), "conditional-batches");
    kafka.create(
        topic,
        1,
        &[ENABLED, ("message.timestamp.type", "LogAppendTime")],
    );
    // This record is too large to be checked on the connection's task.
    let plain = RawRecord::of("x".repeat(200_000));
    for (end, (codec, compression)) in (0..).step_by(3).zip(CODECS) {
        let with = |second: i64, third: i64| {
            let records = [second, third].map(|offset| RawRecord::of(codec).at(offset));
            let records = [plain.clone(), records[0].clone(), records[1].clone()];
            send(
                &kafka,
                topic,
                &RawBatch::of(&records).compressed(compression),
            )
        };
        assert_eq!(with(end, end + 1), REFUSED, "{codec}");
        assert_eq!(with(end + 1, end + 1), REFUSED, "{codec}");
        assert_eq!(with(end + 1, end + 2), Ok(end), "{codec}");
    }
    assert_eq!(values(&kafka, topic).len(), 3 * CODECS.len());
}

#[test]
fn the_expected_offset_header_is_ordinary_data_only_if_the_topic_disables_conditions() {
    let kafka = shared().kafka();
    let (enabled, disabled) = ("conditional-enabled", "conditional-disabled");
    kafka.create(enabled, 1, &[ENABLED, ("compression.type", "zstd")]);
    kafka.create(disabled, 1, &[DISABLED]);
    for header in ["7", "", "-1", "soon"] {
        let batch = RawBatch::of(&[RawRecord::of("v").with_header(HEADER, header)]);
        for batch in [batch.clone(), batch.compressed(Compression::Lz4)] {
            assert_eq!(send(&kafka, enabled, &batch), REFUSED, "{header:?}");
            assert!(send(&kafka, disabled, &batch).is_ok(), "{header:?}");
        }
    }
    assert_eq!(kafka.end(enabled, 0), 0);
    let stored = kafka.fetch(disabled, 0, 0).records.unwrap();
    assert!(
        stored
            .windows(HEADER.len())
            .any(|it| it == HEADER.as_bytes())
    );
}

#[test]
fn a_topic_without_the_config_refuses_a_condition_by_every_route() {
    let flags = [
        "--record-validation-enable=false",
        "--console-allow=produce",
    ];
    let cluster = Cluster::start_with(1, &flags);
    let kafka = cluster.kafka();
    kafka.create("seat", 1, &[]);
    // The first record is too large to be checked on the connection's task.
    let records = [RawRecord::of("x".repeat(300_000)), RawRecord::of("v").at(1)];
    for (codec, compression) in CODECS {
        for batch in [at(0, "v"), RawBatch::of(&records)] {
            let response = kafka.produce("seat", 0, batch.compressed(compression).encode());
            assert_eq!(outcome(&response), REFUSED, "{codec}");
            assert!(response.error_message.unwrap().contains(ENABLED.0));
        }
    }
    let line = r#"{"value":"v","headers":{"drave.expected.offset":"0"}}"#;
    let post = ["-H", "content-type: application/json", "-d", line];
    let (response, status) = ask(&cluster.node(1).http(), "topics/seat/records", &post);
    assert!(status.starts_with('4'), "{status} {response}");
    assert!(response.to_string().contains(ENABLED.0), "{response}");
    let bootstrap = cluster.bootstrap();
    let copy = ["produce", "seat", "--input=json", "--bootstrap", &bootstrap];
    assert!(fails(&run(drave(), &copy, line)).contains(ENABLED.0));
    assert_eq!(kafka.end("seat", 0), 0);
    for protocol in [Protocol::One, Protocol::Two] {
        let mut producer = Producer::start(&kafka, protocol, &format!("{protocol:?}"), 60_000);
        assert_eq!(
            producer.produce_raw("seat", at(0, "v")),
            code::INVALID_RECORD
        );
        assert_eq!(producer.end(false), code::NONE);
    }

    succeeds(&cluster.cli(
        1,
        "topic alter seat --config conditional.append.enable=false",
    ));
    succeeds(&run(drave(), &copy, line));
    assert_eq!(read_committed(&kafka, "seat"), ["v"]);
}

#[test]
fn a_new_batch_does_not_overtake_the_renumbered_batches_of_a_new_producer() {
    let cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    let plain = |value: &str| RawBatch::of(&[RawRecord::of(value)]);
    let malformed = RawBatch::of(&[RawRecord::of("refused").with_header(HEADER, "?")]);
    for (topic, refused) in [("unmet", at(99, "refused")), ("malformed", malformed)] {
        kafka.create(topic, 1, &[ENABLED]);
        let (id, _) = kafka.producer_id().unwrap();
        // Java sends the third batch between the first two responses.
        let batches = [
            refused.by(id, 0, 0),
            plain("a").by(id, 0, 1),
            plain("b").by(id, 1, 1),
        ];
        let outcomes = pipeline(&kafka, topic, &batches);
        assert_eq!(outcomes[2], Err(code::REQUEST_TIMED_OUT), "{topic}");
        let retries = [plain("a").by(id, 1, 0), plain("b").by(id, 1, 1)];
        assert_eq!(pipeline(&kafka, topic, &retries), [Ok(0), Ok(1)], "{topic}");
    }
}

#[test]
fn no_batch_is_appended_after_a_refused_batch_in_the_same_producer_epoch() {
    let cluster = Cluster::start_with(1, &[]);
    let (kafka, topic) = (cluster.kafka(), "conditional-pipelined");
    kafka.create(topic, 1, &[ENABLED]);
    let out_of_order = Err(code::OUT_OF_ORDER_SEQUENCE_NUMBER);
    let malformed = RawBatch::of(&[RawRecord::of("refused").with_header(HEADER, "?")]);
    let mut end = 0;
    for refused in [at(99, "refused"), malformed] {
        let (id, _) = kafka.producer_id().unwrap();
        // The partition has no producer state for this id in the first iteration, and has it in the
        // second.
        for epoch in [0, 2] {
            let batches = [
                refused.clone().by(id, epoch, 0),
                at(end, "behind").by(id, epoch, 1),
                RawBatch::of(&[RawRecord::of("behind")]).by(id, epoch, 2),
                refused.clone().by(id, epoch, 0),
            ];
            let expected = [REFUSED, out_of_order, out_of_order, REFUSED];
            assert_eq!(pipeline(&kafka, topic, &batches), expected);
            let batches = [
                at(end, "a").by(id, epoch + 1, 0),
                at(end + 1, "b").by(id, epoch + 1, 1),
            ];
            assert_eq!(pipeline(&kafka, topic, &batches), [Ok(end), Ok(end + 1)]);
            end += 2;
        }
    }
    assert_eq!(values(&kafka, topic), ["a", "b"].repeat(4));
}

#[test]
fn a_transaction_checks_each_append_and_its_marker_consumes_an_offset() {
    let kafka = shared().kafka();
    for protocol in [Protocol::One, Protocol::Two] {
        let topic = &format!("conditional-transactions-{protocol:?}");
        kafka.create(topic, 1, &[ENABLED]);
        let wait_for_end = |end: i64| {
            eventually("a marker", || (kafka.end(topic, 0) == end).then_some(()));
        };
        let mut producer = Producer::start(&kafka, protocol, topic, 60_000);
        assert_eq!(producer.produce_raw(topic, at(0, "aborted")), code::NONE);
        let refused = producer.produce_raw(topic, at(0, "refused"));
        assert_eq!(refused, code::INVALID_RECORD);
        assert_eq!(producer.end(false), code::NONE);
        wait_for_end(2);
        let refused = producer.produce_raw(topic, at(1, "refused"));
        assert_eq!(refused, code::INVALID_RECORD);
        assert_eq!(producer.produce_raw(topic, at(2, "committed")), code::NONE);
        assert_eq!(producer.end(true), code::NONE);
        wait_for_end(4);
        assert_eq!(read_committed(&kafka, topic), ["committed"]);
    }
}
