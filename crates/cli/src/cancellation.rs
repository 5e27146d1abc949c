//! Ctrl-C and SIGTERM for all client commands.
//!
//! By default, a signal's default action terminates the command immediately, so that a shell also
//! stops the calling script. There are two exceptions:
//!
//! - A command that needs cleanup, such as committing offsets, starts a [`Cancellation`] once the
//!   cleanup becomes necessary. The process exits after [`GRACE`] or on a second signal.
//! - A command that must stop its child processes handles the [`Signals`] itself.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::timeout;

use super::output::print_message;

/// Timeout for the cleanup of a cancelled command.
const GRACE: Duration = Duration::from_secs(10);
/// Time limit for the last message, because standard error may be a full pipe.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the command has replaced the default reaction to signals.
static IS_HANDLED: AtomicBool = AtomicBool::new(false);

/// The signals that stop a command. Their default action stays disabled until the process exits.
pub(crate) struct Signals(Vec<(SignalKind, Signal)>);

impl Signals {
    /// Also handles SIGHUP, so that a command stops its child processes when the terminal closes.
    pub(crate) fn for_supervisor() -> io::Result<Signals> {
        IS_HANDLED.store(true, Ordering::Relaxed);
        Signals::with(&[SignalKind::hangup()])
    }

    /// Also handles Ctrl-\ and Ctrl-Z, which would leave a fault in place, and SIGHUP unless
    /// `nohup` has disabled it.
    pub(crate) fn for_faults() -> io::Result<Signals> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored = status.lines().find_map(|it| it.strip_prefix("SigIgn:"));
        let ignored = ignored.and_then(|it| u64::from_str_radix(it.trim(), 16).ok());
        let suspend = SignalKind::from_raw(rustix::process::Signal::TSTP.as_raw());
        let mut more = vec![SignalKind::quit(), suspend];
        // The lowest bit stands for SIGHUP.
        more.extend((ignored.unwrap_or(0) & 1 == 0).then(SignalKind::hangup));
        IS_HANDLED.store(true, Ordering::Relaxed);
        Signals::with(&more)
    }

    /// Does not handle SIGHUP, so that `nohup` works.
    fn without_hangup() -> io::Result<Signals> {
        Signals::with(&[])
    }

    fn with(more: &[SignalKind]) -> io::Result<Signals> {
        let kinds = [&[SignalKind::interrupt(), SignalKind::terminate()], more].concat();
        let handled = kinds.into_iter().map(|kind| Ok((kind, signal(kind)?)));
        handled.collect::<io::Result<_>>().map(Signals)
    }

    /// Waits for the next signal, and returns the exit status that a shell reports for it.
    pub(crate) async fn any(&mut self) -> i32 {
        let (_, index, _) = select_all(self.0.iter_mut().map(|it| Box::pin(it.1.recv()))).await;
        128 + self.0[index].0.as_raw_value()
    }
}

/// Notifies a command of a signal, and exits the process if the command's cleanup times out.
pub(crate) struct Cancellation(watch::Receiver<bool>);

impl Cancellation {
    /// Replaces the default action of SIGINT and SIGTERM.
    pub(crate) fn start() -> io::Result<Cancellation> {
        let (request, requested) = watch::channel(false);
        watch_signals(move |mut signals| async move {
            let status = signals.any().await;
            request.send_replace(true);
            timeout(GRACE, signals.any()).await.ok();
            let message = tokio::task::spawn_blocking(|| {
                print_message("error", "interrupted before the command could stop cleanly");
            });
            drop(timeout(MESSAGE_TIMEOUT, message).await);
            std::process::exit(status);
        })?;
        IS_HANDLED.store(true, Ordering::Relaxed);
        Ok(Cancellation(requested))
    }

    pub(crate) fn is_requested(&self) -> bool {
        *self.0.borrow()
    }

    /// Resolves once a signal has arrived.
    pub(crate) async fn requested(&self) {
        let mut requested = self.0.clone();
        drop(requested.wait_for(|is_requested| *is_requested).await);
    }
}

/// Exits on a signal when running as PID 1 in a container, where the default action is disabled.
pub(crate) fn ensure_default_action() -> io::Result<()> {
    if std::process::id() != 1 {
        return Ok(());
    }
    watch_signals(|mut signals| async move {
        let status = signals.any().await;
        if !IS_HANDLED.load(Ordering::Relaxed) {
            std::process::exit(status);
        }
    })
}

/// Runs `react` on its own thread, because the command's thread can block on a full pipe or on a
/// prompt. Returns when the signal handlers are installed.
fn watch_signals<F: Future<Output = ()>>(
    react: impl FnOnce(Signals) -> F + Send + 'static,
) -> io::Result<()> {
    let (report, installed) = std::sync::mpsc::channel::<io::Result<()>>();
    let thread = std::thread::Builder::new().name("signals".to_owned());
    thread.spawn(move || {
        let built = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let watched = built.and_then(|runtime| {
            let signals = runtime.block_on(async { Signals::without_hangup() })?;
            drop(report.send(Ok(())));
            runtime.block_on(react(signals));
            Ok(())
        });
        drop(report.send(watched));
    })?;
    installed.recv().map_err(io::Error::other)?
}
