//! Availability of hand-written histories. Times are in milliseconds.

use drave_bench::availability::{
    AFTERMATH_US, Availability, BUCKETS_MAX, ERRORS_MAX, FaultImpact, Gap, INTERRUPTION_US_MIN,
    Latency, OUTAGE_US_DEFAULT, Spread, measure,
};
use drave_bench::checker::{FindingKind, check_history};
use drave_bench::history::{Bound, Fault, History, Outcome, ProducerKind, System, Timing, Write};
use drave_bench::record::RecordId;
use proptest::prelude::*;

const MS: u64 = 1000;

/// A run with this many partitions whose producers stop at `stopped_ms`.
fn run(partitions: u32, stopped_ms: u64) -> History {
    History {
        partitions,
        producers: vec![ProducerKind {
            producer: 0,
            acks: -1,
            idempotent: true,
        }],
        stopped_us: stopped_ms * MS,
        ..History::default()
    }
}

fn write(history: &mut History, partition: u32, sent_us: u64, answered_us: u64, outcome: Outcome) {
    let sequence = history.writes.len() as u64;
    history.writes.push(Write {
        id: RecordId {
            producer: 0,
            sequence,
        },
        partition,
        transaction: None,
        sent_us,
        answered_us,
        outcome,
    });
}

fn acknowledge(history: &mut History, partition: u32, sent_ms: u64, answered_ms: u64) {
    let outcome = Outcome::Acknowledged { offset: None };
    write(history, partition, sent_ms * MS, answered_ms * MS, outcome);
}

/// Acknowledges a record every 10 ms, 2 ms after it was sent. Records sent during an outage are
/// acknowledged at its end.
fn steady(history: &mut History, partition: u32, outages_ms: &[(u64, u64)]) {
    for sent_ms in (0..history.stopped_us / MS).step_by(10) {
        let answered_ms = sent_ms + 2;
        let outage = outages_ms
            .iter()
            .find(|(from, until)| answered_ms > *from && answered_ms < *until);
        let answered_ms = outage.map_or(answered_ms, |(_, until)| *until);
        acknowledge(history, partition, sent_ms, answered_ms);
    }
}

fn fault(history: &mut History, from_ms: u64, until_ms: u64) {
    history.faults.push(Fault {
        name: format!("kill at {from_ms} ms"),
        from_us: from_ms * MS,
        until_us: until_ms * MS,
        ..Fault::default()
    });
}

fn gap(from_ms: u64, until_ms: u64, recovered: bool) -> Gap {
    Gap {
        from_us: from_ms * MS,
        until_us: until_ms * MS,
        recovered,
    }
}

fn spread(count: u64, median_ms: u64, worst_ms: u64) -> Option<Spread> {
    Some(Spread {
        count,
        median_us: median_ms * MS,
        worst_us: worst_ms * MS,
    })
}

fn measured(history: &History) -> Availability {
    measure(history, OUTAGE_US_DEFAULT)
}

#[test]
fn gaps_are_measured_from_the_first_send_to_the_producer_stop() {
    let mut history = run(4, 1000);
    for (partition, sent, answered) in [(0, 100, 150), (0, 100, 500), (0, 500, 900)] {
        acknowledge(&mut history, partition, sent, answered);
    }
    // Partition 1 stops responding, partition 2 never responds, and partition 3 gets no records.
    acknowledge(&mut history, 1, 50, 60);
    let error = "timed out".to_owned();
    let given_up = Outcome::GivenUp { error };
    write(&mut history, 2, 20 * MS, 990 * MS, given_up.clone());
    // With two clients, writes are not exactly in order of time.
    write(&mut history, 2, 15 * MS, 991 * MS, given_up);
    let availability = measured(&history);
    let gaps: Vec<_> = (availability.partitions.iter())
        .map(|it| it.longest_gap)
        .collect();
    let expected = [
        Some(gap(500, 900, true)),
        Some(gap(60, 1000, false)),
        Some(gap(15, 1000, false)),
        None,
    ];
    assert_eq!(gaps, expected);
    let acknowledged = availability.partitions.iter().map(|it| it.acknowledged);
    assert_eq!(acknowledged.collect::<Vec<_>>(), [3, 1, 0, 0]);
    assert_eq!(availability.longest_gap(), Some((2, gap(15, 1000, false))));
}

#[test]
fn the_first_of_equally_long_gaps_is_reported() {
    let mut history = run(1, 300);
    for answered in [100, 200] {
        acknowledge(&mut history, 0, 0, answered);
    }
    let longest = measured(&history).partitions[0].longest_gap;
    assert_eq!(longest, Some(gap(0, 100, true)));
}

#[test]
fn an_ack_after_the_producers_stop_closes_a_gap_and_opens_no_new_gap() {
    let mut history = run(1, 1000);
    for (sent, answered) in [(0, 100), (900, 1500), (900, 9000)] {
        acknowledge(&mut history, 0, sent, answered);
    }
    let longest = measured(&history).partitions[0].longest_gap;
    assert_eq!(longest, Some(gap(100, 1500, true)));
}

#[test]
fn outages_are_the_gaps_above_the_threshold() {
    let mut history = run(1, 4000);
    for answered in [400, 900, 1401, 1500, 2500] {
        acknowledge(&mut history, 0, 0, answered);
    }
    let outages = |outage_us| measure(&history, outage_us).partitions[0].outages.clone();
    let default = [
        gap(900, 1401, true),
        gap(1500, 2500, true),
        gap(2500, 4000, false),
    ];
    assert_eq!(outages(OUTAGE_US_DEFAULT), default);
    assert_eq!(outages(1000 * MS), default[2..]);
}

#[test]
fn failover_is_measured_only_for_interrupted_partitions() {
    let mut history = run(5, 10_000);
    steady(&mut history, 0, &[(3012, 4500)]);
    steady(&mut history, 1, &[]);
    steady(&mut history, 2, &[(3002, 4000)]);
    steady(&mut history, 3, &[(2992, 3800)]);
    fault(&mut history, 3000, 6000);
    let impacts = measured(&history).faults;
    let [impact] = &impacts[..] else {
        panic!("{impacts:?}");
    };
    let seen: Vec<_> = (impact.partitions.iter())
        .map(|it| (it.partition, it.interrupted, it.outage_us, it.recovery_us))
        .collect();
    let expected = [
        (0, true, 1488 * MS, 1500 * MS),
        (1, false, 10 * MS, 2 * MS),
        (2, true, 998 * MS, 1000 * MS),
        // The outage began before the fault; only the time since then counts.
        (3, true, 800 * MS, 800 * MS),
    ];
    assert_eq!(seen, expected);
    assert_eq!(impact.outage, spread(3, 998, 1488));
    assert_eq!(impact.recovery, spread(3, 1000, 1500));
}

#[test]
fn a_gap_late_in_a_fault_has_a_short_outage_and_a_long_recovery_time() {
    let mut history = run(2, 20_000);
    // The node returns at 9 s and causes elections.
    steady(&mut history, 0, &[(9302, 9800)]);
    steady(&mut history, 1, &[(9302, 9900)]);
    fault(&mut history, 4000, 9000);
    let impact = &measured(&history).faults[0];
    assert_eq!(impact.outage, spread(2, 498, 598));
    assert_eq!(impact.recovery, spread(2, 5800, 5900));
}

#[test]
fn a_gap_long_after_a_fault_is_not_attributed_to_it() {
    let mut history = run(1, 20_000);
    let end_ms = 9000 + AFTERMATH_US / MS;
    steady(&mut history, 0, &[(end_ms + 12, end_ms + 700)]);
    fault(&mut history, 4000, 9000);
    let impact = &measured(&history).faults[0];
    assert_eq!(impact.outage, None);
    assert_eq!(impact.recovery, None);
    assert!(!impact.partitions[0].interrupted);
}

#[test]
fn a_partition_that_never_recovers_is_reported_as_unrecovered() {
    let mut history = run(1, 8000);
    for sent in (0..3000).step_by(10) {
        acknowledge(&mut history, 0, sent, sent + 2);
    }
    fault(&mut history, 3000, 4000);
    let impact = &measured(&history).faults[0];
    assert_eq!(impact.partitions[0].gap, gap(2992, 8000, false));
    assert_eq!(impact.recovery, spread(1, 5000, 5000));
}

#[test]
fn gaps_from_a_low_produce_rate_are_not_interruptions() {
    let mut history = run(1, 20_000);
    for sent in (0..20_000).step_by(500) {
        // Simultaneous acknowledgements count once in the mean acknowledgement interval.
        (0..20).for_each(|_| acknowledge(&mut history, 0, sent, sent + 2));
    }
    fault(&mut history, 5000, 9000);
    let impact = &measured(&history).faults[0];
    assert!(impact.partitions[0].outage_us > INTERRUPTION_US_MIN);
    assert_eq!(impact.outage, None);
}

#[test]
fn a_fault_after_the_last_response_has_no_impact() {
    let mut history = run(1, 1000);
    steady(&mut history, 0, &[]);
    fault(&mut history, 5000, 6000);
    let expected = FaultImpact {
        name: "kill at 5000 ms".to_owned(),
        from_us: 5000 * MS,
        until_us: 6000 * MS,
        partitions: Vec::new(),
        outage: None,
        recovery: None,
    };
    assert_eq!(measured(&history).faults, [expected]);
}

#[test]
fn latency_is_reported_by_phase() {
    let mut history = run(1, 30_000);
    steady(&mut history, 0, &[(4002, 5000), (15_002, 18_000)]);
    // The partition recovers before the first fault ends, but only after the second fault ends.
    fault(&mut history, 4000, 6000);
    fault(&mut history, 15_000, 16_000);
    let latency = measured(&history).latency;
    let quick = |count| {
        Some(Latency {
            count,
            p50_us: 2 * MS,
            p99_us: 2 * MS,
            p999_us: 2 * MS,
            max_us: 2 * MS,
        })
    };
    assert_eq!(latency.before, quick(400));
    assert_eq!(latency.between, quick(899));
    assert_eq!(latency.after, quick(1199));
    let during = latency.during.unwrap();
    assert_eq!(during.count, 3000 - 400 - 899 - 1199);
    assert_eq!(during.max_us, 2990 * MS);
    assert!(during.p50_us < during.p99_us);
}

#[test]
fn a_nested_fault_does_not_end_the_enclosing_fault_phase() {
    let mut history = run(1, 10_000);
    steady(&mut history, 0, &[]);
    fault(&mut history, 4000, 8000);
    fault(&mut history, 5000, 6000);
    let latency = measured(&history).latency;
    let counts = [latency.before, latency.during, latency.after].map(|it| it.map(|it| it.count));
    assert_eq!(counts, [Some(400), Some(401), Some(199)]);
    assert_eq!(latency.between, None);
}

#[test]
fn without_faults_all_latencies_are_in_the_before_phase() {
    let mut history = run(1, 1000);
    for waited in 1..=1000 {
        acknowledge(&mut history, 0, 0, waited);
    }
    let latency = measured(&history).latency;
    let expected = Latency {
        count: 1000,
        p50_us: 500 * MS,
        p99_us: 990 * MS,
        p999_us: 999 * MS,
        max_us: 1000 * MS,
    };
    assert_eq!(latency.before, Some(expected));
    assert_eq!((latency.during, latency.after), (None, None));
}

#[test]
fn errors_are_counted_and_their_list_is_capped() {
    let mut history = run(1, 1000);
    let mut give_up = |error: String| write(&mut history, 0, 0, 1, Outcome::GivenUp { error });
    (0..3).for_each(|_| give_up("timed out".to_owned()));
    (0..ERRORS_MAX + 9).for_each(|number| give_up(format!("error {number:03}")));
    let errors = measured(&history).errors;
    assert_eq!(errors.len(), ERRORS_MAX + 1);
    assert_eq!(
        (errors[0].error.as_str(), errors[0].count),
        ("timed out", 3)
    );
    assert_eq!(
        (errors[1].error.as_str(), errors[1].count),
        ("error 000", 1)
    );
    let rest = &errors[ERRORS_MAX];
    assert_eq!((rest.error.as_str(), rest.count), ("10 other errors", 10));
}

#[test]
fn retried_batches_and_failed_records_are_counted_separately() {
    let mut history = run(1, 1000);
    let repeated = [("connection lost", 2), ("NOT_LEADER_OR_FOLLOWER", 30)];
    history.repeated = (repeated.iter())
        .map(|(error, count)| ((*error).to_owned(), *count))
        .collect();
    let measured = measured(&history);
    let listed = (measured.repeated.iter()).map(|it| (it.error.as_str(), it.count));
    assert_eq!(
        listed.collect::<Vec<_>>(),
        [("NOT_LEADER_OR_FOLLOWER", 30), ("connection lost", 2)]
    );
    assert_eq!(measured.errors, []);
}

#[test]
fn the_timeline_counts_each_acknowledgement_in_its_bucket() {
    let mut history = run(1, 40_000);
    steady(&mut history, 0, &[(10_000, 12_000)]);
    let timeline = measured(&history).timeline;
    assert_eq!(timeline.bucket_us, 200 * MS);
    assert_eq!(timeline.buckets.len(), 201);
    let at = |ms: u64| timeline.buckets[(ms / 200) as usize];
    assert_eq!(at(0).acknowledged, 20);
    assert_eq!((at(0).p50_us, at(0).p99_us), (Some(2 * MS), Some(2 * MS)));
    assert_eq!((at(11_000).acknowledged, at(11_000).p99_us), (0, None));
    assert_eq!(at(11_000).from_us, 11_000 * MS);
    assert_eq!(at(12_000).acknowledged, 20 + 200);
    let total: u64 = timeline.buckets.iter().map(|it| it.acknowledged).sum();
    assert_eq!(total, 4000);
    // The timeline has to cover faults after the last record.
    fault(&mut history, 30_000, 50_000);
    assert_eq!(measured(&history).timeline.buckets.len(), 251);
}

#[test]
fn an_empty_history_has_no_gaps() {
    let nothing = measured(&History::default());
    assert_eq!(nothing.longest_gap(), None);
    assert_eq!(nothing.timeline.buckets.len(), 1);
}

proptest! {
    #[test]
    fn measurements_of_random_histories_are_consistent(
        writes in prop::collection::vec((0..4_u32, 0..1_u64 << 40, 0..1_u64 << 30, any::<bool>()), 0..80),
        faults in prop::collection::vec((0..1_u64 << 40, 0..1_u64 << 30), 0..4),
        stopped_us in 0..1_u64 << 41,
        scale in 0..40_u32,
    ) {
        let mut history = run(4, 0);
        history.stopped_us = stopped_us >> scale;
        for (partition, sent_us, waited_us, acknowledged) in writes {
            let sent_us = sent_us >> scale;
            let outcome = if acknowledged {
                Outcome::Acknowledged { offset: None }
            } else {
                Outcome::GivenUp { error: "timed out".to_owned() }
            };
            write(&mut history, partition, sent_us, sent_us + (waited_us >> (scale / 2)), outcome);
        }
        for (from_us, length_us) in faults {
            let from_us = from_us >> scale;
            let name = "fault".to_owned();
            history.faults.push(Fault { name, from_us, until_us: from_us + length_us, ..Fault::default() });
        }
        let availability = measured(&history);
        let acknowledged: u64 = availability.partitions.iter().map(|it| it.acknowledged).sum();
        let latency = availability.latency;
        let phases = [latency.before, latency.during, latency.between, latency.after];
        let phased: u64 = phases.iter().flatten().map(|it| it.count).sum();
        prop_assert_eq!(phased, acknowledged);
        for it in phases.iter().flatten() {
            prop_assert!(it.p50_us <= it.p99_us && it.p99_us <= it.p999_us && it.p999_us <= it.max_us);
        }
        let buckets = &availability.timeline.buckets;
        prop_assert!(!buckets.is_empty() && buckets.len() as u64 <= BUCKETS_MAX);
        prop_assert_eq!(buckets.iter().map(|it| it.acknowledged).sum::<u64>(), acknowledged);
        for it in &availability.partitions {
            let longest = it.longest_gap.map_or(0, |gap| gap.length_us());
            prop_assert!(it.outages.iter().all(|gap| gap.length_us() <= longest));
            prop_assert_eq!(longest > OUTAGE_US_DEFAULT, !it.outages.is_empty());
        }
        for it in availability.faults.iter().flat_map(|it| &it.partitions) {
            prop_assert!(it.outage_us <= it.gap.length_us());
            prop_assert!(!it.interrupted || it.outage_us <= it.recovery_us);
        }
        let text = serde_json::to_string(&availability).expect("plain data");
        prop_assert_eq!(serde_json::from_str::<Availability>(&text).expect("its own text"), availability);
    }
}

/// The measurement for a bound, and whether the checker reports a violation of this kind.
fn judged(history: &History, bound: Bound, kind: FindingKind) -> (String, bool) {
    let verdict = check_history(&History {
        bounds: vec![bound],
        ..history.clone()
    });
    let is_violated = verdict.violations.iter().any(|it| it.kind == kind);
    (verdict.bounds[0].to_string(), is_violated)
}

#[test]
fn an_outage_of_one_partition_counts_only_while_the_fault_persists() {
    let mut history = run(2, 10_000);
    steady(&mut history, 0, &[]);
    steady(&mut history, 1, &[(1_000, 6_000)]);
    let outage = |history: &History, from_ms, until_ms| {
        let bound = Bound::Writable {
            during_us: from_ms * MS..until_ms * MS,
            limit_us: 3_000 * MS,
        };
        judged(history, bound, FindingKind::Unavailable)
    };
    for (from_ms, until_ms, took, is_violated) in [
        (3_000, 9_000, "3.00 s", false),
        (2_990, 9_000, "3.01 s", true),
        (1_000, 5_000, "over 4.00 s", true),
        (7_000, 9_000, "10 ms", false),
    ] {
        let expected = (format!("outage {took} (limit 3.00 s)"), is_violated);
        assert_eq!(outage(&history, from_ms, until_ms), expected);
    }
    let error = "timed out".to_owned();
    write(&mut history, 1, 0, 3_000 * MS, Outcome::GivenUp { error });
    assert!(outage(&history, 1_000, 5_000).1, "a failure ends no outage");
    history.producers[0].acks = 1;
    assert!(outage(&history, 6_000, 10_000).1, "acks=1 ends no outage");
}

#[test]
fn the_p99_latency_is_reported_beside_its_baseline() {
    for (slow_records, slow_ms, p99_ms) in [(1, 900, 30), (2, 60, 60), (2, 61, 61)] {
        let mut history = run(1, 200);
        for sent_ms in 0..200 {
            let is_slow = sent_ms >= 200 - slow_records;
            let latency_ms = if is_slow { slow_ms } else { 30 };
            acknowledge(&mut history, 0, sent_ms, sent_ms + latency_ms);
        }
        let bound = Bound::Latency {
            baseline_us: 0..100 * MS,
            during_us: 100 * MS..200 * MS,
            factor: 2,
        };
        let measured = format!("p99 produce latency {p99_ms} ms (limit 60 ms)");
        let found = judged(&history, bound, FindingKind::HighLatency);
        assert_eq!(found, (measured, false));
    }
}

#[test]
fn a_late_or_incomplete_recovery_is_a_violation() {
    for (took_us, timed_out, is_violated) in [(5, false, false), (6, false, true), (4, true, true)]
    {
        let bound = Bound::Recovery(Timing {
            name: "reconnection".to_owned(),
            took_us,
            timed_out,
            limit_us: 5,
        });
        let (measured, found) = judged(&run(1, 1), bound, FindingKind::SlowRecovery);
        assert_eq!(found, is_violated, "{measured}");
    }
}

#[test]
fn a_transfer_is_a_violation_only_if_it_does_not_finish() {
    for timed_out in [false, true] {
        let bound = Bound::Transfer(Timing {
            name: "rebuild".to_owned(),
            took_us: 6,
            timed_out,
            limit_us: 5,
        });
        let (measured, found) = judged(&run(1, 1), bound, FindingKind::SlowRecovery);
        assert_eq!(found, timed_out, "{measured}");
    }
}

#[test]
fn a_short_gap_is_noise_unless_the_fault_hit_the_leader() {
    let mut history = run(3, 6_000);
    steady(&mut history, 0, &[(2_000, 2_400)]);
    steady(&mut history, 1, &[(2_000, 2_400)]);
    steady(&mut history, 2, &[(2_000, 4_000)]);
    fault(&mut history, 2_000, 4_000);
    history.faults[0].led = Some(vec![0]);
    let measured = measure(&history, 500 * MS);
    let interrupted = measured.faults[0]
        .partitions
        .iter()
        .map(|it| it.interrupted);
    assert_eq!(Vec::from_iter(interrupted), [true, false, true]);
}

#[test]
fn only_the_users_own_limit_applies_to_kafka() {
    let mut history = run(1, 10_000);
    history.system = System::Kafka;
    steady(&mut history, 0, &[(1_000, 6_000)]);
    let of_scenario = Bound::Writable {
        during_us: 0..9_000 * MS,
        limit_us: 3_000 * MS,
    };
    let of_user = Bound::MaxOutage {
        during_us: 0..9_000 * MS,
        limit_us: 3_000 * MS,
    };
    assert!(!judged(&history, of_scenario, FindingKind::Unavailable).1);
    assert!(judged(&history, of_user, FindingKind::Unavailable).1);
}
