//! `drave bench check`: runs the checker again on saved histories.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use drave_bench::durability::ScenarioOutcome;
use drave_bench::history_file::Saved;
use drave_bench_report::{FORMAT_VERSION, Report, RunResult};
use drave_bench_report::{TABLE_HEADER, TargetReport, outline, table as rows};

use super::scenario_report::checked_report;
use crate::output::{Output, OutputArgs, print_json, print_line, table};

/// Arguments of `drave bench check`.
#[derive(Args)]
pub struct CheckHistoryArgs {
    /// History files that `drave bench durability` has saved
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Checks all files and prints the results.
pub(super) fn run(args: &CheckHistoryArgs) -> anyhow::Result<RunResult> {
    let mut report = Report {
        version: FORMAT_VERSION,
        result: RunResult::Inconclusive,
        title: "Recheck of saved histories".to_owned(),
        ..Report::default()
    };
    for file in &args.files {
        let saved = open(file).with_context(|| format!("{}", file.display()))?;
        let outcome = ScenarioOutcome {
            history: saved.history,
            ..ScenarioOutcome::default()
        };
        let scenario = checked_report(&saved.scenario, "", &outcome);
        let known = report.targets.iter_mut().find(|it| it.name == saved.target);
        match known {
            Some(target) => target.scenarios.push(scenario),
            None => report.targets.push(TargetReport {
                name: saved.target,
                settings: String::new(),
                scenarios: vec![scenario],
            }),
        }
    }
    report.result = report.conclude(true);
    match args.output.output {
        Output::Json => print_json(&report)?,
        Output::Table => {
            print_line(&table(&TABLE_HEADER, rows(&report)).trim_fmt())?;
            for target in &report.targets {
                print_line(&format!("\n{}", outline(target).join("\n")))?;
            }
        }
    }
    Ok(report.result)
}

fn open(path: &Path) -> anyhow::Result<Saved> {
    let compressed = File::open(path)?;
    Ok(Saved::from_reader(&mut zstd::Decoder::new(compressed)?)?)
}
