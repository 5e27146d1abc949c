//! Generates the performance page, `docs/PERFORMANCE.md`, and two of its charts.

mod charts;
mod tables;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Context;

use crate::arguments::Arguments;
use crate::curves::Curves;
use crate::figures::{SATURATED, shown};
use crate::machine::{self, Disk};
use crate::report::Row;
use crate::target::{PROGRAM, Target};

/// All that was measured in one run.
pub(crate) struct Results {
    pub(crate) rows: Vec<Row>,
    /// Speed of the disk in each round.
    pub(crate) disks: Vec<Disk>,
    pub(crate) curves: Option<Curves>,
}

/// Names and column titles of the targets, in their order.
const TARGETS: [(&str, &str); 4] = [
    ("drave", "drave"),
    ("earlier", "drave before"),
    ("kafka", "Kafka"),
    ("kafka-fsync", "Kafka, fsync"),
];

/// Writes the page to `path`, and the charts into the directory `performance` beside it.
pub(crate) fn write(path: &Path, arguments: &Arguments, results: &Results) -> anyhow::Result<()> {
    let folder = path.parent().unwrap_or(Path::new(".")).join("performance");
    if let Some(curves) = &results.curves {
        charts::draw(&folder, curves)?;
    }
    let environment = environment(arguments, &results.disks)?;
    let text = text(arguments, &environment, &results.rows);
    fs::write(path, text).context("cannot write the performance page")
}

/// The rows of the table that describes the builds and the machine.
fn environment(arguments: &Arguments, disks: &[Disk]) -> anyhow::Result<String> {
    let mut rows = vec![format!("| drave | {} |", version(Path::new(PROGRAM))?)];
    if let Some(earlier) = &arguments.earlier {
        rows.push(format!("| drave before | {} |", version(earlier)?));
    }
    rows.push(format!("| Machine | {} |", machine::description()));
    let options: Vec<String> = std::env::args()
        .skip(1)
        .filter(|it| it != "--bench")
        .collect();
    rows.push(format!(
        "| Command | `make bench BENCH='{}'` |",
        options.join(" ")
    ));
    let of = |field: fn(&Disk) -> f64| {
        let mut values: Vec<f64> = disks.iter().map(field).collect();
        values.sort_by(f64::total_cmp);
        let picked = [values.get(values.len() / 2), values.first(), values.last()];
        let [median, min, max] = picked.map(|value| shown(value.copied()));
        format!("{median} ({min}–{max})")
    };
    rows.push(format!(
        "| Disk, fdatasync of 4 KiB | p50 {} ms, p99 {} ms |",
        of(|disk| disk.sync_p50_ms),
        of(|disk| disk.sync_p99_ms)
    ));
    rows.push(format!(
        "| Disk, sequential | writes {} MB/s, cold reads {} MB/s |",
        of(|disk| disk.write_mb_a_second),
        of(|disk| disk.read_mb_a_second)
    ));
    if let Some(rate) = arguments.disk_rate {
        rows.push(format!("| Write limit of each broker | {rate} MB/s |"));
    }
    Ok(rows.join("\n"))
}

fn version(program: &Path) -> anyhow::Result<String> {
    let output = Command::new(program).arg("--version").output()?;
    let text = String::from_utf8(output.stdout)?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

fn text(arguments: &Arguments, environment: &str, rows: &[Row]) -> String {
    format!(
        include_str!("template.txt"),
        environment = environment,
        rounds = arguments.rounds(),
        warm_up = arguments.broker_warm_up().as_secs(),
        drave_warm_up = Target::Drave.warm_up(arguments).as_secs(),
        seconds = arguments.seconds,
        scaling = if arguments.without_charts {
            ""
        } else {
            include_str!("scaling.txt")
        },
        saturated = (SATURATED * 100.0).round(),
        settle = arguments.settle,
        replay_mb = arguments.replay_mb,
        replay_record_bytes = arguments.replay_record_bytes,
        throughput = tables::table(tables::THROUGHPUT, rows),
        latency = tables::table(tables::LATENCY, rows),
        replay = tables::table(tables::REPLAY, rows),
        partitions = tables::table(tables::PARTITIONS, rows),
    )
}
