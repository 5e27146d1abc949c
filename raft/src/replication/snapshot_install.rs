//! Passes a snapshot to openraft only while the replica has no pending log writes.
//!
//! This avoids two faults of openraft 0.10.0-alpha.37:
//!
//! - If the installation is queued behind a pending write, openraft first applies entries that the
//!   snapshot has already replaced in its state, and panics.
//! - openraft immediately acknowledges a snapshot at or below its commit index, even if the earlier
//!   snapshot or the entries up to that index are not durable yet.

use openraft::raft::SnapshotResponse;

use crate::config::Types;
use crate::machine::checkpoint::GroupSnapshot;
use crate::replica::inner::ReplicaInner;
use crate::replication::messages::{Append, RaftVote};

/// Returns when the replica's state up to the snapshot is durable, or the vote is rejected.
/// Returns `None` if the replica has stopped.
pub(super) async fn install(
    group: &ReplicaInner,
    vote: RaftVote,
    snapshot: GroupSnapshot,
) -> Option<SnapshotResponse<Types>> {
    let core = group.raft.instance.wake().await?;
    let _exclusive = group.progress.install_gate.write().await;
    // openraft responds to an empty append once every write that it has accepted is durable.
    let barrier = Append {
        vote,
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    core.append_entries(barrier).await.ok()?;
    core.install_full_snapshot(vote, snapshot).await.ok()
}
