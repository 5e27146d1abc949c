//! Tests of how far a pass maps the keys, and of which entries it reads again.

use super::batches::{First, PLAIN, encoded, malformed, value};
use super::store::{check_store, stored_offsets};
use super::{
    KEYS_MAX, LAYOUT, advance, append, append_keys, begin, compact, complete, finish, permit,
    pieces_of, read_offsets, restarted,
};
use crate::background::compaction::pass::{Next, Pass, Target};
use crate::limits::{CLEANER_READ_AHEAD_BYTES_MIN, CLEANER_READ_BYTES};
use crate::state::log::ReadError;
use crate::state::log::position::Offset;
use crate::state::log::tests::replica::Replica;

/// Four values of this size fill a chunk.
const CHUNK_VALUE_BYTES: usize = CLEANER_READ_BYTES / 16;

#[test]
fn a_pass_ends_with_the_entry_that_fills_the_key_map() {
    let mut replica = Replica::new();
    for keys in [&[1][..], &[1], &[2], &[2], &[3, 4], &[1]] {
        let batches = keys.iter().map(|key| encoded(PLAIN, &[value(*key, 1)]));
        replica.append_bytes(batches.flatten().collect());
    }
    let permit = permit(&mut replica);
    finish(&replica, begin(&replica, permit, 3, LAYOUT)).expect("a pass");
    let status = replica.log.prefix().status;
    assert_eq!((status.clean_offset, status.completed.number), (6, 0));
    assert_eq!(read_offsets(&replica, 0), [1, 3, 4, 5, 6]);

    finish(&replica, begin(&replica, permit, 3, LAYOUT)).expect("a pass");
    let status = replica.log.prefix().status;
    assert_eq!((status.clean_offset, status.completed), (7, permit));
    assert_eq!(read_offsets(&replica, 0), [3, 4, 5, 6]);
}

#[test]
fn a_pass_that_ends_before_its_permit_does_not_complete_the_permit() {
    let mut replica = Replica::new();
    append_keys(&mut replica, 10, [1, 1, 2]);
    let end = replica.end_position();
    append_keys(&mut replica, 10, [1, 2]);
    let permit = permit(&mut replica);
    let target = Target { permit, end };
    let pass = Pass::begin(&replica.log, target, Offset(0), KEYS_MAX, LAYOUT);
    finish(&replica, pass.expect("a pass")).expect("a pass");
    let status = replica.log.prefix().status;
    assert_eq!((status.clean_offset, status.completed.number), (3, 0));
    assert_eq!(status.begun, permit);
    assert_eq!(read_offsets(&replica, 0), [1, 2, 3, 4]);
}

#[test]
fn the_pass_after_an_abandoned_one_maps_the_keys_in_its_pieces() {
    let mut replica = Replica::new();
    append_keys(&mut replica, CHUNK_VALUE_BYTES, 0..16);
    let first = permit(&mut replica);
    let mut pass = begin(&replica, first, KEYS_MAX, pieces_of(1));
    while replica.log.prefix().end.base_offset < Offset(8) {
        if let Next::Install(replacement) = advance(&replica, &mut pass).expect("a step") {
            pass.install(&replica.log, replacement).expect("stored");
        }
    }
    replica.purge(replica.log.prefix().end);
    let mut replica = restarted(&replica);
    assert_eq!(replica.log.prefix().status.clean_offset, 0);
    append_keys(&mut replica, 10, [2]);
    let second = permit(&mut replica);
    for clean_offset in [5, 10, 15, 17] {
        finish(&replica, begin(&replica, second, 5, LAYOUT)).expect("a pass");
        assert_eq!(replica.log.prefix().status.clean_offset, clean_offset);
        check_store(&replica);
    }
    let expected = Vec::from_iter((0..17).filter(|it| *it != 2));
    assert_eq!(read_offsets(&replica, 0), expected);
}

#[test]
fn a_pass_that_reads_ahead_sees_every_batch_and_stops_at_a_full_map_or_an_error() {
    let mut replica = Replica::new();
    let value_bytes = CLEANER_READ_AHEAD_BYTES_MIN as usize / 20;
    append_keys(&mut replica, value_bytes, (0..40).map(|it| it % 30));
    let permit = permit(&mut replica);
    finish(&replica, begin(&replica, permit, 3, LAYOUT)).expect("a pass");
    assert_eq!(replica.log.prefix().status.clean_offset, 3);

    replica.corrupt(39);
    let failed = finish(&replica, begin(&replica, permit, KEYS_MAX, LAYOUT));
    assert!(matches!(failed, Err(ReadError::Storage(_))), "{failed:?}");
    assert_eq!(stored_offsets(&replica), [0, 1, 2]);

    replica.corrupt(u64::MAX);
    complete(&mut replica, permit, pieces_of(u64::from(u32::MAX)));
    assert_eq!(stored_offsets(&replica), Vec::from_iter(10..40));
}

#[test]
fn a_chunk_whose_records_are_all_replaced_is_read_only_once() {
    // The chunks begin at every fourth offset. Only the second and the last have latest records.
    let keys = [1, 1, 1, 1, 1, 2, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1];
    for index in 0..keys.len() as u64 {
        let mut replica = Replica::new();
        append_keys(&mut replica, CHUNK_VALUE_BYTES, keys);
        let permit = permit(&mut replica);
        let mut pass = begin(&replica, permit, KEYS_MAX, LAYOUT);
        advance(&replica, &mut pass).expect("all keys");
        replica.corrupt(index);
        let is_read_again = finish(&replica, pass).is_err();
        assert_eq!(is_read_again, index / 4 % 2 == 1, "entry {index}");
        if !is_read_again {
            assert_eq!(read_offsets(&replica, 0), [5, 15]);
        }
    }
}

#[test]
fn a_chunk_without_a_latest_record_keeps_its_malformed_batch() {
    let mut replica = Replica::new();
    replica.append_bytes(malformed(&[value(1, 1)]));
    append_keys(&mut replica, CHUNK_VALUE_BYTES, [1; 8]);
    compact(&mut replica);
    assert_eq!(read_offsets(&replica, 0), [0, 8]);
}

#[test]
fn a_chunk_without_a_latest_record_keeps_the_last_batch_of_a_producer() {
    let mut replica = Replica::new();
    let idempotent = First {
        producer: 7,
        sequence: 0,
        ..PLAIN
    };
    append(&mut replica, idempotent, &[value(1, 1)]);
    append_keys(&mut replica, CHUNK_VALUE_BYTES, [1; 8]);
    compact(&mut replica);
    assert_eq!(read_offsets(&replica, 0), [0, 8]);
}
