//! Decides whether a reassignment still needs the old replicas of a compacted partition.
//!
//! A new replica can have the whole Raft log and still lack the prefix of the last confirmed round.
//! With a full disk, it then purges that round's deleted input and relies on a copy of the prefix.
//! If the old replicas were erased first, no replica could finish the round.

use std::time::Duration;

use drave_storage::Unpoisoned;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::peers;
use crate::replica::Partition;
use crate::requests::Partitions;

/// How long to wait for an unreachable replica when no other replica has a usable prefix.
pub(super) const ABSENT_SOURCE_WAIT: Duration = Duration::from_secs(600);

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
    let found = match round {
        0 => Some(false),
        _ => is_only_on_old(partitions, replica, round, others, remaining).await,
    };
    // Before the voters change, the leader reaches a majority of them, and thus one that has
    // confirmed the round. After the change, all old replicas can be unreachable.
    let term = replica.group.ready_term().unwrap_or_default();
    let absent = (found.is_none() && wait.is_none()).then_some([term, round]);
    let mut absent_since = replica.compaction.absent_since.lock().unpoisoned();
    let waits = awaits_absent(absent, &mut absent_since, Instant::now()) || found == Some(true);
    *awaited.lock().unpoisoned() = wait.filter(|_| waits).map(|wait| (wait, round));
    waits
}

/// A `wait` is for the round that was the last one when it began. The old voters continue to
/// confirm rounds, and a slower replica would never have the last one.
fn round_to_check(awaited: Option<(u64, u64)>, wait: Option<u64>, confirmed: u64) -> u64 {
    let awaited = awaited.filter(|it| Some(it.0) == wait);
    awaited.map_or(confirmed, |it| it.1)
}

/// Whether to wait for an unreachable old replica. The wait is limited, because that broker may
/// never return. `key` is the leader's term and the round: the broker may return between two terms.
fn awaits_absent(
    key: Option<[u64; 2]>,
    since: &mut Option<([u64; 2], Instant)>,
    now: Instant,
) -> bool {
    since.take_if(|it| Some(it.0) != key);
    key.is_some_and(|key| now - since.get_or_insert((key, now)).1 < ABSENT_SOURCE_WAIT)
}

/// Returns `None` if no reachable replica has the `round`, and an old replica is unreachable.
async fn is_only_on_old(
    partitions: &Partitions,
    replica: &Partition,
    round: u64,
    others: Vec<u32>,
    remaining: &[u32],
) -> Option<bool> {
    // The next prefix is read first, because it may become the current prefix at any time.
    let has_next = (replica.compaction.next()).is_some_and(|it| it.round >= round);
    let has_current = replica.log.prefix().round >= round;
    if has_current && remaining.contains(&partitions.broker()) {
        return Some(false);
    }
    let mut is_absent = false;
    let mut is_on_old = (has_current || has_next) && !remaining.contains(&partitions.broker());
    let request = |it| async move {
        let has_next =
            !remaining.contains(&it) && peers::has_result(partitions, replica, it, round).await;
        let current = peers::prefix(partitions, replica, it, None).await;
        let has_current = current.map(|it| it.round >= round);
        (it, if has_next { Some(true) } else { has_current })
    };
    let mut responses: FuturesUnordered<_> = others.into_iter().map(request).collect();
    while let Some((broker, has_round)) = responses.next().await {
        match (has_round, remaining.contains(&broker)) {
            (Some(true), true) => return Some(false),
            (Some(true), false) => is_on_old = true,
            (None, false) => is_absent = true,
            _ => {}
        }
    }
    (is_on_old || !is_absent).then_some(is_on_old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_an_unreachable_old_replica_is_limited() {
        let (mut since, start) = (None, Instant::now());
        let mut waits = |key, seconds| {
            let now = start + Duration::from_secs(seconds);
            awaits_absent(key, &mut since, now)
        };
        let [first, next_round, next_term] = [[1, 2], [1, 3], [2, 3]].map(Some);
        assert!(waits(first, 0) && waits(first, 599) && !waits(first, 600));
        assert!(waits(next_round, 601) && waits(next_term, 1_300));
        assert!(!waits(None, 2_000) && waits(next_term, 2_001));
    }

    #[test]
    fn only_the_same_wait_accepts_an_earlier_round() {
        let awaited = Some((70, 5));
        assert_eq!(round_to_check(awaited, Some(70), 9), 5);
        assert_eq!(round_to_check(awaited, Some(71), 9), 9);
        assert_eq!(round_to_check(awaited, None, 9), 9);
    }
}
