//! The result tables of the performance page: which loads and metrics each one shows.

use super::TARGETS;
use crate::report::{Field, Row, find};

/// A row of a table.
struct Metric {
    title: &'static str,
    field: Field,
    higher_is_better: bool,
}

const fn higher(title: &'static str, field: Field) -> Metric {
    Metric {
        title,
        field,
        higher_is_better: true,
    }
}

const fn lower(title: &'static str, field: Field) -> Metric {
    Metric {
        title,
        field,
        higher_is_better: false,
    }
}

const MB: Metric = higher("MB/s", |it| Some(it.mb_a_second));
const RECORDS: Metric = higher("1,000 records/s", |it| Some(it.records_a_second / 1e3));
const P50: Metric = lower("p50, ms", |it| it.p50_ms);
const P99: Metric = lower("p99, ms", |it| it.p99_ms);
const SECONDS: Metric = lower("Seconds", |it| it.p50_ms.map(|ms| ms / 1e3));
const CPU: Metric = lower("CPU-s/GB", |it| Some(it.cpu_seconds_a_gb));
const RECORD_CPU: Metric = lower("CPU µs per record", |it| it.cpu_us_a_record);
const CORES: Metric = lower("CPU cores", |it| Some(it.cpu_cores));
const MEMORY: Metric = lower("Memory, GB", |it| Some(it.resident_mb / 1e3));
const WRITTEN: Metric = lower("Bytes written per byte", |it| Some(it.written_a_byte));
const READS: Metric = lower("Device reads", |it| it.device_reads);
const READ: Metric = lower("Bytes read per byte", |it| it.read_a_byte);
const PLAIN_SHARE: Metric = higher("% of a plain file", |it| it.disk_share.map(|it| it * 100.0));

/// The rows of one load.
pub(super) struct Group {
    /// Name in the results.
    scenario: &'static str,
    title: &'static str,
    metrics: &'static [Metric],
}

const fn group(scenario: &'static str, title: &'static str, metrics: &'static [Metric]) -> Group {
    Group {
        scenario,
        title,
        metrics,
    }
}

pub(super) const THROUGHPUT: &[Group] = &[
    group(
        "1KiB × 6",
        "1 KiB records, 6 partitions",
        &[MB, CPU, WRITTEN, MEMORY],
    ),
    group("read back", "Consume those records", &[MB, CPU]),
    group(
        "1KiB × 6 on tmpfs",
        "1 KiB records, 6 partitions, tmpfs",
        &[MB, CPU],
    ),
    group("1KiB × 1", "1 KiB records, 1 partition", &[MB]),
    group("100B × 6", "100-byte records, 6 partitions", &[RECORDS]),
    group(
        "1KiB × 600",
        "1 KiB records, 600 partitions",
        &[RECORDS, CPU],
    ),
];

pub(super) const LATENCY: &[Group] = &[
    group("200 a second", "200 records/s", &[P50, P99, CORES]),
    group("2000 a second", "2,000 records/s", &[P50, P99, CORES]),
    group(
        "fan-out",
        "10,000 records/s, 100 partitions, 3 consumers",
        &[P50, P99, RECORD_CPU],
    ),
    group("1000 a second", "1,000 records/s", &[P99]),
    group(
        "1000 a second, cold reader",
        "1,000 records/s beside a cold reader",
        &[P99],
    ),
    group("cold reader", "The cold reader", &[MB]),
];

pub(super) const REPLAY: &[Group] = &[
    group("single records × 100", "Write small batches", &[WRITTEN]),
    group(
        "replay 1 of 100",
        "Small batches, 1 partition",
        &[MB, CPU, READS],
    ),
    group(
        "replay all 100",
        "Small batches, 100 partitions",
        &[MB, CPU, READS, READ],
    ),
    group(
        "replay 1 of 100, throttled",
        "Small batches, 1 partition, throttled",
        &[MB, CPU, READS],
    ),
    group(
        "replay all 100, throttled",
        "Small batches, 100 partitions, throttled",
        &[MB, CPU, READS],
    ),
    group(
        "large batches, first read",
        "Large batches, first read after writing",
        &[MB, CPU],
    ),
    group(
        "large batches, cold read",
        "Large batches, cold",
        &[MB, PLAIN_SHARE, CPU, READ],
    ),
    group(
        "plain file, cold read",
        "Plain file, cold, without a broker",
        &[MB],
    ),
];

pub(super) const PARTITIONS: &[Group] = &[
    group(
        "1000 partitions",
        "Create 1,000 partitions, until all have leaders",
        &[SECONDS, MEMORY],
    ),
    group(
        "1700 idle partitions",
        "1,700 idle partitions after load",
        &[MEMORY, CORES],
    ),
];

/// Formats a Markdown table. Only targets with results in `groups` get a column.
pub(super) fn table(groups: &[Group], rows: &[Row]) -> String {
    let mut targets = TARGETS.to_vec();
    targets.retain(|(target, _)| {
        (groups.iter()).any(|group| find(rows, group.scenario, target).is_some())
    });
    let mut baselines = targets.clone();
    baselines.retain(|(target, _)| ["earlier", "kafka"].contains(target));
    let mut header = vec!["Load".to_owned(), "Metric".to_owned()];
    header.extend(targets.iter().map(|(_, title)| (*title).to_owned()));
    header.extend(baselines.iter().map(|(_, it)| format!("drave / {it}")));
    let columns = header.len();
    let mut lines = vec![header, vec!["---".to_owned(); columns]];
    for group in groups {
        let of = |target: &str| find(rows, group.scenario, target);
        let results: Vec<Option<&Row>> = targets.iter().map(|(target, _)| of(target)).collect();
        for (index, metric) in group.metrics.iter().enumerate() {
            let title = if index == 0 { group.title } else { "" };
            let mut cells = vec![title.to_owned(), metric.title.to_owned()];
            for row in &results {
                cells.push(row.map_or("-".to_owned(), |row| row.cell(metric.field, " ")));
            }
            for (baseline, _) in &baselines {
                cells.push(ratio(metric, of("drave").zip(of(baseline))));
            }
            lines.push(cells);
        }
        let limits = results.iter().map(|row| row.and_then(|row| row.limit));
        if limits.clone().any(|limit| limit.is_some()) {
            let mut cells = vec![String::new(), "Limit".to_owned()];
            cells.extend(limits.map(|limit| limit.map(|it| it.to_string()).unwrap_or_default()));
            cells.resize(columns, String::new());
            lines.push(cells);
        }
    }
    let lines: Vec<String> = lines
        .iter()
        .map(|cells| format!("| {} |", cells.join(" | ")))
        .collect();
    lines.join("\n")
}

fn ratio(metric: &Metric, pair: Option<(&Row, &Row)>) -> String {
    match pair.and_then(|(drave, other)| drave.ratio(other, metric.field)) {
        None => "-".to_owned(),
        Some(ratio) if metric.higher_is_better => format!("**{ratio:.2}×**"),
        Some(ratio) => format!("{ratio:.2}×"),
    }
}
