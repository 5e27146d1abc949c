//! `drave bench`: measures performance and durability.

mod arguments;
mod chaos;
mod check;
mod deployed;
mod durability;
mod environment;
mod load;
mod plan;
mod report_files;
mod scenario_report;

use std::process::ExitCode;

use anyhow::bail;
use clap::Subcommand;
use drave_bench_report::RunResult;
use tokio::runtime::Runtime;

use self::arguments::DurabilityArgs;
use self::chaos::{ChaosArgs, CopyArgs};
use self::check::CheckHistoryArgs;
use self::load::{ConsumeBenchArgs, LatencyBenchArgs, ProduceBenchArgs, ShareBenchArgs};
use super::cancellation::Signals;
use super::client;
use super::output::{causes, print_message};

const INTERRUPTED: &str = "interrupted; all processes of the benchmark were stopped";

/// Subcommands of `drave bench`.
#[derive(Subcommand)]
pub enum BenchCommand {
    /// Measure produce throughput and latency, at full speed or at a given rate
    Produce(ProduceBenchArgs),
    /// Measure consume throughput
    Consume(ConsumeBenchArgs),
    /// Measure the throughput of a share group that acknowledges each record
    Share(ShareBenchArgs),
    /// Measure end-to-end latency from producer to consumer
    Latency(LatencyBenchArgs),
    /// Inject faults into a cluster under load, and check that no acknowledged record is lost
    Durability(Box<DurabilityArgs>),
    /// Kill brokers and applications in turn, and check that each record is processed exactly once
    Chaos(ChaosArgs),
    /// One instance of the application that `chaos` kills
    #[command(hide = true)]
    Copy(CopyArgs),
    /// Run the checker again on saved histories
    Check(CheckHistoryArgs),
}

/// Runs a `drave bench` subcommand, and returns the exit status of the process.
pub fn run(command: BenchCommand) -> anyhow::Result<ExitCode> {
    let done = match command {
        // On a single thread, so that the load uses at most one core.
        BenchCommand::Produce(args) => client(load::produce(args)),
        BenchCommand::Consume(args) => client(load::consume(args)),
        BenchCommand::Share(args) => client(load::share(args)),
        BenchCommand::Latency(args) => client(load::latency(args)),
        BenchCommand::Copy(args) => client(chaos::copy(args)),
        BenchCommand::Chaos(args) => until_signal(chaos::run(&args)),
        BenchCommand::Durability(args) => {
            return Ok(exit_status(runtime()?.block_on(durability::run(&args))));
        }
        BenchCommand::Check(args) => return Ok(exit_status(check::run(&args))),
    };
    done.map(|()| ExitCode::SUCCESS)
}

/// The usual status of an error would report a violation.
fn exit_status(result: anyhow::Result<RunResult>) -> ExitCode {
    let result = result.inspect_err(|error| print_message("error", &causes(error)));
    ExitCode::from(result.unwrap_or(RunResult::Inconclusive) as u8)
}

/// Two threads, so that work of the fault injection does not delay the load.
fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
}

/// Runs a benchmark that starts processes, until it ends or a signal arrives.
fn until_signal<T>(run: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    runtime()?.block_on(async {
        let mut signals = Signals::for_supervisor()?;
        // Dropping the future stops all processes and removes the simulated disks and networks.
        tokio::select! {
            outcome = run => outcome,
            _ = signals.any() => bail!(INTERRUPTED),
        }
    })
}
