//! The definition of a replica that has *caught up*: it could take part in a commit within about a
//! second. Promotions, leadership transfers and the ISR all use it.

use std::time::Duration;

use crate::limits::CAUGHT_UP_LAG;
use crate::replica::inner::ReplicaInner;
use crate::types::ReplicaId;

impl ReplicaInner {
    /// Whether a follower of this leader has caught up. Its broker may be down.
    pub(crate) fn has_caught_up(&self, follower: ReplicaId) -> bool {
        let mut ends = self.raft.follower_ends().into_iter();
        ends.any(|(it, end)| it == follower && self.is_recent_end(end))
    }

    /// Whether a log that ends before the index `end` lacks only recently committed entries.
    /// Uncommitted entries do not count, because their number grows with the load.
    pub(super) fn is_recent_end(&self, end: u64) -> bool {
        let lag = self.network.log.lag(end);
        let lag_max = || {
            self.transport
                .extended(CAUGHT_UP_LAG + self.commit_latency())
        };
        end > 0 && (lag <= CAUGHT_UP_LAG || lag <= lag_max())
    }

    /// How long a durable write takes on a majority. Equal disks finish it at different times.
    fn commit_latency(&self) -> Duration {
        let (flow, voters) = (&self.network.flow, self.network.voters.load());
        let mut latencies = Vec::from_iter(voters.iter().map(|it| flow.latency_of(it.broker)));
        latencies.sort_unstable();
        latencies.get(voters.len() / 2).copied().unwrap_or_default()
    }
}
