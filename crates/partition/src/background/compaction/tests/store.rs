//! Inspects the runs in the store of a replica, and injects faults into them.

use drave_storage::{RunRecord, Write};

use super::batches::batch_in;
use crate::state::log::piece::Piece;
use crate::state::log::position::Offset;
use crate::state::log::prefix::Prefix;
use crate::state::log::tests::replica::Replica;

pub(crate) fn runs(replica: &Replica) -> Vec<u64> {
    replica.log.store().runs().expect("readable")
}

/// The batches in a run.
pub(crate) fn stored(replica: &Replica, run: u64) -> Vec<RunRecord> {
    let records = replica.log.store().read_run(run, 0, usize::MAX);
    records.expect("readable")
}

fn all_stored(replica: &Replica) -> impl Iterator<Item = RunRecord> {
    runs(replica)
        .into_iter()
        .flat_map(|run| stored(replica, run))
}

/// The base offsets of the batches in all runs, ascending.
pub(crate) fn stored_offsets(replica: &Replica) -> Vec<i64> {
    let mut offsets = Vec::from_iter(all_stored(replica).map(|it| it.position as i64));
    offsets.sort_unstable();
    offsets
}

/// The size of the batches in all runs.
pub(crate) fn stored_bytes(replica: &Replica) -> u64 {
    all_stored(replica)
        .map(|it| it.bytes.len() as u64)
        .sum::<u64>()
}

pub(crate) fn write_run(replica: &Replica, run: u64, records: Vec<RunRecord>) {
    let write = Write::Run { run, records };
    replica.log.store().submit(write, None);
}

/// Removes the batch at `offset` from the store, but not from the description of the prefix.
pub(crate) fn lose_batch(replica: &Replica, offset: i64) {
    let run = replica.log.prefix().pieces_from(Offset(offset))[0].run;
    let mut records = stored(replica, run);
    records.retain(|it| it.position != offset as u64);
    let before = u64::MAX;
    let deletion = Write::TrimRun { run, before };
    replica.log.store().submit(deletion, None);
    write_run(replica, run, records);
}

/// The base offset of each section of the prefix.
pub(crate) fn section_starts(replica: &Replica) -> Vec<i64> {
    let prefix = replica.log.prefix();
    let sections = prefix.pieces.iter().flat_map(|it| &it.sections);
    sections.map(|it| it.start.0).collect()
}

/// Checks that the pieces of the prefix describe their batches exactly.
pub(crate) fn check_pieces(replica: &Replica) {
    let prefix = replica.log.prefix();
    let is_ascending = prefix.pieces.is_sorted_by(|a, b| a.end <= b.start);
    assert!(is_ascending, "the pieces overlap: {prefix:?}");
    for piece in &prefix.pieces {
        assert!(piece.end <= prefix.end.base_offset, "{prefix:?}");
    }
    check_batches_of(replica, &prefix);
    let incomplete = replica.log.incomplete_sections(&prefix, 0..i64::MAX);
    assert_eq!(incomplete.expect("readable"), []);
}

/// Checks that the store has the batches of a current or former prefix.
pub(crate) fn check_batches_of(replica: &Replica, prefix: &Prefix) {
    for piece in &prefix.pieces {
        check_sections(piece, &stored(replica, piece.run));
    }
}

fn check_sections(piece: &Piece, records: &[RunRecord]) {
    assert_eq!(piece.start, piece.sections[0].start);
    assert_eq!(
        piece.bytes,
        piece.sections.iter().map(|it| it.bytes).sum::<u64>()
    );
    for (place, section) in piece.sections.iter().enumerate() {
        let offsets = section.start.0..piece.section_end(place).0;
        let batches = records.iter().map(|it| batch_in(&it.bytes));
        let batches = Vec::from_iter(batches.filter(|it| offsets.contains(&it.base_offset())));
        assert_eq!(batches[0].base_offset(), offsets.start, "{piece:?}");
        let bytes = batches.iter().map(|it| it.bytes.len() as u64).sum::<u64>();
        assert_eq!(section.bytes, bytes, "{piece:?}");
        for batch in batches {
            assert!(batch.timestamp_max() <= section.timestamp_max, "{piece:?}");
            assert!(batch.base_offset() + batch.offset_count() <= offsets.end);
        }
    }
}

/// Like [`check_pieces`], and checks that the store has no other batches.
pub(crate) fn check_store(replica: &Replica) {
    check_pieces(replica);
    let described_bytes = replica
        .log
        .prefix()
        .pieces
        .iter()
        .map(|it| it.bytes)
        .sum::<u64>();
    assert_eq!(stored_bytes(replica), described_bytes, "unused batches");
}
