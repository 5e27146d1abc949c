//! Lets a follower with a full disk adopt its next prefix before the confirmation reaches it.
//!
//! The confirmation of a round is a log entry, and a follower with a full disk can't store the
//! preceding entries. The follower would keep both the input and the result of the round, and a
//! deletion would not trim that result. A leader serves only a confirmed prefix, so the follower
//! queries its leader.

use std::sync::Arc;

use tracing::debug;

use super::copies::replace;
use super::peers;
use crate::replica::Partition;
use crate::requests::Partitions;
use crate::state::log::ReadError;
use crate::state::log::prefix::Prefix;

/// Replaces the prefix with the next one if the leader's prefix shows that it is confirmed. The
/// caller holds [`crate::replica::compaction::progress::Progress::busy`].
pub(super) async fn adopt_if_confirmed(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
) -> Result<(), ReadError> {
    let applied = replica.group.status().applied;
    let next = (replica.compaction.next()).filter(|next| is_reached(next, applied));
    let (Some(next), Some(leadership)) = (next, partitions.leadership(replica.group())) else {
        return Ok(());
    };
    let leaders = peers::prefix(partitions, replica, leadership.leader.broker, None).await;
    if leaders.is_some_and(|leaders| is_confirmed(&next, &leaders)) {
        replace(partitions, replica).await?;
        debug!(group = %replica.group(), round = next.round, "adopted a compacted log early");
    }
    Ok(())
}

/// Whether every entry that `next` replaces is applied. A copied prefix can end after the log.
fn is_reached(next: &Prefix, applied: Option<u64>) -> bool {
    applied.is_some_and(|applied| next.end.index.0 <= applied + 1)
}

/// A later round on the leader implies that `next` is confirmed. If `next` differs from the
/// majority's result, the later round's result differs too, and is then replaced with a copy.
fn is_confirmed(next: &Prefix, leaders: &Prefix) -> bool {
    leaders.round > next.round || (leaders.round, leaders.digest) == (next.round, next.digest)
}

#[cfg(feature = "simulation")]
impl Partitions {
    /// Adopts the next prefix as a follower with a full disk would. Simulated disks are never full.
    pub async fn adopt_early(self: &Arc<Self>, replica: &Arc<Partition>) {
        if let Ok(_busy) = replica.compaction.busy.try_lock()
            && let Err(error) = adopt_if_confirmed(self, replica).await
        {
            debug!(group = %replica.group(), %error, "can't adopt a compacted log early");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix(round: u64, digest: u64) -> Prefix {
        Prefix {
            round,
            digest,
            ..Prefix::default()
        }
    }

    #[test]
    fn a_prefix_is_confirmed_only_if_the_leader_has_the_same_or_a_later_prefix() {
        let confirms = |round, digest| is_confirmed(&prefix(3, 7), &prefix(round, digest));
        assert!(confirms(3, 7) && confirms(4, 8));
        assert!(!confirms(3, 8) && !confirms(2, 7) && !confirms(0, 0));
    }

    #[test]
    fn a_prefix_that_ends_after_the_applied_entries_is_not_adopted() {
        let mut next = prefix(3, 7);
        next.end.index.0 = 10;
        let reached = [None, Some(8), Some(9), Some(10)].map(|applied| is_reached(&next, applied));
        assert_eq!(reached, [false, false, true, true]);
    }
}
