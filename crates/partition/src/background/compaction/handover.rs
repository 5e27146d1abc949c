//! Decides whether a reassignment still needs the old replicas of a compacted partition.
//!
//! A new replica can have the whole Raft log and still lack the prefix of the last confirmed round.
//! With a full disk, it then purges that round's deleted input and relies on a copy of the prefix.
//! If the old replicas were erased first, no replica could finish the round.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::peers;
use crate::replica::Partition;
use crate::requests::Partitions;

/// Whether an old replica has the prefix of the last confirmed round, and no broker in `remaining`
/// has it. `replica` is the leader, and `others` have the other replicas.
///
/// An unreachable replica does not delay the reassignment. A majority has confirmed the round, so
/// one of the old voters that the leader reaches has computed the prefix.
pub(super) async fn needs_old_replicas(
    partitions: &Partitions,
    replica: &Partition,
    others: Vec<u32>,
    remaining: &[u32],
) -> bool {
    let confirmed = replica.view.read().rounds.last_confirmed();
    // The next prefix is read first, because it may become the current prefix at any time.
    let has_next = (replica.compaction.next()).is_some_and(|it| it.round >= confirmed);
    let has_current = replica.log.prefix().round >= confirmed;
    if confirmed == 0 || (has_current && remaining.contains(&partitions.broker())) {
        return false;
    }
    let mut is_on_old = (has_current || has_next) && !remaining.contains(&partitions.broker());
    let request = |it| async move { (it, peers::prefix(partitions, replica, it, None).await) };
    let mut responses: FuturesUnordered<_> = others.into_iter().map(request).collect();
    while let Some((broker, prefix)) = responses.next().await {
        if prefix.is_some_and(|it| it.round >= confirmed) {
            if remaining.contains(&broker) {
                return false;
            }
            is_on_old = true;
        }
    }
    is_on_old
}
