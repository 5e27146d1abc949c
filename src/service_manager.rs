//! Sends systemd the watchdog, ready and stopping notifications. Without `NOTIFY_SOCKET`, as in a
//! terminal, the functions do nothing.

use sd_notify::NotifyState;
use tokio::task::JoinHandle;
use tokio::time::interval;
use tracing::warn;

/// Sends watchdog heartbeats from the runtime that serves clients: without them, systemd restarts
/// the broker. They start before the store is open, because the watchdog stays active when a broker
/// restarts itself after corruption.
pub(crate) fn spawn_watchdog() -> JoinHandle<()> {
    tokio::spawn(async {
        let Some(silence_max) = sd_notify::watchdog_enabled().filter(|it| !it.is_zero()) else {
            return;
        };
        let mut signs = interval(silence_max / 3);
        loop {
            signs.tick().await;
            notify_systemd(NotifyState::Watchdog);
        }
    })
}

/// Reports that the broker has opened its store and its ports. It does not wait for other brokers:
/// `systemctl start` on the first machine of a new cluster must return before a second one exists.
pub(crate) fn started() {
    notify_systemd(NotifyState::Ready);
}

pub(crate) fn stopping() {
    notify_systemd(NotifyState::Stopping);
}

fn notify_systemd(state: NotifyState) {
    if let Err(error) = sd_notify::notify(&[state]) {
        warn!(%error, "cannot notify systemd");
    }
}
