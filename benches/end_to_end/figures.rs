//! The results of one measurement, and the resource that limited it.

use std::fmt;

use drave_bench::load::Measurement;
use serde::Serialize;

use crate::machine;

/// A resource counts as the limit from this share of its capacity on.
pub(crate) const SATURATED: f64 = 0.85;

/// Results of one measurement.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Figures {
    /// Record values acknowledged, or batches read, per second, in units of 10^6 bytes.
    pub(crate) mb_a_second: f64,
    pub(crate) records_a_second: f64,
    /// Median time from `send` to acknowledgement.
    pub(crate) p50_ms: Option<f64>,
    /// 99th percentile.
    pub(crate) p99_ms: Option<f64>,
    /// 99.9th percentile.
    pub(crate) p999_ms: Option<f64>,
    /// Mean number of cores used by the brokers.
    pub(crate) cpu_cores: f64,
    /// CPU time of the brokers per 10^9 bytes of record values.
    pub(crate) cpu_seconds_a_gb: f64,
    /// CPU time of the brokers per record, in microseconds.
    pub(crate) cpu_us_a_record: Option<f64>,
    /// Bytes written to disk per byte of record values.
    pub(crate) written_a_byte: f64,
    /// Resident memory of the brokers at the end.
    pub(crate) resident_mb: f64,
    /// Read requests to the block device during a cold read.
    pub(crate) device_reads: Option<f64>,
    /// Bytes read from the block device per byte fetched. Below 1, part of the data was in memory.
    pub(crate) read_a_byte: Option<f64>,
    /// Throughput as a share of the disk's sequential rate, or of the throttle's limit.
    pub(crate) disk_share: Option<f64>,
    /// Mean number of cores used by the load generator, which has one thread.
    pub(crate) generator_cores: Option<f64>,
}

/// A saturated resource.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct Limit {
    resource: &'static str,
    /// Usage as a share of the capacity.
    share: f64,
}

impl fmt::Display for Limit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} ({:.0}%)", self.resource, self.share * 100.0)
    }
}

impl Figures {
    pub(crate) fn of(measured: &Measurement) -> Figures {
        let seconds = measured.elapsed.as_secs_f64();
        let (records, bytes) = (measured.records as f64, measured.bytes as f64);
        let (latencies, used) = (&measured.latencies, measured.used);
        let percentile = |which| {
            let latency = latencies.value_at_quantile(which) as f64 / 1000.0;
            (!latencies.is_empty()).then_some(latency)
        };
        Figures {
            mb_a_second: bytes / 1e6 / seconds,
            records_a_second: records / seconds,
            p50_ms: percentile(0.5),
            p99_ms: percentile(0.99),
            p999_ms: percentile(0.999),
            cpu_cores: used.cpu_seconds / seconds,
            cpu_seconds_a_gb: used.cpu_seconds / (bytes / 1e9),
            cpu_us_a_record: Some(used.cpu_seconds * 1e6 / records),
            written_a_byte: used.written_bytes as f64 / bytes,
            resident_mb: used.resident_bytes as f64 / 1e6,
            ..Figures::default()
        }
    }

    /// The median of each field.
    pub(crate) fn median(all: &[Figures]) -> Figures {
        Figures::select(all, |count| count / 2)
    }

    /// The minimum of each field.
    pub(crate) fn min(all: &[Figures]) -> Figures {
        Figures::select(all, |_| 0)
    }

    /// The maximum of each field.
    pub(crate) fn max(all: &[Figures]) -> Figures {
        Figures::select(all, |count| count.saturating_sub(1))
    }

    /// Sorts the values of each field and takes the one at `index(count)`.
    fn select(all: &[Figures], index: fn(usize) -> usize) -> Figures {
        let of = |field: fn(&Figures) -> Option<f64>| {
            let mut values: Vec<f64> = all.iter().filter_map(field).collect();
            values.sort_by(f64::total_cmp);
            values.get(index(values.len())).copied()
        };
        Figures {
            mb_a_second: of(|it| Some(it.mb_a_second)).unwrap_or(0.0),
            records_a_second: of(|it| Some(it.records_a_second)).unwrap_or(0.0),
            p50_ms: of(|it| it.p50_ms),
            p99_ms: of(|it| it.p99_ms),
            p999_ms: of(|it| it.p999_ms),
            cpu_cores: of(|it| Some(it.cpu_cores)).unwrap_or(0.0),
            cpu_seconds_a_gb: of(|it| Some(it.cpu_seconds_a_gb)).unwrap_or(0.0),
            cpu_us_a_record: of(|it| it.cpu_us_a_record),
            written_a_byte: of(|it| Some(it.written_a_byte)).unwrap_or(0.0),
            resident_mb: of(|it| Some(it.resident_mb)).unwrap_or(0.0),
            device_reads: of(|it| it.device_reads),
            read_a_byte: of(|it| it.read_a_byte),
            disk_share: of(|it| it.disk_share),
            generator_cores: of(|it| it.generator_cores),
        }
    }

    /// The busiest resource, if it is saturated.
    pub(crate) fn limit(&self) -> Option<Limit> {
        let all_cores = |generator: f64| (generator + self.cpu_cores) / machine::cores() as f64;
        let shares = [
            ("disk", self.disk_share),
            ("load generator", self.generator_cores),
            ("CPU", self.generator_cores.map(all_cores)),
        ];
        shares
            .into_iter()
            .filter_map(|(resource, share)| share.map(|share| Limit { resource, share }))
            .filter(|limit| limit.share >= SATURATED)
            .max_by(|one, other| one.share.total_cmp(&other.share))
    }

    /// Formats the results as one line.
    pub(crate) fn sentence(&self) -> String {
        let mut parts = vec![
            format!("{:.1} MB/s", self.mb_a_second),
            format!("{:.0} records/s", self.records_a_second),
        ];
        if self.p50_ms.is_some() {
            let [p50, p99, p999] = [self.p50_ms, self.p99_ms, self.p999_ms].map(shown);
            parts.push(format!("p50 {p50} p99 {p99} p99.9 {p999} ms"));
        }
        parts.push(format!("{:.1} CPU-s/GB", self.cpu_seconds_a_gb));
        parts.push(format!("{:.2} cores", self.cpu_cores));
        parts.push(format!("{:.0} MB", self.resident_mb));
        parts.extend(self.device_reads.map(|it| format!("{it:.0} device reads")));
        parts.extend(self.limit().map(|limit| format!("limit: {limit}")));
        parts.join(", ")
    }
}

/// Formats a value with fewer decimals the larger it is, or as a dash if it is missing.
pub(crate) fn shown(value: Option<f64>) -> String {
    match value {
        None => "-".to_owned(),
        Some(value) if value >= 100.0 || value.fract() == 0.0 => format!("{value:.0}"),
        Some(value) if value >= 10.0 => format!("{value:.1}"),
        Some(value) => format!("{value:.2}"),
    }
}
