//! Shutdown deadlines. A broker that misses one aborts, which loses no acknowledged record.

use std::time::Duration;

use drave_raft::RaftNode;
use drave_storage::abort;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

/// The deadline while the disk is stalled. Leadership transfers end well before it.
const STALLED_DEADLINE: Duration = Duration::from_secs(10);
/// The overall shutdown deadline. The systemd unit and the Helm chart allow at least 60 s.
const DEADLINE: Duration = Duration::from_secs(55);
const POLL: Duration = Duration::from_millis(250);
/// How long the REST API and the schema registry may take to finish their requests.
pub(crate) const API_DRAIN: Duration = Duration::from_secs(20);
/// The same for the console, `/health` and `/metrics`.
pub(crate) const CONSOLE_DRAIN: Duration = Duration::from_secs(5);

/// Waits for stopping listeners, and aborts those that take longer than `time`.
pub(crate) async fn finish(listeners: Vec<JoinHandle<()>>, time: Duration) {
    let deadline = Instant::now() + time;
    for mut listener in listeners {
        if timeout_at(deadline, &mut listener).await.is_err() {
            listener.abort();
        }
    }
}

/// Runs `stop` under the deadlines. The last deadline stays in force until the process exits,
/// because closing the store can block too.
pub(crate) async fn with_deadlines(stop: impl Future<Output = ()>, raft: &RaftNode, data: &str) {
    let overdue = format!(
        "the shutdown did not complete within {} s: check the disk of {data}",
        DEADLINE.as_secs()
    );
    let watchdog = std::thread::Builder::new().name("shutdown".to_owned());
    let started = watchdog.spawn(move || {
        std::thread::sleep(DEADLINE);
        abort(&overdue)
    });
    if let Err(error) = started {
        warn!(%error, "failed to start the timer of the shutdown");
    }
    let stalled = async {
        tokio::time::sleep(STALLED_DEADLINE).await;
        while raft.disk_stall() < Some(STALLED_DEADLINE) {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::select! {
        () = stop => {}
        () = stalled => abort(&format_args!("cannot shut down cleanly: the disk of {data} is stalled")),
    }
}
