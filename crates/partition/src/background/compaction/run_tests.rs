//! Tests of compaction rounds on one replica, which read the result by offset and by timestamp.

use std::sync::Arc;

use drave_client::BatchBuilder;
use drave_protocol::batches::Batches;
use drave_protocol::marker::Marker;
use drave_raft::{Command as _, StateMachine};
use drave_storage::{RunRecord, Write};
use kafka_protocol::records::Compression;

use super::run::{Job, KeyLimit, READ_AHEAD_BYTES_MIN, trim_offset};
use super::tests::{First, Pair, encoded, records};
use super::worker::Worker;
use crate::replica::compaction::space::tests::TestSpace;
use crate::replica::compaction::throttle::Pace;
use crate::state::command::Command;
use crate::state::compaction::round::{Order, Round};
use crate::state::isolation::Isolation;
use crate::state::log::ReadError;
use crate::state::log::position::Offset;
use crate::state::log::prefix::Prefix;
use crate::state::log::read::ReadRange;
use crate::state::log::tests::purges::purge_without_first_point;
use crate::state::log::tests::replica::{Replica, appended};
use crate::state::machine::{PartitionMachine, Reply};
use crate::state::transactions;

pub(super) const PLAIN: First = First {
    producer: -1,
    transactional: false,
    sequence: -1,
    timestamp: 1_000,
};

pub(super) fn append(replica: &mut Replica, first: First, pairs: &[Pair]) {
    let batch = encoded(first, Compression::None, pairs);
    let offset = replica.view.high_watermark();
    let batch = if first.transactional {
        transactions::confirmed(&batch, offset)
    } else {
        batch
    };
    assert_eq!(replica.append_bytes(batch), [appended(offset)]);
}

fn order(replica: &mut Replica, round: u64) -> Option<Reply> {
    let order = Order {
        round,
        end: replica.end_position(),
        now_ms: 5_000,
        delete_horizon: 6_000,
        keys_end: None,
    };
    replica.push(Command::Clean(order).encode())
}

/// A log of single-record batches with distinct keys.
pub(super) fn distinct_keys(count: i64) -> Replica {
    let mut replica = Replica::new();
    for number in 0..count {
        let key = number.to_be_bytes();
        let mut batch = BatchBuilder::with_capacity(0);
        batch.push_with_headers(1_000, Some(&key), Some(&[0; 40]), &[]);
        let batch = batch.finish(drave_client::Compression::None, -1, -1, -1);
        let outcomes = replica.append_bytes(batch.expect("a batch"));
        assert_eq!(outcomes, [appended(number)]);
    }
    replica
}

/// The batches in a run of the store.
pub(super) fn stored(replica: &Replica, run: u64) -> Vec<RunRecord> {
    let records = replica.log.store().read_run(run, 0, usize::MAX);
    records.expect("readable")
}

/// Orders the next round, and returns its input.
pub(super) fn ordered(replica: &mut Replica) -> Round {
    let number = replica.view.read().rounds.last() + 1;
    assert_eq!(order(replica, number), Some(Reply::Cleaning(true)));
    let stored = replica.log.ordered_round(number).expect("readable");
    Round::decode(&stored.expect("stored by the machine")).expect("our own")
}

/// A worker whose key map has to grow in most tests.
pub(super) fn worker(space: TestSpace) -> Worker {
    Worker {
        pace: Arc::new(Pace::new(f64::MAX, space)),
        keys_max: 3,
        keys: None,
        is_needed: Arc::new(|| true),
        turn: None,
    }
}

pub(super) fn run_round(
    replica: &Replica,
    round: &Round,
    space: &TestSpace,
    estimate: &mut Option<Arc<Prefix>>,
) -> Result<Prefix, ReadError> {
    let (prefix, worker) = (replica.log.prefix(), worker(space.clone()));
    let job = Job::new(&replica.log, &prefix, round, &worker);
    job.run(trim_offset(&replica.view, round), estimate)
}

pub(super) fn confirm(replica: &mut Replica, round: u64, digest: u64) {
    let confirm = Command::ConfirmRound { round, digest };
    assert_eq!(replica.push(confirm.encode()), Some(Reply::Cleaning(true)));
}

/// Orders, runs and confirms the next round.
pub(super) fn clean(replica: &mut Replica) -> Prefix {
    let round = ordered(replica);
    let next = run_round(replica, &round, &TestSpace::unlimited(), &mut None).expect("a round");
    replica.log.store_next_prefix(&next).expect("stored");
    confirm(replica, next.round, next.digest);
    let replaced = replica.log.replace_prefix(Arc::new(next.clone()));
    replaced.expect("stored");
    next
}

/// Base offsets and records of all batches from `offset` on.
pub(super) fn read(replica: &Replica, offset: i64) -> (Vec<i64>, Vec<(i64, Pair)>) {
    let (bytes, _) = replica.read(Replica::range(offset, 1 << 20));
    let batches: Vec<_> = Batches::of(&bytes).collect();
    assert!(batches.iter().all(|batch| batch.leader_epoch() == 1));
    let offsets = batches.iter().map(|batch| batch.base_offset()).collect();
    let found = batches.iter().flat_map(|batch| records(batch.bytes));
    (offsets, found.collect())
}

#[test]
fn a_compacted_log_is_read_from_its_prefix_and_then_from_the_raft_log() {
    let mut replica = Replica::new();
    append(
        &mut replica,
        PLAIN,
        &[(Some(1), Some(1)), (Some(2), Some(1))],
    );
    append(&mut replica, PLAIN, &[(Some(1), Some(2))]);
    append(
        &mut replica,
        PLAIN,
        &[(Some(3), Some(1)), (Some(1), Some(3))],
    );
    let prefix = clean(&mut replica);
    append(&mut replica, PLAIN, &[(Some(2), Some(9))]);
    replica.purge(prefix.end);
    let left = [
        (1, (Some(2), Some(1))),
        (3, (Some(3), Some(1))),
        (4, (Some(1), Some(3))),
        (5, (Some(2), Some(9))),
    ];
    assert_eq!(read(&replica, 0), (vec![0, 3, 5], left.to_vec()));
    assert_eq!(read(&replica, 2), (vec![3, 5], left[1..].to_vec()));
    assert_eq!(read(&replica, 5), (vec![5], left[3..].to_vec()));

    let next = clean(&mut replica);
    replica.purge(next.end);
    assert_eq!(read(&replica, 0), (vec![3, 5], left[1..].to_vec()));
    assert_eq!(replica.log.store().runs().expect("runs"), [1, 2]);
    assert_eq!(replica.log.open_prefix().expect("opened"), None);
    assert_eq!(replica.log.store().runs().expect("runs"), [2]);
    assert_eq!(*replica.log.prefix(), next);
}

#[test]
fn compaction_succeeds_after_the_first_index_point_was_deleted() {
    let mut replica = Replica::new();
    append(&mut replica, PLAIN, &[(Some(1), Some(1))]);
    let checkpoints = [replica.checkpoint()];
    append(&mut replica, PLAIN, &[(Some(1), Some(2))]);
    replica.trim(2);
    purge_without_first_point(&mut replica, &checkpoints);
    append(&mut replica, PLAIN, &[(Some(1), Some(3))]);
    append(&mut replica, PLAIN, &[(Some(1), Some(4))]);
    let mut replica = replica.reopened(&replica.checkpoint());
    let prefix = clean(&mut replica);
    replica.purge(prefix.end);
    assert_eq!(read(&replica, 2), (vec![3], vec![(3, (Some(1), Some(4)))]));
}

#[test]
fn rounds_are_sequential_and_persisted_in_checkpoints() {
    let mut replica = Replica::new();
    append(&mut replica, PLAIN, &[(Some(1), Some(1))]);
    assert_eq!(order(&mut replica, 2), Some(Reply::Cleaning(false)));
    assert_eq!(replica.machine.checkpoint()[0], 1);
    assert_eq!(order(&mut replica, 1), Some(Reply::Cleaning(true)));
    append(&mut replica, PLAIN, &[(Some(1), Some(1))]);
    let refused = Some(Reply::Cleaning(false));
    assert_eq!(order(&mut replica, 2), refused, "round 1 is not confirmed");
    let confirm = |round| Command::ConfirmRound { round, digest: 7 }.encode();
    assert_eq!(replica.push(confirm(2)), refused);
    assert_eq!(replica.push(confirm(1)), Some(Reply::Cleaning(true)));
    assert_eq!(replica.push(confirm(1)), refused);

    let checkpoint = replica.machine.checkpoint();
    let golden = concat!(
        "0000000000000001", // round
        "0000000000000002", // its end
        "0000000000000001",
        "01", // confirmed
        "0000000000000007"
    );
    let hex = |bytes: &[u8]| -> String { bytes.iter().map(|byte| format!("{byte:02x}")).collect() };
    assert_eq!(checkpoint[0], 4);
    let rounds = &checkpoint[checkpoint.len() - golden.len() / 2..];
    assert_eq!(hex(rounds), golden);
    let mut restored = PartitionMachine::new(Default::default());
    restored.restore(100, &checkpoint).expect("our own");
    assert_eq!(restored.checkpoint(), checkpoint);
    assert_eq!(order(&mut replica, 2), Some(Reply::Cleaning(true)));
}

#[test]
fn a_restarted_round_omits_exactly_the_deleted_records() {
    const END: i64 = 8;
    let key = |offset: i64| Some((offset % 5) as u8);
    for start in 0..=END + 1 {
        let mut replica = Replica::new();
        let append_at = |replica: &mut Replica, it| append(replica, PLAIN, &[(key(it), Some(1))]);
        (0..END).for_each(|offset| append_at(&mut replica, offset));
        let order = ordered(&mut replica).order;
        // Only the newest entries have an exact position in memory.
        (END..END + 100).for_each(|offset| append_at(&mut replica, offset));
        if start > 0 {
            let deleted = replica.log.entry_at(Offset(start - 1)).expect("readable");
            replica.corrupt(deleted.index.0);
        }
        replica.trim(start);
        let end = replica.end_position();
        let mut restart = |order| replica.push(Command::RestartRound(order).encode());
        let refused = Some(Reply::Cleaning(false));
        assert_eq!(restart(Order { round: 2, ..order }), refused);
        assert_eq!(restart(Order { end, ..order }), refused);
        assert_eq!(restart(order), Some(Reply::Cleaning(true)));

        let input = replica.log.ordered_round(1).expect("readable");
        let round = Round::decode(&input.expect("stored")).expect("our own");
        assert_eq!((round.order, round.start_offset), (order, start));
        let next = run_round(&replica, &round, &TestSpace::unlimited(), &mut None);
        let next = next.expect("a round");
        confirm(&mut replica, 1, next.digest);
        assert_eq!(replica.push(Command::RestartRound(order).encode()), refused);
        // The records 5 to 7 supersede the records 0 to 2.
        let kept = stored(&replica, 1).into_iter().map(|it| it.position as i64);
        assert_eq!(Vec::from_iter(kept), Vec::from_iter(start.max(3)..END));
    }
}

#[test]
fn a_read_from_a_prefix_lists_no_aborted_transactions() {
    let mut replica = Replica::new();
    let within = |sequence| First {
        producer: 7,
        transactional: true,
        sequence,
        ..PLAIN
    };
    let end = |replica: &mut Replica, committed| {
        replica.end(Marker {
            producer_id: 7,
            producer_epoch: 0,
            coordinator_epoch: 1,
            committed,
        })
    };
    append(&mut replica, within(0), &[(Some(1), Some(1))]);
    end(&mut replica, false);
    append(&mut replica, within(1), &[(Some(1), Some(2))]);
    end(&mut replica, true);
    let prefix = clean(&mut replica);
    append(&mut replica, within(2), &[(Some(2), Some(2))]);
    end(&mut replica, false);
    let committed = |offset| ReadRange {
        isolation: Isolation::ReadCommitted,
        ..Replica::range(offset, 1 << 20)
    };
    let (bytes, aborted) = replica.read(committed(0));
    let found: Vec<_> = Batches::of(&bytes)
        .flat_map(|it| records(it.bytes))
        .collect();
    assert!(
        !found.contains(&(0, (Some(1), Some(1)))),
        "the transaction was aborted"
    );
    let aborted: Vec<i64> = aborted.iter().map(|it| it.first_offset).collect();
    assert_eq!(aborted, [prefix.end.base_offset.0]);
}

#[test]
fn records_are_found_by_timestamp_across_offset_gaps() {
    let mut replica = Replica::new();
    let at = |timestamp| First { timestamp, ..PLAIN };
    append(
        &mut replica,
        at(100),
        &[(Some(1), Some(1)), (Some(2), Some(1))],
    );
    append(&mut replica, at(900), &[(Some(1), Some(2))]);
    append(&mut replica, at(300), &[(Some(1), Some(3))]);
    let prefix = clean(&mut replica);
    replica.purge(prefix.end);
    let by_time = |replica: &Replica, timestamp| {
        let found = replica.log.find_by_timestamp(timestamp).expect("readable");
        found.map(|found| (found.offset, found.timestamp))
    };
    assert_eq!(by_time(&replica, 0), Some((1, 101)));
    assert_eq!(by_time(&replica, 102), Some((3, 300)));
    assert_eq!(by_time(&replica, 301), None);
    let latest = |replica: &Replica| {
        let latest = replica.log.latest().expect("readable").expect("a record");
        (latest.offset, latest.timestamp)
    };
    assert_eq!(latest(&replica), (3, 300));
    append(&mut replica, at(400), &[(Some(5), Some(3))]);
    assert_eq!(by_time(&replica, 301), Some((4, 400)));
    assert_eq!(latest(&replica), (4, 400));
    assert_eq!(replica.log.timestamp_at(2).expect("readable"), Some(300));
}

#[test]
fn a_tombstone_keeps_its_original_timestamp() {
    let mut replica = Replica::new();
    append(&mut replica, PLAIN, &[(Some(1), None)]);
    let prefix = clean(&mut replica);
    replica.purge(prefix.end);
    let (bytes, _) = replica.read(Replica::range(0, 1 << 20));
    let batches: Vec<_> = Batches::of(&bytes).collect();
    assert_eq!(batches[0].delete_horizon(), Some(6_000));
    assert_eq!(replica.log.timestamp_at(0).expect("readable"), Some(1_000));
    assert_eq!(records(&bytes), [(0, (Some(1), None))]);
}

#[test]
fn the_max_timestamp_lookup_ignores_compacted_records() {
    let mut replica = Replica::new();
    for (key, timestamp) in [(1, 900), (2, 300), (3, 800), (4, 200)] {
        let first = First { timestamp, ..PLAIN };
        append(&mut replica, first, &[(Some(key), Some(1))]);
    }
    let latest = |replica: &Replica| {
        let latest = replica.log.latest().expect("readable");
        latest.map(|latest| (latest.offset, latest.timestamp))
    };
    replica.trim(1);
    assert_eq!(latest(&replica), Some((2, 800)));
    clean(&mut replica);
    replica.trim(3);
    assert_eq!(latest(&replica), Some((3, 200)));
    replica.trim(4);
    assert_eq!(latest(&replica), None);
}

#[test]
fn records_in_a_compacted_prefix_expire_individually() {
    let mut replica = Replica::new();
    for (key, timestamp) in [(1, 100), (2, -1), (3, 300), (4, 400), (5, -1)] {
        let first = First { timestamp, ..PLAIN };
        append(&mut replica, first, &[(Some(key), Some(1))]);
    }
    let prefix = clean(&mut replica);
    replica.purge(prefix.end);
    let cutoffs = [100, 101, 301, 401, prefix.ordered_at, prefix.ordered_at + 1];
    let ends = cutoffs.map(|cutoff| replica.log.end_of_expired(cutoff).expect("readable").end);
    assert_eq!(ends, [0, 1, 3, 4, 4, 5]);
}

#[test]
fn a_round_ends_with_the_entry_that_fills_the_key_map() {
    let mut replica = Replica::new();
    for keys in [&[1][..], &[1], &[2], &[2], &[3, 4], &[1]] {
        let batch = |key: &_| encoded(PLAIN, Compression::None, &[(Some(*key), Some(1))]);
        replica.append_bytes(keys.iter().flat_map(batch).collect());
    }
    let (round, prefix) = (ordered(&mut replica), replica.log.prefix());
    let mut worker = worker(TestSpace::unlimited());
    let digest = |worker: &Worker| {
        Job::new(&replica.log, &prefix, &round, worker)
            .dry_run()
            .expect("readable")
            .digest
    };
    let expected = digest(&worker);
    for (limit, end) in [(KeyLimit::Keys, 6), (KeyLimit::None, 7)] {
        let keys = Job::new(&replica.log, &prefix, &round, &worker).read_keys(limit);
        let keys = keys.expect("readable");
        assert_eq!(keys.range, (1, 0, end));
        worker.keys = Some(Arc::new(keys));
        assert_eq!(
            digest(&worker),
            expected,
            "only the keys of the same range are reused"
        );
    }
}

#[test]
fn a_round_that_reads_ahead_sees_every_batch_and_stops_at_a_full_map_or_an_error() {
    const BATCHES: i64 = 40;
    let mut replica = Replica::new();
    for number in 0..BATCHES {
        let mut batch = BatchBuilder::with_capacity(0);
        let key = (number % 30).to_be_bytes();
        batch.push_with_headers(1_000, Some(&key), Some(&vec![0; 500_000]), &[]);
        let batch = batch.finish(drave_client::Compression::None, -1, -1, -1);
        replica.append_bytes(batch.expect("a batch"));
    }
    let (round, prefix) = (ordered(&mut replica), replica.log.prefix());
    let worker = worker(TestSpace::unlimited());
    let job = Job::new(&replica.log, &prefix, &round, &worker);
    assert!(job.input_bytes().expect("readable") > READ_AHEAD_BYTES_MIN);
    let keys = job.read_keys(KeyLimit::Keys).expect("readable");
    assert_eq!(keys.range, (1, 0, 3));
    run_round(&replica, &round, &TestSpace::unlimited(), &mut None).expect("a round");
    let kept = stored(&replica, 1).into_iter().map(|it| it.position as i64);
    assert!(kept.eq(10..BATCHES));
    replica.corrupt(round.order.end.index.0 - 1);
    assert!(run_round(&replica, &round, &TestSpace::unlimited(), &mut None).is_err());
}

#[test]
fn a_trimmed_future_timestamp_makes_only_one_lookup_read_the_whole_prefix() {
    let mut replica = Replica::new();
    let time_of = |offset: i64| {
        if offset == 0 {
            1 << 50
        } else {
            1_000 + offset - offset % 7 * 30
        }
    };
    for offset in 0..1_000_i64 {
        let mut batch = BatchBuilder::with_capacity(0);
        batch.push_with_headers(
            time_of(offset),
            Some(&offset.to_be_bytes()),
            Some(&[0; 40]),
            &[],
        );
        let batch = batch.finish(drave_client::Compression::None, -1, -1, -1);
        replica.append_bytes(batch.expect("a batch"));
    }
    let prefix = clean(&mut replica);
    replica.trim(1);
    let check = |timestamp| {
        let found = replica.log.find_by_timestamp(timestamp).expect("readable");
        let expected = (1..1_000).find(|it| time_of(*it) >= timestamp);
        assert_eq!(found.map(|it| it.offset), expected, "{timestamp}");
    };
    (900..2_010).for_each(check);
    // A lookup that reads this batch fails.
    let position = prefix.points[3].base_offset.0 as u64;
    let records = vec![RunRecord {
        position,
        bytes: vec![0].into(),
    }];
    (replica.log.store()).submit(Write::Run { run: 1, records }, None);
    check(1_990);
    assert_eq!(
        replica.log.latest().expect("readable").map(|it| it.offset),
        Some(994)
    );
}

#[tokio::test]
async fn a_replica_keeps_its_place_in_the_queue_until_it_has_had_a_turn() {
    let (mut worker, progress) = (worker(TestSpace::unlimited()), Default::default());
    let (pace, now) = (Arc::clone(&worker.pace), tokio::time::Instant::now);
    for is_interrupted in [true, false] {
        pace.turns.set_threads(0);
        if is_interrupted {
            worker.is_needed = Arc::new(|| false);
            assert!(worker.wait_for_turn(&progress, 0).await.is_err());
            worker.is_needed = Arc::new(|| true);
        }
        worker.turn = None;
        let mut other = pace.turns.request(0, now());
        let mut waiting = std::pin::pin!(worker.wait_for_turn(&progress, 0));
        assert!(futures_util::FutureExt::now_or_never(&mut waiting).is_none());
        pace.turns.set_threads(1);
        assert_eq!(other.try_recv().is_err(), is_interrupted);
        waiting.await.unwrap();
    }
}
