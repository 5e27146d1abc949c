//! Tests of which pieces a pass rewrites, and of the space that it needs for that.

use std::ops::ControlFlow;

use super::store::{check_store, runs, stored, stored_bytes, stored_offsets, write_run};
use super::{
    KEYS_MAX, advance, append_keys, begin, compact, compact_to, distinct_keys, permit, pieces_of,
    read_offsets, restarted,
};
use crate::background::compaction::pass::Next;
use crate::background::compaction::rewriter::Layout;
use crate::background::compaction::rounds::tests::compact_in_round;
use crate::limits::PIECE_BYTES_MIN;
use crate::state::log::position::Offset;
use crate::state::log::prefix::Prefix;
use crate::state::log::tests::replica::Replica;

const PIECE_BYTES: u64 = PIECE_BYTES_MIN;
const LAYOUT: Layout = pieces_of(PIECE_BYTES);
/// Eight values of this size fill a piece.
const VALUE_BYTES: usize = PIECE_BYTES as usize / 8;

/// A replica whose prefix has `count` full pieces. The keys are the offsets.
fn with_pieces(count: u16) -> Replica {
    let mut replica = Replica::new();
    append_keys(&mut replica, VALUE_BYTES, 0..8 * count);
    compact_to(&mut replica, LAYOUT);
    assert_eq!(runs(&replica).len(), usize::from(count));
    replica
}

#[test]
fn a_piece_that_loses_no_record_is_not_rewritten() {
    let mut replica = with_pieces(4);
    let before = runs(&replica);
    append_keys(&mut replica, VALUE_BYTES, [9]);
    let written_bytes = compact_to(&mut replica, LAYOUT);
    assert_eq!(written_bytes, stored_bytes(&replica) / 4);
    let after = runs(&replica);
    let is_kept = Vec::from_iter(before.iter().map(|run| after.contains(run)));
    assert_eq!(is_kept, [true, false, true, true]);
    let expected = Vec::from_iter((0..33).filter(|it| *it != 9));
    assert_eq!(read_offsets(&replica, 0), expected);
    check_store(&replica);
}

#[test]
fn pieces_that_have_become_small_are_merged() {
    let mut replica = with_pieces(6);
    append_keys(&mut replica, 10, (0..48).filter(|key| key % 8 > 0));
    compact_to(&mut replica, LAYOUT);
    assert_eq!(runs(&replica).len(), 1);
    let expected = Vec::from_iter((0..48).step_by(8).chain(48..90));
    assert_eq!(read_offsets(&replica, 0), expected);
    check_store(&replica);
}

#[test]
fn frequent_small_passes_leave_no_trail_of_small_pieces() {
    let mut replica = Replica::new();
    for key in 0..100 {
        append_keys(&mut replica, VALUE_BYTES / 8, [key]);
        compact_to(&mut replica, LAYOUT);
        let prefix = replica.log.prefix();
        let (_, earlier) = prefix.pieces.split_last().expect("a piece");
        assert!(earlier.iter().all(|it| it.bytes >= PIECE_BYTES / 4));
    }
    assert_eq!(read_offsets(&replica, 0), Vec::from_iter(0..100));
    check_store(&replica);
}

/// The size of the runs, and of the entries that the replica still needs.
fn used_bytes(replica: &Replica) -> u64 {
    stored_bytes(replica) + replica.log.dirty_bytes()
}

/// Compacts the whole log. Returns the most bytes by which it has outgrown its least size so far.
fn extra_bytes_of_pass(replica: &mut Replica) -> u64 {
    let permit = permit(replica);
    let mut pass = begin(replica, permit, KEYS_MAX, LAYOUT);
    let mut least_bytes = used_bytes(replica);
    let mut extra_bytes = 0;
    loop {
        match advance(replica, &mut pass).expect("a step") {
            Next::Advance => {}
            Next::Install(replacement) => {
                let peak_bytes = used_bytes(replica) + replacement.bytes;
                extra_bytes = extra_bytes.max(peak_bytes - least_bytes);
                pass.install(&replica.log, replacement).expect("stored");
                check_store(replica);
                least_bytes = least_bytes.min(used_bytes(replica));
            }
            Next::Finished { .. } => return extra_bytes,
        }
    }
}

#[test]
fn a_pass_needs_the_space_of_at_most_two_pieces() {
    let mut replica = Replica::new();
    append_keys(&mut replica, VALUE_BYTES, 0..160);
    assert!(extra_bytes_of_pass(&mut replica) <= 2 * PIECE_BYTES);
    append_keys(&mut replica, VALUE_BYTES, (0..160).step_by(4));
    assert!(extra_bytes_of_pass(&mut replica) <= 2 * PIECE_BYTES);
    assert_eq!(stored_offsets(&replica).len(), 160);
    assert!(stored_bytes(&replica) >= 20 * PIECE_BYTES);
}

#[test]
fn the_large_run_of_a_round_is_converted_in_the_space_of_two_pieces() {
    let mut replica = Replica::new();
    append_keys(&mut replica, VALUE_BYTES, 0..160);
    compact_in_round(&mut replica);
    assert_eq!(runs(&replica), [1]);
    append_keys(&mut replica, VALUE_BYTES, [70]);
    assert!(extra_bytes_of_pass(&mut replica) <= 2 * PIECE_BYTES);
    let expected = Vec::from_iter((0..161).filter(|it| *it != 70));
    for replica in [restarted(&replica), replica] {
        let prefix = replica.log.prefix();
        assert!(prefix.is_in_pieces());
        assert!(prefix.pieces.iter().all(|it| it.bytes <= 2 * PIECE_BYTES));
        assert_eq!(read_offsets(&replica, 0), expected);
    }
}

#[test]
fn a_pass_frees_pieces_that_lose_all_records_before_it_ends() {
    let mut replica = with_pieces(20);
    append_keys(&mut replica, 10, 0..160);
    let permit = permit(&mut replica);
    let mut pass = begin(&replica, permit, KEYS_MAX, LAYOUT);
    let mut pieces_left = Vec::new();
    loop {
        match advance(&replica, &mut pass).expect("a step") {
            Next::Advance => {}
            Next::Install(replacement) => {
                pass.install(&replica.log, replacement).expect("stored");
                pieces_left.push(runs(&replica).len());
            }
            Next::Finished { .. } => break,
        }
    }
    assert_eq!(pieces_left, [12, 4, 1]);
}

fn offsets_in(replica: &Replica, prefix: &Prefix) -> Vec<i64> {
    let mut offsets = Vec::new();
    let scanned = replica.log.scan_prefix(prefix, Offset(0), 0, |logged| {
        offsets.push(logged.base_offset.0);
        ControlFlow::Continue(())
    });
    assert!(scanned.expect("readable").is_continue());
    offsets
}

#[test]
fn the_reader_of_a_former_prefix_keeps_its_batches_and_holds_the_log() {
    let mut replica = distinct_keys(3);
    compact(&mut replica);
    let oldest = replica.log.prefix();
    append_keys(&mut replica, 10, [0]);
    compact(&mut replica);
    let older = replica.log.prefix();
    append_keys(&mut replica, 10, [1]);
    compact(&mut replica);
    replica.trim(3);
    replica.log.trim_prefix(3).expect("trimmed");
    assert_eq!(read_offsets(&replica, 3), [3, 4]);

    assert!(!replica.log.release_formers());
    assert_eq!(offsets_in(&replica, &oldest), [0, 1, 2]);
    assert_eq!(replica.log.held_from(), Some(oldest.end));
    drop(oldest);
    assert!(replica.log.release_formers());
    assert_eq!(offsets_in(&replica, &older), [1, 2, 3]);
    assert_eq!(replica.log.held_from(), Some(older.end));
    drop(older);
    assert!(replica.log.release_formers());
    assert_eq!(replica.log.held_from(), None);
    assert_eq!(stored_offsets(&replica), [3, 4]);
}

#[test]
fn a_restart_deletes_the_batches_of_readers_and_of_a_piece_that_was_not_installed() {
    let mut replica = with_pieces(3);
    let _read = replica.log.prefix();
    append_keys(&mut replica, VALUE_BYTES, [9]);
    compact_to(&mut replica, LAYOUT);
    replica.trim(2);
    replica.log.trim_prefix(2).expect("trimmed");
    let last = *runs(&replica).last().expect("a run");
    write_run(&replica, last + 1, stored(&replica, last));

    let mut replica = restarted(&replica);
    check_store(&replica);
    append_keys(&mut replica, VALUE_BYTES, [3]);
    compact_to(&mut replica, LAYOUT);
    check_store(&replica);
    let expected = Vec::from_iter((2..26).filter(|it| ![3, 9].contains(it)));
    assert_eq!(stored_offsets(&replica), expected);
}
