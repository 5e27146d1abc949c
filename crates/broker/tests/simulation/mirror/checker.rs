//! Compares replicas with the source, and checks that promotions are atomic.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use drave_broker::simulated_broker::{ReplicaState, SimulatedBroker};
use drave_metadata::state::mirrors::Phase;
use drave_protocol::batch_layout::PATCHED_BYTES;
use drave_protocol::batches::Batches;

use super::model::{PLACES, Scenario, places};
use super::source_log::SourceLog;
use crate::cluster::{EXPIRING, STATE, TopicPartition};
use crate::history::{ReadRecord, committed_records};

/// Checks that the topics of a promotion change their phase together, and become writable only
/// after all their imports have ended. Returns whether a decided promotion is incomplete.
pub(super) fn check_phases(scenario: &Scenario) -> Result<bool> {
    let (brokers, mut model) = (scenario.cluster.brokers(), scenario.model());
    for place in PLACES {
        for broker in &brokers {
            if let Some((group, epoch)) = broker
                .group(place.0, place.1)
                .zip(broker.serving_epoch(place.0, place.1))
            {
                let known = model.epochs.entry(place).or_default();
                ensure!(
                    group.0 <= known.0 || epoch > known.1,
                    "a new copy of {place:?} reuses leader epoch {epoch}"
                );
                *known = (group.0, epoch).max(*known);
            }
        }
        let starts = brokers
            .iter()
            .filter_map(|it| it.log_start_offset(place.0, place.1));
        let highest = model.log_starts.entry(place).or_default();
        *highest = starts.fold(*highest, i64::max);
        for end in brokers
            .iter()
            .filter_map(|it| it.import_end(place.0, place.1))
        {
            let known = *model.import_ends.entry(place).or_insert(end);
            ensure!(
                known == end,
                "the import of {place:?} ends at both {known} and {end}"
            );
            let source_end = model.logs[&place].end;
            ensure!(
                scenario.forced.contains(&place.0) || end == source_end,
                "a planned promotion has ended {place:?} at offset {end} of {source_end}"
            );
        }
    }
    let mut is_promoting = false;
    for broker in &brokers {
        for topics in [&scenario.planned, &scenario.forced] {
            let phase_of = |topic: &&str| broker.mirror_phase(topic).unwrap_or(Phase::Mirroring);
            let phases: Vec<_> = topics.iter().map(phase_of).collect();
            ensure!(
                phases.iter().all(|it| *it == phases[0]),
                "{topics:?} are {phases:?}"
            );
            ensure!(
                phases[0] != Phase::Promoted
                    || places(topics)
                        .iter()
                        .all(|it| model.import_ends.contains_key(it)),
                "{topics:?} are writable before all their imports have ended"
            );
            is_promoting |= phases[0] == Phase::Promoting;
        }
    }
    Ok(is_promoting)
}

/// Checks a replica at any time. Returns its committed records, or `None` if it cannot be read
/// completely, as while it is rebuilt.
pub(super) fn check_replica(
    scenario: &Scenario,
    broker: &SimulatedBroker,
    place: TopicPartition,
) -> Result<Option<Vec<ReadRecord>>> {
    let Ok(state) = broker.replica(place.0, place.1) else {
        return Ok(None);
    };
    let (model, start) = (&mut *scenario.model(), state.log_start_offset);
    let end = broker
        .import_end(place.0, place.1)
        .unwrap_or(state.high_watermark);
    let (log, copied) = (&model.logs[&place], model.copied.entry(place).or_default());
    *copied = end.max(*copied);
    ensure!(end <= log.end, "the copy ends at {end}, after the source");
    ensure!(
        (place == EXPIRING && model.import_ends.contains_key(&place)) || start <= log.start,
        "the copy starts at {start}, and the source at {}",
        log.start
    );
    // A replica that has not applied a committed deletion can already lack the aborted transactions
    // and the dead batches of the deleted records, which then appear at other offsets. It serves no
    // consumer until it has applied the deletion, so its check starts after those records.
    let deleted_to = match broker.serving_epoch(place.0, place.1) {
        Some(_) => start,
        None => model.log_starts.get(&place).copied().unwrap_or(start),
    };
    let is_complete = check_batches(log, place, &state, deleted_to..end)? >= state.high_watermark;
    let from = deleted_to.min(state.last_stable_offset).max(start);
    let read = broker.read_committed(place.0, place.1, from, usize::MAX);
    let (true, Ok(read)) = (is_complete, read) else {
        return Ok(None);
    };
    let records = committed_records(&read, from)?;
    // A replica that has restarted, or has copied from another replica's compacted prefix, has that
    // prefix before it applies its Raft log. Until then, the records that supersede the compacted
    // ones can be above its last stable offset.
    let import_end = model.import_ends.get(&place).copied().unwrap_or(i64::MAX);
    let hidden = state.last_stable_offset..state.compaction.replacing_end.min(import_end);
    let offsets = from..state.last_stable_offset.min(end);
    check_committed(log, place, &records, offsets, hidden, end).with_context(|| {
        format!(
            "the replica has {start}..{}, and the source {}..{}",
            state.high_watermark, log.start, log.end
        )
    })?;
    Ok((from == start).then_some(records))
}

/// Checks the offsets of all batches, and the bytes of those in `checked`. Returns the offset after
/// all batches.
fn check_batches(
    log: &SourceLog,
    place: TopicPartition,
    state: &ReplicaState,
    checked: Range<i64>,
) -> Result<i64> {
    let mut next = state.log_start_offset;
    for (raw, batch) in
        Batches::of(&state.batches).zip(drave_client::batches(state.batches.clone())?)
    {
        let base = batch.base_offset;
        ensure!(
            batch.last_offset >= next && (base <= next || place.0 == STATE),
            "the batch for offset {next} begins at {base}"
        );
        next = batch.last_offset + 1;
        if base >= checked.end
            || next <= checked.start
            || log
                .served
                .contains(&(base, raw.bytes[PATCHED_BYTES..].to_vec()))
        {
            continue;
        }
        // Local compaction rewrites batches, and empty batches fill gaps.
        ensure!(
            place.0 == STATE && (base < state.compaction.prefix_end || batch.record_count == 0),
            "the batch at offset {base} differs from the source's"
        );
        for record in drave_client::records(&batch)? {
            let written = log.written.get(&record.offset).map(|it| &it.record);
            ensure!(
                batch.is_control() || written == Some(&record),
                "{record:?} is not {written:?}"
            );
        }
    }
    Ok(next)
}

/// Checks a `read_committed` read of `offsets` from a mirror that has copied the source to `end`.
/// The committed records at the offsets `hidden` are not read, but can supersede earlier ones.
pub(super) fn check_committed(
    log: &SourceLog,
    place: TopicPartition,
    read: &[ReadRecord],
    offsets: Range<i64>,
    hidden: Range<i64>,
    end: i64,
) -> Result<()> {
    ensure!(
        read.is_sorted_by(|a, b| a.offset < b.offset),
        "read_committed repeats records"
    );
    let (mut found, mut latest) = (BTreeSet::new(), BTreeMap::new());
    for ReadRecord {
        offset, id, key, ..
    } in read.iter().filter(|it| it.offset < end)
    {
        let committed_at = log.written.get(offset).and_then(|it| it.committed_at);
        ensure!(
            *id == *offset as u64,
            "record {id} has moved to offset {offset}"
        );
        ensure!(
            committed_at.is_some_and(|at| at < end),
            "read_committed returns the uncommitted offset {offset}"
        );
        found.insert(*offset);
        latest.insert(Some(&key[..]), *offset);
    }
    for (offset, written) in log.written.iter().filter(|it| hidden.contains(it.0)) {
        if written.committed_at.is_some() {
            latest.insert(written.record.key.as_deref(), *offset);
        }
    }
    for (offset, written) in log.written.iter().filter(|it| offsets.contains(it.0)) {
        let is_superseded =
            place.0 == STATE && latest.get(&written.record.key.as_deref()) > Some(offset);
        let is_expected = written.committed_at.is_some_and(|at| at < end)
            && !written.is_compacted
            && !is_superseded;
        ensure!(
            !is_expected || found.contains(offset),
            "read_committed skips offset {offset}"
        );
    }
    Ok(())
}

/// Checks all replicas of a promoted partition, which have the same records as `state`.
pub(super) fn check_settled(
    scenario: &Scenario,
    place: TopicPartition,
    state: &ReplicaState,
) -> Result<()> {
    for broker in scenario.cluster.brokers() {
        ensure!(
            broker.mirror_phase(place.0) == Some(Phase::Promoted),
            "the topic is not promoted"
        );
        let end = broker
            .import_end(place.0, place.1)
            .context("the import has not ended")?;
        let records =
            check_replica(scenario, &broker, place)?.context("a replica is unreadable")?;
        let new = records.iter().filter(|it| it.offset >= end);
        let new: Vec<_> = new.map(|it| (it.offset, it.id)).collect();
        let (model, start) = (scenario.model(), state.log_start_offset);
        let mut produced = model.produced[&place].clone();
        produced.retain(|(offset, _)| !(end..start).contains(offset));
        ensure!(
            new == produced,
            "a new producer wrote {produced:?} (offset, id), but the log has {new:?}"
        );
        let source_start = model.logs[&place].start;
        ensure!(
            scenario.forced.contains(&place.0) || start >= source_start,
            "the source has deleted the offsets {start}..{source_start}, but the copy has them"
        );
    }
    Ok(())
}
