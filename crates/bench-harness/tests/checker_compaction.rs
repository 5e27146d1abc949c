//! Tests of the checker on a small hand-written history of a compacted topic. Each test plants one
//! anomaly and expects no other finding.

use drave_bench::checker::{FindingKind, check_history};
use drave_bench::history::{
    Compaction, FinalRead, History, Key, LiveRead, Outcome, ProducerKind, Seen, Write,
};
use drave_bench::record::RecordId;

/// The records of two keys, by offset. The tombstones are the last record of the first key and the
/// second record of the other key.
const SEQUENCES: [u64; 8] = [0, 1, 128, 129, 256, 257, 384, 385];
/// Offsets of the tombstones.
const DELETIONS: [i64; 2] = [3, 6];

fn id(offset: i64) -> RecordId {
    let sequence = SEQUENCES[offset as usize];
    RecordId {
        producer: 0,
        sequence,
    }
}

fn seen(offset: i64) -> Seen {
    let record = Ok(id(offset));
    Seen { offset, record }
}

/// A record is sent every 10 ms, and one consumer reads it 1 ms later. `left` lists the offsets
/// that each of two replicas retains.
fn history(left: [&[i64]; 2]) -> History {
    let writes = (0..8).map(|offset| Write {
        id: id(offset),
        partition: 0,
        transaction: None,
        sent_us: offset as u64 * 10_000,
        answered_us: offset as u64 * 10_000 + 500,
        outcome: Outcome::Acknowledged {
            offset: Some(offset),
        },
    });
    let finals = (1..).zip(left).map(|(broker, left)| FinalRead {
        from: format!("broker {broker}"),
        partition: 0,
        seen: Ok(left.iter().copied().map(seen).collect()),
    });
    let read = (0..8).map(|offset| (offset as u64 * 10_000 + 1_000, seen(offset)));
    History {
        partitions: 1,
        compaction: Some(Compaction {
            delete_retention_ms: 50,
        }),
        producers: vec![ProducerKind {
            producer: 0,
            acks: -1,
            idempotent: true,
        }],
        writes: writes.collect(),
        live: vec![LiveRead {
            consumer: 0,
            partition: 0,
            seen: read.collect(),
        }],
        finals: finals.collect(),
        stopped_us: 100_000,
        read_until_us: 100_000,
        ..History::default()
    }
}

fn found(history: &History) -> Vec<FindingKind> {
    let verdict = check_history(history);
    verdict.violations.iter().map(|it| it.kind).collect()
}

#[test]
fn replicas_may_be_at_different_compaction_rounds() {
    for deletion in DELETIONS {
        assert_eq!(Key::of(id(deletion)).deletion(), id(deletion));
    }
    let all: Vec<i64> = (0..8).collect();
    for left in [&all[..], &[4, 5, 6, 7], &[6, 7], &[7]] {
        assert_eq!(found(&history([left, &[7]])), [], "{left:?}");
    }
}

#[test]
fn a_deleted_key_must_not_reappear() {
    let history = history([&[4, 7], &[4, 7]]);
    assert_eq!(found(&history), [FindingKind::DeletedKeyCameBack]);
}

#[test]
fn the_newest_record_of_a_key_must_be_retained() {
    let mut lost = history([&[5, 6], &[5, 6]]);
    lost.live[0].seen.pop();
    assert_eq!(found(&lost), [FindingKind::AcknowledgedAndLost]);
    let lacks_one = history([&[6, 7], &[5, 6]]);
    assert_eq!(found(&lacks_one), [FindingKind::ReplicasDisagree]);
}

#[test]
fn a_consumer_must_receive_each_tombstone_within_its_retention() {
    let mut missed = history([&[7], &[7]]);
    let read = &mut missed.live[0].seen;
    assert_eq!(read.remove(6).1.offset, 6);
    assert_eq!(found(&missed), [FindingKind::DeletionMissed]);
    // The tombstone is retained until 110 ms.
    missed.live[0].seen[6].0 = 110_000;
    assert_eq!(found(&missed), []);
    // A newer record of the same key, sent at 50 ms, may have replaced the other tombstone.
    let read = &mut missed.live[0].seen;
    read.drain(3..5);
    assert_eq!((read[3].0, read[3].1.offset), (51_000, 5));
    assert_eq!(found(&missed), []);
}

#[test]
fn a_history_without_a_compacted_record_is_inconclusive() {
    let all: Vec<i64> = (0..8).collect();
    let verdict = check_history(&history([&all, &all]));
    assert_eq!(verdict.inconclusive, ["no record was compacted"]);
    assert!(
        check_history(&history([&[7], &[7]]))
            .inconclusive
            .is_empty()
    );
}
