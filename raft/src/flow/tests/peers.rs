//! The windows of a peer, and what the leader measures on its link.

use super::*;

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
