//! Tests of flow control with modelled devices. The simulations test it with real groups.

use std::collections::VecDeque;

use drave_storage::memory::Sync;
use drave_storage::{GroupId, LogStore, MemoryDisk};
use futures_util::FutureExt;

use super::gate::{Gate, Read, Route};
use super::throttle::Throttle;
use super::*;

const MIB: usize = APPEND_BYTES_MAX;
const TICK: Duration = ms(100);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn window(target: Duration) -> Arc<Window> {
    let window = Window::new(Shape {
        bytes_min: MIB / 8,
        bytes_initial: MIB,
        credits_min: 1,
        appends: 4,
        favors_small: true,
    });
    window.configure(Mode::Target(target), 64 * MIB);
    window
}

/// Saturates a FIFO device of `rate` MiB/s through each window. Returns each window's share of the
/// device in the last 5 of 15 s, and the longest queue in that time.
fn saturate(rate: u32, round_trip: Duration, targets: &[Duration]) -> (Vec<f64>, Duration) {
    let windows: Vec<_> = targets.iter().copied().map(window).collect();
    let (mut shares, mut queue_max) = (vec![0.0; targets.len()], Duration::ZERO);
    let (mut now, mut idle_at, takes) = (Duration::ZERO, Duration::ZERO, ms(125) / rate);
    let mut in_flight = VecDeque::new();
    while now < ms(15_000) {
        for (window, share) in windows.iter().zip(&mut shares) {
            while let Some(credit) = window.try_acquire(Some(MIB / 8)) {
                idle_at = now.max(idle_at) + takes;
                in_flight.push_back((credit, now, idle_at + round_trip));
                if now >= ms(10_000) {
                    *share += takes.as_secs_f64() / 5.0;
                    queue_max = queue_max.max(idle_at - now);
                }
            }
        }
        let (credit, began, done) = in_flight.pop_front().unwrap();
        credit.complete(done - began);
        now = done;
    }
    (shares, queue_max)
}

#[test]
fn flow_control_windows_saturate_a_device_and_keep_its_queue_delay_near_the_target() {
    for (rate, round_trip) in [(15, ms(0)), (15, ms(70)), (200, ms(2)), (100, ms(70))] {
        let (shares, queue) = saturate(rate, round_trip, &[round_trip + ms(100); 3]);
        assert!(shares.iter().sum::<f64>() > 0.95, "{rate}: {shares:?}");
        assert!(shares.iter().all(|it| *it > 0.2), "{rate}: {shares:?}");
        assert!(queue < ms(160), "{rate}: {queue:?}");
    }
}

#[test]
fn the_window_with_the_lower_latency_target_shrinks_to_its_minimum() {
    let (shares, _) = saturate(50, ms(2), &[ms(100), ms(10)]);
    assert!(shares[0] > 0.9 && shares[1] > 0.02, "{shares:?}");
}

#[tokio::test]
async fn a_small_write_overtakes_large_writes_and_a_cancelled_write_takes_no_credit() {
    let window = window(ms(100));
    let full = window.try_acquire(Some(MIB));
    let mut waiting = [MIB, MIB, 100].map(|bytes| Box::pin(window.acquire(Some(bytes))));
    assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
    drop(full);
    let [first, mut second, small] = waiting;
    assert!(small.now_or_never().is_some());
    assert!((&mut second).now_or_never().is_none());
    drop(first);
    assert!(second.now_or_never().is_some());
}

#[tokio::test]
async fn a_small_write_overtakes_large_writes_that_have_waited_together() {
    let window = window(ms(100));
    let full = window.try_acquire(Some(MIB));
    let mut waiting = [MIB; 3].map(|bytes| Box::pin(window.acquire(Some(bytes))));
    assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
    drop(full);
    let mut small = Box::pin(window.acquire(Some(100)));
    assert!((&mut small).now_or_never().is_none());
    let [first, _second, _third] = waiting;
    assert!(first.now_or_never().is_some());
    assert!(small.now_or_never().is_some());
}

#[tokio::test]
async fn a_paused_window_holds_back_only_large_writes_of_new_entries_until_it_resumes() {
    let window = window(ms(100));
    let full = window.try_acquire(Some(MIB));
    let mut large = Box::pin(window.acquire(Some(MIB / 2)));
    let mut small = Box::pin(window.acquire(Some(100)));
    assert!((&mut large).now_or_never().is_none());
    assert!((&mut small).now_or_never().is_none());
    window.set_paused(true);
    drop(full);
    assert!(small.now_or_never().is_some());
    assert!(window.try_acquire(Some(100)).is_some());
    assert!(window.try_acquire(None).is_none());
    let backlog = window.acquire_for(None, window::Contents::Backlog);
    assert!(backlog.now_or_never().is_some());
    assert!((&mut large).now_or_never().is_none());
    window.set_paused(false);
    assert!(large.now_or_never().is_some());
}

/// The state of a disk after `at_ms` of continuous writes with this sync time.
fn disk(sync_ms: u64, at_ms: u64) -> DiskTimes {
    DiskTimes {
        waiting: ms(at_ms % sync_ms),
        sync: ms(sync_ms.min(at_ms)),
        ..DiskTimes::default()
    }
}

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

#[test]
fn a_leader_with_late_appends_gets_a_share_of_a_disk_that_other_leaders_saturate() {
    for (case, lag_ms, latency_ms, is_stalled, peers, appends) in [
        ("in time", 0, 450, false, 2, 4),
        ("late", 300, 450, false, 2, 24),
        ("a longer queue", 300, 5_000, false, 2, 32),
        ("many leaders", 300, 5_000, false, 15, 8),
        ("a slow link", 300, 20, false, 2, 4),
        ("a stalled disk", 300, 450, true, 2, 4),
    ] {
        let report = Report {
            window_bytes: 64 * MIB,
            is_stalled,
            disk: DiskTimes {
                latency: ms(latency_ms),
                bytes_per_second: 10 * MIB as u64,
                ..DiskTimes::default()
            },
            ..Report::default()
        };
        let flow = node_with(&report.encode());
        let peer = flow.peer(2);
        for _ in 0..10 {
            let credit = peer.window(Class::Live).try_acquire(Some(MIB));
            credit.unwrap().complete(ms(450));
        }
        peer.record_append(MIB / 16, ms(lag_ms));
        peer.configure(64 * MIB, 0, peers);
        assert_eq!(credits(&flow, Class::Live), appends, "{case}");
    }
}

/// Returns a node that has received `report` from peer 2.
fn node_with(report: &[u8]) -> Arc<Flow> {
    let flow = Flow::new(1);
    flow.on_report(2, 7, report);
    flow.on_peer(2, Some(7));
    flow
}

/// How many appends of 1/16 MiB may be in flight to peer 2, up to 100.
fn credits(flow: &Flow, class: Class) -> usize {
    let peer = flow.peer(2);
    let credits = std::iter::from_fn(|| peer.window(class).try_acquire(Some(MIB / 16)));
    Vec::from_iter(credits.take(100)).len()
}

#[test]
fn a_peer_gets_its_granted_window_and_no_credit_while_down_or_hung() {
    let mut report = Report {
        window_bytes: MIB / 2,
        ..Report::default()
    };
    let flow = node_with(&report.encode());
    assert_eq!(credits(&flow, Class::Live), 8);
    assert_eq!(credits(&flow, Class::Control), 100);
    flow.on_peer(2, None);
    assert_eq!(credits(&flow, Class::Control), 0);
    report.disk = disk(60_000, 9_000);
    assert_eq!(credits(&node_with(&report.encode()), Class::Control), 0);
    assert_eq!(credits(&node_with(&[]), Class::Live), 32, "no reports");
}

#[test]
fn the_health_of_a_peers_disk_follows_its_report() {
    for (is_stalled, has_only_low_rate, waiting_ms, expected) in [
        (false, false, 1_000, DiskHealth::Healthy),
        (true, true, 1_000, DiskHealth::LowRate),
        (true, false, 0, DiskHealth::Recovering),
        (true, false, 1_000, DiskHealth::SlowSyncs),
        (true, false, 9_000, DiskHealth::Hung),
    ] {
        let report = Report {
            is_stalled,
            has_only_low_rate,
            disk: disk(60_000, waiting_ms),
            ..Report::default()
        };
        let flow = node_with(&report.encode());
        assert_eq!(flow.disk_health(2), expected);
        flow.on_peer(2, None);
        assert_eq!(flow.disk_health(2), DiskHealth::Healthy);
    }
}

#[test]
fn the_report_encoding_is_fixed_and_ignores_trailing_bytes() {
    let us = Duration::from_micros;
    let report = Report {
        sent: us(1),
        echo: us(2),
        window_bytes: 3,
        disk: DiskTimes {
            waiting: us(4),
            sync: us(5),
            latency: us(6),
            unloaded: us(7),
            bytes_per_second: 9,
        },
        is_stalled: true,
        has_only_low_rate: true,
        is_stopping: true,
        leaves_headroom: true,
        gets_headroom: true,
        has_producers: true,
        produce_rate: 8,
        stalled_peers: [10].into(),
    };
    let required = (1..=7).flat_map(u64::to_be_bytes).chain([63]);
    let bytes: Vec<u8> = required
        .chain((8..=9).flat_map(u64::to_be_bytes))
        .chain([1, 0, 0, 0, 10, 99])
        .collect();
    assert_eq!(report.encode(), bytes[..78]);
    assert_eq!(Report::decode(&bytes), Some(report.clone()));
    for length in 0..78 {
        assert_eq!(Report::decode(&bytes[..length]), None);
    }
}

#[test]
fn extreme_values_in_a_report_are_bounded() {
    let flow = node_with(&[0xff; 74 + 4 * 255]);
    assert_eq!(flow.latency_of(2), LATENCY_MAX);
    assert!(Report::decode(&flow.report_to(2)).is_some());
}

const REPLICA: (GroupId, u32) = (GroupId(1), 2);

fn throttle(in_total: Option<u64>, to_broker: Option<u64>) -> Throttle {
    Throttle {
        in_total,
        by_broker: to_broker.map(|rate| (2, rate)).into_iter().collect(),
        replicas: [REPLICA].into(),
    }
}

#[tokio::test]
async fn the_lower_throttle_rate_applies_and_only_to_throttled_replicas() {
    for (in_total, to_broker) in [(1_000, 9_000), (9_000, 1_000)] {
        let (throttles, began) = (Throttles::default(), Instant::now());
        throttles.set(throttle(Some(in_total), Some(to_broker)));
        for _ in 0..=20 {
            throttles.admit(REPLICA, MIB).await.settle(20);
        }
        assert!(began.elapsed() >= ms(400));
        assert!(
            throttles
                .admit((GroupId(9), 2), MIB)
                .now_or_never()
                .is_some()
        );
    }
}

#[tokio::test]
async fn raising_or_removing_a_throttle_wakes_its_replicas_and_clears_the_debt() {
    for next in [Some(2_000), None] {
        let throttles = Throttles::default();
        throttles.set(throttle(Some(1_000), None));
        throttles.admit(REPLICA, MIB).await.settle(MIB);
        let mut waiting = Box::pin(throttles.admit(REPLICA, MIB));
        throttles.set(throttle(Some(1_000), None));
        assert!((&mut waiting).now_or_never().is_none());
        throttles.set(throttle(next, None));
        assert!(waiting.now_or_never().is_some());
    }
}

#[tokio::test]
async fn a_learner_that_becomes_a_voter_stops_waiting_for_the_throttle() {
    let flow = node_with(&[]);
    flow.throttles.set(throttle(Some(1_000), None));
    flow.throttles.admit(REPLICA, MIB).await.settle(MIB);
    let [leader, target] = [1, 2].map(|broker| ReplicaId {
        broker,
        directory: 1,
    });
    let route = Arc::new(Route {
        flow: flow.clone(),
        peer: flow.peer(2),
        group: REPLICA.0,
        target,
        voters: Arc::default(),
        has_records: true,
    });
    let log = &MemoryDisk::new(Sync::Always).log(REPLICA.0).unwrap();
    let gate = Gate::new(route.clone(), 0);
    let mut waiting = Box::pin(gate.admit(Read {
        log,
        from: 0,
        to: 1,
        is_committed: false,
        appended_bytes: 0,
    }));
    assert!(!flow.throttles.has_waiters(REPLICA));
    assert!((&mut waiting).now_or_never().is_none());
    assert!(flow.throttles.has_waiters(REPLICA));
    route.voters.set(&[leader, target]);
    assert!(waiting.now_or_never().is_some());
}

#[test]
fn a_peer_without_reports_counts_as_faster_only_than_a_hung_disk() {
    for (at_ms, is_faster) in [(6_000, false), (9_000, true)] {
        let disk = disk(60_000, at_ms);
        let flow = node_with(
            &Report {
                disk,
                ..Report::default()
            }
            .encode(),
        );
        flow.on_peer(3, Some(1));
        assert_eq!(flow.is_much_faster(3, 2), is_faster);
    }
}

#[test]
fn a_flow_control_report_shows_whether_the_peer_has_active_producers() {
    let peer = Flow::new(2);
    assert!(!node_with(&peer.report_to(1)).has_producers());
    peer.count_proposal(100, &[]);
    peer.tick(TICK);
    assert!(node_with(&peer.report_to(1)).has_producers());
}

#[test]
fn a_broker_reports_the_headroom_of_one_leader_to_every_leader() {
    for leaves_headroom in [false, true] {
        let report = Report {
            leaves_headroom,
            ..Report::default()
        };
        let follower = Flow::new(2);
        follower.on_report(3, 7, &report.encode());
        follower.on_peer(3, Some(7));
        let traffic = node_with(&follower.report_to(1)).peer(2).take_traffic();
        assert_eq!(traffic.gets_headroom, leaves_headroom);
    }
}

#[test]
fn a_slow_link_is_the_bottleneck_although_the_disk_exceeds_the_latency_target() {
    let report = Report {
        window_bytes: MIB,
        disk: DiskTimes {
            waiting: ms(10),
            latency: ms(120),
            ..DiskTimes::default()
        },
        ..Report::default()
    };
    let flow = node_with(&report.encode());
    let window = flow.peer(2).window(Class::Live).clone();
    for _ in 0..20 {
        window.try_acquire(None).unwrap().complete(ms(2_000));
    }
    let _in_flight = window.try_acquire(None);
    assert_eq!(flow.bottleneck(2), bottleneck::Bottleneck::Link);
}

/// Proposes `rate` bytes per second for 10 s.
fn produce(flow: &Flow, rate: usize) {
    for _ in 0..100 {
        flow.count_proposal(rate / 10, &[]);
        flow.tick(TICK);
    }
}

/// Shrinks the reassignment window to its minimum. Returns the sizes in KiB of the appends that it
/// then admits.
fn starved_reassignment(flow: &Flow) -> Vec<usize> {
    let window = flow.peer(2).window(Class::Reassignment).clone();
    for _ in 0..100 {
        window.try_acquire(None).unwrap().complete(ms(5_000));
    }
    let credits = Vec::from_iter(std::iter::from_fn(|| window.try_acquire(None)).take(100));
    let kib = |credit: &Credit| (credit.append_bytes() + 512) / 1_024;
    credits.iter().map(kib).collect()
}

#[test]
fn the_minimum_reassignment_window_follows_the_produce_rate_of_both_brokers() {
    for (own_rate, peer_rate, expected) in [
        (MIB / 4, MIB / 4, vec![32; 4]),
        (MIB * 15 / 8, 0, vec![96; 2]),
        (0, MIB * 15 / 8, vec![96; 2]),
        (MIB * 10 / 8, MIB * 5 / 8, vec![96; 2]),
        (100 * MIB, 100 * MIB, vec![128; 2]),
    ] {
        let peer = Flow::new(2);
        produce(&peer, peer_rate);
        let flow = node_with(&peer.report_to(1));
        produce(&flow, own_rate);
        let window = starved_reassignment(&flow);
        assert_eq!(window, expected, "{own_rate} + {peer_rate}");
    }
}

#[test]
fn the_minimum_reassignment_window_shrinks_when_producers_stop() {
    let flow = node_with(&[]);
    produce(&flow, 5 * MIB);
    produce(&flow, 0);
    assert_eq!(starved_reassignment(&flow), [32; 4]);
}

#[test]
fn the_majority_round_trip_time_is_that_of_the_nearest_live_majority() {
    let flow = Flow::new(1);
    for (broker, round_trip) in [(2, ms(70)), (3, ms(2))] {
        let report = Report {
            echo: ms(100),
            ..Report::default()
        };
        flow.peer(broker).receive(7, report, ms(100) + round_trip);
        flow.on_peer(broker, Some(7));
    }
    let voters = [1, 2, 3].map(|broker| ReplicaId {
        broker,
        directory: 1,
    });
    assert_eq!(flow.majority_round_trip(&voters), ms(2));
    assert_eq!(flow.majority_round_trip(&voters[..2]), ms(70));
    assert_eq!(flow.majority_round_trip(&voters[..1]), ms(0));
    flow.on_peer(3, None);
    assert_eq!(flow.majority_round_trip(&voters), ms(70));
}
