//! The requests that change and describe the mirror.

use std::time::Duration;

use anyhow::Result;
use drave_api::mirror::Description;
use tokio::time::sleep;
use tracing::debug;

pub(super) use crate::admin::alter_mirror as act;
use crate::admin::describe_mirror;
use crate::client::Client;

pub(super) const POLL: Duration = Duration::from_millis(200);

/// Describes the mirror until `select` returns a value.
pub(super) async fn wait_for<T>(
    client: &mut Client,
    select: impl Fn(Description) -> Option<T>,
) -> Result<T> {
    loop {
        if let Some(mirror) = describe_mirror(client).await? {
            debug!(target: "simulation::mirror", ?mirror, "described");
            if let Some(selected) = select(mirror) {
                return Ok(selected);
            }
        }
        sleep(POLL).await;
    }
}
