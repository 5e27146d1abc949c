//! Tests that exactly the appended batches are read back by offset.

mod expiry;
mod imports;
mod model;
pub(crate) mod purges;
pub(crate) mod replica;
mod salvage;
mod tiers;
mod times;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};
use drave_raft::{Command as _, StateMachine};
use proptest::prelude::*;

use super::ReadError;
use super::batch::LogBatch;
use super::position::Position;
use super::read::ReadRange;
use super::scan::ReadSource;
use crate::state::command::Command;
use crate::state::isolation::Isolation;
use crate::state::machine::{Appended, BatchOutcome, Reply};
use crate::state::producers::BatchRefusal;
use replica::{PLAIN, Replica, Spec, appended, bytes_of, duplicate, idempotent};

const OUT_OF_ORDER: BatchOutcome = BatchOutcome::Refused(BatchRefusal::OutOfOrderSequence);

#[test]
fn internal_raft_entries_consume_no_offset() {
    let mut replica = Replica::new();
    replica.raft_entry();
    assert_eq!(replica.append_one(Spec { count: 3, ..PLAIN }), appended(0));
    replica.raft_entry();
    replica.raft_entry();
    assert_eq!(replica.append_one(PLAIN), appended(3));
    assert_eq!(replica.view.high_watermark(), 4);
    assert_eq!(replica.batches(0, 1 << 20), [(0, 1, -1), (3, 1, -1)]);
}

#[test]
fn duplicate_and_out_of_order_batches_in_an_entry_are_never_served() {
    let mut replica = Replica::new();
    let outcomes = replica.append(&[
        idempotent(7, 0, 0, 2),
        idempotent(7, 0, 0, 2),
        idempotent(8, 0, 0, 1),
        idempotent(7, 0, 9, 1),
        idempotent(7, 0, 2, 1),
    ]);
    assert_eq!(
        outcomes,
        [
            appended(0),
            duplicate(0),
            appended(2),
            OUT_OF_ORDER,
            appended(3)
        ]
    );
    let live = [(0, 1, 0), (2, 1, 0), (3, 1, 2)];
    assert_eq!(replica.batches(0, 1 << 20), live);
    let after = replica.restarted(1);
    assert_eq!(after.batches(0, 1 << 20), live, "known only to the store");
    assert_eq!(after.batches(3, 1 << 20), live[2..]);
}

#[test]
fn every_raft_index_maps_to_its_offset() {
    let mut replica = Replica::new();
    let mut ends = Vec::new();
    for number in 0..300 {
        ends.push(replica.end_position());
        match number % 5 {
            0 => replica.raft_entry(),
            1 => drop(replica.append(&[idempotent(7, 0, 0, 2), idempotent(7, 0, 0, 2)])),
            count => {
                let body = 4_000;
                replica.append_one(Spec {
                    count,
                    body,
                    ..PLAIN
                });
            }
        }
    }
    ends.push(replica.end_position());
    for replica in [replica.restarted(250), replica] {
        for end in &ends {
            let found = replica.log.offset_at(end.index.0).expect("readable");
            assert_eq!(found, end.base_offset, "{:?}", end.index);
        }
    }
}

#[test]
fn a_fetch_from_the_middle_of_a_batch_returns_the_whole_batch() {
    let mut replica = Replica::new();
    replica.append_one(Spec { count: 10, ..PLAIN });
    replica.append_one(Spec { count: 10, ..PLAIN });
    assert_eq!(replica.batches(7, 1), [(0, 1, -1)]);
    assert_eq!(replica.batches(10, 1), [(10, 1, -1)]);
    assert_eq!(replica.batches(19, 1 << 20), [(10, 1, -1)]);
    assert_eq!(replica.batches(20, 1 << 20), []);
}

#[test]
fn an_oversized_first_batch_is_returned_only_if_the_at_least_one_flag_is_set() {
    let mut replica = Replica::new();
    replica.append_one(Spec {
        body: 5_000,
        ..PLAIN
    });
    replica.append_one(Spec {
        body: 5_000,
        ..PLAIN
    });
    assert_eq!(replica.batches(0, 100), [(0, 1, -1)]);
    let range = ReadRange {
        offset: 0,
        bytes_max: 100,
        at_least_one: false,
        isolation: Isolation::ReadUncommitted,
    };
    let records = replica.log.read(range).expect("readable");
    assert_eq!(records.bytes, 0);
}

#[test]
fn small_batches_from_disk_are_returned_as_one_chunk() {
    let mut replica = Replica::new();
    for _ in 0..100 {
        replica.append_one(PLAIN);
    }
    let range = Replica::range(0, 1 << 20);
    let records = replica
        .log
        .read_in_place(range, || false)
        .expect("readable");
    assert_eq!(records.chunks, [replica.read(range).0]);
}

#[test]
fn large_batches_are_served_without_a_copy() {
    let mut replica = Replica::new();
    replica.append_one(Spec {
        body: 100_000,
        ..PLAIN
    });
    let range = Replica::range(0, 1 << 20);
    let records = replica.log.read_cached(range).expect("in memory");
    let stored = &replica.log.raft.entries[0].payload;
    assert_eq!(records.chunks[1].as_ptr(), stored[16..].as_ptr());
    assert_eq!(records.bytes, stored.len());
}

#[test]
fn offsets_outside_the_log_are_out_of_range() {
    let mut replica = Replica::new();
    replica.append_one(PLAIN);
    for offset in [-1, 2] {
        let range = Replica::range(offset, 100);
        let result = replica.log.read_cached(range);
        assert!(matches!(
            result,
            Err(ReadError::OutOfRange {
                start: 0,
                end: 1,
                ..
            })
        ));
    }
}

#[test]
fn batches_carry_the_epoch_of_the_leader_that_appended_them() {
    let mut replica = Replica::new();
    replica.raft_entry();
    replica.append_one(PLAIN);
    replica.term = 4;
    replica.raft_entry();
    replica.append_one(PLAIN);
    assert_eq!(replica.batches(0, 1 << 20), [(0, 1, -1), (1, 4, -1)]);
    let log = &replica.view.read().log;
    assert_eq!(log.end_of_epoch(1), (1, 1));
    assert_eq!(log.end_of_epoch(4), (4, 2));
}

#[test]
fn a_malformed_payload_is_rejected_and_never_served() {
    let mut replica = Replica::new();
    let mut payload = BytesMut::from(&bytes_of(PLAIN)[..]);
    payload.put_slice(b"rubbish");
    let reply = replica.push(Command::Append(payload.freeze()).encode());
    let outcomes = vec![appended(0), BatchOutcome::Refused(BatchRefusal::Malformed)];
    let responded = Appended {
        outcomes,
        log_start_offset: 0,
    };
    assert_eq!(reply, Some(Reply::Appended(responded)));
    replica.append_one(PLAIN);
    assert_eq!(replica.batches(0, 1 << 20), [(0, 1, -1), (1, 1, -1)]);
}

#[test]
fn a_cached_read_of_old_records_fails_and_a_disk_read_succeeds() {
    let mut replica = Replica::new();
    for _ in 0..200 {
        replica.append_one(Spec {
            body: 3_000,
            ..PLAIN
        });
    }
    replica.log.raft.tail_from = 100;
    let range = Replica::range(5, 1 << 20);
    let read = replica.log.read_cached(range);
    assert!(matches!(read, Err(ReadError::NotInMemory)), "{read:?}");
    assert_eq!(replica.batches(5, 1 << 20).len(), 195);
}

#[test]
fn the_encoding_of_index_keys_never_changes() {
    let mut replica = Replica::new();
    replica.append(&[idempotent(7, 0, 0, 1), idempotent(7, 0, 0, 1)]);
    let hex = |bytes: &Bytes| {
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    };
    let keys: Vec<(String, String)> = replica
        .pairs()
        .iter()
        .map(|(key, value)| (hex(key), hex(value)))
        .collect();
    let golden = [
        ("640000000000000000", "0102"),
        ("6f8000000000000000", "010000000000000000ffffffffffffffff"),
        ("747fffffffffffffff8000000000000000", "010000000000000000"),
    ];
    assert_eq!(
        keys,
        golden.map(|(key, value)| (key.to_owned(), value.to_owned()))
    );
}

#[test]
fn a_scan_visits_every_live_batch_once() {
    let mut replica = Replica::new();
    for sequence in 0..300 {
        replica.append(&[idempotent(7, 0, sequence, 1), idempotent(7, 0, sequence, 1)]);
    }
    let mut offsets = Vec::new();
    let end = replica.view.read().log.applied_end();
    let visitor = |batch: LogBatch<'_>| {
        offsets.push(batch.base_offset.0);
        ControlFlow::Continue(())
    };
    (replica.log)
        .scan(Position::default(), end, ReadSource::Disk, 0, visitor)
        .expect("readable");
    assert_eq!(offsets, (0..300).collect::<Vec<i64>>());
}

#[test]
fn retention_by_size_cuts_at_an_entry_and_keeps_enough_bytes() {
    let mut replica = Replica::new();
    for _ in 0..400 {
        replica.append_one(Spec {
            count: 7,
            body: 939,
            ..PLAIN
        });
        replica.raft_entry();
    }
    assert_eq!(replica.log.bytes_from(0).expect("readable"), 400_000);
    for bytes_min in [0, 1, 1_000, 1_001, 70_000, 300_000, 400_000] {
        let exact = replica.log.start_of_newest(bytes_min, 0).expect("readable");
        assert_eq!(exact, 7 * (400 - bytes_min.div_ceil(1_000).max(1)) as i64);
        let start = replica.log.start_of_newest(bytes_min, u64::MAX);
        let start = start.expect("readable");
        let bytes = replica.log.bytes_from(start).expect("readable");
        // Far from the log end, the index has a point only every 64 KiB.
        assert!(
            bytes >= bytes_min && bytes <= bytes_min + 67_000,
            "{bytes_min}: {bytes} from {start}"
        );
        assert_eq!(start % 7, 0);
    }
}

#[test]
fn duplicate_batches_do_not_reduce_the_bytes_that_retention_keeps() {
    let mut replica = Replica::new();
    for number in 0..400 {
        let batch = Spec {
            body: 939,
            ..idempotent(7, 0, number, 1)
        };
        assert_eq!(replica.append_one(batch), appended(number.into()));
        assert_eq!(replica.append_one(batch), duplicate(number.into()));
    }
    for bytes_min in [1, 2_000, 2_001, 70_000, 300_000, 300_001, 650_000, 800_000] {
        let start = replica.log.start_of_newest(bytes_min, 0).expect("readable");
        assert_eq!(start, 400 - bytes_min.div_ceil(2_000) as i64, "{bytes_min}");
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// Batches in one entry: (producer 0..3, repeat an old one, records, body).
    Append(Vec<(i64, bool, i32, usize)>),
    Raft,
    NewTerm,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let batch = (
        0..4i64,
        prop::bool::weighted(0.2),
        1..5i32,
        prop_oneof![0..50usize, 0..4000usize],
    );
    let step = prop_oneof![
        8 => prop::collection::vec(batch, 1..6).prop_map(Step::Append),
        1 => Just(Step::Raft),
        1 => Just(Step::NewTerm),
    ];
    prop::collection::vec(step, 1..200)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn reads_match_a_model_of_the_appended_batches(
        steps in steps(),
        at in any::<prop::sample::Index>(),
        bytes_max in 1..20_000usize,
    ) {
        let mut replica = Replica::new();
        // The model: live batches in order, and each producer's own history.
        let mut model: Vec<(i64, i32, i32)> = Vec::new();
        let mut end = 0i64;
        let mut sent: BTreeMap<i64, Vec<(Spec, i64)>> = BTreeMap::new();
        for step in &steps {
            match step {
                Step::Raft => replica.raft_entry(),
                Step::NewTerm => {
                    replica.term += 1;
                    replica.raft_entry();
                }
                Step::Append(batches) => {
                    let mut specs = Vec::new();
                    let mut expected = Vec::new();
                    for (producer, repeat, count, body) in batches {
                        let history = sent.entry(*producer).or_default();
                        if let (true, Some((spec, offset))) = (*repeat, history.last()) {
                            specs.push(*spec);
                            expected.push(duplicate(*offset));
                            continue;
                        }
                        let sequence = history.last().map_or(0, |(s, _)| s.sequence + s.count);
                        let spec = Spec { body: *body, ..idempotent(*producer, 0, sequence, *count) };
                        history.push((spec, end));
                        model.push((end, replica.term as i32, sequence));
                        expected.push(appended(end));
                        end += i64::from(*count);
                        specs.push(spec);
                    }
                    prop_assert_eq!(replica.append(&specs), expected);
                }
            }
        }
        prop_assert_eq!(replica.view.high_watermark(), end);
        let restarted = replica.restarted(at.index(replica.log.raft.entries.len() + 1));
        prop_assert_eq!(restarted.machine.checkpoint(), replica.machine.checkpoint());
        for replica in [&replica, &restarted] {
            for offset in 0..end {
                let first = model.partition_point(|batch| batch.0 <= offset) - 1;
                let read = replica.batches(offset, bytes_max);
                prop_assert!(!read.is_empty());
                prop_assert_eq!(&read[..], &model[first..first + read.len()]);
            }
            prop_assert_eq!(replica.batches(0, usize::MAX), model.clone());
        }
    }
}
