//! The metrics of the broker's process.

use std::borrow::Cow;

use drave_base::version;
use prometheus_client::metrics::MetricType;

use crate::samples::{one, real, whole};
use crate::types::{Sample, Series, Value};

pub(super) const SERIES: &[Series] = &[
    Series {
        name: "certificate_days_left",
        kind: MetricType::Gauge,
        labels: &["file"],
        help: "Days until the certificate in the file expires.",
        samples: |now| {
            let each = now.certificates.iter();
            each.map(|(file, days)| Sample {
                labels: vec![Cow::Borrowed(file.as_str())],
                value: Value::Real(*days),
            })
            .collect()
        },
    },
    Series {
        name: "build_info",
        kind: MetricType::Gauge,
        labels: &["version", "commit"],
        help: "Always 1. The labels give the running version and the commit that it was built \
               from.",
        samples: |_| {
            let commit = version::commit().map_or("unknown", |commit| commit.hash);
            let version = env!("CARGO_PKG_VERSION");
            let labels = vec![Cow::Borrowed(version), Cow::Borrowed(commit)];
            let value = Value::Gauge(1);
            vec![Sample { labels, value }]
        },
    },
    Series {
        name: "process_cpu_seconds",
        kind: MetricType::Counter,
        labels: &[],
        help: "Total user and system CPU time.",
        samples: |now| {
            now.process
                .cpu_seconds
                .into_iter()
                .flat_map(|seconds| one(Value::Seconds(seconds)))
                .collect()
        },
    },
    Series {
        name: "process_resident_memory_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Resident memory of the process.",
        samples: |now| whole(now.process.resident_bytes),
    },
    Series {
        name: "process_start_time_seconds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Start time of the process, in seconds since the Unix epoch.",
        samples: |now| real(now.process.started_at),
    },
    Series {
        name: "process_open_fds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Open file descriptors.",
        samples: |now| whole(now.process.open_files),
    },
    Series {
        name: "process_max_fds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Maximum number of open file descriptors.",
        samples: |now| whole(now.process.open_files_max),
    },
];
