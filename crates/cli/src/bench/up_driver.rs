//! The driver for the cluster of `drave up`. It is a hidden subcommand with the interface of every
//! driver (`docs/ACCEPTANCE.md`), so a repair that the benchmark prints can be run by hand.

use std::path::{Path, PathBuf, absolute};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::local_cluster::{Directory, PORTS_PER_NODE, Process, Running, stop};
use crate::output::print_line;

/// Time limit for a broker to exit, and for its supervisor to start it.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Only the supervisor can restart a broker with its original user and environment.
const DETACHED: &str = "nothing would restart it; run `drave up` without --detach";
const CAPABILITIES: &str = "\
pause
isolate: its brokers share one network
cut: its brokers share one network
mute: its brokers share one network
reset: its brokers share one machine";

/// Arguments of `drave bench up-driver`.
#[derive(Args)]
pub struct UpDriverArgs {
    data: PathBuf,
    verb: Verb,
    id: u32,
    host: String,
    #[arg(long, env = "DRIVER_PORT")]
    port: u16,
}

#[derive(Clone, Copy, ValueEnum)]
enum Verb {
    Check,
    Kill,
    Stop,
    Pause,
    Start,
    Resume,
}

/// The driver's command for the cluster in `data`.
pub(super) fn command(data: &Path) -> anyhow::Result<Vec<String>> {
    let program = std::env::current_exe().context("cannot locate the drave binary")?;
    Ok(vec![
        program.display().to_string(),
        "bench".to_owned(),
        "up-driver".to_owned(),
        absolute(data)?.display().to_string(),
    ])
}

pub(super) async fn run(args: UpDriverArgs) -> anyhow::Result<()> {
    let running = args.running()?;
    let id = args.id;
    let port =
        u64::from(running.base_port) + u64::from(id.saturating_sub(1)) * u64::from(PORTS_PER_NODE);
    ensure!(
        args.host == "127.0.0.1" && u64::from(args.port) == port,
        "broker {id} at {}:{} does not belong to the cluster in {}: pass that cluster's \
         --bootstrap, or the other cluster's --data",
        args.host,
        args.port,
        args.data.display()
    );
    let process = live_process(&running, id).with_context(|| format!("broker {id} is not running"));
    match args.verb {
        Verb::Check => {
            print_line(&format!("name=node {}\n{CAPABILITIES}", process?.node))?;
            if running.is_supervised() {
                print_line("kill\nstop")?;
            } else {
                print_line(&format!("kill: {DETACHED}\nstop: {DETACHED}"))?;
            }
        }
        Verb::Kill => {
            let process = process?;
            process.signal(Signal::KILL);
            wait_for("the broker's exit", || Ok(!process.is_alive())).await?;
        }
        Verb::Stop => {
            let killed = stop(&[process?], TIMEOUT).await;
            ensure!(killed.is_empty(), "broker {id} did not stop in time");
        }
        Verb::Pause => process?.signal(Signal::STOP),
        Verb::Resume => process?.signal(Signal::CONT),
        Verb::Start => start(&args).await?,
    }
    Ok(())
}

impl UpDriverArgs {
    fn running(&self) -> anyhow::Result<Running> {
        Directory(self.data.clone()).running()?.with_context(|| {
            format!(
                "no cluster of `drave up` is running in {}: pass its directory as --data",
                self.data.display()
            )
        })
    }
}

fn live_process(running: &Running, id: u32) -> Option<Process> {
    let mut processes = running.processes.iter();
    processes.find(|it| it.node == id && it.is_alive()).cloned()
}

/// Makes the supervisor start all brokers that have exited.
async fn start(args: &UpDriverArgs) -> anyhow::Result<()> {
    let is_started = || {
        if live_process(&args.running()?, args.id).is_some() {
            return Ok(true);
        }
        // The supervisor may consume a request before it has noticed the exit.
        Directory(args.data.clone()).request_restart()?;
        Ok(false)
    };
    wait_for("the broker's restart", is_started).await
}

async fn wait_for(event: &str, is_done: impl Fn() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !is_done()? {
        ensure!(Instant::now() < deadline, "timed out waiting for {event}");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
