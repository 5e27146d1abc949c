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
        help: "Age of the group's oldest unread record by its timestamp; 0 if there is none. Can \
               be absent at first if many timestamps must be read from disk.",
        samples: |now| per_lag(now, |lag| lag.seconds.map(Value::Real)),
    },
    Series {
        name: "group_expired_records",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "Records that were deleted before the group consumed them. Returns to 0 when a \
               consumer group commits a later offset, or a share group's offsets are reset.",
        samples: |now| per_lag(now, |lag| lag.expired.map(Value::Gauge)),
    },
    Series {
        name: "retention_held_bytes",
        kind: MetricType::Gauge,
        labels: &["topic", "holder", "group"],
        help: "Size of the records that a group, a restore or a mirror keeps from retention, in \
               the partitions that this broker leads. Includes records in remote storage.",
        samples: held_bytes,
    },
    Series {
        name: "group_rebalances",
        kind: MetricType::Counter,
        labels: &["protocol", "reason"],
        help: "Rebalances that this broker has started as a group coordinator. In a consumer, \
               share or streams group, each increase of the group epoch is a rebalance.",
        samples: |now| per_reason(&now.rebalances),
    },
    Series {
        name: "group_evictions",
        kind: MetricType::Counter,
        labels: &["protocol", "reason"],
        help: "Members that this broker has evicted as a group coordinator, after a timeout or \
               because their group was too large.",
        samples: |now| per_reason(&now.evictions),
    },
    Series {
        name: "group_paused",
        kind: MetricType::Gauge,
        labels: &["group"],
        help: "1 for each group that has consumer.paused=true, reported by its coordinator.",
        samples: |now| per_label(now.paused_groups.iter().map(|it| (it, 1)), Value::Gauge),
    },
    Series {
        name: "share_waiting_records",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition", "reason"],
        help: "Records of a share group that wait for their retry backoff, an earlier record of \
               their key, or their timestamp. Reported by the partition leader after the first \
               fetch.",
        samples: per_waiting_reason,
    },
    Series {
        name: "share_blocking_key_records",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "The most records of a share group that wait for one key.",
        samples: |now| per_lag(now, |lag| Some(Value::Gauge(lag.waiting?.blocked_max))),
    },
    Series {
        name: "share_waiting_limit_reached",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "1 while a share group has no available record, and the limit of waiting records \
               delays its later records.",
        samples: |now| {
            per_lag(now, |lag| {
                Some(Value::Gauge(lag.waiting?.is_limit_reached.into()))
            })
        },
    },
    gauge(
        "share_waiting_bytes",
        "Memory that is charged for the records that share groups have read ahead on this \
         broker.",
        |now| whole(Some(now.share_waiting_bytes)),
    ),
    Series {
        name: "share_discarded_records",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "Records that reached the delivery limit of a share group without a dead-letter \
               queue. The count survives failovers and resets. Requires feature level 15.",
        samples: |now| per_lag(now, |lag| lag.discarded.map(Value::Gauge)),
    },
    Series {
        name: "share_pending_dead_letters",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "Records that wait for a share group's dead-letter queue. Requires feature level 15.",
        samples: |now| per_lag(now, |lag| lag.pending_dead_letters.map(Value::Gauge)),
    },
    Series {
        name: "dead_letters",
        kind: MetricType::Counter,
        labels: &["outcome"],
        help: "Records that share groups could not process, reported by the partition leader: \
               written to the dead-letter queue, or dropped because the queue refused them, was \
               unset, or they were deleted first.",
        samples: |now| per_label(now.dead_letters, Value::Counter),
    },
];
