//! Pauses and resumes a share group through its config `consumer.paused`.

use std::time::Duration;

use anyhow::ensure;
use drave_api::upgrade_fields::group_pause::{ONLY_SHARE_GROUPS, PauseStatus};
use drave_client::{ClientError, Cluster};
use drave_metadata::state::group_configs::PAUSED;
use tokio::time::{Instant, sleep};

use super::configs;
use crate::inspect::configs::Owner;
use crate::inspect::groups::{members, share};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the status of a share group. Fails for any other group.
pub async fn status(cluster: &Cluster, name: &str) -> anyhow::Result<PauseStatus> {
    let group = members::describe(cluster, name).await?;
    ensure!(
        group.protocol == share::PROTOCOL,
        "group {name} cannot be paused, because {ONLY_SHARE_GROUPS}"
    );
    Ok(group.pause.unwrap_or_default())
}

/// Sets or deletes `consumer.paused`. Retries if a broker fails, because the change is idempotent.
pub async fn set_paused(cluster: &Cluster, name: &str, is_paused: bool) -> anyhow::Result<()> {
    let (set, delete) = if is_paused {
        (vec![(PAUSED.to_owned(), "true".to_owned())], Vec::new())
    } else {
        (Vec::new(), vec![PAUSED.to_owned()])
    };
    let deadline = Instant::now() + cluster.retry_timeout();
    while let Err(error) = configs::alter(cluster, Owner::Group(name), &set, &delete).await {
        let is_retriable = error
            .downcast_ref::<ClientError>()
            .is_some_and(ClientError::is_retriable);
        if !is_retriable || Instant::now() >= deadline {
            return Err(error);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
