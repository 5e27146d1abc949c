//! The reports that brokers exchange, and what their receivers conclude.

use super::*;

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
