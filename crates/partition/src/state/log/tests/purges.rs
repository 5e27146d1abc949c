//! Tests of trims and purges: every offset from the log start offset on stays readable, and a read
//! that cannot be served fails.

use std::sync::Arc;

use bytes::Bytes;
use drave_protocol::marker::Marker;
use drave_storage::{Unpoisoned, Write};

use super::replica::{MemoryLog, PLAIN, Replica, Spec, idempotent};
use crate::state::isolation::Isolation;
use crate::state::log::position::{Offset, Position, RaftIndex};
use crate::state::log::raft_log::RaftLog;
use crate::state::log::read::ReadRange;
use crate::state::log::{PartitionLog, ReadError, keys};

pub(super) type Checkpoint = (Position, Bytes);

/// Purges up to the newest checkpoint before `first`. Returns whether the log got shorter.
fn purge_to_checkpoint(replica: &mut Replica, first: RaftIndex, all: &[Checkpoint]) -> bool {
    let mut ends = all.iter().map(|(end, _)| *end);
    let end = ends.rfind(|end| end.index <= first);
    let end = end.filter(|end| end.index > replica.log.raft.first_index());
    end.map(|end| replica.purge(end)).is_some()
}

/// Purges the entries before the log start offset, as a broker does.
pub(super) fn purge(replica: &mut Replica, checkpoints: &[Checkpoint]) {
    let first = replica.log.first_entry(replica.view.log_start_offset());
    if let Some(first) = first.expect("readable")
        && purge_to_checkpoint(replica, first.0.index, checkpoints)
    {
        replica.log.delete_index_before(first).expect("readable");
    }
}

/// Purges as version 5ac9468 did, which deleted the index point for the first retained records.
pub(crate) fn purge_without_first_point(replica: &mut Replica, checkpoints: &[Checkpoint]) {
    let start = Offset(replica.view.log_start_offset());
    let Some(first) = replica.view.read().log.start(start).position else {
        return;
    };
    if !purge_to_checkpoint(replica, first.index, checkpoints) {
        return;
    }
    let mut deleted = Vec::new();
    for (key, value) in replica.pairs() {
        if (keys::offset_key(Offset(0))..keys::offset_key(first.base_offset)).contains(&key) {
            let point = keys::Point::of_pair(&key, &value).expect("a point");
            deleted.extend(point.keys().map(|(key, _)| (key, None)));
        } else if (keys::dead_key(RaftIndex(0))..keys::dead_key(first.index)).contains(&key) {
            deleted.push((key, None));
        }
    }
    replica.log.store().submit(Write::Keys(deleted), None);
}

fn restarted(replica: &Replica) -> Replica {
    replica.reopened(&replica.checkpoint())
}

/// Base offset and first sequence number of the batches from `offset` on.
fn sequences(replica: &Replica, offset: i64) -> Vec<(i64, i32)> {
    let batches = replica.batches(offset, usize::MAX).into_iter();
    batches.map(|batch| (batch.0, batch.2)).collect()
}

/// Appends one record for each sequence number, each followed by a duplicate.
fn append_with_duplicates(replica: &mut Replica, sequences: std::ops::Range<i32>) {
    for sequence in sequences {
        replica.append_one(idempotent(7, 0, sequence, 1));
        replica.append_one(idempotent(7, 0, sequence, 1));
    }
}

#[test]
fn records_written_after_the_log_was_emptied_are_readable() {
    for purge in [purge, purge_without_first_point] {
        let mut replica = Replica::new();
        append_with_duplicates(&mut replica, 0..5);
        let checkpoints = [replica.checkpoint()];
        append_with_duplicates(&mut replica, 5..10);
        replica.trim(10);
        purge(&mut replica, &checkpoints);
        assert_eq!(replica.log.raft.first_index, 10);
        append_with_duplicates(&mut replica, 10..200);
        let replica = restarted(&replica);
        let written: Vec<_> = (10..200).map(|it| (i64::from(it), it)).collect();
        assert_eq!(sequences(&replica, 10), written);
        assert_eq!(sequences(&replica, 11), written[1..]);
    }
}

#[test]
fn records_stay_readable_after_their_positions_are_evicted_from_memory() {
    let mut replica = Replica::new();
    append_with_duplicates(&mut replica, 0..5);
    let checkpoints = [replica.checkpoint()];
    append_with_duplicates(&mut replica, 5..10);
    replica.trim(10);
    purge(&mut replica, &checkpoints);
    append_with_duplicates(&mut replica, 10..110);
    assert_eq!(sequences(&replica, 10).len(), 100);
}

#[test]
fn an_index_point_whose_dead_batches_were_deleted_does_not_shift_offsets() {
    let mut replica = Replica::new();
    append_with_duplicates(&mut replica, 0..2);
    let checkpoints = [replica.checkpoint()];
    append_with_duplicates(&mut replica, 2..5);
    // The restart adds a point. The producer then retries its last batch.
    let mut replica = restarted(&replica);
    replica.append_one(idempotent(7, 0, 4, 1));
    append_with_duplicates(&mut replica, 5..8);
    replica.trim(5);
    purge_without_first_point(&mut replica, &checkpoints);
    assert_eq!(sequences(&restarted(&replica), 5), [(5, 5), (6, 6), (7, 7)]);
}

#[test]
fn a_purge_adds_an_index_point_for_the_first_retained_entry() {
    let mut replica = Replica::new();
    append_with_duplicates(&mut replica, 0..5);
    let checkpoints = [replica.checkpoint()];
    append_with_duplicates(&mut replica, 5..10);
    replica.trim(7);
    purge(&mut replica, &checkpoints);
    let (key, value) = replica.first_pair(keys::BY_OFFSET).expect("a point");
    let point = keys::Point::of_pair(&key, &value).expect("a point");
    let first = (point.position.index, point.position.base_offset);
    assert_eq!(first, (RaftIndex(14), Offset(7)));
}

#[test]
fn a_replica_with_a_checkpoint_but_without_its_prefix_fails_reads() {
    let mut replica = Replica::new();
    append_with_duplicates(&mut replica, 0..5);
    // The leader has purged these entries because its compacted prefix replaces them.
    replica.purge(replica.end_position());
    let mut replica = restarted(&replica);
    append_with_duplicates(&mut replica, 5..6);
    let is_missing = |error| matches!(error, Some(ReadError::Missing { .. }));
    for offset in 0..5 {
        let read = replica.log.read(Replica::range(offset, 1 << 20));
        assert!(is_missing(read.err()), "offset {offset}");
    }
    assert!(is_missing(replica.log.find_by_timestamp(0).err()));
    assert_eq!(sequences(&replica, 5), [(5, 5)]);
}

/// Returns the log of `replica`, set up to delete its index up to `start_offset` in the next read.
fn trimmed_during_read(replica: &Replica, start_offset: i64) -> Arc<PartitionLog<MemoryLog>> {
    let view = Arc::clone(&replica.view);
    let log = Arc::new(PartitionLog::new(
        Arc::clone(&view),
        replica.log.raft.clone(),
    ));
    let trimmed = Arc::clone(&log);
    *log.raft.during_read.lock().unpoisoned() = Some(Box::new(move || {
        view.write().log.trim(start_offset);
        view.reset(&view.read());
        let first = trimmed.first_entry(start_offset).expect("readable");
        let deleted = trimmed.delete_index_before(first.expect("not purged"));
        deleted.expect("readable");
    }));
    log
}

#[test]
fn a_trim_during_a_read_does_not_expose_aborted_records() {
    let mut replica = Replica::new();
    replica.append_one(Spec {
        transactional: true,
        confirmed: Some(0),
        ..idempotent(7, 0, 0, 1)
    });
    replica.end(Marker {
        producer_id: 7,
        producer_epoch: 0,
        coordinator_epoch: 1,
        committed: false,
    });
    replica.append_one(PLAIN);
    let range = ReadRange {
        isolation: Isolation::ReadCommitted,
        ..Replica::range(0, 1 << 20)
    };
    assert_eq!(replica.read(range).1.len(), 1);
    let read = trimmed_during_read(&replica, 2).read(range);
    assert!(
        matches!(read, Err(ReadError::OutOfRange { start: 2, .. })),
        "{read:?}"
    );
}

#[test]
fn a_purge_during_a_read_of_retained_records_does_not_shift_offsets() {
    let mut replica = Replica::new();
    append_with_duplicates(&mut replica, 0..10);
    let replica = restarted(&replica);
    let range = Replica::range(8, 1 << 20);
    let (expected, _) = replica.read(range);
    let read = trimmed_during_read(&replica, 6).read(range);
    assert_eq!(read.expect("readable").chunks.concat(), expected);
}

#[test]
fn a_consumer_using_cursors_gets_each_offset_once_during_purges() {
    const BYTES_MAX: usize = 512 << 10;
    // How far the log start offset stays behind the consumer.
    for (distance, is_in_place) in [0, 1, 1_000]
        .into_iter()
        .flat_map(|it| [(it, false), (it, true)])
    {
        let mut replica = Replica::new();
        let mut checkpoints = Vec::new();
        for sequence in 0..1_000 {
            let spec = Spec {
                body: 3_000,
                ..idempotent(7, 0, sequence, 1)
            };
            let copies = if sequence % 7 == 0 { 2 } else { 1 };
            replica.append(&vec![spec; copies]);
            if sequence % 5 == 0 {
                replica.raft_entry();
            }
            checkpoints.push(replica.checkpoint());
        }
        replica.log.raft.tail_from = u64::MAX;
        let (mut next, mut cursors) = (0, 0);
        while next < 1_000 {
            let range = Replica::range(next, BYTES_MAX);
            let read = if is_in_place {
                replica.log.read_in_place(range, || false)
            } else {
                replica.log.read(range)
            };
            let records = read.expect("readable");
            assert!(records.chunks.concat() == replica.read(Replica::range(next, records.bytes)).0);
            for (offset, _, sequence) in replica.batches(next, records.bytes) {
                assert_eq!((offset, i64::from(sequence)), (next, next));
                next += 1;
            }
            let has_cursor = replica.log.cursors.at(Offset(next)).is_some();
            cursors += usize::from(has_cursor);
            replica.trim((next - distance).max(0));
            purge(&mut replica, &checkpoints);
        }
        assert!(cursors > 0, "no read ended early");
    }
}

#[test]
fn the_index_is_deleted_exactly_up_to_the_first_entry() {
    for start in [1, 2, 63, 64, 65, 66, 99] {
        let mut replica = Replica::new();
        for number in 0..100 {
            // Each batch gets a point. Timestamps repeat and decrease.
            let (timestamp, body) = (number / 4 * 10 - number % 2, 64 << 10);
            replica.append_one(Spec {
                timestamp,
                body,
                ..PLAIN
            });
        }
        replica.trim(start);
        let mut expected = replica.pairs();
        let deleted = keys::offset_key(Offset(0))..keys::offset_key(Offset(start));
        for (key, value) in replica.pairs().iter().filter(|it| deleted.contains(&it.0)) {
            let pairs = keys::Point::of_pair(key, value).expect("a point").keys();
            expected.retain(|(key, _)| pairs.iter().all(|pair| pair.0 != key));
        }
        assert_eq!(expected.len(), 2 * (100 - start as usize));
        let first = replica.log.first_entry(start).expect("readable");
        let deleted = replica.log.delete_index_before(first.expect("not purged"));
        deleted.expect("readable");
        assert_eq!(replica.pairs(), expected, "from {start}");
    }
}
