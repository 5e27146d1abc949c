//! The task that periodically deletes expired offsets and empty groups in the coordinators that
//! this broker leads.

use std::sync::Arc;
use std::time::Duration;

use drave_metadata::Metadata;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::Groups;

/// Runs until the task is aborted.
pub async fn run(groups: Arc<Groups>, metadata: Arc<Metadata>) {
    let retention = groups.config.offsets_retention;
    // A group must have been empty for one period, so it is deleted within two periods.
    let period = groups.config.expiry_interval.min(retention) / 2;
    let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    let (retention_ms, period_ms, metadata) = (millis(retention), millis(period), &*metadata);
    loop {
        sleep(period).await;
        let mut expiries = Vec::new();
        for coordinator in groups.coordinators() {
            expiries.push(async move {
                coordinator.expire_offsets(metadata, retention_ms).await;
                coordinator.delete_empty_groups(period_ms).await;
            });
        }
        join_all(expiries).await;
    }
}
