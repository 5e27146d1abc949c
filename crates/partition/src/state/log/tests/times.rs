//! Tests of searches by timestamp after a greater timestamp was deleted.

use drave_storage::{Unpoisoned, Write};
use proptest::prelude::*;

use super::purges::purge;
use super::replica::{PLAIN, Replica, Spec};

const FUTURE: i64 = 1 << 50;
const LAST: i64 = 2_000;

fn append(replica: &mut Replica, timestamps: &[i64], body: usize) {
    let spec = |&timestamp: &i64| Spec {
        timestamp,
        body,
        ..PLAIN
    };
    replica.append(&Vec::from_iter(timestamps.iter().map(spec)));
}

/// Leaves the index that version 0.6.0 writes.
pub(super) fn delete_spans(replica: &Replica) {
    let (from, to) = ("m".into(), "n".into());
    replica
        .log
        .store()
        .submit(Write::DeleteKeys { from, to }, None);
}

/// A log whose first record is deleted. The timestamp of each other record is its offset.
fn log_after(deleted_timestamp: i64) -> Replica {
    let mut replica = Replica::new();
    append(&mut replica, &[deleted_timestamp], 9);
    (1..=LAST).for_each(|time| append(&mut replica, &[time], 64 << 10));
    replica.trim(1);
    replica
}

fn find(replica: &Replica, timestamp: i64) -> Option<i64> {
    let found = replica.log.find_by_timestamp(timestamp);
    found.expect("readable").map(|it| it.offset)
}

fn latest(replica: &Replica) -> Option<i64> {
    replica.log.latest().expect("readable").map(|it| it.offset)
}

fn assert_cheap_after_restart(replica: &Replica) {
    let replica = &replica.reopened(&replica.checkpoint());
    let take_reads = || std::mem::take(&mut *replica.log.raft.reads.lock().unpoisoned());
    take_reads();
    let check = |found, expected| {
        let reads = take_reads();
        assert!(reads < 150, "{reads} reads for {expected:?}");
        assert_eq!(found, expected);
    };
    check(find(replica, LAST - 9), Some(LAST - 9));
    check(find(replica, LAST + 1), None);
    check(latest(replica), Some(LAST));
    let expired = replica.log.end_of_expired(LAST).expect("readable");
    check(Some(expired.end), Some(LAST));
}

#[test]
fn a_deleted_future_timestamp_does_not_make_searches_read_the_log() {
    assert_cheap_after_restart(&log_after(FUTURE));
}

#[test]
fn one_search_repairs_the_time_index_of_an_earlier_version() {
    let replica = log_after(FUTURE);
    delete_spans(&replica);
    assert_eq!(find(&replica, LAST), Some(LAST));
    assert_cheap_after_restart(&replica);
}

#[test]
fn ascending_timestamps_need_no_spans() {
    let replica = log_after(0);
    assert_cheap_after_restart(&replica);
    assert_eq!(replica.first_pair(b"m"), None);
}

#[test]
fn spans_have_a_stable_encoding_and_are_deleted_with_their_entries() {
    let mut replica = log_after(FUTURE);
    let (key, value) = replica.first_pair(b"m").expect("a span");
    assert_eq!(key[..], *b"m\0\0\0\0\0\0\0\0\x09");
    let numbers = [5, 5, 9, 9, 8].map(u64::to_be_bytes).concat();
    assert_eq!((value[0], &value[1..]), (1, &numbers[..]));
    replica.trim(LAST + 1);
    let checkpoint = replica.checkpoint();
    purge(&mut replica, &[checkpoint]);
    assert_eq!(replica.first_pair(b"m"), None);
}

proptest! {
    #[test]
    fn searches_by_timestamp_agree_with_a_list_of_the_retained_records(
        steps in prop::collection::vec((0..20, 0..1_000i64, 0..150_000usize), 1..120),
    ) {
        let (mut replica, mut times, mut start) = (Replica::new(), vec![FUTURE], 0);
        append(&mut replica, &times, 9);
        let mut checkpoint = replica.checkpoint();
        for (kind, time, size) in steps {
            match kind {
                0 => checkpoint = replica.checkpoint(),
                1 => {
                    replica = replica.reopened(&checkpoint);
                    replica.catch_up();
                }
                2 => delete_spans(&replica),
                3 => replica.raft_entry(),
                4 | 5 => {
                    start = times.len().min(start + size % 7);
                    replica.trim(start as i64);
                    purge(&mut replica, std::slice::from_ref(&checkpoint));
                }
                6..10 => {
                    let first = |time| (start as i64..).zip(&times[start..]).find(|it| *it.1 >= time);
                    prop_assert_eq!(find(&replica, time), first(time).map(|it| it.0));
                    let greatest = times[start..].iter().copied().max().and_then(first);
                    prop_assert_eq!(latest(&replica), greatest.map(|it| it.0));
                    let kept = first(time).map_or(times.len() as i64, |it| it.0);
                    prop_assert_eq!(replica.log.end_of_expired(time).expect("readable").end, kept);
                }
                _ => {
                    times.extend([time, time / 2]);
                    append(&mut replica, &[time, time / 2], size + 9);
                }
            }
        }
    }
}
