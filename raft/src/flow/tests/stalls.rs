//! The detection of a stalled disk.

use super::*;

fn is_disk_stalled(detector: &StallDetector) -> bool {
    detector.health(&DiskTimes::default()).is_stalled()
}

/// Returns whether the first of three disks is stalled after `for_ms`.
fn run(detector: &mut StallDetector, syncs_ms: [u64; 3], for_ms: u64) -> bool {
    for at_ms in (100..=for_ms).step_by(100) {
        let [own, peers @ ..] = syncs_ms.map(|sync_ms| disk(sync_ms, at_ms));
        detector.step(TICK, &own, &peers.map(Some), Load::default());
    }
    is_disk_stalled(detector)
}

#[test]
fn a_hung_or_slow_disk_stays_stalled_until_the_recovery_period_has_passed() {
    for sync_ms in [700, 3_000, 60_000] {
        let detector = &mut StallDetector::default();
        assert!(run(detector, [sync_ms, 20, 20], 6_500), "{sync_ms}");
        assert!(run(detector, [20; 3], 8_000));
        assert!(!run(detector, [20; 3], 3_000));
    }
}

#[test]
fn equally_slow_disks_or_a_single_slow_sync_cause_no_stall() {
    let detector = &mut StallDetector::default();
    for syncs_ms in [[600; 3], [5_000; 3], [5_000, 2_000, 20]] {
        assert!(!run(detector, syncs_ms, 30_000));
    }
    assert!(!run(detector, [60_000, 20, 20], 5_000));
    assert!(!run(detector, [20; 3], 3_000));
}

#[test]
fn a_low_rate_stalls_a_disk_only_if_producers_wait_for_it_and_most_disks_are_much_faster() {
    let run =
        |detector: &mut StallDetector, rates: [u64; 3], latency_ms, producers_wait, for_ms| {
            let [own, peers @ ..] = rates.map(|bytes_per_second| DiskTimes {
                bytes_per_second,
                latency: ms(latency_ms),
                ..DiskTimes::default()
            });
            let load = Load {
                producers_wait,
                is_saturated: true,
                ..Load::default()
            };
            for _ in 0..for_ms / 100 {
                detector.step(TICK, &own, &peers.map(Some), load);
            }
            is_disk_stalled(detector)
        };
    let detector = &mut StallDetector::default();
    assert!(!run(detector, [400, 6_000, 6_000], 100, false, 30_000));
    for rates in [[400, 1_500, 1_500], [400, 6_000, 400], [400, 0, 0]] {
        assert!(!run(detector, rates, 100, true, 30_000), "{rates:?}");
    }
    assert!(run(detector, [400, 6_000, 6_000], 100, true, 5_500));
    assert!(run(detector, [400, 6_000, 6_000], 100, false, 90_000));
    assert!(run(detector, [400, 6_000, 6_000], 5, false, 59_000));
    assert!(!run(detector, [400, 6_000, 6_000], 5, false, 2_000));
}

#[test]
fn a_low_rate_without_a_backlog_stalls_only_a_disk_with_a_much_higher_latency() {
    for (unloaded_ms, is_stalled) in [(20, false), (300, true)] {
        let [own, peer] = [(400, unloaded_ms), (6_000, 20)].map(|(rate, sync_ms)| DiskTimes {
            bytes_per_second: rate,
            latency: ms(300),
            sync: ms(sync_ms),
            unloaded: ms(sync_ms),
            ..DiskTimes::default()
        });
        let load = Load {
            producers_wait: true,
            ..Load::default()
        };
        let mut detector = StallDetector::default();
        (0..55).for_each(|_| detector.step(TICK, &own, &[Some(peer); 2], load));
        assert_eq!(is_disk_stalled(&detector), is_stalled);
    }
}

#[test]
fn long_syncs_stall_a_disk_unless_its_load_explains_them() {
    for (case, sync_ms, unloaded_ms, peer_rate, is_stalled) in [
        ("busiest", 700, 20, 400, false),
        ("hung", 60_000, 20, 400, true),
        ("small writes are slow too", 700, 700, 400, true),
        ("a peer has the same load", 700, 20, 6_000, true),
    ] {
        let mut detector = StallDetector::default();
        for at_ms in (100..=6_500).step_by(100) {
            let times = |sync_ms, unloaded_ms, bytes_per_second| DiskTimes {
                unloaded: ms(unloaded_ms),
                bytes_per_second,
                ..disk(sync_ms, at_ms)
            };
            let peers = [400, peer_rate].map(|rate| Some(times(20, 20, rate)));
            detector.step(
                TICK,
                &times(sync_ms, unloaded_ms, 6_000),
                &peers,
                Load::default(),
            );
        }
        assert_eq!(is_disk_stalled(&detector), is_stalled, "{case}");
    }
}

#[test]
fn a_long_sync_of_many_bytes_is_no_outlier_until_it_is_overdue() {
    for (mib, overdue_ms) in [(1, 500), (8, 1_100), (100, 1_600)] {
        let meter = DiskMeter::new();
        let _write = meter.begin(mib * MIB);
        let load = Load {
            queued_time: meter.queued_time(),
            ..Load::default()
        };
        let (mut detector, peers) = (StallDetector::default(), [Some(disk(20, 20)); 2]);
        for at_ms in (100..=2_000).step_by(100) {
            detector.step(TICK, &disk(60_000, at_ms), &peers, load);
            let is_overdue = at_ms >= overdue_ms;
            assert_eq!(detector.is_outlier(), is_overdue, "{mib} MiB, {at_ms} ms");
        }
        // An outlier does not limit proposals, so their bytes must not excuse its next syncs.
        for at_ms in (100..=5_500).step_by(100) {
            detector.step(TICK, &disk(700, 2_100 + at_ms), &peers, load);
        }
        assert!(is_disk_stalled(&detector), "{mib} MiB");
    }
}

#[test]
fn queued_bytes_do_not_excuse_a_disk_whose_small_writes_are_slow_too() {
    let load = Load {
        queued_time: ms(1_200),
        ..Load::default()
    };
    let mut detector = StallDetector::default();
    for at_ms in (100..=6_500).step_by(100) {
        let own = DiskTimes {
            unloaded: ms(600),
            ..disk(600, at_ms)
        };
        detector.step(TICK, &own, &[Some(disk(20, at_ms)); 2], load);
    }
    assert!(is_disk_stalled(&detector));
}
