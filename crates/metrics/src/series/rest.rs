//! The metrics of HTTP produce and consume.

use prometheus_client::metrics::MetricType;

use crate::samples::{one, per_status};
use crate::types::{Sample, Series, Value};

pub(super) const SERIES: &[Series] = &[
    Series {
        name: "rest_requests",
        kind: MetricType::Counter,
        labels: &["status"],
        help: "Requests completed on rest.listen, by HTTP status.",
        samples: |now| per_status(&now.rest.listener.responses),
    },
    Series {
        name: "rest_connections",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Open connections to rest.listen.",
        samples: |now| one(Value::Gauge(now.rest.listener.connections as i64)),
    },
    Series {
        name: "rest_records",
        kind: MetricType::Counter,
        labels: &["result"],
        help: "Records that rest.listen has accepted, by result: written, failed or unknown.",
        samples: |now| {
            let sample = |result: &'static str, count: u64| Sample {
                labels: vec![result.into()],
                value: Value::Counter(count),
            };
            vec![
                sample("written", now.rest.written),
                sample("failed", now.rest.failed),
                sample("unknown", now.rest.unknown),
            ]
        },
    },
    Series {
        name: "rest_queued_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Memory of the records from rest.listen that wait for their partition's leader.",
        samples: |now| one(Value::Gauge(now.rest.queued_bytes as i64)),
    },
    Series {
        name: "rest_consumers",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Open reads and event streams on rest.listen.",
        samples: |now| one(Value::Gauge(now.rest.consumers as i64)),
    },
    Series {
        name: "rest_refused_consumers",
        kind: MetricType::Counter,
        labels: &[],
        help: "Reads that rest.listen has refused because it had too many consumers.",
        samples: |now| one(Value::Counter(now.rest.refused_consumers)),
    },
    Series {
        name: "rest_consumed_records",
        kind: MetricType::Counter,
        labels: &[],
        help: "Records that rest.listen has returned to consumers.",
        samples: |now| one(Value::Counter(now.rest.consumed)),
    },
    Series {
        name: "rest_unsent_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Memory of the records that wait for consumers on rest.listen.",
        samples: |now| one(Value::Gauge(now.rest.unsent_bytes as i64)),
    },
];
