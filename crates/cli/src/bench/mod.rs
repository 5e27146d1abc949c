//! `drave bench`: measures performance and durability.

mod arguments;
mod chaos;
mod check;
mod durability;
mod environment;
mod load;
mod scenario_report;

use anyhow::{bail, ensure};
use clap::Subcommand;

use self::arguments::DurabilityArgs;
use self::chaos::{ChaosArgs, CopyArgs};
use self::check::CheckHistoryArgs;
use self::load::{ConsumeBenchArgs, LatencyBenchArgs, ProduceBenchArgs, ShareBenchArgs};
use super::cancellation::Signals;
use super::client;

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
    #[command(alias = "judge")]
    Check(CheckHistoryArgs),
}

/// Runs a `drave bench` subcommand.
pub fn run(command: BenchCommand) -> anyhow::Result<()> {
    let bad = match command {
        // On a single thread, so that the load uses at most one core.
        BenchCommand::Produce(args) => return client(load::produce(args)),
        BenchCommand::Consume(args) => return client(load::consume(args)),
        BenchCommand::Share(args) => return client(load::share(args)),
        BenchCommand::Latency(args) => return client(load::latency(args)),
        BenchCommand::Copy(args) => return client(chaos::copy(args)),
        BenchCommand::Chaos(args) => return until_signal(chaos::run(&args)),
        BenchCommand::Durability(args) => until_signal(durability::run(&args))?,
        BenchCommand::Check(args) => check::run(&args)?,
    };
    ensure!(
        bad == 0,
        "{bad} scenarios violated a guarantee or did not complete"
    );
    Ok(())
}

/// Runs a benchmark that starts processes, until it ends or a signal arrives.
fn until_signal<T>(run: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    // Two threads, so that work of the fault injection does not delay the load.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut signals = Signals::for_supervisor()?;
        // Dropping the future stops all processes and removes the simulated disks and networks.
        tokio::select! {
            outcome = run => outcome,
            _ = signals.any() => bail!(INTERRUPTED),
        }
    })
}
