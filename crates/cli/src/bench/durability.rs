//! `drave bench durability`: runs the scenarios and writes the report.

use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use drave_bench::durability::{ExistingCluster, Progress, ScenarioOutcome};
use drave_bench::history_file::{self, Saved};
use drave_bench::report::{
    FORMAT_VERSION, Report, ScenarioReport, TABLE_HEADER, TargetReport, html, table as rows,
};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use super::arguments::{DurabilityArgs, Target};
use super::environment;
use super::scenario_report::{checked_report, is_ok, not_started, skipped, summary};
use crate::output::{Output, print_json, print_line, table};

/// The zstd level. Histories are mostly ascending numbers, which compress well.
const COMPRESSION_LEVEL: i32 = 3;

/// Runs all scenarios and writes the report. Returns how many scenarios failed. A skipped scenario
/// fails if `--scenario` names it.
pub(super) async fn run(args: &DurabilityArgs) -> anyhow::Result<usize> {
    ensure!(
        args.load().all_producers() > 0,
        "the load needs at least one producer"
    );
    let temporary = tempfile::Builder::new()
        .prefix("drave-durability-")
        .tempdir()?;
    let seed = args.seed.unwrap_or_else(rand::random);
    let mut targets = args.target.clone();
    targets.dedup();
    let count = match args.bootstrap {
        Some(_) => 1,
        None => targets.len() * args.scenarios().len(),
    };
    let mut benchmark = Benchmark {
        args,
        data: args.data.as_deref().unwrap_or(temporary.path()),
        progress: Progress::new(count),
        report: Report {
            version: FORMAT_VERSION,
            title: "Durability under faults".to_owned(),
            started: now(),
            seed,
            command: repeat(seed),
            circumstances: environment::of(&args.load()),
            targets: Vec::new(),
        },
    };
    std::fs::create_dir_all(&args.report).with_context(|| format!("{}", args.report.display()))?;
    let drawing = benchmark.progress.draw();
    match &args.bootstrap {
        Some(bootstrap) => benchmark.test_existing(bootstrap).await?,
        None => {
            for target in targets {
                benchmark.test(target).await?;
            }
        }
    }
    drawing.abort();
    benchmark.progress.finish();
    let report = benchmark.report;
    print(args, &report)?;
    let all = report.targets.iter().flat_map(|target| &target.scenarios);
    let are_named = !args.scenario.is_empty();
    Ok(all
        .filter(|it| !is_ok(it) || (are_named && it.skipped.is_some()))
        .count())
}

struct Benchmark<'a> {
    args: &'a DurabilityArgs,
    /// Parent folder of the brokers' data.
    data: &'a Path,
    progress: Progress,
    report: Report,
}

impl Benchmark<'_> {
    /// Runs all scenarios on brokers of one kind.
    async fn test(&mut self, target: Target) -> anyhow::Result<()> {
        let runner = self.args.runner(target, self.report.seed);
        self.begin(
            runner.implementation.name(),
            runner.implementation.settings(),
        );
        for scenario in self.args.scenarios() {
            let folder = self.data.join(target.name());
            let (name, about) = (scenario.name(), scenario.description());
            let scenario_report = match scenario.unavailable_reason() {
                Some(why) => skipped(&name, &about, why),
                None => match runner.run(*scenario, &folder, &self.progress).await {
                    Ok(outcome) => {
                        self.save_history(&target.name(), &name, &outcome)?;
                        checked_report(&name, &about, outcome)
                    }
                    Err(error) => not_started(&name, &about, format!("{error:#}")),
                },
            };
            self.add(scenario_report)?;
            if self.args.data.is_none() {
                std::fs::remove_dir_all(&folder).ok();
            }
        }
        Ok(())
    }

    async fn test_existing(&mut self, bootstrap: &str) -> anyhow::Result<()> {
        self.begin(bootstrap.to_owned(), String::new());
        let existing = ExistingCluster {
            bootstrap: bootstrap.to_owned(),
            on_fault: self.args.on_fault.clone(),
            load: self.args.load(),
            rounds: self.args.rounds,
        };
        let outcome = existing.run(&self.progress).await?;
        let (name, about) = ("given", "Faults injected by the user's command");
        self.save_history(name, name, &outcome)?;
        self.add(checked_report(name, about, outcome))
    }

    fn begin(&mut self, name: String, settings: String) {
        self.report.targets.push(TargetReport {
            name,
            settings,
            scenarios: Vec::new(),
        });
    }

    /// Adds a scenario and rewrites the report, so that an interrupted run still leaves a partial
    /// report.
    fn add(&mut self, scenario: ScenarioReport) -> anyhow::Result<()> {
        let target = self
            .report
            .targets
            .last_mut()
            .context("the report has no target")?;
        self.progress.done(&summary(&target.name, &scenario));
        target.scenarios.push(scenario);
        let folder = &self.args.report;
        let json = folder.join("report.json");
        let file = File::create(&json).with_context(|| format!("{}", json.display()))?;
        self.report.to_writer(&mut BufWriter::new(file))?;
        let page = folder.join("report.html");
        std::fs::write(&page, html(&self.report)).with_context(|| format!("{}", page.display()))
    }

    /// Saves the history if `--histories` is given and the checker supports it.
    fn save_history(
        &self,
        target: &str,
        scenario: &str,
        outcome: &ScenarioOutcome,
    ) -> anyhow::Result<()> {
        if !self.args.histories || outcome.verdict.is_some() {
            return Ok(());
        }
        let current = self
            .report
            .targets
            .last()
            .context("the report has no target")?;
        let saved = Saved {
            version: history_file::FORMAT_VERSION,
            target: current.name.clone(),
            scenario: scenario.to_owned(),
            history: outcome.history.clone(),
        };
        let path = self.history(target, scenario);
        save(&saved, &path).with_context(|| format!("{}", path.display()))
    }

    fn history(&self, target: &str, scenario: &str) -> PathBuf {
        let file = format!("{target}-{scenario}.json.zst");
        self.args.report.join("histories").join(file)
    }
}

fn save(saved: &Saved, path: &Path) -> anyhow::Result<()> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    let file = BufWriter::new(File::create(path)?);
    let mut compressed = zstd::Encoder::new(file, COMPRESSION_LEVEL)?;
    saved.to_writer(&mut compressed)?;
    compressed.finish()?.into_inner()?.sync_all()?;
    Ok(())
}

fn print(args: &DurabilityArgs, report: &Report) -> anyhow::Result<()> {
    match args.output.output {
        Output::Json => print_json(report),
        Output::Table => {
            print_line(&table(&TABLE_HEADER, rows(report)).trim_fmt())?;
            print_line(&format!(
                "\nreport: {}, {}",
                args.report.join("report.html").display(),
                args.report.join("report.json").display()
            ))
        }
    }
}

/// The command line that repeats this run, including its seed.
fn repeat(seed: u64) -> String {
    let mut words: Vec<String> = std::iter::once("drave".to_owned())
        .chain(std::env::args().skip(1))
        .collect();
    if !words.iter().any(|word| word.starts_with("--seed")) {
        words.push(format!("--seed={seed}"));
    }
    let quoted = words.iter().map(|word| {
        let plain = |c: char| c.is_ascii_alphanumeric() || "-_=./:,@".contains(c);
        if word.chars().all(plain) {
            word.clone()
        } else {
            format!("'{}'", word.replace('\'', "'\\''"))
        }
    });
    quoted.collect::<Vec<_>>().join(" ")
}

/// The current time in RFC 3339 format.
fn now() -> String {
    let mut text = String::new();
    let written = SystemTime.format_time(&mut Writer::new(&mut text));
    written.map_or_else(|_| "unknown".to_owned(), |()| text)
}
