//! Tests of the checker on small hand-written histories with transactions.

use drave_bench::checker::{FindingKind, check_history};
use drave_bench::history::{
    Ending, FinalRead, History, LiveRead, Outcome, ProducerKind, Seen, Transaction, Write,
};
use drave_bench::record::RecordId;

const COMMITTED: Ending = Ending::Committed { asked_us: 40 };
const UNKNOWN: Ending = Ending::Unknown { asked_us: 40 };

fn id(sequence: u64) -> RecordId {
    RecordId {
        producer: 0,
        sequence,
    }
}

/// Position of a record: even sequences are in partition 0, odd ones in partition 1.
fn seen(sequence: u64) -> Seen {
    Seen {
        offset: (sequence / 2) as i64,
        record: Ok(id(sequence)),
    }
}

/// Builds a history with one producer, two partitions and one replica. Its four acknowledged
/// records form one transaction. `found` lists the sequences that are in the log.
fn history(ending: Ending, found: &[u64]) -> History {
    let writes = (0..4).map(|sequence| Write {
        id: id(sequence),
        partition: (sequence % 2) as u32,
        transaction: Some(7),
        sent_us: sequence * 10,
        answered_us: sequence * 10 + 5,
        outcome: Outcome::Acknowledged {
            offset: Some(seen(sequence).offset),
        },
    });
    let finals = (0..2).map(|partition| {
        let here = found.iter().filter(|it| *it % 2 == u64::from(partition));
        FinalRead {
            from: "broker 1".to_owned(),
            partition,
            seen: Ok(here.map(|it| seen(*it)).collect()),
        }
    });
    History {
        partitions: 2,
        producers: vec![ProducerKind {
            producer: 0,
            acks: -1,
            idempotent: true,
        }],
        writes: writes.collect(),
        transactions: vec![Transaction {
            number: 7,
            producer: 0,
            ending,
        }],
        finals: finals.collect(),
        stopped_us: 1000,
        ..History::default()
    }
}

/// Lets consumer 1 read a record at this time.
fn give(history: &mut History, sequence: u64, at_us: u64) {
    history.live.push(LiveRead {
        consumer: 1,
        partition: (sequence % 2) as u32,
        seen: vec![(at_us, seen(sequence))],
    });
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

#[track_caller]
fn assert_only(history: &History, kind: FindingKind, sample: &str) {
    assert_found(history, &[(kind, 1)]);
    assert_eq!(check_history(history).violations[0].samples, [sample]);
}

#[test]
fn the_transaction_outcome_determines_which_records_must_exist() {
    let (all, none) = (&[0, 1, 2, 3][..], &[][..]);
    for (ending, found) in [
        (COMMITTED, all),
        (Ending::Aborted, none),
        (UNKNOWN, all),
        (UNKNOWN, none),
    ] {
        assert_found(&history(ending, found), &[]);
    }
    let counts = check_history(&history(Ending::Aborted, none)).counts;
    assert_eq!((counts.acknowledged, counts.transactions_aborted), (4, 1));
    let counts = check_history(&history(UNKNOWN, none)).counts;
    assert_eq!((counts.read_back, counts.transactions_unknown), (0, 1));
    let counts = check_history(&history(COMMITTED, all)).counts;
    assert_eq!((counts.read_back, counts.transactions_committed), (4, 1));
}

#[test]
fn a_partial_transaction_with_an_unconfirmed_commit_is_detected() {
    assert_only(
        &history(UNKNOWN, &[0, 2]),
        FindingKind::TornTransaction,
        "transaction 7, whose commit result is unknown: records present: 2 (first: producer 0 \
         sequence 0 in partition 0); records missing: 2 (first: producer 0 sequence 1 in \
         partition 1)",
    );
}

#[test]
fn missing_records_of_a_committed_transaction_are_reported_as_lost_or_torn() {
    let lost = FindingKind::AcknowledgedAndLost;
    assert_found(&history(COMMITTED, &[]), &[(lost, 4)]);
    let torn = history(COMMITTED, &[0, 1, 3]);
    assert_found(&torn, &[(lost, 1), (FindingKind::TornTransaction, 1)]);
}

#[test]
fn a_read_of_an_aborted_record_is_detected() {
    assert_only(
        &history(Ending::Aborted, &[2]),
        FindingKind::AbortedRead,
        "partition 0: broker 1 received producer 0 sequence 2 in the final read, from transaction \
         7, which was never committed",
    );
    // The record is correctly missing from the log; the violation is that it was read.
    let mut live = history(Ending::Aborted, &[]);
    give(&mut live, 1, 500);
    give(&mut live, 1, 600);
    assert_only(
        &live,
        FindingKind::AbortedRead,
        "partition 1: consumer 1 received producer 0 sequence 1 at 500 µs, from transaction 7, \
         which was never committed",
    );
    // The transaction is not reported as partial, although some of its records exist.
    assert_found(
        &history(Ending::Aborted, &[0, 1, 2]),
        &[(FindingKind::AbortedRead, 3)],
    );
}

#[test]
fn a_read_before_the_commit_request_is_detected() {
    for ending in [COMMITTED, UNKNOWN] {
        let mut history = history(ending, &[0, 1, 2, 3]);
        give(&mut history, 3, 40);
        assert_found(&history, &[]);
        give(&mut history, 2, 39);
        assert_only(
            &history,
            FindingKind::IntermediateRead,
            "partition 0: consumer 1 received producer 0 sequence 2 at 39 µs, from transaction 7, \
             whose commit was first requested at 40 µs",
        );
    }
}

#[test]
fn a_consumed_record_of_an_unconfirmed_transaction_must_stay_in_the_log() {
    let mut kept = history(UNKNOWN, &[0, 1, 2, 3]);
    give(&mut kept, 2, 50);
    assert_found(&kept, &[]);
    let mut gone = history(UNKNOWN, &[]);
    give(&mut gone, 2, 50);
    assert_found(&gone, &[(FindingKind::DirtyRead, 1)]);
}

#[test]
fn offsets_of_aborted_records_do_not_count_as_skipped() {
    let mut history = history(Ending::Aborted, &[]);
    // Offsets 0 and 1 of partition 0 belong to the transaction, offset 2 is its marker.
    for (sequence, offset) in [(4, 3), (5, 4)] {
        history.writes.push(Write {
            id: id(sequence),
            partition: 0,
            transaction: None,
            sent_us: 100,
            answered_us: 200,
            outcome: Outcome::Acknowledged {
                offset: Some(offset),
            },
        });
        let log = history.finals[0].seen.as_mut().unwrap();
        let record = Ok(id(sequence));
        log.push(Seen { offset, record });
    }
    let log = history.finals[0].seen.clone().unwrap();
    history.live.push(LiveRead {
        consumer: 1,
        partition: 0,
        seen: (300..).zip(log).collect(),
    });
    assert_found(&history, &[]);
}

#[test]
fn unreadable_or_corrupted_records_do_not_count_as_a_torn_transaction() {
    let mut unreadable = history(UNKNOWN, &[0, 2]);
    unreadable.finals[1].seen = Err("no leader".to_owned());
    assert_found(&unreadable, &[(FindingKind::Unreadable, 1)]);
    let mut corrupted = history(UNKNOWN, &[0, 1, 2, 3]);
    corrupted.finals[1].seen.as_mut().unwrap()[1].record = Err("a value of 3 bytes".to_owned());
    assert_found(&corrupted, &[(FindingKind::Corrupted, 1)]);
}

#[test]
fn transactions_that_contradict_their_records_make_the_history_invalid() {
    let all = [0, 1, 2, 3];
    let mut unlisted = history(COMMITTED, &all);
    unlisted.transactions[0].number = 8;
    assert_found(&unlisted, &[(FindingKind::BrokenHistory, 4)]);
    let mut twice = history(COMMITTED, &all);
    twice.transactions.push(twice.transactions[0]);
    assert_only(
        &twice,
        FindingKind::BrokenHistory,
        "transaction 7 is listed twice",
    );
    let mut foreign = history(COMMITTED, &all);
    foreign.transactions[0].producer = 1;
    assert_found(&foreign, &[(FindingKind::BrokenHistory, 4)]);
    let mut without = history(UNKNOWN, &all);
    without.writes[3].outcome = Outcome::GivenUp {
        error: "timed out".to_owned(),
    };
    assert_only(
        &without,
        FindingKind::BrokenHistory,
        "producer 0 sequence 3 is in transaction 7, which was not aborted, although the record \
         failed",
    );
}
