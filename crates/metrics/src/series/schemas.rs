//! The metrics of the schema registry.

use prometheus_client::metrics::MetricType;

use crate::samples::{one, per_status, whole};
use crate::types::{Series, Value};

pub(super) const SERIES: &[Series] = &[
    Series {
        name: "schema_registry_requests",
        kind: MetricType::Counter,
        labels: &["status"],
        help: "Requests completed on schema.registry.listen, by HTTP status.",
        samples: |now| per_status(&now.registry_listener.responses),
    },
    Series {
        name: "schema_registry_connections",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Open connections to schema.registry.listen.",
        samples: |now| one(Value::Gauge(now.registry_listener.connections as i64)),
    },
    Series {
        name: "schema_registry_subjects",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Subjects with a version that is not deleted.",
        samples: |now| whole(Some(now.registry.subjects)),
    },
    Series {
        name: "schema_registry_schemas",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Schemas that can be read by id.",
        samples: |now| whole(Some(now.registry.schemas)),
    },
    Series {
        name: "schema_registry_schema_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Size of the texts of those schemas, which every broker has in memory.",
        samples: |now| whole(Some(now.registry.schema_bytes)),
    },
    Series {
        name: "schema_registry_stored_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Memory of the registry's schemas, versions and configs.",
        samples: |now| whole(Some(now.registry.stored_bytes)),
    },
    Series {
        name: "schema_registry_stored_bytes_max",
        kind: MetricType::Gauge,
        labels: &[],
        help: "The limit of that memory, schema.registry.max.bytes.",
        samples: |now| whole(Some(now.registry.stored_bytes_max)),
    },
    Series {
        name: "schema_registry_applied_offset",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Offset up to which this broker has applied the topic __schemas. A broker lags if \
               its value is below another broker's.",
        samples: |now| one(Value::Gauge(now.registry.applied_offset)),
    },
    Series {
        name: "schema_registry_conflicts",
        kind: MetricType::Counter,
        labels: &[],
        help: "Writes of this broker that were retried because another write came first.",
        samples: |now| one(Value::Counter(now.registry.conflicts)),
    },
];
