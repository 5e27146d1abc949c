//! [`WantedLeaders`]: the queue of groups that `crate::node::wanted_leaders` names to all brokers.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use drave_storage::{GroupId, Unpoisoned};
use tokio::sync::Notify;
use tokio::time::Instant;

/// A group is named at most once in this time.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Groups {
    unsent: Vec<u64>,
    /// The groups that were wanted since `since`.
    recent: BTreeSet<GroupId>,
    since: Option<Instant>,
}

/// The groups without a leader that a client waits for.
#[derive(Default)]
pub(crate) struct WantedLeaders {
    groups: Mutex<Groups>,
    wake: Notify,
}

impl WantedLeaders {
    pub(crate) fn add(&self, group: GroupId) {
        let mut groups = self.groups.lock().unpoisoned();
        if groups.since.is_none_or(|it| it.elapsed() >= REPEAT_AFTER) {
            (groups.recent, groups.since) = (BTreeSet::new(), Some(Instant::now()));
        }
        if groups.recent.insert(group) {
            groups.unsent.push(group.0);
            self.wake.notify_one();
        }
    }

    /// Waits for groups that have not been named to the other brokers yet, and returns them.
    pub(crate) async fn next(&self) -> Vec<u64> {
        self.wake.notified().await;
        std::mem::take(&mut self.groups.lock().unpoisoned().unsent)
    }
}
