//! `drave bench durability`: runs the scenarios and writes the report.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use drave_bench::durability::{Progress, shell_word};
use drave_bench_report::{FORMAT_VERSION, Report, RunResult, TABLE_HEADER, outline, table as rows};
use tokio::time::{Instant, timeout};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use super::arguments::DurabilityArgs;
use super::benchmark::Benchmark;
use super::deployed::Deployed;
use super::environment;
use super::plan::Plan;
use super::report_files::{retire_report, write_report};
use crate::cancellation::Signals;
use crate::output::{Output, causes, print_json, print_line, print_message, table};

const INTERRUPTED: &str = "interrupted; all processes of the benchmark were stopped";
/// Stands for the command of `--on-fault` in the report. That command can contain a password.
const HIDDEN_COMMAND: &str = "COMMAND";
/// The time for an interrupted scenario to read its records back.
const GRACE: Duration = Duration::from_secs(30);
/// A closing terminal and `timeout` send their signal twice. Such a repetition is ignored.
const SIGNAL_ECHO: Duration = Duration::from_secs(2);

/// Prints the plan, runs its scenarios and writes the report.
pub(super) async fn run(args: &DurabilityArgs) -> anyhow::Result<RunResult> {
    args.validate()?;
    std::fs::create_dir_all(&args.report).with_context(|| format!("{}", args.report.display()))?;
    if !args.dry_run {
        retire_report(&args.report);
    }
    let deployed = if args.is_deployed() {
        Some(Deployed::examine(args).await?)
    } else {
        None
    };
    let plan = Plan::new(args, deployed.as_ref());
    plan.print(args, deployed.as_ref());
    if args.dry_run {
        print_message("not tested", &plan.untested());
        return plan.ensure_complete(args).map(|()| RunResult::Passed);
    }
    let mut circumstances = environment::of(&args.load());
    if let Some(deployed) = &deployed {
        plan.confirm(args, deployed)?;
        circumstances = deployed.describe().await;
        circumstances.push(("Load".to_owned(), environment::sentence(&args.load())));
    }
    let seed = args.seed.unwrap_or_else(rand::random);
    let mut targets = args.target.clone();
    targets.dedup();
    let progress = match args.duration {
        Some(_) => Progress::timed(),
        None => Progress::new(targets.len() * plan.runnable().len()),
    };
    let mut benchmark = Benchmark {
        args,
        plan: &plan,
        runner: &args.runner(seed),
        progress: &progress,
        tested: BTreeSet::new(),
        failed_histories: Vec::new(),
        report: Report {
            version: FORMAT_VERSION,
            result: RunResult::Inconclusive,
            title: "Durability under faults".to_owned(),
            started: now(),
            seed,
            command: repeat(std::env::args().skip(1), seed),
            circumstances,
            targets: Vec::new(),
        },
    };
    write_report(&benchmark.report, &args.report)?;
    let mut signals = match deployed {
        Some(_) => Signals::for_faults()?,
        None => Signals::for_supervisor()?,
    };
    let drawing = benchmark.progress.draw();
    let ended = match &deployed {
        Some(it) => test_and_clean_up(&mut benchmark, it, &mut signals).await,
        // Dropping the future stops all processes and removes the simulated disks and networks.
        None => tokio::select! {
            ended = benchmark.test_local(&targets) => ended,
            _ = signals.any() => Err(anyhow::anyhow!(INTERRUPTED)),
        },
    };
    drawing.abort();
    let leftovers = deployed.map(|it| it.deployment.leftovers());
    let ended = ended.and(plan.ensure_complete(args));
    Ok(conclude(benchmark, ended, &leftovers.unwrap_or_default()))
}

/// The first signal ends the scenarios, and the second one the cleanup.
async fn test_and_clean_up(
    benchmark: &mut Benchmark<'_>,
    deployed: &Deployed,
    signals: &mut Signals,
) -> anyhow::Result<()> {
    let deployment = &deployed.deployment;
    let progress = benchmark.progress;
    let bootstrap = benchmark.args.connect.bootstrap();
    let work = async {
        let name = format!("{} at {bootstrap}", deployed.system_name().await);
        let mut test = Box::pin(benchmark.test_deployed(name, deployment));
        let ended = tokio::select! {
            ended = &mut test => ended,
            () = deployment.interrupted() => {
                drop(timeout(GRACE, &mut test).await);
                Err(anyhow::anyhow!("interrupted"))
            }
        };
        drop(test);
        deployment.clean_up(progress).await;
        ended
    };
    let second_signal = async {
        signals.any().await;
        deployment.interrupt();
        progress.print("repairing and cleaning up; another signal ends the benchmark at once");
        let first = Instant::now();
        while first.elapsed() < SIGNAL_ECHO {
            signals.any().await;
        }
    };
    tokio::select! {
        ended = work => ended,
        () = second_signal => bail!("interrupted before the cleanup had finished"),
    }
}

/// Writes and prints the final report. An error of the output never hides a violation.
fn conclude(
    benchmark: Benchmark<'_>,
    ended: anyhow::Result<()>,
    leftovers: &[String],
) -> RunResult {
    let Benchmark {
        args,
        plan,
        progress,
        mut report,
        tested,
        failed_histories,
        ..
    } = benchmark;
    progress.finish();
    let recheck = recheck_command(&failed_histories);
    let untested = plan.describe_untested(&tested);
    let facts = &mut report.circumstances;
    if let Err(error) = &ended {
        facts.push(("Error".to_owned(), causes(error)));
    }
    for leftover in leftovers {
        let text = match &args.on_fault {
            Some(command) => hide_command(leftover, command),
            None => leftover.clone(),
        };
        facts.push(("Left to do".to_owned(), text));
    }
    facts.extend(recheck.clone().map(|it| ("Check again".to_owned(), it)));
    facts.push(("Not tested".to_owned(), untested.clone()));
    report.result = report.conclude(ended.is_ok());
    let errors = [
        ended,
        write_report(&report, &args.report),
        print(args, &report),
    ];
    for error in errors.iter().filter_map(|it| it.as_ref().err()) {
        print_message("error", &causes(error));
    }
    for leftover in leftovers {
        progress.print(&format!("warning: {leftover}"));
    }
    if let Some(command) = recheck {
        progress.print(&format!("check again: {command}"));
    }
    print_message("not tested", &untested);
    report.conclude(errors[..2].iter().all(Result::is_ok))
}

fn recheck_command(histories: &[PathBuf]) -> Option<String> {
    let paths = histories.iter().map(|it| it.display().to_string());
    let words = Vec::from_iter(paths.map(|path| shell_word(&path)));
    (!words.is_empty()).then(|| format!("drave bench check {}", words.join(" ")))
}

fn print(args: &DurabilityArgs, report: &Report) -> anyhow::Result<()> {
    if args.output.output == Output::Json {
        return print_json(report);
    }
    // The plan has listed the skipped scenarios.
    let mut shown = report.clone();
    for target in &mut shown.targets {
        target.scenarios.retain(|it| it.skipped.is_none());
    }
    let rows = rows(&shown);
    if rows.len() > 1 {
        print_line(&format!("\n{}", table(&TABLE_HEADER, rows).trim_fmt()))?;
    }
    for lines in shown.targets.iter().map(outline) {
        if !lines.is_empty() {
            print_line(&format!("\n{}", lines.join("\n")))?;
        }
    }
    print_line(&format!(
        "\nverdict: {}\nreport: {}, {}",
        report.result.word(),
        args.report.join("report.html").display(),
        args.report.join("report.json").display()
    ))
}

/// Replaces the shell command in the text of a repair.
fn hide_command(text: &str, command: &str) -> String {
    let call = format!("sh -c {}", shell_word(command));
    text.replace(&call, &format!("sh -c {HIDDEN_COMMAND}"))
}

/// The command line that repeats this run, including its seed.
fn repeat(arguments: impl Iterator<Item = String>, seed: u64) -> String {
    let mut words = vec!["drave".to_owned()];
    for word in arguments {
        if words.last().is_some_and(|it| it == "--on-fault") {
            words.push(HIDDEN_COMMAND.to_owned());
        } else if word.starts_with("--on-fault=") {
            words.push(format!("--on-fault={HIDDEN_COMMAND}"));
        } else {
            words.push(word);
        }
    }
    if !words.iter().any(|word| word.starts_with("--seed")) {
        words.push(format!("--seed={seed}"));
    }
    let quoted = words.iter().map(|word| shell_word(word));
    quoted.collect::<Vec<_>>().join(" ")
}

/// The current time in RFC 3339 format.
fn now() -> String {
    let mut text = String::new();
    let written = SystemTime.format_time(&mut Writer::new(&mut text));
    written.map_or_else(|_| "unknown".to_owned(), |()| text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_of_a_fault_is_hidden_in_both_forms() {
        let words = ["--on-fault", "ipmi -P a", "--on-fault=ipmi -P b", "--yes"];
        assert_eq!(
            repeat(words.into_iter().map(str::to_owned), 7),
            "drave --on-fault COMMAND --on-fault=COMMAND --yes --seed=7"
        );
    }
}
