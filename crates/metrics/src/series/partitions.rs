//! The metrics of partitions and their compaction.

use prometheus_client::metrics::MetricType;

use crate::samples::{
    dirty_ratio, one, per_compacted, per_known_partition, per_partition, per_partition_total,
};
use crate::types::{Series, Value, counter, gauge};

pub(super) const SERIES: &[Series] = &[
    Series {
        name: "partition_log_end_offset",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Offset after the last committed record that this replica has applied.",
        samples: |now| per_partition(now, |offsets| offsets.log_end),
    },
    Series {
        name: "partition_high_watermark",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Offset after the last record that clients can read.",
        samples: |now| per_partition(now, |offsets| offsets.high_watermark),
    },
    Series {
        name: "partition_log_start_offset",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "First offset that can be read.",
        samples: |now| per_partition(now, |offsets| offsets.log_start),
    },
    Series {
        name: "partition_compacted_offset",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Offset up to which this replica is compacted; absent before its first compaction.",
        samples: |now| per_known_partition(now, |it| it.compacted),
    },
    Series {
        name: "partition_dirty_ratio",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Uncompacted fraction of the log, as last measured by its leader.",
        samples: |now| per_compacted(now, |status| Some(dirty_ratio(status))),
    },
    Series {
        name: "partition_cleaned_seconds",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Time since the start of the last compaction that the leader has completed; absent \
         before the first one.",
        samples: |now| {
            per_compacted(now, |status| {
                let ms = u64::try_from(status.cleaned_ms_ago).ok()?;
                Some(ms as f64 / 1_000.0)
            })
        },
    },
    gauge(
        "cleaner_dirty_ratio_max",
        "Highest drave_partition_dirty_ratio among the partitions that this broker leads.",
        |now| {
            let all = now.partitions.iter().filter_map(|it| it.cleaning.as_ref());
            one(Value::Real(all.map(dirty_ratio).fold(0.0, f64::max)))
        },
    ),
    gauge(
        "cleaner_backlog_bytes",
        "Dirty bytes of the replicas whose compaction is due or unfinished.",
        |now| one(Value::Gauge(now.cleaner_backlog.bytes as i64)),
    ),
    gauge(
        "cleaner_backlog_seconds",
        "Longest time for which a compaction has been due or unfinished.",
        |now| one(Value::Real(now.cleaner_backlog.delay_ms as f64 / 1_000.0)),
    ),
    gauge(
        "cleaner_backlog_growing",
        "1 while the log cleaner's backlog is growing.",
        |now| one(Value::Gauge(now.cleaner_backlog.is_growing.into())),
    ),
    counter("cleaner_rounds", "Completed compaction passes.", |now| {
        one(Value::Counter(now.cleaned.rounds))
    }),
    counter(
        "cleaner_read_bytes",
        "Bytes that compaction has read, including previously compacted batches.",
        |now| one(Value::Counter(now.cleaned.read_bytes)),
    ),
    counter(
        "cleaner_left_bytes",
        "Bytes that compaction has written. Pieces that it leaves unchanged do not count.",
        |now| one(Value::Counter(now.cleaned.left_bytes)),
    ),
    counter(
        "cleaner_postponed",
        "Compactions and copies of compacted logs that were postponed for lack of disk space.",
        |now| one(Value::Counter(now.cleaner_postponements)),
    ),
    Series {
        name: "partition_pending_entries",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Log entries that are stored but not yet applied.",
        samples: |now| per_partition(now, |offsets| offsets.pending_entries as i64),
    },
    gauge(
        "replicas_parked",
        "Idle partition replicas that have released their Raft instance.",
        |now| one(Value::Gauge(now.replicas_parked as i64)),
    ),
    gauge(
        "replicas_running_bytes",
        "Estimated memory of the Raft instances of unparked replicas.",
        |now| one(Value::Gauge(now.replicas_running_bytes as i64)),
    ),
    Series {
        name: "partition_received_bytes",
        kind: MetricType::Counter,
        labels: &["topic", "partition"],
        help: "Bytes of batches received from producers.",
        samples: |now| per_partition_total(now, |offsets| offsets.received_bytes),
    },
    Series {
        name: "partition_received_records",
        kind: MetricType::Counter,
        labels: &["topic", "partition"],
        help: "Records received from producers.",
        samples: |now| per_partition_total(now, |offsets| offsets.received_records),
    },
    Series {
        name: "partition_sent_bytes",
        kind: MetricType::Counter,
        labels: &["topic", "partition"],
        help: "Bytes of batches sent to clients.",
        samples: |now| per_partition_total(now, |offsets| offsets.sent_bytes),
    },
];
