//! Decides whether a replica compacts in pieces or in [rounds](super::rounds).

use drave_metadata::state::feature_level::LOCAL_COMPACTION;

use crate::replica::Partition;
use crate::requests::Partitions;

/// Whether the cluster has reached feature level 16. This broker's metadata can be older than the
/// replica's log or prefix.
pub(super) fn is_in_pieces(partitions: &Partitions, replica: &Partition) -> bool {
    partitions.image().feature_level >= LOCAL_COMPACTION
        || replica.view.read().permits.last().is_some()
        || replica.log.prefix().is_in_pieces()
}

/// Whether a round is not confirmed yet, so that no replica may have its result.
pub(crate) fn has_open_round(partitions: &Partitions, replica: &Partition) -> bool {
    let is_open = replica.view.read().rounds.unconfirmed().is_some();
    is_open && !is_in_pieces(partitions, replica)
}

/// Whether the replica has yet to run a round, which reads from the log start offset of its order.
pub(crate) fn has_pending_round(partitions: &Partitions, replica: &Partition) -> bool {
    let last = replica.view.read().rounds.last();
    last > replica.log.prefix().status.completed.number && !is_in_pieces(partitions, replica)
}
