//! The task that periodically deletes expired offsets in the coordinators that this broker leads.

use std::sync::Arc;

use drave_metadata::Metadata;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::Groups;

/// Runs until the task is aborted.
pub async fn run(groups: Arc<Groups>, metadata: Arc<Metadata>) {
    let retention = groups.config.offsets_retention;
    let retention_ms = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
    loop {
        sleep(groups.config.expiry_interval.min(retention)).await;
        let coordinators = groups.coordinators();
        let mut expiries = Vec::new();
        for coordinator in &coordinators {
            expiries.push(coordinator.expire_offsets(&metadata, retention_ms));
        }
        join_all(expiries).await;
    }
}
