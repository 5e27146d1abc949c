//! Tests of the checker on small hand-written histories.

mod histories;

use drave_bench::checker::{Counts, Finding, FindingKind, SAMPLES_MAX, Verdict, check_history};
use drave_bench::history::{
    FinalRead, History, LiveRead, Outcome, ProducerKind, Rollback, Seen, Write,
};
use drave_bench::record::RecordId;
use histories::defects::Defect;
use histories::{Fate, Planned, Settled, clean};

const IDEMPOTENT: (i16, bool) = (-1, true);
const ALL: (i16, bool) = (-1, false);
const ONE: (i16, bool) = (1, false);

fn id(sequence: u64) -> RecordId {
    RecordId {
        producer: 0,
        sequence,
    }
}

fn log(records: &[(i64, u64)]) -> Vec<Seen> {
    let seen = records.iter().map(|(offset, sequence)| Seen {
        offset: *offset,
        record: Ok(id(*sequence)),
    });
    seen.collect()
}

/// Builds a history with one producer, one partition and one replica. `acked` has each record's
/// acknowledged offset, and `found` is the final log.
fn history(kind: (i16, bool), acked: &[Option<i64>], found: &[(i64, u64)]) -> History {
    let writes = (0..).zip(acked).map(|(sequence, offset)| Write {
        id: id(sequence),
        partition: 0,
        transaction: None,
        sent_us: sequence * 10,
        answered_us: sequence * 10 + 5,
        outcome: match offset {
            Some(_) => Outcome::Acknowledged { offset: *offset },
            None => Outcome::GivenUp {
                error: "timed out".to_owned(),
            },
        },
    });
    History {
        partitions: 1,
        producers: vec![ProducerKind {
            producer: 0,
            acks: kind.0,
            idempotent: kind.1,
        }],
        writes: writes.collect(),
        finals: vec![FinalRead {
            from: "broker 1".to_owned(),
            partition: 0,
            seen: Ok(log(found)),
        }],
        stopped_us: 1000,
        ..History::default()
    }
}

fn live(consumer: u32, seen: Vec<Seen>) -> LiveRead {
    LiveRead {
        consumer,
        partition: 0,
        seen: (50..).zip(seen).collect(),
    }
}

fn finding(kind: FindingKind, count: u64, sample: &str) -> Finding {
    Finding {
        kind,
        count,
        samples: vec![sample.to_owned()],
    }
}

#[track_caller]
fn assert_only(history: &History, kind: FindingKind, sample: &str) {
    let verdict = check_history(history);
    assert_eq!(verdict.violations, [finding(kind, 1, sample)]);
    assert_eq!(verdict.tolerated, []);
}

#[track_caller]
fn assert_tolerated(history: &History, kind: FindingKind) {
    let verdict = check_history(history);
    assert_eq!(verdict.violations, []);
    let tolerated: Vec<_> = (verdict.tolerated.iter())
        .map(|it| (it.kind, it.count))
        .collect();
    assert_eq!(tolerated, [(kind, 1)]);
}

const ACKED: [Option<i64>; 4] = [Some(0), Some(1), None, Some(3)];

#[test]
fn a_failed_record_may_or_may_not_be_in_the_log() {
    for found in [
        &[(0, 0), (1, 1), (2, 2), (3, 3)][..],
        &[(0, 0), (1, 1), (3, 3)],
    ] {
        let mut history = history(IDEMPOTENT, &ACKED, found);
        history.live.push(live(1, log(&found[..2])));
        let verdict = check_history(&history);
        let expected = Verdict {
            violations: Vec::new(),
            proofs: Vec::new(),
            tolerated: Vec::new(),
            inconclusive: Vec::new(),
            bounds: Vec::new(),
            counts: Counts {
                sent: 4,
                acknowledged: 3,
                given_up: 1,
                read_back: found.len() as u64,
                seen_live: 2,
                ..Counts::default()
            },
        };
        assert_eq!(verdict, expected);
    }
}

#[test]
fn an_empty_history_is_clean() {
    assert_eq!(check_history(&History::default()), Verdict::default());
}

#[test]
fn a_lost_record_is_detected() {
    let history = history(IDEMPOTENT, &ACKED, &[(0, 0), (3, 3)]);
    assert_only(
        &history,
        FindingKind::AcknowledgedAndLost,
        "producer 0 sequence 1 was acknowledged in partition 0 at offset 1 at 15 µs and is \
         missing: broker 1 has nothing there",
    );
}

#[test]
fn a_lost_tail_is_detected_even_if_its_offset_is_reused() {
    let history = history(IDEMPOTENT, &ACKED, &[(0, 0), (1, 1), (3, 2)]);
    assert_only(
        &history,
        FindingKind::AcknowledgedAndLost,
        "producer 0 sequence 3 was acknowledged in partition 0 at offset 3 at 35 µs and is \
         missing: broker 1 has producer 0 sequence 2 there",
    );
}

#[test]
fn a_restore_may_lose_only_records_written_after_the_first_backup() {
    let mut history = history(
        ALL,
        &[Some(0), Some(1), Some(2), Some(3)],
        &[(0, 0), (1, 3)],
    );
    // The last record was written after the restore, at the offset of a lost record.
    history.writes[3].outcome = Outcome::Acknowledged { offset: Some(1) };
    history.live = vec![live(0, log(&[(0, 0), (1, 1), (2, 2)]))];
    history.live[0].seen[0].0 = 7;
    history.rollback = Some(Rollback {
        from_us: 10,
        until_us: 28,
    });
    assert_eq!(check_history(&history).violations, []);
    history.rollback = Some(Rollback {
        from_us: 16,
        until_us: 28,
    });
    assert_eq!(check_history(&history).violations.len(), 1);
}

#[test]
fn a_record_acknowledged_without_an_offset_must_be_in_the_log() {
    let mut history = history(IDEMPOTENT, &ACKED, &[(0, 0), (1, 1), (9, 3)]);
    history.writes[3].outcome = Outcome::Acknowledged { offset: None };
    assert_eq!(check_history(&history).violations, []);
    history.finals[0].seen = Ok(log(&[(0, 0), (1, 1)]));
    assert_only(
        &history,
        FindingKind::AcknowledgedAndLost,
        "producer 0 sequence 3 was acknowledged in partition 0 at 35 µs and is missing",
    );
}

#[test]
fn a_record_that_is_not_at_its_acknowledged_offset_is_detected() {
    let history = history(IDEMPOTENT, &ACKED, &[(0, 0), (1, 1), (4, 3)]);
    assert_only(
        &history,
        FindingKind::AcknowledgedAtAnotherOffset,
        "producer 0 sequence 3 was acknowledged in partition 0 at offset 3 and is at 4; broker 1 \
         has nothing there",
    );
}

#[test]
fn acks_1_guarantees_neither_durability_nor_the_offset() {
    let lost = history(ONE, &ACKED, &[(0, 0), (1, 1)]);
    assert_tolerated(&lost, FindingKind::AcknowledgedAndLost);
    let moved = history(ONE, &ACKED, &[(0, 0), (1, 1), (4, 3)]);
    assert_tolerated(&moved, FindingKind::AcknowledgedAtAnotherOffset);
}

#[test]
fn a_duplicate_is_reported_once_regardless_of_its_number_of_copies() {
    let twice = [(0, 0), (1, 1), (3, 3), (4, 1), (7, 1)];
    assert_only(
        &history(IDEMPOTENT, &ACKED, &twice),
        FindingKind::Duplicated,
        "producer 0 sequence 1 is in partition 0 at offsets 1, 4, 7, according to broker 1",
    );
    assert_tolerated(&history(ALL, &ACKED, &twice), FindingKind::Duplicated);
}

#[test]
fn a_duplicate_of_a_failed_record_is_detected() {
    let history = history(
        IDEMPOTENT,
        &ACKED,
        &[(0, 0), (1, 1), (2, 2), (3, 3), (4, 2)],
    );
    assert_only(
        &history,
        FindingKind::Duplicated,
        "producer 0 sequence 2 is in partition 0 at offsets 2, 4, according to broker 1",
    );
}

#[test]
fn reordered_records_are_detected() {
    let acked = [Some(0), Some(2), None, Some(1)];
    let found = [(0, 0), (1, 3), (2, 1)];
    assert_only(
        &history(IDEMPOTENT, &acked, &found),
        FindingKind::Reordered,
        "producer 0 sequence 1 is in partition 0 at offset 2, after sequence 3 at offset 1, \
         according to broker 1",
    );
    assert_tolerated(&history(ALL, &acked, &found), FindingKind::Reordered);
}

#[test]
fn records_of_two_producers_may_be_interleaved_in_any_order() {
    let mut history = history(IDEMPOTENT, &[Some(1), Some(2)], &[(1, 0), (2, 1)]);
    history.producers.push(ProducerKind {
        producer: 8,
        acks: -1,
        idempotent: true,
    });
    // The second producer's sequences begin between those of the first, and have a gap because some
    // records went to another partition.
    for (sequence, offset) in [(1, 0), (3, 3), (4, 4)] {
        let id = RecordId {
            producer: 8,
            sequence,
        };
        history.writes.push(Write {
            id,
            outcome: Outcome::Acknowledged {
                offset: Some(offset),
            },
            ..history.writes[0].clone()
        });
        let log = history.finals[0].seen.as_mut().unwrap();
        let record = Ok(id);
        log.push(Seen { offset, record });
        log.sort_by_key(|it| it.offset);
    }
    assert_eq!(check_history(&history).violations, []);
}

#[test]
fn a_corrupted_record_is_reported_as_corrupted_and_not_as_lost() {
    let mut history = history(IDEMPOTENT, &ACKED, &[(0, 0), (1, 1), (3, 3)]);
    history.finals[0].seen.as_mut().unwrap()[1].record = Err("a value of 3 bytes".to_owned());
    // A consumer that read the record before it was corrupted saw nothing wrong.
    history.live.push(live(1, log(&[(0, 0), (1, 1)])));
    assert_only(
        &history,
        FindingKind::Corrupted,
        "partition 0 offset 1: broker 1 received a value of 3 bytes, where producer 0 sequence 1 \
         was acknowledged",
    );
}

#[test]
fn corruption_seen_only_by_a_consumer_does_not_hide_a_lost_record() {
    let mut history = history(IDEMPOTENT, &ACKED, &[(0, 0), (3, 3)]);
    let mut seen = log(&[(0, 0), (1, 1)]);
    seen[1].record = Err("a value of 3 bytes".to_owned());
    history.live.push(live(1, seen));
    let kinds: Vec<_> = (check_history(&history).violations.iter())
        .map(|it| it.kind)
        .collect();
    assert_eq!(
        kinds,
        [FindingKind::AcknowledgedAndLost, FindingKind::Corrupted]
    );
}

#[test]
fn corruption_is_reported_in_order_and_not_attributed_to_intact_records() {
    let mut history = history(
        IDEMPOTENT,
        &ACKED,
        &[(0, 0), (1, 1), (2, 1), (3, 2), (4, 3)],
    );
    for place in [1, 3] {
        let seen = history.finals[0].seen.as_mut().unwrap();
        seen[place].record = Err("a value of 3 bytes".to_owned());
    }
    let verdict = check_history(&history);
    let kinds: Vec<_> = verdict.violations.iter().map(|it| it.kind).collect();
    let moved = FindingKind::AcknowledgedAtAnotherOffset;
    assert_eq!(kinds, [moved, FindingKind::Corrupted]);
    assert_eq!(verdict.violations[0].count, 2);
    let sample = |offset| {
        format!(
            "partition 0 offset {offset}: broker 1 received a value of 3 bytes, where no missing \
             record was acknowledged"
        )
    };
    assert_eq!(verdict.violations[1].samples, [sample(1), sample(3)]);
}

#[test]
fn a_dirty_read_by_several_consumers_is_reported_once() {
    let mut history = history(IDEMPOTENT, &ACKED, &[(0, 0), (1, 1), (3, 3)]);
    for consumer in [1, 2] {
        history
            .live
            .push(live(consumer, log(&[(0, 0), (1, 1), (2, 2), (3, 3)])));
    }
    assert_only(
        &history,
        FindingKind::DirtyRead,
        "partition 0 offset 2: consumer 1 received producer 0 sequence 2 at 52 µs; in the final \
         read, broker 1 has nothing there",
    );
}

#[test]
fn a_consumer_whose_offsets_go_backwards_is_detected() {
    let mut history = history(IDEMPOTENT, &ACKED, &[(0, 0), (1, 1), (3, 3)]);
    // After going back, the consumer may skip records that it has already read.
    let seen = log(&[(0, 0), (1, 1), (3, 3), (0, 0), (3, 3)]);
    history.live.push(live(1, seen));
    assert_only(
        &history,
        FindingKind::OffsetsBackwards,
        "partition 0: consumer 1 received offset 0 after 3",
    );
}

#[test]
fn an_offset_gap_is_reported_only_if_it_skips_a_record() {
    let mut clean = history(IDEMPOTENT, &ACKED, &[(0, 0), (1, 1), (3, 3)]);
    clean.live.push(live(1, log(&[(0, 0), (1, 1), (3, 3)])));
    assert_eq!(check_history(&clean).violations, []);
    clean.live.push(live(2, log(&[(0, 0), (3, 3)])));
    assert_only(
        &clean,
        FindingKind::RecordsSkipped,
        "partition 0 offset 1: consumer 2 went from 0 to 3; broker 1 has producer 0 sequence 1 \
         there",
    );
}

#[test]
fn a_record_missing_on_one_replica_is_reported_as_divergence_not_loss() {
    for lacking in [0, 1] {
        let mut history = history(IDEMPOTENT, &ACKED, &[(0, 0), (1, 1), (3, 3)]);
        history.finals.push(FinalRead {
            from: "broker 2".to_owned(),
            ..history.finals[0].clone()
        });
        (history.finals[lacking].seen.as_mut().unwrap()).remove(1);
        // Consumers may have read from either replica.
        history.live.push(live(1, log(&[(0, 0), (3, 3)])));
        (history.live).push(live(2, log(&[(0, 0), (1, 1), (3, 3)])));
        let words = ["has nothing there", "has producer 0 sequence 1 there"];
        let sample = format!(
            "partition 0 offset 1: broker 1 {}, broker 2 {}",
            words[lacking],
            words[1 - lacking]
        );
        assert_only(&history, FindingKind::ReplicasDisagree, &sample);
    }
}

#[test]
fn an_unreadable_partition_is_reported_without_findings_on_its_records() {
    let mut history = history(IDEMPOTENT, &ACKED, &[]);
    history.live.push(live(1, log(&[(0, 0), (1, 1)])));
    history.finals[0].seen = Err("no leader".to_owned());
    assert_only(
        &history,
        FindingKind::Unreadable,
        "partition 0 from broker 1: no leader",
    );
    history.finals.clear();
    assert_only(
        &history,
        FindingKind::Unreadable,
        "partition 0 has no final read",
    );
}

#[test]
fn a_record_that_was_never_sent_to_its_partition_is_detected() {
    let found = [(0, 0), (1, 1), (3, 3), (4, 77)];
    assert_only(
        &history(IDEMPOTENT, &ACKED, &found),
        FindingKind::FromNowhere,
        "producer 0 sequence 77 is in partition 0 at offset 4 according to broker 1, but was sent \
         by no producer",
    );
    let mut elsewhere = history(IDEMPOTENT, &ACKED, &[(0, 0), (1, 1), (3, 3)]);
    elsewhere.partitions = 2;
    elsewhere.finals.push(FinalRead {
        from: "broker 2".to_owned(),
        partition: 1,
        seen: Ok(log(&[(0, 1)])),
    });
    assert_only(
        &elsewhere,
        FindingKind::FromNowhere,
        "producer 0 sequence 1 is in partition 1 at offset 0 according to broker 2, but was sent \
         to partition 0",
    );
}

#[test]
fn an_inconsistent_history_is_a_violation() {
    let base = || history(IDEMPOTENT, &ACKED, &[(0, 0), (1, 1), (3, 3)]);
    let mut twice = base();
    twice.writes.push(twice.writes[1].clone());
    assert_only(
        &twice,
        FindingKind::BrokenHistory,
        "producer 0 sequence 1 was sent twice",
    );
    let mut unlisted = base();
    unlisted.producers.clear();
    assert_only(
        &unlisted,
        FindingKind::BrokenHistory,
        "producer 0 wrote, but is not listed",
    );
    let mut listed_twice = base();
    listed_twice.producers.push(listed_twice.producers[0]);
    assert_only(
        &listed_twice,
        FindingKind::BrokenHistory,
        "producer 0 is listed twice",
    );
    let mut unknown_partition = base();
    unknown_partition.writes[2].partition = 7;
    unknown_partition.live.push(LiveRead {
        partition: 8,
        ..live(1, Vec::new())
    });
    unknown_partition.finals.push(FinalRead {
        partition: 9,
        ..unknown_partition.finals[0].clone()
    });
    let verdict = check_history(&unknown_partition);
    assert_eq!(verdict.violations.len(), 1);
    assert_eq!(verdict.violations[0].kind, FindingKind::BrokenHistory);
    assert_eq!(verdict.violations[0].count, 3);
}

#[test]
fn a_finding_counts_all_occurrences_but_caps_its_samples() {
    let acked: Vec<_> = (0..100).map(Some).collect();
    let verdict = check_history(&history(IDEMPOTENT, &acked, &[]));
    assert_eq!(verdict.violations.len(), 1);
    assert_eq!(verdict.violations[0].count, 100);
    assert_eq!(verdict.violations[0].samples.len(), SAMPLES_MAX);
}

#[test]
fn every_planted_defect_is_detected_in_a_complex_history() {
    let fates = [
        Fate::Acknowledged,
        Fate::GivenUpAndWritten,
        Fate::Acknowledged,
        Fate::GivenUp,
        Fate::AcknowledgedSomewhere,
    ];
    let planned: Vec<_> = (0..300)
        .map(|number| Planned {
            producer: number % 4,
            partition: number / 4 % 2,
            fate: fates[number as usize % 5],
            hole: i64::from(number % 7 == 0),
        })
        .collect();
    let consumers = [(0, 100), (5, 20)];
    let clean = clean(2, &[ALL, ONE], &planned, 3, &consumers, &Settled::ALL);
    assert!(check_history(&clean).is_clean());
    let mut kinds = Vec::new();
    for defect in Defect::ALL {
        let mut history = clean.clone();
        defect.plant(&mut history, 41);
        let verdict = check_history(&history);
        let found: Vec<_> = verdict.violations.iter().map(|it| it.kind).collect();
        assert_eq!(found, defect.kinds(), "{defect:?}");
        kinds.extend(found);
    }
    kinds.sort();
    kinds.dedup();
    // The findings for operations, compacted topics, share groups and consume-transform-produce
    // have their own tests.
    let elsewhere = [
        FindingKind::NotLinearizable,
        FindingKind::StaleMetadata,
        FindingKind::Undecided,
        FindingKind::CircularRead,
        FindingKind::ZombieAccepted,
        FindingKind::PollSkip,
        FindingKind::NonMonotonicPoll,
        FindingKind::SkipAfterAbort,
        FindingKind::OffsetAfterRevocation,
        FindingKind::TwoOwners,
        FindingKind::ProcessedTwice,
        FindingKind::NeverProcessed,
        FindingKind::TwoHolders,
        FindingKind::DeliveredAfterAcceptance,
        FindingKind::WrongDeliveryCount,
        FindingKind::NeverDelivered,
        FindingKind::NeverSettled,
        FindingKind::RetriedEarly,
        FindingKind::KeyOutOfOrder,
        FindingKind::DeliveredEarly,
        FindingKind::ReadableTooLate,
        FindingKind::DeletedKeyCameBack,
        FindingKind::DeletionMissed,
        // Only the checker of the `ageing` scenario reports these findings.
        FindingKind::NotServed,
        FindingKind::DeletedWithoutCause,
        FindingKind::Stalled,
        FindingKind::BrokerExited,
        // `availability.rs` tests the following kinds.
        FindingKind::Unavailable,
        FindingKind::SlowRecovery,
        FindingKind::HighLatency,
    ];
    let mut expected = FindingKind::ALL.to_vec();
    expected.retain(|kind| !elsewhere.contains(kind));
    assert_eq!(kinds, expected, "a kind that no defect stands for");
}

#[test]
fn a_verdict_round_trips_through_json_with_readable_kind_names() {
    let found = [(0, 0), (1, 1), (3, 3), (4, 1)];
    let verdict = check_history(&history(ALL, &ACKED, &found));
    let text = serde_json::to_string(&verdict).unwrap();
    assert!(text.contains(r#""kind":"duplicated""#), "{text}");
    assert_eq!(serde_json::from_str::<Verdict>(&text).unwrap(), verdict);
    let name = serde_json::to_string(&FindingKind::AcknowledgedAtAnotherOffset).unwrap();
    assert_eq!(name, r#""acknowledged-at-another-offset""#);
    for kind in FindingKind::ALL {
        assert!(kind.description().ends_with('.') && !kind.label().is_empty());
    }
}

#[test]
fn a_doubt_can_explain_a_failed_read_but_never_a_loss() {
    use drave_bench::history::{Doubt, Explains};
    for (explains, count) in [(Explains::LateReads, 2), (Explains::FailedReads, 1)] {
        let mut history = history(IDEMPOTENT, &ACKED, &[(0, 0), (1, 1)]);
        history.finals.push(history.finals[0].clone());
        history.finals[0].seen = Err("timed out".to_owned());
        let reason = "interrupted".to_owned();
        history.doubts.push(Doubt { reason, explains });
        let verdict = check_history(&history);
        assert_eq!(verdict.violations[0].kind, FindingKind::AcknowledgedAndLost);
        assert_eq!(verdict.violations.len(), count);
        assert_eq!(verdict.inconclusive, ["interrupted"]);
    }
}
