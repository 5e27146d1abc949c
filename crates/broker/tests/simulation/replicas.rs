//! Checks of the replicas after the last write. They read each replica directly, followers too.

use drave_broker::simulated_broker::{ReplicaState, SimulatedBroker};
use drave_client::Record;
use drave_metadata::state::feature_level::KNOWN;
use drave_protocol::batches::Batches;

use super::cluster::{Cluster, STATE, TopicPartition};
use super::history::records_of;

/// Returns the state of a partition's first replica, once all replicas have completed the last
/// permit, have no open transaction, and have the same records. Otherwise returns how they differ.
pub(crate) fn settled(cluster: &Cluster, place: TopicPartition) -> Result<ReplicaState, String> {
    let mut replicas = cluster.replicas(place)?;
    let first = progress(&replicas[0]);
    let is_settled = replicas
        .iter()
        .all(|it| is_idle(place, it) && progress(it) == first);
    if !is_settled {
        let states = replicas.iter().map(|it| (progress(it), it.compaction));
        return Err(format!(
            "{place:?} has open transactions, a pending permit or replicas that differ (start, \
             stable, end, permit, clean point): {:?}",
            states.collect::<Vec<_>>()
        ));
    }
    check_same_records(&replicas).map_err(|error| format!("{place:?}: {error:#}"))?;
    Ok(replicas.swap_remove(0))
}

fn is_idle(place: TopicPartition, replica: &ReplicaState) -> bool {
    let compaction = replica.compaction;
    replica.last_stable_offset == replica.high_watermark
        && compaction.completed_permit == compaction.last_permit
        && (place.0 != STATE || compaction.completed_permit > 0)
}

/// The values that are equal on all idle replicas.
fn progress(replica: &ReplicaState) -> (i64, i64, i64, u64, i64) {
    (
        replica.log_start_offset,
        replica.last_stable_offset,
        replica.high_watermark,
        replica.compaction.last_permit,
        replica.compaction.clean_offset,
    )
}

/// Compares the bytes of the batches after the compacted prefixes, and the records of all batches.
/// The prefixes may differ in expired tombstones and markers, delete horizons and empty batches.
fn check_same_records(replicas: &[ReplicaState]) -> anyhow::Result<()> {
    let states = replicas.iter().map(|it| it.compaction);
    let prefix_end = states.clone().map(|it| it.prefix_end).max().unwrap();
    let expired_end = states.map(|it| it.expired_end).max().unwrap();
    let first = &replicas[0];
    let expected = required_records(first, expired_end)?;
    for (node, replica) in replicas.iter().enumerate().skip(1) {
        anyhow::ensure!(
            batches_from(replica, prefix_end).eq(batches_from(first, prefix_end)),
            "nodes 0 and {node} have different batches from offset {prefix_end} on"
        );
        let records = required_records(replica, expired_end)?;
        anyhow::ensure!(
            records == expected,
            "nodes 0 and {node} have {} and {} records, and first differ in {:?}",
            expected.len(),
            records.len(),
            expected
                .iter()
                .zip(&records)
                .find(|(one, other)| one != other)
        );
    }
    Ok(())
}

fn batches_from(replica: &ReplicaState, offset: i64) -> impl Iterator<Item = &[u8]> {
    let batches = Batches::of(&replica.batches).filter(move |it| it.base_offset() >= offset);
    batches.map(|it| it.bytes)
}

/// Returns the records and markers that every replica must have, each with its producer id.
fn required_records(
    replica: &ReplicaState,
    expired_end: i64,
) -> anyhow::Result<Vec<(i64, Record)>> {
    let mut required = Vec::new();
    for batch in drave_client::batches(replica.batches.clone())? {
        for record in drave_client::records(&batch)? {
            let can_expire = batch.is_control() || record.value.is_none();
            let is_expired = can_expire && record.offset < expired_end;
            if record.offset >= replica.log_start_offset && !is_expired {
                required.push((batch.producer_id, record));
            }
        }
    }
    Ok(required)
}

/// Fails unless all brokers have applied the same entries of the metadata and of each coordinator,
/// and the cluster has reached the highest feature level.
pub(crate) fn check_internal_groups(cluster: &Cluster) -> Result<(), String> {
    let brokers = cluster.brokers();
    let applied: Vec<_> = brokers.iter().map(|it| it.internal_applied()).collect();
    if applied.iter().any(|of_broker| *of_broker != applied[0]) {
        return Err(format!(
            "a replica stays behind (group, applied): {applied:?}"
        ));
    }
    let mut levels = brokers.iter().map(|it| it.image().feature_level.0);
    match levels.find(|level| *level != KNOWN.max) {
        Some(level) => Err(format!("the cluster stays at feature level {level}")),
        None => Ok(()),
    }
}

/// Checks on each replica that a read at any offset returns the same batch as a full read.
pub(crate) fn check_every_offset(cluster: &Cluster, place: TopicPartition) -> Result<(), String> {
    for (node, broker) in cluster.brokers().iter().enumerate() {
        let checked = check_reads(broker, place);
        checked.map_err(|error| format!("{place:?} on node {node}: {error:#}"))?;
    }
    Ok(())
}

fn check_reads(broker: &SimulatedBroker, (topic, partition): TopicPartition) -> anyhow::Result<()> {
    let state = broker.replica(topic, partition)?;
    let all = drave_client::batches(state.batches)?;
    for offset in state.log_start_offset..state.high_watermark {
        let read = drave_client::batches(broker.first_batch(topic, partition, offset)?)?;
        let expected = all.get(all.partition_point(|batch| batch.last_offset < offset));
        let [read, expected] = [read.first(), expected]
            .map(|batch| batch.map(|batch| (batch.last_offset, records_of(batch))));
        anyhow::ensure!(
            read.is_some() && read == expected,
            "a read at offset {offset} got {read:?} instead of {expected:?}"
        );
    }
    Ok(())
}
