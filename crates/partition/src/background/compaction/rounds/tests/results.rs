//! Tests of the result of a round, on which all replicas must agree, and of rounds that fail.

use super::{complete, complete_next, next_order, ordered, run_round, run_within};
use crate::background::compaction::tests::batches::{
    First, PLAIN, malformed, marker, transactional, value,
};
use crate::background::compaction::tests::store::{
    check_store, lose_batch, runs, stored, stored_offsets, write_run,
};
use crate::background::compaction::tests::{
    DELETE_RETENTION_MS, NOW_MS, append, append_keys, distinct_keys, read_offsets, restarted,
};
use crate::replica::compaction::space::on_disk;
use crate::replica::compaction::space::tests::TestSpace;
use crate::state::compaction::round::Order;
use crate::state::log::ReadError;
use crate::state::log::round_prefix::RoundPrefix;
use crate::state::log::tests::replica::Replica;

/// Appends the part with this number of a log with tombstones, records without keys, a malformed
/// batch, and committed and aborted transactions.
fn append_part(replica: &mut Replica, part: u16) {
    replica.append_bytes(malformed(&[value(1, 1)]));
    for number in 20 * part..20 * (part + 1) {
        let first = First {
            timestamp: 1_000 + i64::from(number * 37 % 101),
            value_bytes: 1_000,
            ..PLAIN
        };
        let key = number * number % 61;
        let pairs = [
            (Some(key), (number % 3 > 0).then_some(1)),
            ((number % 5 > 0).then_some(key + 7), Some(2)),
        ];
        append(replica, first, &pairs);
        if number.is_multiple_of(4) {
            let first = transactional(7, i32::from(number / 4));
            append(replica, first, &[value(number % 12, 3)]);
            replica.end(marker(7, number.is_multiple_of(8)));
        }
    }
}

/// The digest, the bytes, the greatest timestamp, and the three numbers of each index point.
fn summary(result: &RoundPrefix) -> String {
    let points = result.points.iter().map(|it| {
        format!(
            " {}/{}/{}",
            it.base_offset, it.bytes_before, it.timestamp_before
        )
    });
    let points = String::from_iter(points);
    format!(
        "{:016x} {} {}{points}",
        result.digest, result.bytes, result.timestamp_max
    )
}

/// The expected values are those of the cleaner of version 0.7.0.
#[test]
fn the_results_of_rounds_never_change() {
    let mut replica = Replica::new();
    let mut summaries = Vec::new();
    for part in 0..5 {
        append_part(&mut replica, part);
        if part == 3 {
            replica.trim(70);
        }
        let now_ms = NOW_MS + i64::from(part) * DELETE_RETENTION_MS / 2;
        let order = next_order(&replica, now_ms);
        let result = complete(&mut replica, order);
        assert_eq!((result.round, result.end), (order.round, order.end));
        assert_eq!(result.ordered_at, now_ms);
        summaries.push(summary(&result));
        check_store(&replica);
    }
    let golden = [
        "269713ba08f5428f 26282 1098 0/0/-1 37/17619/1095",
        "90da810593d0fc5a 39536 1098 0/0/-1 39/18402/1095 98/36370/1098",
        "65f9f6e5153e158c 44113 1097 0/0/-1 109/17165/1094 139/34449/1097",
        "45263faedf8d5239 42849 1096 75/0/-1 160/16840/1094 190/34235/1094",
        "f26d6e46d1b92a19 43318 1096 85/0/-1 190/17091/1090 241/33643/1096",
    ];
    assert_eq!(summaries, golden);
}

#[test]
fn a_partial_round_uses_later_keys_and_the_next_round_matches_a_full_one() {
    let mut replica = Replica::new();
    let mut whole = Replica::new();
    append_keys(&mut replica, 10, [9, 1, 2, 3, 1]);
    let end = replica.end_position();
    append_keys(&mut replica, 10, [2, 4]);
    let order = Order {
        end,
        keys_end: Some(replica.end_position()),
        ..next_order(&replica, NOW_MS)
    };
    complete(&mut replica, order);
    assert_eq!(stored_offsets(&replica), [0, 3, 4]);
    assert_eq!(read_offsets(&replica, 0), [0, 3, 4, 5, 6]);

    append_keys(&mut whole, 10, [9, 1, 2, 3, 1, 2, 4]);
    assert_eq!(
        complete_next(&mut replica).digest,
        complete_next(&mut whole).digest
    );
}

#[test]
fn a_round_without_disk_space_is_postponed_before_its_first_write() {
    let mut replica = distinct_keys(600);
    ordered(&mut replica);
    let space = TestSpace::full(10_000);
    let Err(ReadError::NoSpace { bytes }) = run_within(&replica, 1, &space) else {
        panic!("the round is not postponed");
    };
    assert!(runs(&replica).is_empty());
    assert_eq!(space.unreserved(), 10_000);

    space.grow(bytes - 10_000 - 1);
    let refused = run_within(&replica, 1, &space);
    assert!(matches!(refused, Err(ReadError::NoSpace { .. })));
    space.grow(1);
    let result = run_within(&replica, 1, &space).expect("enough space");
    assert_eq!(on_disk(result.bytes), bytes);
    assert_eq!(stored_offsets(&replica).len(), 600);
    assert_eq!(space.unreserved(), bytes);
}

#[test]
fn a_lagging_round_keeps_the_records_that_were_deleted_after_its_order() {
    let mut replica = distinct_keys(20);
    ordered(&mut replica);
    replica.trim(10);
    let result = run_round(&replica, 1).expect("a round");
    assert_eq!(result, complete_next(&mut distinct_keys(20)));
    assert_eq!(stored_offsets(&replica), Vec::from_iter(0..20));
}

#[test]
fn a_round_fails_if_its_input_was_trimmed_or_has_lost_a_batch() {
    for is_trimmed in [false, true] {
        let mut replica = distinct_keys(20);
        complete_next(&mut replica);
        append_keys(&mut replica, 10, [1]);
        ordered(&mut replica);
        if is_trimmed {
            replica.log.trim_prefix(10).expect("trimmed");
        } else {
            lose_batch(&replica, 10);
        }
        for replica in [restarted(&replica), replica] {
            match run_round(&replica, 2) {
                Err(ReadError::Missing { .. }) if is_trimmed => {}
                Err(ReadError::Incomplete { offset: 0 }) if !is_trimmed => {}
                other => panic!("{other:?}"),
            }
            assert_eq!(runs(&replica), [1]);
        }
    }
}

#[test]
fn a_trim_of_the_former_prefix_does_not_apply_to_an_untrimmed_copy() {
    let mut source = distinct_keys(20);
    complete_next(&mut source);
    append_keys(&mut source, 10, [19]);
    let copied = complete_next(&mut source);
    for copy_start in [0, 10] {
        // The deletion is never applied here, as after a restore from older backups.
        let mut replica = distinct_keys(20);
        complete_next(&mut replica);
        replica.log.trim_prefix(10).expect("trimmed");
        append_keys(&mut replica, 10, [19]);
        write_run(
            &replica,
            2,
            stored(&source, 2).split_off(copy_start as usize),
        );
        let installed = replica.log.install_round(copied.clone(), copy_start);
        installed.expect("stored");
        for replica in [restarted(&replica), replica] {
            let read = replica.log.read(Replica::range(0, 1 << 20));
            assert_eq!(read.is_err(), copy_start > 0);
            check_store(&replica);
        }
    }
}
