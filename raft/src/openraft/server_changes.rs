//! Reports when an instance's leader, term or members change.
//!
//! openraft's server metrics also change with each append on a follower. A task beside the Raft
//! core filters out those changes, so that an append wakes no other tokio task.

use openraft::async_runtime::{WatchReceiver, WatchSender};
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::WatchReceiverOf;

use crate::openraft::config::Types;
use crate::openraft::runtime::Tasks;

/// The leader, the term, the members, and the time of the last append.
pub(crate) type ServerMetrics = RaftServerMetrics<Types>;

/// Returns a channel that signals each relevant change of `server`, and closes with it.
pub(super) fn watch(
    tasks: &Tasks,
    mut server: WatchReceiverOf<Types, ServerMetrics>,
) -> WatchReceiverOf<Types, ()> {
    let (changed, changes) = Types::watch_channel(());
    let mut known = server.borrow_and_update().clone();
    tasks.spawn(Box::pin(async move {
        while server.changed().await.is_ok() {
            let current = server.borrow_and_update();
            known.last_leader_contact = current.last_leader_contact;
            if known != *current {
                known.clone_from(&current);
                changed.send_if_modified(|()| true);
            }
        }
    }));
    changes
}
