//! Starts the retention of tombstones, once no replica can serve the values that they replace.
//!
//! This is the only part of compaction that waits for other replicas.

use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_base::planted_bugs::{SETTLE_ALONE, crash_after, last_step};
use futures_util::future::join_all;
use tracing::debug;

use super::peers;
use crate::replica::Partition;
use crate::requests::Partitions;
use crate::state::command::Command;
use crate::state::compaction::permit::{Expired, Permit};
use crate::state::compaction::permits::{Deadline, Settlement};

impl Partition {
    /// The last permit whose replaced values can never come from this replica again, if any.
    pub(super) fn settled_permit(&self) -> Option<Permit> {
        // A copy can bring back values, and lowers the completed permit only with its first piece.
        if self.compaction.is_copying.load(Ordering::SeqCst) {
            return None;
        }
        // As long as the log has its first entry, a new replica replays it instead of copying.
        let is_purged = self.log.store().state().first_index() > 0;
        Some(self.log.prefix().status.completed).filter(|it| is_purged && it.number > 0)
    }

    /// Whether this replica has completed a permit that is not settled yet.
    pub(super) fn has_unsettled_permit(&self) -> bool {
        let completed = self.log.prefix().status.completed.number;
        let permits = &self.view.read().permits;
        permits.last().is_some() && completed > permits.settled()
    }
}

/// As the leader, settles the last permit that all members have completed.
pub(super) async fn settle(partitions: &Partitions, replica: &Partition, timeout: Duration) {
    let Some(term) = replica
        .group
        .ready_term()
        .filter(|_| replica.has_unsettled_permit())
    else {
        return;
    };
    let Some(permit) = completed_by_all(partitions, replica).await else {
        return;
    };
    if permit.number <= replica.view.read().permits.settled() {
        return;
    }
    crash_after(last_step::COLLECTED);
    let registry = partitions.registry();
    let configs = registry
        .by_name(&replica.topic)
        .and_then(|it| it.settings.compaction);
    let retention_ms = permit
        .delete_retention_ms()
        .max(configs.map_or(0, |it| it.delete_retention_ms));
    let deadline = Deadline {
        at_ms: partitions.now_ms().saturating_add(retention_ms),
        expires: Expired {
            end_offset: permit.end_offset(),
            delete_horizon: permit.delete_horizon,
        },
    };
    let settlement = Settlement {
        term,
        number: permit.number,
        deadline,
    };
    if let Err(error) = replica
        .group
        .propose(Command::Settle(settlement), timeout)
        .await
    {
        debug!(group = %replica.group(), %error, "can't settle a compaction, retrying");
    }
}

async fn completed_by_all(partitions: &Partitions, replica: &Partition) -> Option<Permit> {
    // The leader answers first. A member that it adds or serves later then copies a prefix that is
    // at least as clean.
    let own = replica.settled_permit()?;
    if SETTLE_ALONE.is_planted() {
        return Some(own);
    }
    let status = replica.group.status();
    let mut others = [status.voters, status.learners].concat();
    others.retain(|it| *it != replica.group.replica());
    if !status.members_committed || partitions.count_alive(&others) < others.len() {
        return None;
    }
    let requests = others
        .iter()
        .map(|it| peers::completed(partitions, replica, *it));
    let responses = join_all(requests).await;
    responses
        .into_iter()
        .try_fold(own, |all, it| Some(all.earlier(it?)))
}
