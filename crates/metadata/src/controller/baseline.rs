//! Raises a new or an old cluster to the [`BASELINE`] feature level. One task on every broker.
//!
//! Below that level, the state machine publishes no image. The rest of the broker therefore sees an
//! empty cluster, as it does on an empty disk: it opens no partition or coordinator, and it does not
//! act as the controller. Only this task proposes a command in that state, so every other command
//! of this version is applied at the baseline or above.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::controller::propose::propose;
use crate::state::command::Command;
use crate::state::feature_level::BASELINE;
use crate::{Metadata, SUBMIT_TIMEOUT};

const POLL: Duration = Duration::from_millis(20);
/// The time for which another broker may lead below the baseline until a warning is logged.
const WARN_AFTER: Duration = Duration::from_secs(30);

/// Returns once the image has the baseline level.
pub(crate) async fn run(metadata: Arc<Metadata>) {
    let mut warn_at = Instant::now() + WARN_AFTER;
    while !metadata.has_baseline() {
        let led = metadata.group();
        if let Some(group) = led.filter(|group| group.ready_term().is_some()) {
            info!(level = BASELINE.0, "setting the feature level");
            // The loop's condition checks the outcome.
            propose(&group, Command::RaiseFeatureLevel(BASELINE), SUBMIT_TIMEOUT).await;
        }
        match metadata.controller() {
            None => warn_at = Instant::now() + WARN_AFTER,
            Some(controller) if Instant::now() >= warn_at => {
                warn!(
                    controller,
                    level = BASELINE.0,
                    "this broker serves nothing until its metadata has this feature level; if the \
                     controller runs an older version, stop all brokers and upgrade them together"
                );
                warn_at = Instant::now() + WARN_AFTER;
            }
            Some(_) => {}
        }
        sleep(POLL).await;
    }
}

impl Metadata {
    /// Whether this broker has the metadata of an old cluster, and does not publish it yet.
    pub fn is_withheld(&self) -> bool {
        !self.has_baseline()
            && self.raft.directory().is_some_and(|directory| {
                directory.cluster_id().is_some() && directory.feature_level() < Some(BASELINE.0)
            })
    }

    /// Whether an image has been published.
    pub(crate) fn has_baseline(&self) -> bool {
        self.image.borrow().feature_level >= BASELINE
    }
}
