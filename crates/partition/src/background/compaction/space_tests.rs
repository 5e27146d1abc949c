//! Tests of compaction rounds on a nearly full disk.

use std::sync::Arc;

use drave_raft::Command as _;

use super::copy_tests::checked;
use super::order::check_space;
use super::run::{Job, trim_offset};
use super::run_tests::{
    PLAIN, append, clean, confirm, distinct_keys, ordered, run_round, stored, worker,
};
use crate::replica::compaction::space::tests::TestSpace;
use crate::replica::compaction::space::{Space, on_disk};
use crate::state::command::Command;
use crate::state::compaction::round::Round;
use crate::state::log::ReadError;
use crate::state::log::position::Offset;
use crate::state::log::prefix::PrefixPoint;
use crate::state::log::tests::replica::Replica;
use crate::state::machine::Reply;

#[test]
fn a_round_without_disk_space_is_postponed_before_its_first_write() {
    let mut replica = distinct_keys(600);
    let round = ordered(&mut replica);
    let (space, mut estimate) = (TestSpace::full(10_000), None);
    let Err(ReadError::NoSpace { bytes }) = run_round(&replica, &round, &space, &mut estimate)
    else {
        panic!("the round is not postponed");
    };
    assert!(stored(&replica, 1).is_empty());
    assert_eq!(space.unreserved(), 10_000);

    space.grow(bytes - 10_000 - 1);
    let refused = run_round(&replica, &round, &space, &mut estimate);
    assert!(matches!(refused, Err(ReadError::NoSpace { .. })));
    space.grow(1);
    let next = run_round(&replica, &round, &space, &mut estimate).expect("enough space");
    assert_eq!(Some(&next), estimate.as_deref());
    assert_eq!(on_disk(next.bytes), bytes);
    assert_eq!(
        (stored(&replica, 1).len(), space.unreserved()),
        (600, bytes)
    );
}

#[test]
fn a_log_with_few_keys_is_compacted_while_producers_are_refused() {
    let mut replica = Replica::new();
    for number in 0..2_000 {
        append(
            &mut replica,
            PLAIN,
            &[(Some((number % 100) as u8), Some(1))],
        );
    }
    let round = ordered(&mut replica);
    let log_bytes = replica.log.bytes_from(0).expect("readable");
    let space = TestSpace::full(log_bytes / 10);
    let next = run_round(&replica, &round, &space, &mut None).expect("enough space");
    let positions = stored(&replica, 1).into_iter().map(|it| it.position);
    assert!(positions.eq(1_900..2_000));
    assert!(check_space(&space, log_bytes, next.bytes).is_ok());
}

#[test]
fn a_partial_round_frees_space_and_the_next_round_matches_a_full_one() {
    // 10 keys are written once, at offsets 0 to 9. The latest records of the other 200 start at
    // 1,810.
    let log = || {
        let mut replica = Replica::new();
        for number in 0..2_010 {
            let key = if number < 10 {
                200 + number
            } else {
                number % 200
            };
            append(&mut replica, PLAIN, &[(Some(key as u8), Some(1))]);
        }
        replica
    };
    let positions = |replica: &Replica, run| -> Vec<u64> {
        stored(replica, run).iter().map(|it| it.position).collect()
    };
    let (mut replica, mut whole) = (log(), log());
    let round = ordered(&mut whole);
    let mut estimate =
        run_round(&whole, &round, &TestSpace::unlimited(), &mut None).expect("a round");
    // Every batch gets a point, as in a prefix of large batches.
    let mut bytes_before = 0;
    estimate.points.clear();
    for record in stored(&whole, 1) {
        let base_offset = Offset(record.position as i64);
        estimate.points.push(PrefixPoint {
            base_offset,
            bytes_before,
            timestamp_before: -1,
        });
        bytes_before += record.bytes.len() as u64;
    }
    let partial_order = |free_bytes, available| {
        let (prefix, worker) = (replica.log.prefix(), worker(TestSpace::full(free_bytes)));
        let job = Job::new(&replica.log, &prefix, &round, &worker);
        job.partial_order(&estimate, available).expect("readable")
    };
    let free_bytes = estimate.bytes / 4;
    let order = partial_order(free_bytes, u64::MAX).expect("the oldest part fits");
    assert_eq!(partial_order(u64::MAX, free_bytes), Some(order));
    let end = order.end.base_offset.0 as u64;
    assert!((1_811..1_900).contains(&end), "{order:?}");
    assert_eq!(
        replica.push(Command::Clean(order).encode()),
        Some(Reply::Cleaning(true))
    );
    let input = replica
        .log
        .ordered_round(1)
        .expect("readable")
        .expect("stored");
    let input = Round::decode(&input).expect("our own");
    let next =
        run_round(&replica, &input, &TestSpace::full(free_bytes), &mut None).expect("it fits");
    assert!(
        positions(&replica, 1)
            .into_iter()
            .eq((0..10).chain(1_810..end))
    );

    replica.log.store_next_prefix(&next).expect("stored");
    confirm(&mut replica, 1, next.digest);
    replica
        .log
        .replace_prefix(Arc::new(next))
        .expect("replaced");
    clean(&mut replica);
    assert_eq!(positions(&replica, 2), positions(&whole, 1));
}

#[test]
fn producers_cannot_use_the_disk_space_reserved_for_a_compaction_round() {
    let mut replica = distinct_keys(600);
    let round = ordered(&mut replica);
    let space = TestSpace::full(1 << 20);
    let (prefix, worker) = (replica.log.prefix(), worker(space.clone()));
    let (job, pace) = (
        Job::new(&replica.log, &prefix, &round, &worker),
        &worker.pace,
    );
    let bytes = job.dry_run().expect("readable").bytes;
    for ordered_bytes in [bytes / 2, bytes, bytes / 3] {
        pace.keep_space(ordered_bytes);
    }
    assert_eq!(space.unreserved(), (1 << 20) - on_disk(bytes));
    let _producers = space.try_reserve(space.unreserved());
    job.run(0, &mut None).expect("the space was kept");
    assert_eq!(space.unreserved(), on_disk(bytes));
}

#[test]
fn only_a_round_that_frees_space_may_use_the_space_needed_by_producers() {
    let is_ordered = |space, left_bytes| check_space(&space, 1_000, left_bytes).is_ok();
    assert!(is_ordered(TestSpace::unlimited(), 1_000));
    assert!(!is_ordered(TestSpace::full(5_000), 1_000));
    assert!(is_ordered(TestSpace::full(5_000), 800));
    assert!(!is_ordered(TestSpace::full(999), 800));
}

#[test]
fn deleting_records_lets_a_postponed_round_finish_with_the_same_digest() {
    for (offset, free_bytes) in [(590, 25_000), (600, 0)] {
        let mut replica = distinct_keys(600);
        let round = ordered(&mut replica);
        let whole = run_round(&replica, &round, &TestSpace::unlimited(), &mut None);
        let (space, mut estimate) = (TestSpace::full(free_bytes), None);
        assert!(run_round(&replica, &round, &space, &mut estimate).is_err());

        replica.push(Command::TrimPrefix { offset }.encode());
        let next = run_round(&replica, &round, &space, &mut estimate).expect("enough space");
        assert_eq!(next, whole.expect("a round"));
        let positions = stored(&replica, 1).into_iter().map(|it| it.position as i64);
        assert!(positions.skip_while(|it| *it < offset).eq(offset..600));
        assert!(checked(&replica, &next).is_only_trimmed(&next, offset));
    }
}

#[test]
fn a_lagging_round_does_not_trim_the_input_of_the_next_round() {
    let mut replica = distinct_keys(600);
    let first = ordered(&mut replica);
    let trim_offset = |replica: &Replica| trim_offset(&replica.view, &first);
    replica.push(Command::TrimPrefix { offset: 10 }.encode());
    assert_eq!(trim_offset(&replica), 10);

    confirm(&mut replica, 1, 7);
    append(&mut replica, PLAIN, &[(Some(1), Some(1))]);
    assert_eq!(ordered(&mut replica).start_offset, 10);
    replica.push(Command::TrimPrefix { offset: 500 }.encode());
    assert_eq!(trim_offset(&replica), 0);
}
