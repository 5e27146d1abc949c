//! The metrics of `/metrics`, in the Prometheus text formats.
//!
//! [`series`] has the table of all metrics. [`drave_kafka_server::request_metrics`] counts requests
//! as they complete, without a lock. [`snapshot`] reads all other values from the live broker at
//! each scrape. The number of series is bounded by the served APIs, the partitions with a replica
//! on this broker, the brokers of the cluster and the committed offsets.

pub mod aggregation;
mod mirrors;
pub mod process;
mod samples;
pub mod scrape;
pub(crate) mod series;
pub(crate) mod snapshot;
mod text;
pub mod text_format;
mod types;

pub use series::SERIES;
