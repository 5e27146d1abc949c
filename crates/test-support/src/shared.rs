//! Clusters that the tests of one process share. cargo-nextest runs each test in its own process.

use std::cell::Cell;
use std::fs::File;
use std::mem;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Once, OnceLock};

use super::kafka::Kafka;
use super::{Cluster, show_log};

/// A cluster that this test program starts, or the cluster at `DRAVE_TEST_BOOTSTRAP`.
pub enum Target {
    Own(Cluster),
    /// Bootstrap addresses from `DRAVE_TEST_BOOTSTRAP`.
    External(String),
}

impl Target {
    /// Bootstrap addresses.
    pub fn bootstrap(&self) -> String {
        match self {
            Target::Own(cluster) => cluster.bootstrap(),
            Target::External(bootstrap) => bootstrap.clone(),
        }
    }

    /// Client address of one broker.
    pub fn address(&self) -> String {
        self.bootstrap()
            .split(',')
            .next()
            .expect("a broker")
            .to_owned()
    }

    pub fn kafka(&self) -> Kafka {
        Kafka::new(&self.bootstrap())
    }

    /// Whether this is the external cluster from `DRAVE_TEST_BOOTSTRAP`.
    pub fn is_external(&self) -> bool {
        matches!(self, Target::External(_))
    }
}

/// A cluster that the first test starts and that stops when the test binary exits.
#[derive(Default)]
pub struct Shared {
    target: OnceLock<Target>,
    flags: &'static [&'static str],
}

thread_local! {
    /// Folder of the shared cluster that the test on this thread uses.
    static USED: Cell<Option<&'static Path>> = const { Cell::new(None) };
}

impl Shared {
    pub const fn new() -> Shared {
        Shared::with(&[])
    }

    /// Creates a shared cluster whose brokers get additional flags.
    pub const fn with(flags: &'static [&'static str]) -> Shared {
        Shared {
            target: OnceLock::new(),
            flags,
        }
    }

    /// Returns the cluster from `DRAVE_TEST_BOOTSTRAP`, or starts one.
    pub fn target(&'static self) -> &'static Target {
        let target = self
            .target
            .get_or_init(|| match std::env::var("DRAVE_TEST_BOOTSTRAP") {
                Ok(bootstrap) => Target::External(bootstrap),
                Err(_) => {
                    let mut cluster = Cluster::start_with(3, self.flags);
                    cluster.disable_timeout();
                    kill_on_exit(&cluster);
                    show_logs_after_a_failure(&cluster);
                    Target::Own(cluster)
                }
            });
        if let Target::Own(cluster) = target {
            USED.set(Some(cluster.dir()));
        }
        target
    }
}

/// The cluster for all tests that don't stop brokers and tolerate other tests. It allows short
/// session timeouts, so that a killed group member expires quickly.
pub fn shared() -> &'static Target {
    static ALL: Shared = Shared::with(&[
        "--group-streams-min-session-timeout-ms=6000",
        "--group-streams-min-heartbeat-interval-ms=500",
    ]);
    ALL.target()
}

/// Kills the brokers when the test binary exits. Statics are never dropped, so a shell waits until
/// this process's end of a pipe closes, and then kills the brokers. The folder is kept if a test
/// has failed.
fn kill_on_exit(cluster: &Cluster) {
    let pids: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| node.pid().to_string())
        .collect();
    let dir = cluster.dir().display();
    let script = format!(
        "trap '' INT; read -r _; kill -9 {}; [ -e '{dir}/failed' ] || rm -rf '{dir}'",
        pids.join(" ")
    );
    let shell = Command::new("sh")
        .arg("-c")
        .arg(script)
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    mem::forget(shell.expect("sh runs"));
}

/// Prints the logs once, after the first failed test that used this cluster.
fn show_logs_after_a_failure(cluster: &Cluster) {
    let shown = Once::new();
    let dir = cluster.dir().to_owned();
    let logs: Vec<_> = cluster.nodes.iter().map(|node| node.log()).collect();
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        usual(panic);
        if USED.get() == Some(&dir) {
            shown.call_once(|| {
                File::create(dir.join("failed")).ok();
                logs.iter().for_each(|log| show_log(log));
            });
        }
    }));
}
