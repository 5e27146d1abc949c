//! `drave server`: runs one broker.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use drave_auth::files;
use drave_base::log_levels;
use drave_cli::config::print_error;
use drave_cli::output::printable;
use drave_config::{Config, ConfigError, Overrides};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::log_writer::LogWriter;

/// Time limit for blocking tasks when the broker stops.
const SHUTDOWN_MAX: Duration = Duration::from_secs(5);

/// The options that `drave server -h` shows.
const COMMON_OPTIONS: &[&str] = &[
    "config",
    "node-id",
    "data",
    "listen",
    "advertise",
    "peer-listen",
    "peers",
    "http-listen",
    "rack",
    "log",
];

/// Hides uncommon options from `-h`. `--help` still shows them.
pub(super) fn shorten_help(command: clap::Command) -> clap::Command {
    let command = command.about("Run one broker; --help lists all settings");
    command.mut_args(|arg| {
        let is_common = arg
            .get_long()
            .is_some_and(|long| COMMON_OPTIONS.contains(&long));
        arg.hide_short_help(!is_common)
    })
}

/// Arguments of `drave server`.
#[derive(Args)]
pub(crate) struct ServerArgs {
    /// Config file: TOML, or Kafka's format if the name ends in .properties. Environment variables
    /// and flags override it
    #[arg(long, env = "DRAVE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
    /// Listen on all addresses by default, and read the KAFKA_* variables, config files and volumes of Kafka's images
    #[arg(long)]
    in_container: bool,
    /// Exit status for invalid settings, so that a service manager can tell them from failures that
    /// a restart may fix
    #[arg(
        long,
        env = "DRAVE_CONFIG_ERROR_STATUS",
        default_value_t = 1,
        value_name = "STATUS",
        value_parser = clap::value_parser!(u8).range(1..)
    )]
    config_error_status: u8,
    /// Stop when standard input is closed, so that a local cluster's brokers exit with their
    /// supervisor
    #[arg(long, hide = true)]
    stop_on_stdin_end: bool,
    /// Start a new session, so that a detached broker outlives the terminal
    #[arg(long, hide = true)]
    new_session: bool,
    /// The number of brokers of a local cluster, which share the machine's memory by default
    #[arg(long, hide = true, value_name = "N")]
    local_brokers: Option<u32>,
}

pub(crate) fn run(args: ServerArgs) -> anyhow::Result<ExitCode> {
    let config_error_status = args.config_error_status;
    let Err(error) = serve(args) else {
        return Ok(ExitCode::SUCCESS);
    };
    print_error(&error.downcast::<ConfigError>()?);
    Ok(ExitCode::from(config_error_status))
}

fn serve(mut args: ServerArgs) -> anyhow::Result<()> {
    if args.in_container {
        args.overrides.for_container();
    }
    let (mut config, report) = Config::load(args.config.as_deref(), &args.overrides)?;
    let local_default = args.local_brokers.map(drave_config::memory::default_bytes);
    config.memory_max_bytes = config.memory_max_bytes.or(local_default);
    if args.local_brokers.is_some() {
        // Deleting the directory of a local cluster is the way to start afresh.
        config.cluster_id_file = None;
    }
    let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let levels = log_levels::with_defaults(&config.log);
    let log = tracing_subscriber::fmt()
        .with_env_filter(log_levels::parse_filter(&levels)?)
        .with_writer(|| LogWriter)
        .with_ansi(std::io::stderr().is_terminal() && !plain)
        .with_filter_reloading();
    let filter = log.reload_handle();
    log.init();
    let reload = move |new| {
        filter
            .reload(new)
            .expect("the global log subscriber is never dropped")
    };
    log_levels::start(&levels, Box::new(reload));
    for warning in &report.warnings {
        tracing::warn!("{}", printable(warning));
    }
    if !report.irrelevant.is_empty() {
        let settings = report.irrelevant.join(", ");
        tracing::info!(settings, "these Kafka settings have no effect in drave");
    }
    if args.new_session {
        // rustix's `getsid` is unsound in a container, where the session id can be 0.
        match rustix::process::setsid() {
            // A broker that has re-executed itself is already a session leader.
            Ok(_) | Err(rustix::io::Errno::PERM) => {}
            Err(error) => return Err(error).context("cannot detach from the terminal's session"),
        }
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(async {
        let stop = stop_signal(args.stop_on_stdin_end)?;
        tokio::spawn(reload_on_sighup(signal(SignalKind::hangup())?));
        crate::node::run(config, stop).await
    });
    // Drops the tasks' references to the store: the database must be closed before the process
    // exits.
    runtime.shutdown_timeout(SHUTDOWN_MAX);
    outcome
}

/// Reloads keys and certificates on SIGHUP. If the signal comes from closing the broker's terminal,
/// stops the broker instead.
async fn reload_on_sighup(mut hangup: Signal) {
    let has_terminal = || std::io::stdin().is_terminal() || std::io::stderr().is_terminal();
    let had_terminal = has_terminal();
    while hangup.recv().await.is_some() {
        if had_terminal && !has_terminal() {
            tracing::info!("stopping because the terminal was closed");
            let itself = rustix::process::getpid();
            if rustix::process::kill_process(itself, rustix::process::Signal::TERM).is_ok() {
                return;
            }
        }
        tracing::info!("reloading keys and certificates on SIGHUP");
        files::reload_all();
    }
}

/// Resolves at the first SIGTERM or SIGINT, or, if requested, at the end of standard input. A
/// second signal ends the process immediately.
fn stop_signal(stop_on_stdin_end: bool) -> anyhow::Result<impl Future<Output = ()> + Send> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let (ended, stdin_end) = tokio::sync::oneshot::channel::<()>();
    let mut never_ended = Some(ended);
    if stop_on_stdin_end {
        let ended = never_ended.take();
        std::thread::Builder::new()
            .name("stdin".to_owned())
            .spawn(move || {
                drop(std::io::copy(
                    &mut std::io::stdin().lock(),
                    &mut std::io::sink(),
                ));
                drop(ended);
            })?;
    }
    Ok(async move {
        let _never_ended = never_ended;
        tokio::select! {
            _ = terminate.recv() => tracing::info!(signal = "SIGTERM", "stopping"),
            _ = interrupt.recv() => tracing::info!(signal = "SIGINT", "stopping"),
            _ = stdin_end => tracing::info!("stopping because the supervisor exited"),
        }
        tokio::spawn(async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            tracing::warn!("second signal: stopping without transferring leadership");
            std::process::exit(1);
        });
    })
}
