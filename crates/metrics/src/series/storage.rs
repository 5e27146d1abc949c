//! The metrics of the local store and its disk.

use prometheus_client::metrics::MetricType;

use crate::samples::one;
use crate::types::{Sample, Series, Value, counter, gauge};

pub(super) const SERIES: &[Series] = &[
    Series {
        name: "storage_sync_duration_seconds",
        kind: MetricType::Histogram,
        labels: &[],
        help: "Duration of each fsync of the journal.",
        samples: |now| one(Value::Histogram(&now.store.syncs)),
    },
    gauge(
        "storage_queue_bytes",
        "Bytes queued for writing to the store.",
        |now| one(Value::Gauge(now.store.queued_bytes as i64)),
    ),
    gauge(
        "storage_unsynced_bytes",
        "Bytes written to the store but not yet fsynced.",
        |now| one(Value::Gauge(now.store.unsynced_bytes as i64)),
    ),
    gauge(
        "storage_unreadable",
        "1 while the disk repeatedly fails to read a RocksDB table, else 0.",
        |now| one(Value::Gauge(now.has_unreadable_table.into())),
    ),
    gauge(
        "tasks_stuck",
        "Kinds of background task that have been failing for at least 30 s.",
        |now| one(Value::Gauge(now.stuck_tasks as i64)),
    ),
    counter(
        "scrub_bytes",
        "Bytes that the scrubber has read from the disk and verified.",
        |now| one(Value::Counter(now.scrub.bytes)),
    ),
    counter(
        "scrub_passes",
        "Complete passes of the scrubber over all stored data.",
        |now| one(Value::Counter(now.scrub.passes)),
    ),
    counter(
        "scrub_corruptions",
        "Corrupt log entries and tables that the scrubber has found.",
        |now| one(Value::Counter(now.scrub.corruptions)),
    ),
    counter(
        "scrub_repairs",
        "Corrupt log entries that were repaired or deleted after the scrubber found them.",
        |now| one(Value::Counter(now.scrub.repairs)),
    ),
    gauge(
        "scrub_unrepaired",
        "Corrupt log entries and tables that the scrubber has found and that are not repaired.",
        |now| one(Value::Gauge(now.scrub.unrepaired as i64)),
    ),
    gauge(
        "scrub_age_seconds",
        "Time since the scrubber completed its last pass, or since it first ran on this data directory.",
        |now| one(Value::Real(now.scrub.age.as_secs_f64())),
    ),
    gauge(
        "scrub_interval_seconds",
        "The setting scrub.interval.ms; 0 if the scrubber is disabled.",
        |now| one(Value::Real(now.scrub.interval.as_secs_f64())),
    ),
    gauge(
        "storage_journal_bytes",
        "Total size of the journal files.",
        |now| one(Value::Gauge(now.store.journal_bytes as i64)),
    ),
    counter(
        "storage_gathered_bytes",
        "Bytes that garbage collection has rewritten to reclaim sparsely used journal files.",
        |now| one(Value::Counter(now.store.gc_moved_bytes)),
    ),
    counter(
        "storage_packed_bytes",
        "Bytes of small record batches that were rewritten to make their partitions contiguous on disk.",
        |now| one(Value::Counter(now.store.packed_bytes)),
    ),
    gauge(
        "erasure_oldest_seconds",
        "Age of the oldest deletion whose records may still be on the disk; 0 if there is none.",
        |now| one(Value::Real(now.erasure_oldest_ms as f64 / 1e3)),
    ),
    gauge(
        "erasure_overdue_seconds",
        "Time since the earliest missed deadline of a deletion that is not erased yet; 0 if there is none.",
        |now| one(Value::Real(now.erasure_overdue_ms as f64 / 1e3)),
    ),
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
    gauge(
        "disk_free_bytes",
        "Free space on the disk of the data directory, minus the store's pending writes.",
        |now| one(Value::Gauge(now.disk.free as i64)),
    ),
    gauge(
        "disk_reserve_bytes",
        "Disk reserve: producers are refused while free space is below it.",
        |now| one(Value::Gauge(now.disk_reserve as i64)),
    ),
    gauge(
        "disk_size_bytes",
        "Size of the disk of the data directory.",
        |now| one(Value::Gauge(now.disk.total as i64)),
    ),
];
