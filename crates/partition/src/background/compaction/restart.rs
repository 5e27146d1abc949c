//! Restarts a round that no replica can run, because an entry of its input is corrupt on all of
//! them. Such a round would block all later rounds, the purges and new replicas.
//!
//! A replica keeps the result of a round until a majority has decided on its digest. Results from
//! two inputs could prevent that majority, so the leader first checks that no voter has the entry.

use std::sync::Arc;

use futures_util::future::join_all;
use tracing::{debug, info};

use super::leader::PROPOSE_TIMEOUT;
use super::peers;
use crate::replica::Partition;
use crate::requests::Partitions;
use crate::state::command::Command;
use crate::state::compaction::round::{Order, Round};
use crate::state::log::ReadError;
use crate::state::log::position::Offset;
use crate::state::machine::Reply;

/// Restarts the open round from the log start offset, if the corrupt entry at `index` is deleted
/// and cannot be repaired.
pub(super) async fn restart_after(
    partitions: &Partitions,
    replica: &Partition,
    input: &Round,
    index: u64,
) -> Result<(), ReadError> {
    let (log, start) = (Arc::clone(&replica.log), replica.view.log_start_offset());
    if start <= input.start_offset || !replica.group.is_unrepaired(index) {
        return Ok(());
    }
    let first = partitions.run_blocking(move || log.entry_at(Offset(start)));
    if first.await?.index.0 <= index {
        return Ok(());
    }
    let voters = replica.group.voters();
    let others = voters.iter().filter(|it| **it != replica.group.replica());
    let responses = others.map(|it| peers::is_unrepaired(partitions, replica, it.broker, index));
    if !is_lost(&join_all(responses).await) {
        return Ok(());
    }
    // Consumers get the whole `delete.retention.ms` for tombstones, however long the round waited.
    let registry = partitions.registry();
    let configs = (registry.by_name(&replica.topic)).and_then(|it| it.settings.compaction);
    let horizon = configs.map(|it| partitions.now_ms().saturating_add(it.delete_retention_ms));
    let command = Command::RestartRound(Order {
        delete_horizon: horizon.unwrap_or(0).max(input.order.delete_horizon),
        ..input.order
    });
    let (topic, partition) = (&replica.topic, replica.index);
    let proposed = replica.group.propose(command, PROPOSE_TIMEOUT).await;
    match proposed.map(|it| it.reply) {
        Ok(Reply::Cleaning(true)) => {
            info!(
                topic,
                partition, index, "log compaction continues after a deleted corrupt entry"
            );
        }
        reply => debug!(topic, partition, ?reply, "can't restart log compaction"),
    }
    Ok(())
}

/// Whether the leader may give up an entry that it cannot repair. `others` says for each other
/// voter whether it cannot repair the entry either, or is `None` if the voter is down or lags.
fn is_lost(others: &[Option<bool>]) -> bool {
    let unrepaired = 1 + others.iter().filter(|it| **it == Some(true)).count();
    !others.contains(&Some(false)) && 2 * unrepaired > others.len() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_lost_only_if_a_majority_lacks_it_and_no_voter_may_have_it() {
        let (lacks, has) = (Some(true), Some(false));
        for others in [&[][..], &[lacks], &[lacks, None], &[lacks, lacks, None]] {
            assert!(is_lost(others), "{others:?}");
        }
        for others in [&[None][..], &[has], &[lacks, has], &[lacks, None, None]] {
            assert!(!is_lost(others), "{others:?}");
        }
    }
}
