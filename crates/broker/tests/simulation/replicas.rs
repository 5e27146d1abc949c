//! Checks of the replicas after the last write. They read each replica directly, followers too.

use drave_broker::simulated_broker::ReplicaState;

use super::cluster::{Cluster, STATE, TopicPartition};
use super::history::records_of;

/// Returns a partition's state once its replicas are equal, and have no open transaction or pending
/// compaction round. Otherwise returns how they differ.
pub(crate) fn settled(cluster: &Cluster, place: TopicPartition) -> Result<ReplicaState, String> {
    let mut replicas = cluster.replicas(place)?;
    let first = &replicas[0];
    if first.last_stable_offset == first.high_watermark
        && !first.has_open_round
        && (place.0 != STATE || first.cleaned.0 > 0)
        && replicas.iter().all(|replica| replica == first)
    {
        return Ok(replicas.swap_remove(0));
    }
    let states = replicas.iter().map(|it| {
        let offsets = (
            it.log_start_offset,
            it.last_stable_offset,
            it.high_watermark,
        );
        (offsets, it.cleaned, it.has_open_round, it.batches.len())
    });
    Err(format!(
        "{place:?} has open transactions, an open round or replicas that differ (start, stable, \
         end; round, digest; open round; bytes): {:?}",
        states.collect::<Vec<_>>()
    ))
}

/// Fails unless all brokers have applied the same entries of the metadata and of each coordinator.
pub(crate) fn check_internal_groups(cluster: &Cluster) -> Result<(), String> {
    let brokers = cluster.brokers();
    let applied: Vec<_> = brokers.iter().map(|it| it.internal_applied()).collect();
    if applied.iter().all(|of_broker| *of_broker == applied[0]) {
        Ok(())
    } else {
        Err(format!(
            "a replica stays behind (group, applied): {applied:?}"
        ))
    }
}

/// Checks on each replica that a read at any offset returns the same batch as a full read.
pub(crate) fn check_every_offset(
    cluster: &Cluster,
    place: TopicPartition,
    state: &ReplicaState,
) -> Result<(), String> {
    let decode = |bytes| drave_client::batches(bytes).map_err(|it| format!("{place:?}: {it}"));
    let all = decode(state.batches.clone())?;
    for (node, broker) in cluster.brokers().iter().enumerate() {
        for offset in state.log_start_offset..state.high_watermark {
            let failed = |what| format!("{place:?} on node {node} at offset {offset}: {what}");
            let read = broker.first_batch(place.0, place.1, offset);
            let read = decode(read.map_err(|error| failed(format!("{error:#}")))?)?;
            let expected = all.get(all.partition_point(|batch| batch.last_offset < offset));
            let [read, expected] = [read.first(), expected]
                .map(|batch| batch.map(|batch| (batch.last_offset, records_of(batch))));
            if read.is_none() || read != expected {
                return Err(failed(format!("got {read:?} instead of {expected:?}")));
            }
        }
    }
    Ok(())
}
