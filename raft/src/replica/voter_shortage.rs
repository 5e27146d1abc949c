//! Detects a recovered group that would commit with fewer copies than its placement promises.
//!
//! A reassignment keeps the old voters until the new ones have caught up. Only a
//! [recovery](crate::quorum_loss) removes voters that the placement still has. From then on the
//! voters only grow towards the placement, so a check before a proposal holds until its commit.

use std::sync::atomic::Ordering;

use crate::recovery::quorum_loss::TERMS_AHEAD;
use crate::replica::handle::Replica;

/// A recovered group has too few voters to acknowledge a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{voters} of {replicas} replicas have the log after a recovery, {needed} are needed: wait for \
     the rebuild, or reassign the partition to fewer replicas"
)]
pub struct VoterShortage {
    voters: usize,
    needed: usize,
    replicas: usize,
}

impl Replica {
    /// Sets the number of assigned replicas. While the group has too few voters for that number, it
    /// refuses every proposal except [maintenance](crate::Command::is_maintenance).
    pub fn promise_replicas(&self, replicas: usize) {
        self.inner
            .promised_replicas
            .store(replicas, Ordering::Relaxed);
    }

    pub(crate) fn lacks_voters(&self) -> bool {
        let replicas = self.inner.promised_replicas.load(Ordering::Relaxed);
        self.voter_shortage(replicas, 1).is_some()
    }

    /// Checks that a majority of this leader's voters is as large as a majority of the assigned
    /// `replicas`, and that there are `synced_min` voters to wait for. Takes no lock.
    pub fn voter_shortage(&self, replicas: usize, synced_min: usize) -> Option<VoterShortage> {
        if self.ready_term()? < TERMS_AHEAD {
            return None;
        }
        let voters = self.inner.network.voters.load().len();
        // An odd number of voters has the same majority as the even number below it.
        let needed = (replicas - replicas % 2).max(synced_min.min(replicas));
        (voters < needed).then_some(VoterShortage {
            voters,
            needed,
            replicas,
        })
    }
}
