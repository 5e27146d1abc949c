//! Decides when a reassignment may erase the old replicas of a compacted partition.
//!
//! A new replica becomes a voter when it has the Raft log, even if it lacks the prefix of the last
//! confirmed round. With a full disk, it then purges that round's deleted input and relies on a
//! copy of the prefix. If the old replicas were erased first, no replica could finish the round.

use std::time::Duration;

use drave_storage::Unpoisoned;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::peers;
use crate::replica::Partition;
use crate::requests::Partitions;

/// How long a reassignment waits for an unreachable replica that may have the only usable prefix.
pub(super) const ABSENT_SOURCE_WAIT: Duration = Duration::from_secs(600);

/// Whether the voters need the prefix of an old replica. `replica` is the leader, and `brokers`
/// have the other replicas.
pub(super) async fn needs_old_replicas(
    partitions: &Partitions,
    replica: &Partition,
    brokers: Vec<u32>,
) -> bool {
    let confirmed = replica.view.read().rounds.last_confirmed();
    let (mut new, mut old, voters) = (replica.log.prefix().round, 0, replica.group.voters());
    let request = |it| async move { (it, peers::prefix(partitions, replica, it, None).await) };
    let mut responses: FuturesUnordered<_> = brokers.into_iter().map(request).collect();
    while new < confirmed
        && let Some((broker, prefix)) = responses.next().await
    {
        let is_voter = voters.iter().any(|it| it.broker == broker);
        let newest = if is_voter { &mut new } else { &mut old };
        *newest = prefix.map_or(0, |it| it.round).max(*newest);
    }
    let mut absent_since = replica.compaction.absent_since.lock().unpoisoned();
    has_to_wait([confirmed, new, old], &mut absent_since, Instant::now())
}

/// `new` and `old` are the newest rounds that a voter and an old replica serve. `absent_since` is
/// a confirmed round, and the time since which no replica has offered that round to the voters.
fn has_to_wait(
    [confirmed, new, old]: [u64; 3],
    absent_since: &mut Option<(u64, Instant)>,
    now: Instant,
) -> bool {
    absent_since.take_if(|it| it.0 != confirmed || old > new);
    // An old replica that is down may have the prefix, but must not block the reassignment.
    new < confirmed && now - absent_since.get_or_insert((confirmed, now)).1 < ABSENT_SOURCE_WAIT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_replicas_stay_while_they_may_have_the_only_confirmed_prefix() {
        let (mut absent_since, start) = (None, Instant::now());
        let mut waits = |rounds, seconds| {
            let now = start + Duration::from_secs(seconds);
            has_to_wait(rounds, &mut absent_since, now)
        };
        assert!(!waits([0, 0, 0], 0) && !waits([2, 2, 2], 0));
        assert!(waits([2, 1, 2], 0) && waits([2, 1, 2], 1_000));
        // The old replica restarts, and then stays down.
        assert!(waits([2, 1, 0], 1_001) && waits([2, 1, 0], 1_599));
        assert!(!waits([2, 1, 0], 1_600) && !waits([2, 1, 1], 1_601));
        assert!(waits([3, 1, 0], 1_602), "another round has its own wait");
    }
}
