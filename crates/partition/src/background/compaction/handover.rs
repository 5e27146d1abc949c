//! Decides whether a reassignment still needs the old replicas of a compacted partition.
//!
//! A new replica can have the whole Raft log and still lack the prefix of the last confirmed round.
//! With a full disk, it then purges that round's deleted input and relies on a copy of the prefix.
//! If the old replicas were erased first, no replica could finish the round.

use drave_storage::Unpoisoned;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::peers;
use crate::replica::Partition;
use crate::requests::Partitions;

/// Whether only old replicas have the prefix of a confirmed round. `replica` is the leader,
/// `others` have the other replicas, and the `remaining` brokers keep theirs.
///
/// See [`drave_raft::SideData::needs_old_replicas`] for `wait`.
pub(super) async fn needs_old_replicas(
    partitions: &Partitions,
    replica: &Partition,
    others: Vec<u32>,
    remaining: &[u32],
    wait: Option<u64>,
) -> bool {
    let awaited = &replica.compaction.awaited_round;
    let confirmed = replica.view.read().rounds.last_confirmed();
    let round = round_to_check(*awaited.lock().unpoisoned(), wait, confirmed);
    let waits = round > 0 && is_only_on_old(partitions, replica, round, others, remaining).await;
    *awaited.lock().unpoisoned() = wait.filter(|_| waits).map(|wait| (wait, round));
    waits
}

/// A `wait` is for the round that was the last one when it began. The old voters continue to
/// confirm rounds, and a slower replica would never have the last one.
fn round_to_check(awaited: Option<(u64, u64)>, wait: Option<u64>, confirmed: u64) -> u64 {
    let awaited = awaited.filter(|it| Some(it.0) == wait);
    awaited.map_or(confirmed, |it| it.1)
}

/// An unreachable replica does not count, because its broker may never return. Before the voters
/// change, the leader reaches a majority of them, and thus one that has confirmed the `round`.
async fn is_only_on_old(
    partitions: &Partitions,
    replica: &Partition,
    round: u64,
    others: Vec<u32>,
    remaining: &[u32],
) -> bool {
    // The next prefix is read first, because it may become the current prefix at any time.
    let has_next = (replica.compaction.next()).is_some_and(|it| it.round >= round);
    let has_current = replica.log.prefix().round >= round;
    if has_current && remaining.contains(&partitions.broker()) {
        return false;
    }
    let mut is_on_old = (has_current || has_next) && !remaining.contains(&partitions.broker());
    let request = |it| async move {
        let has_next =
            !remaining.contains(&it) && peers::has_result(partitions, replica, it, round).await;
        let current = peers::prefix(partitions, replica, it, None).await;
        (it, has_next || current.is_some_and(|it| it.round >= round))
    };
    let mut responses: FuturesUnordered<_> = others.into_iter().map(request).collect();
    while let Some((broker, has_round)) = responses.next().await {
        if has_round {
            if remaining.contains(&broker) {
                return false;
            }
            is_on_old = true;
        }
    }
    is_on_old
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_wait_accepts_an_earlier_round() {
        let awaited = Some((70, 5));
        assert_eq!(round_to_check(awaited, Some(70), 9), 5);
        assert_eq!(round_to_check(awaited, Some(71), 9), 9);
        assert_eq!(round_to_check(awaited, None, 9), 9);
    }
}
