//! The metrics of tiered storage and backup. They are absent on a cluster without a bucket.

use drave_api::remote::Backup;
use drave_remote::metrics::Calls;
use prometheus_client::metrics::MetricType;

use crate::samples::{per_known_partition, per_label, real, whole};
use crate::snapshot::Snapshot;
use crate::types::{Sample, Series, Value, gauge};

pub(super) const SERIES: &[Series] = &[
    Series {
        name: "remote_requests",
        kind: MetricType::Counter,
        labels: &["operation"],
        help: "Calls to the object store: put, get, head, delete or list. Retries and further \
         pages do not count.",
        samples: |now| per_operation(now, |it| it.requests),
    },
    Series {
        name: "remote_request_errors",
        kind: MetricType::Counter,
        labels: &["operation"],
        help: "Calls to the object store that failed or timed out, except for missing objects.",
        samples: |now| per_operation(now, |it| it.errors),
    },
    Series {
        name: "remote_transferred_bytes",
        kind: MetricType::Counter,
        labels: &["operation"],
        help: "Bytes uploaded (put) and downloaded (get).",
        samples: |now| per_operation(now, |it| it.bytes),
    },
    gauge(
        "remote_cache_bytes",
        "Memory of the cache of remote records and indexes.",
        |now| whole(now.remote.cache_bytes),
    ),
    Series {
        name: "remote_problems",
        kind: MetricType::Gauge,
        labels: &["activity"],
        help: "1 while an activity of remote storage fails.",
        samples: |now| per_label(&now.remote.problems, |fails| Value::Gauge((*fails).into())),
    },
    gauge(
        "remote_backup_lag_seconds",
        "Age of the oldest change that a restore could lose, or the time spent waiting for the \
         first backup. Absent if backup is off.",
        |now| backup_seconds(now, |it| it.lag_ms),
    ),
    gauge(
        "remote_backup_interval_seconds",
        "The setting remote.backup.interval.ms; absent if backup is off.",
        |now| backup_seconds(now, |it| it.interval_ms),
    ),
    Series {
        name: "partition_local_log_start_offset",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "First offset on this replica's disk. Earlier records are only remote.",
        samples: |now| per_known_partition(now, |it| it.local_log_start),
    },
    Series {
        name: "partition_remote_bytes",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Bytes of batches in remote storage, reported by the leader.",
        samples: |now| per_known_partition(now, |it| Some(it.remote?.remote_bytes as i64)),
    },
    Series {
        name: "partition_upload_lag_records",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Offsets that are not uploaded yet, reported by the leader.",
        samples: |now| per_known_partition(now, |it| Some(it.remote?.pending_records as i64)),
    },
];

fn per_operation(now: &Snapshot, value: fn(&Calls) -> u64) -> Vec<Sample<'static>> {
    let calls = now.remote.calls.iter();
    per_label(calls.map(|it| (it.operation, value(it))), Value::Counter)
}

fn backup_seconds(now: &Snapshot, ms: fn(Backup) -> u64) -> Vec<Sample<'static>> {
    real(now.remote.backup.map(|it| ms(it) as f64 / 1000.0))
}
