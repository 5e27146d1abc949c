//! Tests of the checker on a small hand-written history of a consumer group that transforms records
//! in transactions. Each test plants one anomaly and expects no other finding.

use std::collections::BTreeMap;

use drave_bench::checker::{FindingKind, READABLE_US_MAX, check_history};
use drave_bench::history::{
    Assignment, Derived, Ending, Fenced, FinalRead, History, LiveRead, OffsetCommit, Outcome, Poll,
    ProducerKind, Seen, Transaction, Write,
};
use drave_bench::record::RecordId;

/// The producer that writes eight records to partition 0. The first and the fifth are transformed.
const SOURCE: u32 = 0;
/// The member that derives a record from each of the two transformed records, in separate
/// transactions, and writes the derived records to partition 1.
const MEMBER: u32 = 1;
/// A second member, which is idle by default.
const OTHER: u32 = 2;

fn record(producer: u32, sequence: u64, offset: i64) -> Seen {
    let record = Ok(RecordId { producer, sequence });
    Seen { offset, record }
}

fn source(offset: i64) -> Seen {
    record(SOURCE, offset as u64, offset)
}

/// Adds a record to the producers' writes, and to the log unless it was aborted.
fn write(
    history: &mut History,
    partition: u32,
    transaction: Option<u32>,
    sent_us: u64,
    seen: Seen,
) {
    let number = |it: &&Transaction| Some(it.number) == transaction;
    let found = history.transactions.iter().find(number);
    if found.is_none_or(|it| it.ending != Ending::Aborted) {
        let log = history.finals[partition as usize]
            .seen
            .as_mut()
            .expect("readable");
        log.push(seen.clone());
        log.sort_by_key(|it| it.offset);
    }
    history.writes.push(Write {
        id: seen.record.expect("an id"),
        partition,
        transaction,
        sent_us,
        answered_us: sent_us + 5,
        outcome: Outcome::Acknowledged {
            offset: Some(seen.offset),
        },
    });
}

/// A transaction that polls these offsets of partition 0 and commits 10 µs after the poll.
fn transact(
    history: &mut History,
    number: u32,
    offsets: std::ops::Range<i64>,
    polled_us: u64,
    ending: Ending,
) {
    history.transactions.push(Transaction {
        number,
        producer: MEMBER,
        ending,
    });
    history.transforms.polls.push(Poll {
        member: MEMBER,
        generation: 1,
        transaction: number,
        partition: 0,
        from_offset: offsets.start,
        next_offset: offsets.end,
        polled_us,
        seen: offsets.map(source).collect(),
    });
    let committed = matches!(ending, Ending::Committed { .. });
    history.transforms.commits.push(OffsetCommit {
        transaction: number,
        generation: 1,
        sent_us: polled_us + 5,
        committed_us: committed.then_some(polled_us + 20),
    });
}

fn derive(
    history: &mut History,
    transaction: u32,
    from: i64,
    sequence: u64,
    offset: i64,
    sent_us: u64,
) {
    let id = RecordId {
        producer: MEMBER,
        sequence,
    };
    write(
        history,
        1,
        Some(transaction),
        sent_us,
        record(MEMBER, sequence, offset),
    );
    history.transforms.derived.push(Derived {
        id,
        partition: 0,
        offset: from,
    });
}

fn committed(asked_us: u64) -> Ending {
    Ending::Committed { asked_us }
}

/// Builds the history as it is before the first transaction.
fn begun() -> History {
    let producers = [SOURCE, MEMBER, OTHER].map(|producer| ProducerKind {
        producer,
        acks: -1,
        idempotent: true,
    });
    let finals = (0..2).map(|partition| FinalRead {
        from: "broker 1".to_owned(),
        partition,
        seen: Ok(Vec::new()),
    });
    let mut history = History {
        partitions: 2,
        producers: producers.to_vec(),
        finals: finals.collect(),
        stopped_us: 1_000,
        ..History::default()
    };
    (0..8).for_each(|offset| write(&mut history, 0, None, offset as u64, source(offset)));
    history.transforms.assignments.push(Assignment {
        member: MEMBER,
        generation: 1,
        partitions: vec![0, 1],
        joined_us: 50,
    });
    history.transforms.committed = Some(BTreeMap::from([(0, 8)]));
    history
}

/// A history with two transactions, which split the offsets at `middle`.
fn history(middle: i64) -> History {
    let mut history = begun();
    transact(&mut history, 1, 0..middle, 90, committed(100));
    derive(&mut history, 1, 0, 1, 0, 92);
    transact(&mut history, 2, middle..8, 190, committed(200));
    derive(&mut history, 2, 4, 2, 2, 192);
    history
}

#[track_caller]
fn assert_found(history: &History, expected: &[(FindingKind, u64)]) {
    let verdict = check_history(history);
    let found: Vec<_> = (verdict.violations.iter())
        .map(|it| (it.kind, it.count))
        .collect();
    assert_eq!(found, expected, "{:?}", verdict.violations);
    assert_eq!(verdict.tolerated, []);
}

#[test]
fn a_group_that_processes_each_record_once_has_no_violations() {
    assert_found(&history(4), &[]);
}

#[test]
fn a_poll_of_an_aborted_record_is_detected() {
    let mut history = history(4);
    history.transactions.push(Transaction {
        number: 3,
        producer: OTHER,
        ending: Ending::Aborted,
    });
    let aborted = record(OTHER, 1, 8);
    write(&mut history, 0, Some(3), 50, aborted.clone());
    history.transforms.polls[1].seen.push(aborted);
    history.transforms.polls[1].next_offset = 9;
    assert_found(&history, &[(FindingKind::AbortedRead, 1)]);
}

#[test]
fn a_poll_of_a_record_before_its_commit_is_detected() {
    let mut history = history(4);
    history.transactions.push(Transaction {
        number: 3,
        producer: OTHER,
        ending: committed(191),
    });
    let early = record(OTHER, 1, 8);
    write(&mut history, 0, Some(3), 50, early.clone());
    history.transforms.polls[1].seen.push(early);
    history.transforms.polls[1].next_offset = 9;
    assert_found(&history, &[(FindingKind::IntermediateRead, 1)]);
}

#[test]
fn transactions_that_read_each_others_records_are_detected() {
    let mut history = history(4);
    let (here, there) = (record(MEMBER, 3, 8), record(OTHER, 1, 4));
    for (number, producer, seen, partition) in [(3, MEMBER, &here, 0), (4, OTHER, &there, 1)] {
        history.transactions.push(Transaction {
            number,
            producer,
            ending: committed(300),
        });
        write(&mut history, partition, Some(number), 250, seen.clone());
    }
    history.transforms.assignments.push(Assignment {
        member: OTHER,
        generation: 2,
        partitions: vec![0],
        joined_us: 240,
    });
    let polls = [(3, MEMBER, 1, 1, 3, &there), (4, OTHER, 2, 0, 8, &here)];
    for (transaction, member, generation, partition, from_offset, seen) in polls {
        history.transforms.polls.push(Poll {
            member,
            generation,
            transaction,
            partition,
            from_offset,
            next_offset: seen.offset + 1,
            polled_us: 300,
            seen: vec![seen.clone()],
        });
    }
    // The earlier records of partition 1 were polled and committed in time.
    history.transforms.polls.insert(
        2,
        Poll {
            member: MEMBER,
            generation: 1,
            transaction: 2,
            partition: 1,
            from_offset: 0,
            next_offset: 3,
            polled_us: 200,
            seen: vec![record(MEMBER, 1, 0), record(MEMBER, 2, 2)],
        },
    );
    assert_found(&history, &[(FindingKind::CircularRead, 1)]);
}

#[test]
fn a_missing_derived_record_is_a_lost_write() {
    let mut history = history(4);
    history.finals[1].seen.as_mut().unwrap().pop();
    assert_found(&history, &[(FindingKind::AcknowledgedAndLost, 1)]);
}

#[test]
fn records_committed_without_their_offsets_are_a_torn_transaction() {
    let mut history = history(4);
    history.transforms.committed = Some(BTreeMap::from([(0, 4)]));
    assert_found(&history, &[(FindingKind::TornTransaction, 1)]);
}

#[test]
fn a_member_that_skips_a_record_is_detected() {
    let mut between = history(5);
    between.transforms.polls[1].from_offset = 6;
    between.transforms.polls[1].seen.remove(0);
    assert_found(&between, &[(FindingKind::PollSkip, 1)]);
    let mut within = history(5);
    within.transforms.polls[1].seen.remove(1);
    assert_found(&within, &[(FindingKind::PollSkip, 1)]);
}

#[test]
fn a_poll_before_the_committed_offset_is_detected() {
    let mut history = history(5);
    history.transforms.polls[1].from_offset = 4;
    history.transforms.polls[1].seen.insert(0, source(4));
    assert_found(&history, &[(FindingKind::NonMonotonicPoll, 1)]);
}

#[test]
fn skipping_the_input_of_an_aborted_transaction_is_detected() {
    let aborted = |next: i64| {
        let mut history = begun();
        transact(&mut history, 1, 0..5, 90, committed(100));
        derive(&mut history, 1, 0, 1, 0, 92);
        derive(&mut history, 1, 4, 2, 1, 92);
        transact(&mut history, 2, 5..7, 190, Ending::Aborted);
        transact(&mut history, 3, next..8, 290, committed(300));
        history
    };
    assert_found(&aborted(5), &[]);
    assert_found(&aborted(7), &[(FindingKind::SkipAfterAbort, 1)]);
}

#[test]
fn an_accepted_offset_commit_from_an_earlier_generation_is_detected() {
    let mut history = history(4);
    history.transforms.assignments.push(Assignment {
        member: OTHER,
        generation: 2,
        partitions: vec![0, 1],
        joined_us: 194,
    });
    assert_found(&history, &[(FindingKind::OffsetAfterRevocation, 1)]);
    history.transforms.assignments[1].joined_us = 195;
    assert_found(&history, &[]);
}

#[test]
fn a_member_may_join_the_same_generation_again() {
    let mut history = history(4);
    let mut again = history.transforms.assignments[0].clone();
    again.joined_us = 500;
    history.transforms.assignments.push(again);
    assert_found(&history, &[]);
}

#[test]
fn a_partition_with_two_owners_is_detected() {
    let mut history = history(4);
    history.transforms.assignments.push(Assignment {
        member: OTHER,
        generation: 1,
        partitions: vec![1],
        joined_us: 50,
    });
    assert_found(&history, &[(FindingKind::TwoOwners, 1)]);
}

#[test]
fn requests_accepted_from_a_fenced_producer_are_detected() {
    let mut history = history(4);
    let fenced = |at_us| Fenced {
        producer: MEMBER,
        at_us,
    };
    history.transforms.fenced = vec![fenced(200)];
    assert_found(&history, &[]);
    history.transforms.fenced = vec![fenced(195)];
    assert_found(&history, &[(FindingKind::ZombieAccepted, 1)]);
    history.transforms.fenced = vec![fenced(191)];
    assert_found(&history, &[(FindingKind::ZombieAccepted, 2)]);
}

#[test]
fn a_commit_requested_by_a_fenced_producer_must_not_take_effect() {
    let mut history = history(4);
    history.transforms.fenced = vec![Fenced {
        producer: MEMBER,
        at_us: 195,
    }];
    history.transactions[1].ending = Ending::Unknown { asked_us: 200 };
    history.transforms.commits[1].committed_us = None;
    history.transforms.committed = Some(BTreeMap::from([(0, 4)]));
    let log = history.finals[1].seen.as_mut().unwrap();
    let late = log.pop().unwrap();
    assert_found(&history, &[]);
    // The offset of the input record is not committed, so the transaction is also torn.
    history.finals[1].seen.as_mut().unwrap().push(late);
    let found = [FindingKind::AbortedRead, FindingKind::TornTransaction];
    assert_found(&history, &found.map(|kind| (kind, 1)));
}

#[test]
fn a_record_that_is_processed_twice_or_never_is_detected() {
    let mut twice = history(4);
    derive(&mut twice, 2, 0, 3, 3, 193);
    assert_found(&twice, &[(FindingKind::ProcessedTwice, 1)]);
    let mut never = history(4);
    never.finals[1].seen.as_mut().unwrap().pop();
    never.writes.pop();
    never.transforms.derived.pop();
    assert_found(&never, &[(FindingKind::NeverProcessed, 1)]);
}

#[test]
fn a_record_that_becomes_readable_too_late_is_detected() {
    let live = |last: Option<u64>| {
        let mut history = history(4);
        let early = (0..7).map(|offset| (20, source(offset)));
        let late = last.map(|at_us| (at_us, source(7)));
        history.live.push(LiveRead {
            consumer: 1,
            partition: 0,
            seen: early.chain(late).collect(),
        });
        history
    };
    // Offset 7 is acknowledged at 12 µs.
    let due_us = READABLE_US_MAX + 12;
    let late = [(FindingKind::ReadableTooLate, 1)];
    assert_found(&live(Some(due_us)), &[]);
    assert_found(&live(Some(due_us + 1)), &late);
    let mut never = live(None);
    never.read_until_us = due_us;
    assert_found(&never, &[]);
    never.read_until_us = due_us + 1;
    assert_found(&never, &late);
}
