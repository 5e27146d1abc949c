//! Tests of the checker on a small hand-written history of a share group. Each test plants one
//! anomaly and expects no other finding.

use drave_bench::checker::{FindingKind, check_history};
use drave_bench::history::{
    Acknowledged, Acknowledgement, Delivery, DeliveryAction, Ending, Fault, FinalRead, History,
    LostFetch, Outcome, ProducerKind, Seen, SharedRecord, Shares, Transaction, Write,
};
use drave_bench::record::RecordId;

/// How long records are locked.
const LOCK_US: u64 = 1_000_000;
const DELIVERIES_MAX: u16 = 3;

fn record(offset: i64) -> Seen {
    let id = RecordId {
        producer: 0,
        sequence: offset as u64,
    };
    let record = Ok(id);
    Seen { offset, record }
}

/// Delivery of one record to a member, which acknowledges it 500 µs after its request.
fn delivery(
    member: u32,
    offset: i64,
    sent_us: u64,
    delivery_count: u16,
    treatment: DeliveryAction,
) -> Delivery {
    Delivery {
        member,
        partition: 0,
        leader_epoch: Some(1),
        sent_us,
        arrived_us: sent_us + 100,
        lock_us: LOCK_US,
        records: vec![SharedRecord {
            seen: record(offset),
            delivery_count,
            treatment,
        }],
        acknowledgement: Some(Acknowledgement {
            sent_us: sent_us + 500,
            answered_us: sent_us + 600,
            outcome: Acknowledged::Done,
        }),
    }
}

/// Four records: the second is released once, the third is rejected, and the last reaches the
/// delivery count limit.
fn history() -> History {
    use DeliveryAction::{Accepted, Rejected, Released};
    let writes = (0..4).map(|offset| Write {
        id: record(offset).record.expect("an id"),
        partition: 0,
        transaction: None,
        sent_us: 0,
        answered_us: 10,
        outcome: Outcome::Acknowledged {
            offset: Some(offset),
        },
    });
    let deliveries = vec![
        delivery(1, 0, 1_000, 1, Accepted),
        delivery(1, 1, 2_000, 1, Released),
        delivery(2, 1, 3_000, 2, Accepted),
        delivery(1, 2, 4_000, 1, Rejected),
        delivery(1, 3, 5_000, 1, Released),
        delivery(2, 3, 6_000, 2, Released),
        delivery(1, 3, 7_000, 3, Released),
    ];
    History {
        partitions: 1,
        producers: vec![ProducerKind {
            producer: 0,
            acks: -1,
            idempotent: true,
        }],
        writes: writes.collect(),
        finals: vec![FinalRead {
            from: "broker 1".to_owned(),
            partition: 0,
            seen: Ok((0..4).map(record).collect()),
        }],
        shares: Shares {
            deliveries_max: DELIVERIES_MAX,
            had_time: true,
            has_approximate_counts: false,
            deliveries,
            lost_fetches: Vec::new(),
        },
        stopped_us: 10_000,
        ..History::default()
    }
}

fn acknowledgement(history: &mut History, place: usize) -> &mut Acknowledgement {
    let delivery = &mut history.shares.deliveries[place];
    delivery.acknowledgement.as_mut().expect("there is one")
}

fn lose_fetch(history: &mut History, sent_us: u64) {
    history.shares.lost_fetches.push(LostFetch {
        partitions: vec![0],
        sent_us,
    });
}

#[track_caller]
fn assert_found(history: &History, expected: &[FindingKind]) {
    let verdict = check_history(history);
    let found: Vec<_> = (verdict.violations.iter())
        .map(|it| (it.kind, it.count))
        .collect();
    let expected: Vec<_> = expected.iter().map(|kind| (*kind, 1)).collect();
    assert_eq!(found, expected, "{:?}", verdict.violations);
    assert_eq!(verdict.tolerated, []);
}

#[test]
fn a_share_group_that_settles_each_record_once_has_no_violations() {
    assert_found(&history(), &[]);
}

#[test]
fn a_record_that_was_never_delivered_is_detected() {
    let mut history = history();
    history.shares.deliveries.remove(0);
    assert_found(&history, &[FindingKind::NeverDelivered]);
    // Each lost fetch may have counted as a delivery.
    (0..3).for_each(|_| lose_fetch(&mut history, 9_000));
    assert_found(&history, &[]);
    history.shares.lost_fetches.clear();
    history.shares.had_time = false;
    assert_found(&history, &[]);
}

#[test]
fn a_released_record_that_is_never_redelivered_is_detected() {
    let mut last = history();
    last.shares.deliveries.pop();
    assert_found(&last, &[FindingKind::NeverSettled]);
    let mut refused = history();
    acknowledgement(&mut refused, 0).outcome = Acknowledged::Refused;
    assert_found(&refused, &[FindingKind::NeverSettled]);
    let mut crashed = history();
    crashed.shares.deliveries[3].acknowledgement = None;
    assert_found(&crashed, &[FindingKind::NeverSettled]);
    let mut unanswered = history();
    let error = "timed out".to_owned();
    acknowledgement(&mut unanswered, 3).outcome = Acknowledged::Unknown { error };
    assert_found(&unanswered, &[]);
}

#[test]
fn a_lost_fetch_cannot_count_as_a_much_later_delivery() {
    let mut history = history();
    history.shares.deliveries.pop();
    lose_fetch(&mut history, 6_000);
    assert_found(&history, &[]);
    let again = delivery(2, 3, 20_000_000, 2, DeliveryAction::Released);
    history.shares.deliveries[5] = again;
    assert_found(&history, &[FindingKind::NeverSettled]);
    // The broker was unreachable in between.
    history.faults.push(Fault {
        name: "a cut".to_owned(),
        from_us: 5_000,
        until_us: 9_000_000,
        ..Fault::default()
    });
    assert_found(&history, &[]);
}

/// A history in which one member holds the second record while another member acquires it.
fn held_by_two(until_us: u64) -> History {
    let mut history = history();
    let held = acknowledgement(&mut history, 1);
    (held.sent_us, held.answered_us) = (until_us, until_us + 100);
    held.outcome = Acknowledged::Refused;
    history
}

#[test]
fn a_record_acquired_by_two_members_at_once_is_detected() {
    assert_found(&held_by_two(3_200), &[FindingKind::TwoHolders]);
    // The other member holds the record from 3,100 µs on.
    assert_found(&held_by_two(3_100), &[]);
}

#[test]
fn a_lock_is_released_on_expiry_session_close_or_leader_change() {
    let mut slow = held_by_two(5_000_000);
    slow.shares.deliveries[1].lock_us = 11_000;
    assert_found(&slow, &[]);
    let mut gone = held_by_two(3_200);
    gone.shares.deliveries[1].acknowledgement = None;
    assert_found(&gone, &[]);
    for epoch in [Some(2), None] {
        let mut moved = held_by_two(3_200);
        moved.shares.deliveries[2].leader_epoch = epoch;
        assert_found(&moved, &[]);
    }
}

#[test]
fn redelivery_of_an_accepted_or_rejected_record_is_detected() {
    for (offset, place) in [(0, 0), (2, 3)] {
        let mut history = history();
        let again = delivery(2, offset, 9_000, 2, DeliveryAction::Accepted);
        history.shares.deliveries.push(again);
        assert_found(&history, &[FindingKind::DeliveredAfterAcceptance]);
        let error = "timed out".to_owned();
        acknowledgement(&mut history, place).outcome = Acknowledged::Unknown { error };
        assert_found(&history, &[]);
    }
}

#[test]
fn a_delivery_count_that_falls_skips_or_exceeds_the_limit_is_detected() {
    let wrong = [FindingKind::WrongDeliveryCount];
    let count = |place: usize, count| {
        let mut history = history();
        history.shares.deliveries[place].records[0].delivery_count = count;
        history
    };
    // The release was acknowledged, so the second delivery must increment the count.
    assert_found(&count(2, 1), &wrong);
    assert_found(&count(2, 3), &wrong);
    assert_found(&count(0, 0), &wrong);
    assert_found(&count(0, 2), &wrong);
    assert_found(&count(6, 4), &wrong);
    let mut lost = count(0, 2);
    lose_fetch(&mut lost, 500);
    assert_found(&lost, &[]);
}

#[test]
fn a_wrong_delivery_count_is_tolerated_if_counts_are_approximate() {
    let mut history = history();
    history.shares.has_approximate_counts = true;
    history.shares.deliveries[2].records[0].delivery_count = 1;
    let verdict = check_history(&history);
    assert!(verdict.is_clean(), "{:?}", verdict.violations);
    let tolerated = Vec::from_iter(verdict.tolerated.iter().map(|it| it.kind));
    assert_eq!(tolerated, [FindingKind::WrongDeliveryCount]);
}

#[test]
fn an_unacknowledged_delivery_may_be_missing_from_the_delivery_count() {
    let mut history = history();
    history.shares.deliveries[1].acknowledgement = None;
    history.shares.deliveries[2].records[0].delivery_count = 1;
    assert_found(&history, &[]);
}

#[test]
fn delivery_of_an_aborted_record_is_detected() {
    let mut history = history();
    history.producers.push(ProducerKind {
        producer: 1,
        acks: -1,
        idempotent: true,
    });
    history.transactions.push(Transaction {
        number: 1,
        producer: 1,
        ending: Ending::Aborted,
    });
    let id = RecordId {
        producer: 1,
        sequence: 0,
    };
    history.writes.push(Write {
        id,
        partition: 0,
        transaction: Some(1),
        sent_us: 0,
        answered_us: 10,
        outcome: Outcome::Acknowledged { offset: Some(4) },
    });
    let mut given = delivery(1, 4, 8_000, 1, DeliveryAction::Accepted);
    given.records[0].seen.record = Ok(id);
    history.shares.deliveries.push(given);
    assert_found(&history, &[FindingKind::AbortedRead]);
}
