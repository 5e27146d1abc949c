//! Tests of reads, searches by timestamp and retention in a compacted prefix.

use drave_protocol::batches::Batches;
use drave_storage::RunRecord;

use super::batches::{First, PLAIN, batch_in, marker, records, tombstone, transactional, value};
use super::store::{check_store, runs, section_starts, write_run};
use super::{
    COMPACTIONS, DELETE_RETENTION_MS, NOW_MS, append, compact, read_bytes, read_offsets,
    read_records, restarted,
};
use crate::state::isolation::Isolation;
use crate::state::log::read::ReadRange;
use crate::state::log::tests::purges::purge_without_first_point;
use crate::state::log::tests::replica::Replica;

fn at(timestamp: i64) -> First {
    First { timestamp, ..PLAIN }
}

/// A log with distinct keys, and one batch for each timestamp.
fn log_with_timestamps(timestamps: &[i64]) -> Replica {
    let mut replica = Replica::new();
    for (key, timestamp) in (0..).zip(timestamps) {
        append(&mut replica, at(*timestamp), &[value(key, 1)]);
    }
    replica
}

/// The offset and the timestamp of the first record at or after `timestamp`.
pub(super) fn by_time(replica: &Replica, timestamp: i64) -> Option<(i64, i64)> {
    let found = replica.log.find_by_timestamp(timestamp).expect("readable");
    found.map(|it| (it.offset, it.timestamp))
}

/// The offset and the timestamp of the first record with the greatest timestamp.
pub(super) fn latest(replica: &Replica) -> Option<(i64, i64)> {
    let latest = replica.log.latest().expect("readable");
    latest.map(|it| (it.offset, it.timestamp))
}

#[test]
fn a_compacted_log_is_read_from_its_prefix_and_then_from_the_raft_log() {
    for compact in COMPACTIONS {
        let mut replica = Replica::new();
        append(&mut replica, PLAIN, &[value(1, 1), value(2, 1)]);
        append(&mut replica, PLAIN, &[value(1, 2)]);
        append(&mut replica, PLAIN, &[value(3, 1), value(1, 3)]);
        compact(&mut replica);
        append(&mut replica, PLAIN, &[value(2, 9)]);
        let left = [
            (1, value(2, 1)),
            (3, value(3, 1)),
            (4, value(1, 3)),
            (5, value(2, 9)),
        ];
        assert_eq!(read_offsets(&replica, 0), [0, 3, 5]);
        assert_eq!(read_records(&replica, 0), left);
        assert_eq!(read_offsets(&replica, 2), [3, 5]);
        assert_eq!(read_records(&replica, 2), left[1..]);
        assert_eq!(read_records(&replica, 5), left[3..]);

        compact(&mut replica);
        check_store(&replica);
        for replica in [restarted(&replica), replica] {
            assert_eq!(read_offsets(&replica, 0), [3, 5]);
            assert_eq!(read_records(&replica, 0), left[1..]);
        }
    }
}

#[test]
fn compaction_succeeds_after_the_first_index_point_was_deleted() {
    for compact in COMPACTIONS {
        let mut replica = Replica::new();
        append(&mut replica, PLAIN, &[value(1, 1)]);
        let checkpoints = [replica.checkpoint()];
        append(&mut replica, PLAIN, &[value(1, 2)]);
        replica.trim(2);
        purge_without_first_point(&mut replica, &checkpoints);
        append(&mut replica, PLAIN, &[value(1, 3)]);
        append(&mut replica, PLAIN, &[value(1, 4)]);
        let mut replica = restarted(&replica);
        compact(&mut replica);
        assert_eq!(read_offsets(&replica, 2), [3]);
        assert_eq!(read_records(&replica, 2), [(3, value(1, 4))]);
    }
}

#[test]
fn a_read_from_a_prefix_lists_no_aborted_transactions() {
    for compact in COMPACTIONS {
        let mut replica = Replica::new();
        append(&mut replica, transactional(7, 0), &[value(1, 1)]);
        replica.end(marker(7, false));
        append(&mut replica, transactional(7, 1), &[value(3, 2)]);
        replica.end(marker(7, true));
        compact(&mut replica);
        append(&mut replica, transactional(7, 2), &[value(2, 2)]);
        replica.end(marker(7, false));
        let (bytes, aborted) = replica.read(ReadRange {
            isolation: Isolation::ReadCommitted,
            ..Replica::range(0, 1 << 20)
        });
        let batches = Batches::of(&bytes).filter(|it| !it.is_control());
        let found = Vec::from_iter(batches.flat_map(|it| records(it.bytes)));
        assert_eq!(found, [(2, value(3, 2)), (4, value(2, 2))]);
        let aborted = Vec::from_iter(aborted.iter().map(|it| it.first_offset));
        assert_eq!(aborted, [4]);
    }
}

#[test]
fn records_are_found_by_timestamp_across_offset_gaps() {
    for compact in COMPACTIONS {
        let mut replica = Replica::new();
        append(&mut replica, at(100), &[value(1, 1), value(2, 1)]);
        append(&mut replica, at(900), &[value(1, 2)]);
        append(&mut replica, at(300), &[value(1, 3)]);
        compact(&mut replica);
        assert_eq!(by_time(&replica, 0), Some((1, 101)));
        assert_eq!(by_time(&replica, 102), Some((3, 300)));
        assert_eq!(by_time(&replica, 301), None);
        assert_eq!(latest(&replica), Some((3, 300)));
        append(&mut replica, at(400), &[value(5, 3)]);
        assert_eq!(by_time(&replica, 301), Some((4, 400)));
        assert_eq!(latest(&replica), Some((4, 400)));
        assert_eq!(replica.log.timestamp_at(2).expect("readable"), Some(300));
    }
}

#[test]
fn a_tombstone_keeps_its_original_timestamp() {
    for compact in COMPACTIONS {
        let mut replica = Replica::new();
        append(&mut replica, at(1_000), &[tombstone(1)]);
        compact(&mut replica);
        let bytes = read_bytes(&replica, 0);
        let horizon = batch_in(&bytes).delete_horizon();
        assert_eq!(horizon, Some(NOW_MS + DELETE_RETENTION_MS));
        assert_eq!(replica.log.timestamp_at(0).expect("readable"), Some(1_000));
        assert_eq!(records(&bytes), [(0, tombstone(1))]);
    }
}

#[test]
fn the_max_timestamp_lookup_ignores_deleted_records() {
    for compact in COMPACTIONS {
        let mut replica = log_with_timestamps(&[900, 300, 800, 200]);
        replica.trim(1);
        assert_eq!(latest(&replica), Some((2, 800)));
        compact(&mut replica);
        replica.trim(3);
        assert_eq!(latest(&replica), Some((3, 200)));
        replica.trim(4);
        assert_eq!(latest(&replica), None);
    }
}

#[test]
fn records_in_a_compacted_prefix_expire_individually() {
    for compact in COMPACTIONS {
        let mut replica = log_with_timestamps(&[100, -1, 300, 400, -1]);
        compact(&mut replica);
        let cutoffs = [100, 101, 301, 401, NOW_MS, NOW_MS + 1];
        let ends = cutoffs.map(|cutoff| replica.log.end_of_expired(cutoff).expect("readable").end);
        assert_eq!(ends, [0, 1, 3, 4, 4, 5]);
    }
}

/// Timestamps that ascend only roughly, after one in the far future.
fn timestamps_after_a_future_one() -> Vec<i64> {
    let later = (1..1_000).map(|offset| 1_000 + offset - offset % 7 * 30);
    [1 << 50].into_iter().chain(later).collect()
}

#[test]
fn a_deleted_future_timestamp_does_not_change_the_result_of_a_lookup() {
    let timestamps = timestamps_after_a_future_one();
    for compact in COMPACTIONS {
        let mut replica = log_with_timestamps(&timestamps);
        compact(&mut replica);
        replica.trim(1);
        for timestamp in (900..2_010).step_by(11) {
            let mut retained = (0..).zip(timestamps.iter().copied()).skip(1);
            let expected = retained.find(|(_, it)| *it >= timestamp);
            assert_eq!(by_time(&replica, timestamp), expected, "{timestamp}");
        }
        assert_eq!(latest(&replica), Some((994, 1_994)));
    }
}

#[test]
fn a_deleted_future_timestamp_does_not_make_lookups_read_the_whole_prefix() {
    let mut replica = log_with_timestamps(&timestamps_after_a_future_one());
    compact(&mut replica);
    replica.trim(1);
    let unreadable = RunRecord {
        position: section_starts(&replica)[3] as u64 + 1,
        bytes: vec![0].into(),
    };
    write_run(&replica, runs(&replica)[0], vec![unreadable]);
    assert_eq!(by_time(&replica, 1_990), Some((994, 1_994)));
    assert_eq!(latest(&replica), Some((994, 1_994)));
    assert!(replica.log.read(Replica::range(1, 1 << 20)).is_err());
}
