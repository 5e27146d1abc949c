//! Proposes the controller's changes to the metadata group.

use std::time::Duration;

use drave_raft::Group;
use tokio::time::Instant;

use crate::Metadata;
use crate::controller::request::Response;
use crate::state::command::Command;
use crate::state::machine::MetadataMachine;

/// Waits until a quorum has confirmed this broker's leadership and all earlier commits are applied.
/// Returns the image's index. Without this, a stale image could cause a wrong refusal.
pub(crate) async fn catch_up(
    metadata: &Metadata,
    group: &Group<MetadataMachine>,
    timeout: Duration,
) -> Option<u64> {
    let deadline = Instant::now() + timeout;
    group.read_barrier(timeout).await.ok()?;
    let index = group.status().applied?;
    let applied = metadata.wait_applied(index, deadline).await;
    applied.then_some(index)
}

/// Proposes a command and waits until it is applied, so that the next replica placement sees it.
pub(crate) async fn propose_and_wait(
    metadata: &Metadata,
    group: &Group<MetadataMachine>,
    command: Command,
    timeout: Duration,
) -> Response {
    let deadline = Instant::now() + timeout;
    let response = propose(group, command, timeout).await;
    if let Response::Reply { index, .. } = &response {
        metadata.wait_applied(*index, deadline).await;
    }
    response
}

pub(crate) async fn propose(
    group: &Group<MetadataMachine>,
    command: Command,
    timeout: Duration,
) -> Response {
    match group.propose(command, timeout).await {
        Ok(proposed) => Response::Reply {
            index: proposed.index,
            reply: proposed.reply,
        },
        Err(error) => error.into(),
    }
}
