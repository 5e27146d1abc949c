//! `drave bench`: measures performance and durability.

mod arguments;
mod benchmark;
mod chaos;
mod check;
mod deployed;
mod durability;
mod environment;
mod load;
mod plan;
mod report_files;
mod scenario_report;
mod up_driver;

use std::process::ExitCode;

use clap::Subcommand;
use drave_bench_report::RunResult;

use self::arguments::DurabilityArgs;
use self::chaos::ChaosArgs;
use self::check::CheckHistoryArgs;
use self::load::{ConsumeBenchArgs, LatencyBenchArgs, ProduceBenchArgs, ShareBenchArgs};
use self::up_driver::UpDriverArgs;
use super::client;
use super::output::{causes, print_message};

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
    /// Kill brokers and crash applications, and check that each record is processed exactly once
    Chaos(ChaosArgs),
    /// The program behind `durability --driver up`
    #[command(hide = true)]
    UpDriver(UpDriverArgs),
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
        BenchCommand::UpDriver(args) => client(up_driver::run(args)),
        BenchCommand::Chaos(args) => {
            return Ok(exit_status(
                args.preset().and_then(|it| run_durability(&it)),
            ));
        }
        BenchCommand::Durability(args) => return Ok(exit_status(run_durability(&args))),
        BenchCommand::Check(args) => return Ok(exit_status(check::run(&args))),
    };
    done.map(|()| ExitCode::SUCCESS)
}

/// The usual status of an error would report a violation.
fn exit_status(result: anyhow::Result<RunResult>) -> ExitCode {
    let result = result.inspect_err(|error| print_message("error", &causes(error)));
    ExitCode::from(result.unwrap_or(RunResult::Inconclusive) as u8)
}

/// Uses two threads, so that work of the fault injection does not delay the load.
fn run_durability(args: &DurabilityArgs) -> anyhow::Result<RunResult> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(durability::run(args))
}
