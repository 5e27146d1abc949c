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
        "Bytes written but not yet fsynced.",
        |now| one(Value::Gauge(now.store.unsynced_bytes as i64)),
    ),
    gauge(
        "storage_unreadable",
        "1 while reads of a RocksDB table keep failing.",
        |now| one(Value::Gauge(now.has_unreadable_table.into())),
    ),
    gauge(
        "tasks_stuck",
        "Kinds of background task that have been failing for 30 s.",
        |now| one(Value::Gauge(now.stuck_tasks as i64)),
    ),
    counter(
        "scrub_bytes",
        "Bytes that the scrubber has verified.",
        |now| one(Value::Counter(now.scrub.bytes)),
    ),
    counter("scrub_passes", "Complete passes of the scrubber.", |now| {
        one(Value::Counter(now.scrub.passes))
    }),
    counter(
        "scrub_corruptions",
        "Corrupt log entries and tables that the scrubber has found.",
        |now| one(Value::Counter(now.scrub.corruptions)),
    ),
    counter(
        "scrub_repairs",
        "The scrubber's corrupt entries that were repaired or deleted.",
        |now| one(Value::Counter(now.scrub.repairs)),
    ),
    gauge(
        "scrub_unrepaired",
        "The scrubber's corrupt entries and tables that are not repaired.",
        |now| one(Value::Gauge(now.scrub.unrepaired as i64)),
    ),
    gauge(
        "scrub_age_seconds",
        "Time since the last complete pass, or since the scrubber first ran.",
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
        "Bytes that garbage collection has rewritten.",
        |now| one(Value::Counter(now.store.gc_moved_bytes)),
    ),
    counter(
        "storage_packed_bytes",
        "Bytes of small batches that were rewritten as packs.",
        |now| one(Value::Counter(now.store.packed_bytes)),
    ),
    counter(
        "storage_pack_wait_seconds",
        "Time for which writes have waited, because packing was behind.",
        |now| one(Value::Seconds(now.store.pack_wait.as_secs_f64())),
    ),
    gauge(
        "erasure_oldest_seconds",
        "Age of the oldest deletion that is not erased yet, or 0.",
        |now| one(Value::Real(now.erasure_oldest_ms as f64 / 1e3)),
    ),
    gauge(
        "erasure_overdue_seconds",
        "Time since the earliest missed deadline of a pending erasure, or 0.",
        |now| one(Value::Real(now.erasure_overdue_ms as f64 / 1e3)),
    ),
    Series {
        name: "disk_stalled",
        kind: MetricType::Gauge,
        labels: &["directory"],
        help: "1 while the disk is hung, or far slower than those of the other brokers.",
        samples: |now| {
            vec![Sample {
                labels: vec![now.data_directory.as_str().into()],
                value: Value::Gauge(now.is_disk_stalled.into()),
            }]
        },
    },
    gauge(
        "disk_free_bytes",
        "Free space on the data disk, minus pending writes.",
        |now| one(Value::Gauge(now.disk.free as i64)),
    ),
    gauge(
        "disk_reserve_bytes",
        "Free space below which producers are refused.",
        |now| one(Value::Gauge(now.disk_reserve as i64)),
    ),
    gauge("disk_size_bytes", "Size of the data disk.", |now| {
        one(Value::Gauge(now.disk.total as i64))
    }),
];
