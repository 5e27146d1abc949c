//! Combines the rounds, and formats the table that compares the targets.

use comfy_table::{Table, presets};
use serde::Serialize;

use crate::figures::{Figures, Limit, shown};

/// Results of one target in one round.
pub(crate) struct Sample {
    pub(crate) scenario: &'static str,
    pub(crate) target: &'static str,
    pub(crate) figures: Figures,
}

/// Results of one target over all rounds.
#[derive(Serialize)]
pub(crate) struct Row {
    pub(crate) scenario: &'static str,
    /// `drave`, `earlier`, `kafka`, `kafka-fsync` or `given`.
    pub(crate) target: &'static str,
    #[serde(flatten)]
    pub(crate) median: Figures,
    pub(crate) limit: Option<Limit>,
    /// Number of rounds that completed.
    rounds: usize,
    min: Figures,
    max: Figures,
}

/// Selects one value. It must grow with the field that it reads, so that it preserves the spread.
pub(crate) type Field = fn(&Figures) -> Option<f64>;

impl Row {
    /// Formats the median of a field. After several rounds, `separator` and the spread follow.
    pub(crate) fn cell(&self, field: Field, separator: &str) -> String {
        let [median, min, max] = [&self.median, &self.min, &self.max].map(field);
        if self.rounds < 2 || median.is_none() {
            return shown(median);
        }
        let [median, min, max] = [median, min, max].map(shown);
        format!("{median}{separator}({min}–{max})")
    }

    /// Divides the median of a field by that of `other`.
    pub(crate) fn ratio(&self, other: &Row, field: Field) -> Option<f64> {
        let ratio = field(&self.median)? / field(&other.median)?;
        ratio.is_finite().then_some(ratio)
    }
}

/// Finds the results of a target in a scenario.
pub(crate) fn find<'a>(rows: &'a [Row], scenario: &str, target: &str) -> Option<&'a Row> {
    rows.iter()
        .find(|row| row.scenario == scenario && row.target == target)
}

/// Combines the rounds of each scenario and target, in the order of their first samples.
pub(crate) fn rows(samples: &[Sample]) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for first in samples {
        if find(&rows, first.scenario, first.target).is_some() {
            continue;
        }
        let all: Vec<Figures> = samples
            .iter()
            .filter(|it| it.scenario == first.scenario && it.target == first.target)
            .map(|it| it.figures.clone())
            .collect();
        let median = Figures::median(&all);
        rows.push(Row {
            scenario: first.scenario,
            target: first.target,
            limit: median.limit(),
            median,
            rounds: all.len(),
            min: Figures::min(&all),
            max: Figures::max(&all),
        });
    }
    rows
}

const COLUMNS: [(&str, Field); 14] = [
    ("MB/s", |it| Some(it.mb_a_second)),
    ("records/s", |it| Some(it.records_a_second)),
    ("p50 ms", |it| it.p50_ms),
    ("p99 ms", |it| it.p99_ms),
    ("p99.9 ms", |it| it.p999_ms),
    ("CPU-s/GB", |it| Some(it.cpu_seconds_a_gb)),
    ("CPU µs/record", |it| it.cpu_us_a_record),
    ("cores", |it| Some(it.cpu_cores)),
    ("written/byte", |it| Some(it.written_a_byte)),
    ("RSS MB", |it| Some(it.resident_mb)),
    ("device reads", |it| it.device_reads),
    ("read/byte", |it| it.read_a_byte),
    ("disk %", |it| it.disk_share.map(|share| share * 100.0)),
    ("generator cores", |it| it.generator_cores),
];

/// A table grouped by scenario, with the ratios of drave to Kafka and to the earlier build.
pub(crate) fn table(rows: &[Row]) -> Table {
    let columns: Vec<(&str, Field)> = COLUMNS
        .into_iter()
        .filter(|(_, field)| rows.iter().any(|row| field(&row.median).is_some()))
        .collect();
    let mut header = vec!["load", "brokers"];
    header.extend(columns.iter().map(|(title, _)| *title));
    header.push("limit");
    let mut table = Table::new();
    table
        .load_preset(presets::UTF8_HORIZONTAL_ONLY)
        .set_header(header);
    let mut scenarios: Vec<&str> = Vec::new();
    for row in rows {
        if !scenarios.contains(&row.scenario) {
            scenarios.push(row.scenario);
        }
    }
    for scenario in scenarios {
        for row in rows.iter().filter(|row| row.scenario == scenario) {
            let mut cells = vec![scenario.to_owned(), row.target.to_owned()];
            cells.extend(columns.iter().map(|(_, field)| row.cell(*field, "\n")));
            cells.extend(row.limit.map(|limit| limit.to_string()));
            table.add_row(cells);
        }
        for target in ["kafka", "earlier"] {
            let pair = find(rows, scenario, "drave").zip(find(rows, scenario, target));
            let Some((drave, other)) = pair else {
                continue;
            };
            let mut cells = vec![scenario.to_owned(), format!("drave / {target}")];
            for (_, field) in &columns {
                let ratio = drave.ratio(other, *field);
                cells.push(ratio.map_or("-".to_owned(), |ratio| format!("{ratio:.2}×")));
            }
            table.add_row(cells);
        }
    }
    table
}
