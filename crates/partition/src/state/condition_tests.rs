//! Tests of conditional append in the state machine.

use bytes::Bytes;
use drave_protocol::batches::Batches;
use drave_protocol::marker::Marker;
use drave_protocol::record_batch::with_log_append_time;
use drave_raft::Command as _;

use super::command::Command;
use super::conditions::REFUSALS_MAX;
use super::isolation::Isolation;
use super::log::tests::replica::{PLAIN, Replica, Spec, appended, bytes_of, duplicate, idempotent};
use super::machine::{BatchOutcome, Reply};
use super::producers::BatchRefusal;

const OUT_OF_ORDER: BatchOutcome = BatchOutcome::Refused(BatchRefusal::OutOfOrderSequence);

fn conflict(expected_offset: i64, log_end_offset: i64) -> BatchOutcome {
    BatchOutcome::Refused(BatchRefusal::UnexpectedOffset {
        expected_offset,
        log_end_offset,
    })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn a_batch_is_appended_only_at_its_expected_offset() {
    let mut replica = Replica::new();
    assert_eq!(replica.append_at(PLAIN, -1), conflict(-1, 0));
    assert_eq!(replica.append_at(PLAIN, 1), conflict(1, 0));
    let three = Spec { count: 3, ..PLAIN };
    assert_eq!(replica.append_at(three, 0), appended(0));
    assert_eq!(replica.append_at(PLAIN, 0), conflict(0, 3));
    replica.trim(3);
    assert_eq!(replica.append_at(PLAIN, 3), appended(3));
}

#[test]
fn expected_offsets_are_checked_per_batch_and_refused_batches_are_never_served() {
    let mut replica = Replica::new();
    let marked = |sequence| Spec { sequence, ..PLAIN };
    let mut batches = vec![
        (marked(10), Some(0)),
        (marked(11), Some(0)),
        (marked(12), None),
    ];
    // The conditions are longer than a batch header.
    batches.extend([(marked(13), Some(i64::MAX)); 20]);
    batches.push((marked(14), Some(2)));
    let outcomes = replica.append_conditionally(&batches);
    assert_eq!(outcomes[..3], [appended(0), conflict(0, 1), appended(1)]);
    assert_eq!(outcomes[23..], [appended(2)]);
    replica.append_one(marked(15));
    let live = [(0, 1, 10), (1, 1, 12), (2, 1, 14), (3, 1, 15)];
    for at in 0..=2 {
        assert_eq!(replica.restarted(at).batches(0, 1 << 20), live);
    }
    let mut exported = Vec::new();
    let export = (replica.log).export(0..4, Isolation::ReadUncommitted, 1 << 20, &mut exported);
    assert_eq!(export.expect("readable").end_offset, 4);
    let exported: Vec<_> = Batches::of(&exported)
        .map(|it| it.sequence_first())
        .collect();
    assert_eq!(exported, [10, 12, 14, 15]);
}

#[test]
fn the_retry_of_an_accepted_batch_succeeds_with_its_offset() {
    let mut replica = Replica::new();
    replica.append_one(PLAIN);
    assert_eq!(replica.append_at(idempotent(7, 0, 0, 2), 1), appended(1));
    replica.append_one(PLAIN);
    assert_eq!(replica.append_at(idempotent(7, 0, 0, 2), 1), duplicate(1));
    assert_eq!(replica.view.high_watermark(), 4);
}

#[test]
fn a_refused_batch_consumes_no_sequence_number_and_later_batches_are_out_of_order() {
    for is_known in [false, true] {
        let mut replica = Replica::new();
        replica.append_one(if is_known {
            idempotent(7, 0, 40, 1)
        } else {
            PLAIN
        });
        assert_eq!(
            replica.append_at(idempotent(7, 0, 41, 1), 0),
            conflict(0, 1)
        );
        for at in 0..=2 {
            let mut after = replica.restarted(at);
            assert_eq!(after.append_at(idempotent(7, 0, 42, 1), 1), OUT_OF_ORDER);
            assert_eq!(after.append_one(idempotent(7, 0, 42, 1)), OUT_OF_ORDER);
            assert_eq!(after.append_at(idempotent(7, 0, 41, 1), 0), conflict(0, 1));
            // A producer continues with the same sequence number, or in a new epoch.
            let next = match at {
                0 => idempotent(7, 0, 41, 1),
                _ => idempotent(7, 1, 0, 1),
            };
            assert_eq!(after.append_at(next, 1), appended(1));
            assert!(after.view.read().conditions.is_empty());
        }
    }
}

#[test]
fn a_delayed_copy_of_a_refused_batch_is_refused_when_the_log_reaches_its_offset() {
    let mut replica = Replica::new();
    replica.append_one(idempotent(7, 0, 0, 1));
    let early = idempotent(7, 0, 1, 1);
    assert_eq!(replica.append_at(early, 2), conflict(2, 1));
    assert_eq!(replica.append_at(idempotent(7, 1, 0, 1), 3), conflict(3, 1));
    replica.append_one(PLAIN);
    for at in 0..=4 {
        assert_eq!(replica.restarted(at).append_at(early, 2), conflict(2, 1));
    }
    let other = Spec {
        timestamp: 6,
        ..early
    };
    assert_eq!(replica.append_at(other, 2), appended(2));
}

#[test]
fn a_batch_that_is_resent_in_a_new_epoch_is_not_reported_as_a_conflict() {
    let mut replica = Replica::new();
    replica.append_one(PLAIN);
    assert_eq!(replica.append_at(idempotent(7, 0, 0, 1), 1), appended(1));
    let resent = idempotent(7, 1, 0, 1);
    let open = BatchOutcome::Refused(BatchRefusal::PossiblyAppended { expected_offset: 1 });
    assert_eq!(replica.append_at(resent, 1), open);
    let command = Command::AppendConditionally {
        batches: with_log_append_time(&bytes_of(resent), 9),
        expected_offsets: vec![Some(1)],
    };
    let reply = replica.push(command.encode());
    assert!(matches!(reply, Some(Reply::Appended(it)) if it.outcomes == [open]));

    let later = Spec {
        timestamp: 6,
        ..resent
    };
    assert_eq!(replica.append_at(later, 1), conflict(1, 2));
    assert_eq!(replica.append_at(resent, 0), conflict(0, 2));
    assert_eq!(replica.append_at(idempotent(7, 0, 1, 1), 1), conflict(1, 2));
}

#[test]
fn markers_and_aborted_records_consume_offsets() {
    let mut replica = Replica::new();
    replica.append_one(PLAIN);
    let first = Spec {
        transactional: true,
        confirmed: Some(1),
        ..idempotent(7, 0, 0, 1)
    };
    assert_eq!(replica.append_at(first, 0), conflict(0, 1));
    assert!(!replica.view.read().producers.transactions(7).is_open());
    assert_eq!(replica.append_at(first, 1), appended(1));
    assert_eq!(replica.append_at(PLAIN, 1), conflict(1, 2));
    let abort = Marker {
        producer_id: 7,
        producer_epoch: 0,
        coordinator_epoch: 1,
        committed: false,
    };
    assert_eq!(replica.end(abort), appended(2));
    assert_eq!(replica.append_at(PLAIN, 2), conflict(2, 3));
    assert_eq!(replica.append_at(PLAIN, 3), appended(3));
}

#[test]
fn only_the_newest_refusals_are_remembered() {
    let mut replica = Replica::new();
    for producer in 0..=REFUSALS_MAX as i64 {
        replica.append_at(idempotent(producer, 0, 0, 1), 9);
    }
    assert_eq!(replica.append_one(idempotent(1, 0, 1, 1)), OUT_OF_ORDER);
    assert_eq!(replica.append_one(idempotent(0, 0, 1, 1)), appended(0));
}

#[test]
fn the_encodings_of_conditions_and_refusals_never_change() {
    let batches = Bytes::from([bytes_of(PLAIN), bytes_of(PLAIN)].concat());
    let command = Command::AppendConditionally {
        batches: batches.clone(),
        expected_offsets: vec![None, Some(3)],
    };
    let (tag, payload) = command.clone().encode();
    let trailer = "ffffffffffffffffffffffff0102000106";
    assert_eq!((tag, hex(&payload)), (28, hex(&batches) + trailer));
    assert_eq!(Command::decode(tag, &payload), Ok(command));
    for length in 0..payload.len() {
        assert!(Command::decode(tag, &payload.slice(..length)).is_err());
    }

    let mut replica = Replica::new();
    replica.append_one(PLAIN);
    replica.append_at(idempotent(7, 2, 3, 1), 9);
    let refusals = concat!(
        "0000000000000001", // count
        "0000000000000007", // producer id
        "0002",             // epoch
        "00000003",         // sequence number
        "0000000000000005", // timestamp
        "0000000000000009", // expected offset
        "0000000000000001", // log end offset
    );
    let checkpoint = hex(&replica.checkpoint().1);
    assert!(checkpoint.starts_with("0b") && checkpoint.ends_with(refusals));
}
