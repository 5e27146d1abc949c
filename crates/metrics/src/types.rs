//! The types that describe a metric and its samples.

use std::borrow::Cow;

use drave_storage::DurationCounts;
use prometheus_client::metrics::MetricType;

use crate::snapshot::Snapshot;

/// The prefix of all metric names, except the metrics in [`super::process`].
const PREFIX: &str = "drave_";
const PROCESS: &str = "process_";

/// A metric, with one sample for each combination of labels.
pub struct Series {
    /// The name, without `drave_` and a counter's `_total`.
    pub name: &'static str,
    /// Counter, gauge or histogram.
    pub kind: MetricType,
    /// Label names.
    pub labels: &'static [&'static str],
    /// Description for Prometheus and docs/MONITORING.md.
    pub help: &'static str,
    pub(crate) samples: Samples,
}

type Samples = fn(&Snapshot) -> Vec<Sample<'_>>;

/// A gauge without labels.
pub(crate) const fn gauge(name: &'static str, help: &'static str, samples: Samples) -> Series {
    Series {
        name,
        kind: MetricType::Gauge,
        labels: &[],
        help,
        samples,
    }
}

/// A counter without labels.
pub(crate) const fn counter(name: &'static str, help: &'static str, samples: Samples) -> Series {
    Series {
        kind: MetricType::Counter,
        ..gauge(name, help, samples)
    }
}

/// A value with its labels.
pub(crate) struct Sample<'a> {
    /// Label values, in the order of [`Series::labels`].
    pub(crate) labels: Vec<Cow<'a, str>>,
    pub(crate) value: Value<'a>,
}

pub(crate) enum Value<'a> {
    Counter(u64),
    /// A counter of seconds.
    Seconds(f64),
    Gauge(i64),
    Real(f64),
    Histogram(&'a DurationCounts),
}

impl Series {
    /// Full name, without a counter's `_total`.
    pub fn family(&self) -> String {
        if self.name.starts_with(PROCESS) {
            self.name.to_owned()
        } else {
            format!("{PREFIX}{}", self.name)
        }
    }

    /// The name of the series' samples. Histograms append `_bucket`, `_count` or `_sum` to it.
    pub fn sample_name(&self) -> String {
        let suffix = match self.kind {
            MetricType::Counter => "_total",
            _ => "",
        };
        format!("{}{suffix}", self.family())
    }
}
