//! [`Synced`]: the leader's view of how far each voter has synced the group's log.

use crate::openraft::ServerState;
use crate::openraft::instance::{Changes, Metrics};
use crate::replica::handle::Replica;
use crate::replica::votes::common_end;
use crate::types::ReplicaId;

/// Index of the first leader's first entry, which follows the initial membership.
const FIRST_LEADER_INDEX: u64 = 1;

/// Watches how far the voters of a group have synced.
pub struct Synced {
    replica: Replica,
    changes: Changes<Metrics>,
}

impl Synced {
    /// Index after the last entry that `count` voters have synced, or that all voters have synced
    /// if there are fewer than `count`. `None` unless this replica leads `term`, whether or not it
    /// may serve.
    pub fn end(&self, term: u64, count: usize) -> Option<u64> {
        self.replica.inner.raft.instance.metrics(|metrics| {
            if metrics.state != ServerState::Leader || metrics.current_term != term {
                return None;
            }
            let known = metrics.replication.as_ref()?;
            let voters = metrics.membership_config.membership().voter_ids();
            let ends = voters.map(|voter| {
                let last = known.get(&voter).and_then(Option::as_ref);
                last.map_or(0, |id| id.index() + 1)
            });
            Some(common_end(ends.collect(), count))
        })
    }

    /// Waits for a change. Returns `false` if the replica is closed.
    pub async fn changed(&mut self) -> bool {
        tokio::select! {
            biased;
            is_running = self.changes.next() => is_running,
            () = self.replica.inner.closed() => false,
        }
    }
}

impl Replica {
    /// Watches how far the voters have synced, while this replica leads.
    pub fn synced(&self) -> Synced {
        Synced {
            replica: self.clone(),
            changes: self.inner.raft.instance.metrics_changes(),
        }
    }

    /// Returns the followers that have not acknowledged an entry of this leader's term, and so may
    /// lack entries from before the election. The list is empty for a new group.
    pub fn followers_behind_election(&self) -> Vec<ReplicaId> {
        self.inner.raft.instance.metrics(|metrics| {
            if metrics.last_log_index <= Some(FIRST_LEADER_INDEX) {
                return Vec::new();
            }
            let followers = metrics.replication.iter().flatten();
            let behind = followers.filter(|(replica, last)| {
                let term = last.as_ref().map(|id| id.committed_leader_id().term);
                **replica != self.inner.replica && term < Some(metrics.current_term)
            });
            behind.map(|(replica, _)| *replica).collect()
        })
    }

    /// Term of the last entry that this replica has applied.
    pub fn applied_term(&self) -> u64 {
        self.inner.progress.applied_term()
    }

    /// Returns the first index that is known to have been on fewer than `count` voters when this
    /// replica was elected for `term`, if any. A voter that did not vote is assumed to have had
    /// every entry.
    pub fn first_underreplicated_index(&self, term: u64, count: usize) -> Option<u64> {
        let voters = self.voters().into_iter();
        (self.inner.network.votes).first_underreplicated_index(term, count, voters)
    }
}
