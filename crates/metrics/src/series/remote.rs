//! The metrics of tiered storage and backup. They are absent on a cluster without a bucket.

use std::borrow::Cow;

use drave_metadata::remote_api::Backup;
use drave_remote::metrics::Calls;
use prometheus_client::metrics::MetricType;

use crate::samples::{per_known_partition, real, whole};
use crate::snapshot::Snapshot;
use crate::types::{Sample, Series, Value};

pub(super) const SERIES: &[Series] = &[
    Series {
        name: "remote_requests",
        kind: MetricType::Counter,
        labels: &["operation"],
        help: "Calls to the object store: put, get, head, delete or list. A call includes its \
               retries and all pages of a listing.",
        samples: |now| per_operation(now, |it| it.requests),
    },
    Series {
        name: "remote_request_errors",
        kind: MetricType::Counter,
        labels: &["operation"],
        help: "Calls to the object store that failed or timed out. A missing object does not count.",
        samples: |now| per_operation(now, |it| it.errors),
    },
    Series {
        name: "remote_transferred_bytes",
        kind: MetricType::Counter,
        labels: &["operation"],
        help: "Bytes uploaded to the object store (put) and downloaded from it (get).",
        samples: |now| per_operation(now, |it| it.bytes),
    },
    Series {
        name: "remote_cache_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Memory that the cache of remote records and indexes uses.",
        samples: |now| whole(now.remote.cache_bytes),
    },
    Series {
        name: "remote_problems",
        kind: MetricType::Gauge,
        labels: &["activity"],
        help: "1 while an activity of remote storage fails on this broker, otherwise 0.",
        samples: |now| {
            let sample = |(activity, fails): (&String, &bool)| Sample {
                labels: vec![Cow::Owned(activity.clone())],
                value: Value::Gauge((*fails).into()),
            };
            now.remote.problems.iter().map(sample).collect()
        },
    },
    Series {
        name: "remote_backup_lag_seconds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Age of the oldest change that a restore could lose. Before the first backup, the \
               time for which this broker has waited for it. Absent if backup is off.",
        samples: |now| backup_seconds(now, |it| it.lag_ms),
    },
    Series {
        name: "remote_backup_interval_seconds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "The setting remote.backup.interval.ms; absent if backup is off.",
        samples: |now| backup_seconds(now, |it| it.interval_ms),
    },
    Series {
        name: "partition_local_log_start_offset",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "First offset on this replica's disk. Earlier records are only in remote storage.",
        samples: |now| per_known_partition(now, |it| it.local_log_start),
    },
    Series {
        name: "partition_remote_bytes",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Bytes of the partition's record batches in remote storage, reported by its leader.",
        samples: |now| per_known_partition(now, |it| Some(it.remote?.remote_bytes as i64)),
    },
    Series {
        name: "partition_upload_lag_records",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Offsets that are still to be uploaded, reported by the partition's leader.",
        samples: |now| per_known_partition(now, |it| Some(it.remote?.pending_records as i64)),
    },
];

fn per_operation(now: &Snapshot, value: fn(&Calls) -> u64) -> Vec<Sample<'static>> {
    let sample = |calls: &Calls| Sample {
        labels: vec![Cow::Borrowed(calls.operation)],
        value: Value::Counter(value(calls)),
    };
    now.remote.calls.iter().map(sample).collect()
}

fn backup_seconds(now: &Snapshot, ms: fn(Backup) -> u64) -> Vec<Sample<'static>> {
    real(now.remote.backup.map(|it| ms(it) as f64 / 1000.0))
}
