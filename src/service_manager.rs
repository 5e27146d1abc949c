//! Sends systemd the watchdog, ready and stopping notifications. Without `NOTIFY_SOCKET`, as in a
//! terminal, the functions do nothing.

use sd_notify::NotifyState;
use tokio::task::JoinHandle;
use tokio::time::interval;
use tracing::warn;

/// Sends signs of life from the runtime that serves clients: without them, systemd restarts the broker. They begin before the store is
/// open, since a broker that has restarted itself because of damage is still watched.
pub(crate) fn send_signs_of_life() -> JoinHandle<()> {
    tokio::spawn(async {
        let Some(silence_max) = sd_notify::watchdog_enabled().filter(|it| !it.is_zero()) else {
            return;
        };
        let mut signs = interval(silence_max / 3);
        loop {
            signs.tick().await;
            tell(NotifyState::Watchdog);
        }
    })
}

/// Says that the broker has opened its store and its ports. This does not wait for other brokers: `systemctl start` on the first
/// machine of a new cluster has to return before there is a second.
pub(crate) fn started() {
    tell(NotifyState::Ready);
}

/// Says that the broker is about to end.
pub(crate) fn stopping() {
    tell(NotifyState::Stopping);
}

fn tell(state: NotifyState) {
    if let Err(error) = sd_notify::notify(&[state]) {
        warn!(%error, "cannot notify systemd");
    }
}
