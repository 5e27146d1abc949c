//! Raises a new or an old cluster to the [`BASELINE`] feature level. One task on every broker.
//!
//! Below that level, the state machine publishes no image. The rest of the broker therefore sees an
//! empty cluster, as it does on an empty disk: it opens no partition or coordinator, and it does not
//! act as the controller. Only this task proposes a command in that state, so every other command
//! of this version is applied at the baseline or above.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::info;

use crate::controller::propose::propose;
use crate::state::command::Command;
use crate::state::feature_level::BASELINE;
use crate::{Metadata, SUBMIT_TIMEOUT};

const POLL: Duration = Duration::from_millis(20);

/// Returns once the image has the baseline level.
pub(crate) async fn run(metadata: Arc<Metadata>) {
    while !metadata.has_baseline() {
        let led = metadata.group();
        if let Some(group) = led.filter(|group| group.ready_term().is_some()) {
            info!(level = BASELINE.0, "setting the feature level");
            // The loop's condition checks the outcome.
            propose(&group, Command::RaiseFeatureLevel(BASELINE), SUBMIT_TIMEOUT).await;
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
