//! The invariants of a partition, checked after each entry and each restore. A check costs
//! O(state), so only unit tests and simulations compile this module.

use super::{Keys, PartitionMachine, Shared, decode, encode, planted_bugs};
use crate::state::share::stored::RecordState::{Discarded, Settled};
use crate::state::tiers::manifest::ChainKind::{Rebuilt, Stable, Unstable};

impl PartitionMachine {
    /// Panics with the violated rule and its object.
    pub(super) fn check_invariants(&self) {
        if self.is_unchecked {
            return;
        }
        let state = self.view.read();
        let (at, local_start) = (state.offsets(), state.log.start_offset());
        let is_ordered = [0, at.log_start_offset, local_start, at.last_stable_offset].is_sorted();
        assert!(is_ordered, "local start {local_start} outside {at:?}");
        let end = state.compaction_end().base_offset.0;
        let is_stable = end <= at.last_stable_offset;
        assert!(is_stable, "compaction to unstable offset {end}");
        state.log.check_invariants();
        check_producers(&state, at.high_watermark);
        check_shares(&state);
        check_tiers(&state);
    }
}

/// Too slow for each entry, so called for each checkpoint. Decoding validates epochs and ranges.
pub(super) fn check_round_trip(state: &Shared) {
    let copy = decode(0, &encode(state), &mut Keys::new()).expect("a valid checkpoint");
    assert_eq!(stored(&copy), stored(state), "the checkpoint differs");
}

fn stored(it: &Shared) -> impl std::fmt::Debug + PartialEq {
    let sources = (&it.producers, &it.conditions, &it.import);
    let compaction = (&it.permits, it.rounds);
    (
        it.offsets(),
        sources,
        compaction,
        &it.shares,
        &it.manifest,
        it.withheld,
    )
}

fn check_producers(state: &Shared, end: i64) {
    let producers = &state.producers;
    let next = |sequence: i32| sequence.checked_add(1).unwrap_or(0);
    for (id, producer) in &producers.by_id {
        let recent = producer.recent.as_slice();
        let is_logged = recent.is_sorted_by(|a, b| a.last_offset() < b.base_offset)
            && producer.recent.last_offset() < Some(end);
        assert!(is_logged, "producer {id}: batches not in log order");
        // The source of an import may have compacted batches away.
        let is_gapless = state.import.is_some()
            || recent.is_sorted_by(|a, b| next(a.sequence_last) == b.sequence_first);
        assert!(is_gapless, "producer {id}: gap in the sequence numbers");
        let it = producers.transactions(*id);
        let is_valid = it.marker_offset < end
            && (!it.is_open() || (it.marker_offset + 1..end).contains(&it.first_offset));
        assert!(is_valid, "producer {id}: transaction not in log order");
    }
    let (open, index) = (state.open_transactions(), &producers.transactions);
    let is_indexed = index.open_count() == open.len()
        && index.first_offset() == open.iter().map(|it| it.first_offset).min();
    assert!(is_indexed, "wrong index of open transactions: {index:?}");
}

fn check_shares(state: &Shared) {
    let shares = &state.shares;
    for (name, group) in shares.iter() {
        let start = group.start_offset;
        let is_advanced = start >= state.log_start_offset()
            && group.records.get(start) != Some(&Settled)
            && (group.records.iter()).all(|(span, it)| span.start >= start && *it != Discarded);
        assert!(is_advanced, "share group {name}: stale start or ranges");
    }
    let names = shares.expired.keys().chain(shares.discarded.keys());
    let mut names = names.chain(shares.initial_partitions.keys());
    let deleted = names.find(|it| shares.get(it).is_none());
    assert_eq!(deleted, None, "a deleted share group has left state");
}

fn check_tiers(state: &Shared) {
    let (manifest, at) = (state.current_manifest(), state.offsets());
    for kind in [Stable, Unstable, Rebuilt] {
        let (nodes, start) = (&manifest.chain(kind).nodes, manifest.start(kind));
        let is_gapless = nodes.first().is_none_or(|it| it.offsets.contains(&start))
            && nodes.is_sorted_by(|a, b| a.offsets.end == b.offsets.start);
        assert!(is_gapless, "gap in the {kind:?} chain: {manifest:?}");
    }
    let end = manifest.end(Stable);
    let is_logged = end <= at.last_stable_offset && manifest.end(Unstable) <= at.high_watermark;
    assert!(is_logged, "upload beyond {at:?}: {manifest:?}");
    // The simulation's own checker has to find this planted bug.
    let is_kept = state.log.start_offset() <= end || planted_bugs::EVICT_BEFORE_COMMIT.is_planted();
    assert!(is_kept, "offset {end} is in neither tier");
}
