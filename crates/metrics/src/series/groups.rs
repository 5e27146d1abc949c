//! The metrics of consumer groups and share groups.

use prometheus_client::metrics::MetricType;

use crate::samples::{held_bytes, per_label, per_lag, per_reason, per_waiting_reason, whole};
use crate::types::{Series, Value, gauge};

pub(super) const SERIES: &[Series] = &[
    Series {
        name: "group_committed_offset",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "Committed offset of a consumer group, reported by its coordinator. For a share \
               group, the start offset, reported by the partition leader.",
        samples: |now| per_lag(now, |lag| Some(Value::Gauge(lag.committed))),
    },
    Series {
        name: "group_lag_records",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "Consumer lag in records; absent while no replica of the partition responds.",
        samples: |now| per_lag(now, |lag| lag.records.map(Value::Gauge)),
    },
    Series {
        name: "group_lag_seconds",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "Age of the oldest unread record by its timestamp, or 0. Can be absent while \
         timestamps are read from disk.",
        samples: |now| per_lag(now, |lag| lag.seconds.map(Value::Real)),
    },
    Series {
        name: "group_expired_records",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "Records that were deleted before the group consumed them.",
        samples: |now| per_lag(now, |lag| lag.expired.map(Value::Gauge)),
    },
    Series {
        name: "retention_held_bytes",
        kind: MetricType::Gauge,
        labels: &["topic", "holder", "group"],
        help: "Local and remote bytes that a group, a restore or a mirror keeps from retention, \
         reported by the leaders.",
        samples: held_bytes,
    },
    Series {
        name: "group_rebalances",
        kind: MetricType::Counter,
        labels: &["protocol", "reason"],
        help: "Rebalances that this coordinator has started. Outside classic groups, each new \
         group epoch counts.",
        samples: |now| per_reason(&now.rebalances),
    },
    Series {
        name: "group_evictions",
        kind: MetricType::Counter,
        labels: &["protocol", "reason"],
        help: "Members evicted after a timeout, or because their group was too large.",
        samples: |now| per_reason(&now.evictions),
    },
    Series {
        name: "group_paused",
        kind: MetricType::Gauge,
        labels: &["group"],
        help: "1 for each paused group, reported by its coordinator.",
        samples: |now| per_label(now.paused_groups.iter().map(|it| (it, 1)), Value::Gauge),
    },
    Series {
        name: "share_waiting_records",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition", "reason"],
        help: "Records that wait for their backoff, key or timestamp, reported by the leader \
         after the first fetch.",
        samples: per_waiting_reason,
    },
    Series {
        name: "share_blocking_key_records",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "The most records that wait for one key.",
        samples: |now| per_lag(now, |lag| Some(Value::Gauge(lag.waiting?.blocked_max))),
    },
    Series {
        name: "share_waiting_limit_reached",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "1 while no record is available, and the limit of waiting records delays later \
         ones.",
        samples: |now| {
            per_lag(now, |lag| {
                Some(Value::Gauge(lag.waiting?.is_limit_reached.into()))
            })
        },
    },
    gauge(
        "share_waiting_bytes",
        "Memory of the records that share groups have read ahead.",
        |now| whole(Some(now.share_waiting_bytes)),
    ),
    Series {
        name: "share_discarded_records",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "Records that reached the delivery limit without a dead-letter queue. The count \
         survives failovers and resets.",
        samples: |now| per_lag(now, |lag| lag.discarded.map(Value::Gauge)),
    },
    Series {
        name: "share_pending_dead_letters",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "Records that wait for the dead-letter queue.",
        samples: |now| per_lag(now, |lag| lag.pending_dead_letters.map(Value::Gauge)),
    },
    Series {
        name: "dead_letters",
        kind: MetricType::Counter,
        labels: &["outcome"],
        help: "Dead letters, reported by the leader: written, or dropped because their queue \
         was unset, or they were deleted first.",
        samples: |now| per_label(now.dead_letters, Value::Counter),
    },
];
