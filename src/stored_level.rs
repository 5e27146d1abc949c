//! Stores the cluster's feature level in the data directory, so that a binary which does not
//! support the level exits before it opens the store, even if no other broker is running.

use std::sync::Arc;
use std::time::Duration;

use drave_broker::broker::Broker;
use drave_metadata::state::feature_level::{BASELINE, KNOWN};
use drave_storage::{DataDirectory, StorageError};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const TASK: &str = "storing the feature level";
const RETRY: Duration = Duration::from_secs(1);

/// Fails if this binary does not support the level that the directory has stored.
pub(crate) fn check(directory: &DataDirectory) -> Result<(), StorageError> {
    check_level(directory, directory.feature_level().unwrap_or(KNOWN.min))
}

fn check_level(directory: &DataDirectory, level: u16) -> Result<(), StorageError> {
    if level <= KNOWN.max {
        return Ok(());
    }
    Err(StorageError::Directory {
        path: directory.path().display().to_string(),
        reason: format!(
            "the cluster is finalized at feature level {level}, but this binary supports levels up \
             to {}; run a newer version of drave",
            KNOWN.max
        ),
    })
}

/// Stores each level of the metadata. Returns only if this binary does not support the level.
pub(crate) async fn follow(broker: &Broker, directory: &Arc<DataDirectory>) -> StorageError {
    let mut images = broker.metadata.watch();
    loop {
        let stored = directory.feature_level().unwrap_or(BASELINE.0 - 1);
        let raised = images.wait_for(|image| image.feature_level.0 > stored);
        let Ok(level) = raised.await.map(|image| image.feature_level.0) else {
            return std::future::pending().await;
        };
        let written = directory.clone();
        let outcome = spawn_blocking(move || written.set_feature_level(level)).await;
        let outcome = outcome.expect("writing a file does not panic");
        if let Err(error) = check_level(directory, level) {
            return error;
        }
        broker.raft.retries().report(TASK, None, &outcome);
        if outcome.is_err() {
            sleep(RETRY).await;
        }
    }
}
