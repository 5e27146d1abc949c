//! Batches that a producer resends in a new epoch, because it has missed their acknowledgements.

use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::records::Compression;

use super::{ENABLED, REFUSED, at, outcome, pipeline, send, values};
use crate::cluster::faulty_disk::FaultyDisk;
use crate::cluster::kafka::{code, eventually, produce_request};
use crate::cluster::raw_batch::{RawBatch, RawRecord};
use crate::cluster::{Cluster, shared};
use crate::steps::StartBrokers;

const UNKNOWN: Result<i64, i16> = Err(code::UNKNOWN_SERVER_ERROR);
const OUT_OF_ORDER: Result<i64, i16> = Err(code::OUT_OF_ORDER_SEQUENCE_NUMBER);

fn plain(value: &str) -> RawBatch {
    RawBatch::of(&[RawRecord::of(value)])
}

/// Numbers batches of one record from sequence number 0.
fn numbered(batches: &[RawBatch], id: i64, epoch: i16) -> Vec<RawBatch> {
    let numbered = batches.iter().zip(0..);
    (numbered.map(|(batch, sequence)| batch.clone().by(id, epoch, sequence))).collect()
}

#[test]
fn resent_batches_are_neither_duplicated_nor_reported_as_refused() {
    let kafka = shared().kafka();
    for (topic, config) in [
        ("resent", ("compression.type", "producer")),
        ("resent-zstd", ("compression.type", "zstd")),
        ("resent-time", ("message.timestamp.type", "LogAppendTime")),
    ] {
        kafka.create(topic, 1, &[ENABLED, config]);
        let (id, _) = kafka.producer_id().unwrap();
        // Only their records distinguish the batches.
        let mut batches = [plain("a"), at(1, "b"), plain("c"), at(9, "x"), plain("d")];
        let timestamp = batches[0].timestamp;
        batches.iter_mut().for_each(|it| it.timestamp = timestamp);
        let outcomes = pipeline(&kafka, topic, &numbered(&batches, id, 0));
        assert_eq!(outcomes, [Ok(0), Ok(1), Ok(2), REFUSED, OUT_OF_ORDER]);
        // Each error starts another epoch.
        for (first, expected) in (0..).zip([UNKNOWN, UNKNOWN, UNKNOWN, REFUSED, Ok(3)]) {
            let resent = numbered(&batches[first as usize..], id, first + 1);
            let outcomes = pipeline(&kafka, topic, &resent);
            assert_eq!(outcomes[0], expected, "{topic}, batch {first}");
            assert!(outcomes[1..].iter().all(|it| *it == OUT_OF_ORDER));
        }
        assert_eq!(values(&kafka, topic), ["a", "b", "c", "d"]);
    }
}

#[test]
fn the_rest_of_a_partly_expired_batch_is_recognized_after_a_restart() {
    let mut cluster = Cluster::start_with(1, &[]);
    let (kafka, topic) = (cluster.kafka(), "resent-rest");
    kafka.create(topic, 1, &[ENABLED]);
    let (id, _) = kafka.producer_id().unwrap();
    let batch = RawBatch::of(&[RawRecord::of("a").at(0), RawRecord::of("b").at(1)]);
    assert_eq!(send(&kafka, topic, &batch.clone().by(id, 0, 0)), Ok(0));
    cluster.restart_and_wait(1);
    let mut rest = batch.by(id, 1, 0).compressed(Compression::Lz4);
    rest.records = vec![RawRecord::of("b").at(1), RawRecord::of("c").at(2)];
    assert_eq!(send(&kafka, topic, &rest), UNKNOWN);
}

#[test]
fn a_batch_that_is_resent_before_its_original_commits_is_not_duplicated() {
    let (cluster, disk) = FaultyDisk::cluster(1);
    let (kafka, topic) = (cluster.kafka(), "resent-early");
    kafka.create(topic, 1, &[ENABLED]);
    let (id, _) = kafka.producer_id().unwrap();
    assert_eq!(send(&kafka, topic, &plain("a").by(id, 0, 0)), Ok(0));
    let (original, mut wire) = (plain("b").by(id, 0, 1), kafka.leader(topic, 0).unwrap());
    let resent = original.clone().by(id, 1, 0);
    disk.hang_during(|| {
        for batch in [&original, &resent] {
            let request = produce_request(topic, 0, -1, batch.encode()).with_timeout_ms(500);
            let response = wire.call::<ProduceRequest>(9, &request).unwrap();
            let outcome = outcome(&response.responses[0].partition_responses[0]);
            assert_eq!(outcome, Err(code::REQUEST_TIMED_OUT));
        }
    });
    let outcome = eventually("a final response", || {
        Some(send(&kafka, topic, &resent)).filter(|it| *it != Err(code::REQUEST_TIMED_OUT))
    });
    assert_eq!(outcome, UNKNOWN);
    assert_eq!(values(&kafka, topic), ["a", "b"]);
}

#[test]
fn a_producer_that_repeats_one_record_with_a_fixed_timestamp_is_not_blocked() {
    let (kafka, topic) = (shared().kafka(), "resent-on-purpose");
    kafka.create(topic, 1, &[ENABLED]);
    let ((id, _), batch) = (kafka.producer_id().unwrap(), plain("same"));
    let in_epoch = |epoch| send(&kafka, topic, &batch.clone().by(id, epoch, 0));
    assert_eq!(in_epoch(0), Ok(0));
    assert_eq!(
        (1..=21).map(in_epoch).find(|it| *it != UNKNOWN),
        Some(Ok(1))
    );
}
