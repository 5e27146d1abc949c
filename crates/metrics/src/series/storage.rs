//! The metrics of the local store and its disk.

use prometheus_client::metrics::MetricType;

use crate::samples::one;
use crate::types::{Sample, Series, Value};

pub(super) const SERIES: &[Series] = &[
    Series {
        name: "storage_sync_duration_seconds",
        kind: MetricType::Histogram,
        labels: &[],
        help: "Duration of each fsync of the journal.",
        samples: |now| one(Value::Histogram(&now.store.syncs)),
    },
    Series {
        name: "storage_queue_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Bytes queued for writing to the store.",
        samples: |now| one(Value::Gauge(now.store.queued_bytes as i64)),
    },
    Series {
        name: "storage_unsynced_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Bytes written to the store but not yet fsynced.",
        samples: |now| one(Value::Gauge(now.store.unsynced_bytes as i64)),
    },
    Series {
        name: "storage_unreadable",
        kind: MetricType::Gauge,
        labels: &[],
        help: "1 while the disk repeatedly fails to read a RocksDB table, else 0.",
        samples: |now| one(Value::Gauge(now.has_unreadable_table.into())),
    },
    Series {
        name: "tasks_stuck",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Kinds of background task that have been failing for at least 30 s.",
        samples: |now| one(Value::Gauge(now.stuck_tasks as i64)),
    },
    Series {
        name: "scrub_bytes",
        kind: MetricType::Counter,
        labels: &[],
        help: "Bytes that the scrubber has read from the disk and verified.",
        samples: |now| one(Value::Counter(now.scrub.bytes)),
    },
    Series {
        name: "scrub_passes",
        kind: MetricType::Counter,
        labels: &[],
        help: "Complete passes of the scrubber over all stored data.",
        samples: |now| one(Value::Counter(now.scrub.passes)),
    },
    Series {
        name: "scrub_corruptions",
        kind: MetricType::Counter,
        labels: &[],
        help: "Corrupt log entries and tables that the scrubber has found.",
        samples: |now| one(Value::Counter(now.scrub.corruptions)),
    },
    Series {
        name: "scrub_repairs",
        kind: MetricType::Counter,
        labels: &[],
        help: "Corrupt log entries that were repaired or deleted after the scrubber found them.",
        samples: |now| one(Value::Counter(now.scrub.repairs)),
    },
    Series {
        name: "scrub_unrepaired",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Corrupt log entries and tables that the scrubber has found and that are not repaired.",
        samples: |now| one(Value::Gauge(now.scrub.unrepaired as i64)),
    },
    Series {
        name: "scrub_age_seconds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Time since the scrubber completed its last pass, or since it first ran on this data directory.",
        samples: |now| one(Value::Real(now.scrub.age.as_secs_f64())),
    },
    Series {
        name: "scrub_interval_seconds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "The setting scrub.interval.ms; 0 if the scrubber is disabled.",
        samples: |now| one(Value::Real(now.scrub.interval.as_secs_f64())),
    },
    Series {
        name: "storage_journal_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Total size of the journal files.",
        samples: |now| one(Value::Gauge(now.store.journal_bytes as i64)),
    },
    Series {
        name: "storage_gathered_bytes",
        kind: MetricType::Counter,
        labels: &[],
        help: "Bytes that garbage collection has rewritten to reclaim sparsely used journal files.",
        samples: |now| one(Value::Counter(now.store.gc_moved_bytes)),
    },
    Series {
        name: "storage_packed_bytes",
        kind: MetricType::Counter,
        labels: &[],
        help: "Bytes of small record batches that were rewritten to make their partitions contiguous on disk.",
        samples: |now| one(Value::Counter(now.store.packed_bytes)),
    },
    Series {
        name: "erasure_oldest_seconds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Age of the oldest deletion whose records may still be on the disk; 0 if there is none.",
        samples: |now| one(Value::Real(now.erasure_oldest_ms as f64 / 1e3)),
    },
    Series {
        name: "erasure_overdue_seconds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Time since the earliest missed deadline of a deletion that is not erased yet; 0 if there is none.",
        samples: |now| one(Value::Real(now.erasure_overdue_ms as f64 / 1e3)),
    },
    Series {
        name: "disk_stalled",
        kind: MetricType::Gauge,
        labels: &["directory"],
        help: "1 while the disk of the data directory is hung, or far slower than those of the other brokers, else 0.",
        samples: |now| {
            vec![Sample {
                labels: vec![now.data_directory.as_str().into()],
                value: Value::Gauge(now.is_disk_stalled.into()),
            }]
        },
    },
    Series {
        name: "disk_free_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Free space on the disk of the data directory, minus the store's pending writes.",
        samples: |now| one(Value::Gauge(now.disk.free as i64)),
    },
    Series {
        name: "disk_reserve_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Disk reserve: producers are refused while free space is below it.",
        samples: |now| one(Value::Gauge(now.disk_reserve as i64)),
    },
    Series {
        name: "disk_size_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Size of the disk of the data directory.",
        samples: |now| one(Value::Gauge(now.disk.total as i64)),
    },
];
