//! The timeout of a test that starts a cluster.
//!
//! A thread cannot be stopped from outside. The watchdog therefore prints the test's name and kills
//! its brokers, which interrupts any call that waits for them. It does not exit the test program,
//! because that would leave the brokers, mounts and network namespaces of other tests behind.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Kills the brokers of a cluster unless it is dropped before the timeout.
pub(crate) struct Watchdog {
    /// Dropping the sender stops the watchdog's thread.
    _cancel: SyncSender<()>,
    failure: Arc<OnceLock<String>>,
}

impl Watchdog {
    /// Starts the timeout for the current test, whose brokers have their data under `dir`.
    pub(crate) fn start(dir: &Path) -> Watchdog {
        let test = std::thread::current().name().unwrap_or("?").to_owned();
        let data_flag = format!("--data={}/", dir.display());
        let timeout = timeout();
        let (cancel, cancelled) = mpsc::sync_channel::<()>(0);
        let failure = Arc::new(OnceLock::<String>::new());
        let reported = Arc::clone(&failure);
        std::thread::spawn(move || {
            if cancelled.recv_timeout(timeout) != Err(RecvTimeoutError::Timeout) {
                return;
            }
            let message =
                reported.get_or_init(|| format!("test {test} timed out after {timeout:?}"));
            // Unlike `eprintln!`, this is not captured until the test finishes.
            writeln!(std::io::stderr(), "\nerror: {message}; killing its brokers").ok();
            for pid in children_with_flag(&data_flag) {
                let mut kill = Command::new("kill");
                kill.arg("-KILL").arg(pid.to_string()).status().ok();
            }
        });
        Watchdog {
            _cancel: cancel,
            failure,
        }
    }

    /// The failure message, if the test has timed out.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.get().cloned()
    }
}

/// `DRAVE_TEST_TIMEOUT_SECONDS`, or the default for this test program.
fn timeout() -> Duration {
    let default_seconds = match super::suite().as_str() {
        "system" | "faults" => 15 * 60,
        _ => 2 * 60 * 60,
    };
    let given = std::env::var("DRAVE_TEST_TIMEOUT_SECONDS").ok();
    Duration::from_secs(given.map_or(default_seconds, |given| given.parse().expect("a number")))
}

/// Children of this process with `flag` in their command line. The pids are looked up when they
/// are needed, because a stored pid may have been reused since its broker exited.
fn children_with_flag(flag: &str) -> Vec<u32> {
    let parent = format!("PPid:\t{}", std::process::id());
    let has_flag = |pid: &u32| {
        let read =
            |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        read("status").lines().any(|line| line == parent) && read("cmdline").contains(flag)
    };
    let entries = fs::read_dir("/proc").expect("/proc").flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(has_flag).collect()
}
