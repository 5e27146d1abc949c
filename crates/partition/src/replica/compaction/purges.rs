//! [`PurgeRequests`]: tells the purger which logs the cleaner has shortened.
//!
//! A pass writes no Raft entry, so its replica may look idle.

use std::collections::BTreeSet;
use std::sync::Mutex;

use drave_raft::GroupId;
use drave_storage::Unpoisoned;
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct PurgeRequests {
    groups: Mutex<BTreeSet<GroupId>>,
    requested: Notify,
}

impl PurgeRequests {
    pub(crate) fn request(&self, group: GroupId) {
        self.groups.lock().unpoisoned().insert(group);
        self.requested.notify_one();
    }

    /// Waits for a request, and returns all requested groups. Cancelling the wait loses none.
    pub(crate) async fn take(&self) -> BTreeSet<GroupId> {
        self.requested.notified().await;
        std::mem::take(&mut self.groups.lock().unpoisoned())
    }
}
