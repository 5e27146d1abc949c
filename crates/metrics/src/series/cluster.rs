//! The metrics of replication and the other brokers.

use prometheus_client::metrics::MetricType;

use crate::samples::{follower_limits, one, per_follower, per_label, per_peer, real, whole};
use crate::types::{Series, Value, counter, gauge};

pub(super) const SERIES: &[Series] = &[
    gauge(
        "partitions_without_leader",
        "Leaderless partitions with a replica on this broker or on no live broker.",
        |now| one(Value::Gauge(now.unhealthy.without_leader as i64)),
    ),
    gauge(
        "partitions_offline",
        "The partitions of drave_partitions_without_leader that have no live majority.",
        |now| one(Value::Gauge(now.unhealthy.offline as i64)),
    ),
    gauge(
        "partitions_under_replicated",
        "Partitions with a replica that is down or out of sync, among those that this \
         broker leads or that have no leader.",
        |now| one(Value::Gauge(now.unhealthy.under_replicated as i64)),
    ),
    gauge(
        "partitions_under_min_isr",
        "Partitions with fewer in-sync replicas than min.insync.replicas, among those that \
         this broker leads or that have no leader.",
        |now| one(Value::Gauge(now.unhealthy.under_min_isr as i64)),
    ),
    counter(
        "leader_changes",
        "Times that this broker became the leader of a Raft group.",
        |now| one(Value::Counter(now.leaderships_won)),
    ),
    counter(
        "catch_up_pause_seconds",
        "Time for which this broker paused saturating producers, so that a follower could catch up.",
        |now| one(Value::Seconds(now.catch_up_pause_seconds)),
    ),
    gauge(
        "metadata_age_seconds",
        "Time since this broker last received a controller's changes; 0 while it does, absent \
         before the first controller.",
        |now| real(now.metadata_age_ms.map(|age| age as f64 / 1_000.0)),
    ),
    gauge(
        "replicas_behind",
        "Replicas on any broker that are down or out of sync, in partitions that this \
         broker leads or that have no leader.",
        |now| one(Value::Gauge(now.replicas_behind as i64)),
    ),
    gauge(
        "replicas_catching_up",
        "This broker's replicas, including internal ones, that are being rebuilt or know no \
         leader.",
        |now| whole(now.replicas_catching_up.map(u64::from)),
    ),
    Series {
        name: "replication_backlog_bytes",
        kind: MetricType::Gauge,
        labels: &["follower"],
        help: "Bytes that a live follower's out-of-sync replicas lack, in the partitions that this \
               broker leads.",
        samples: |now| per_follower(now, |it| Some(it.backlog_bytes)),
    },
    Series {
        name: "replication_catch_up_seconds",
        kind: MetricType::Gauge,
        labels: &["follower"],
        help: "Estimated time until a lagging follower has caught up with this broker; absent if \
               it never will at this load.",
        samples: |now| per_follower(now, |it| Some(it.estimate.as_ref()?.remaining?.as_secs())),
    },
    Series {
        name: "replication_limit",
        kind: MetricType::Gauge,
        labels: &["follower", "limit"],
        help: "1 for what limits a lagging follower of this broker: disk, link, throttle or \
               leader.",
        samples: follower_limits,
    },
    Series {
        name: "groups_led",
        kind: MetricType::Gauge,
        labels: &["kind"],
        help: "Raft groups that this broker leads: metadata, coordinator or partition.",
        samples: |now| per_label(&now.groups_led, |count| Value::Gauge(*count as i64)),
    },
    Series {
        name: "state_budget_usage_ratio",
        kind: MetricType::Gauge,
        labels: &["budget"],
        help: "Used fraction of each state budget, in the fullest coordinator or partition.",
        samples: |now| per_label(&now.budgets, |used| Value::Real(*used)),
    },
    Series {
        name: "broker_up",
        kind: MetricType::Gauge,
        labels: &["broker"],
        help: "1 for each broker that is up, as last learned from the controller.",
        samples: |now| per_peer(&now.brokers_up),
    },
    Series {
        name: "clock_ahead_seconds",
        kind: MetricType::Gauge,
        labels: &["broker"],
        help: "Clock offset of each live broker from the majority; negative if it is behind.",
        samples: |now| per_label(&now.clocks, |ahead_ms| Value::Gauge(ahead_ms / 1_000)),
    },
    Series {
        name: "peer_queue_bytes",
        kind: MetricType::Gauge,
        labels: &["broker"],
        help: "Bytes queued for sending to another broker.",
        samples: |now| per_peer(&now.peers),
    },
    Series {
        name: "peer_plaintext_connections",
        kind: MetricType::Gauge,
        labels: &["broker"],
        help: "Inter-broker connections without TLS. Each pair of brokers has two connections.",
        samples: |now| per_peer(&now.plaintext_peers),
    },
];
