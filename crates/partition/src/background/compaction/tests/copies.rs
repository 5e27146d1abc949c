//! Tests of the parts of a copy that need no second broker.

use std::ops::ControlFlow;

use bytes::Bytes;
use drave_raft::ReplicaId;

use super::store::{check_pieces, check_store, runs, stored, stored_offsets};
use super::{
    COMPACTIONS, KEYS_MAX, LAYOUT, append_keys, begin, compact, complete, distinct_keys, finish,
    permit, read_offsets, restarted,
};
use crate::background::compaction::copy::{checked_record, continues};
use crate::background::compaction::peers::Summary;
use crate::state::log::position::{Offset, Position};
use crate::state::log::prefix::{Origin, Status};
use crate::state::log::tests::replica::Replica;

pub(super) const SOURCE: ReplicaId = ReplicaId {
    broker: 2,
    directory: 1,
};

#[test]
fn a_copy_resumes_only_from_its_source_while_that_has_the_later_tombstones() {
    let status = Status {
        start_offset: 10,
        clean_offset: 50,
        ..Status::default()
    };
    let origin = Origin {
        source: SOURCE,
        status,
        next: Offset(30),
    };
    type Change = fn(&mut Summary);
    let changes: [(Change, bool); 8] = [
        (|it| it.status.clean_offset = 90, true),
        (|it| it.status.start_offset = 40, true),
        (|it| it.status.expired_offset = 50, true),
        (|it| it.status.expired_offset = 51, false),
        (|it| it.status.clean_offset = 49, false),
        (|it| it.status.start_offset = 9, false),
        (|it| it.replica.broker = 3, false),
        (|it| it.replica.directory = 2, false),
    ];
    for (change, expected) in changes {
        let mut source = Summary {
            replica: SOURCE,
            end: Position::default(),
            status,
            bytes: 0,
            log_end: 0,
        };
        change(&mut source);
        assert_eq!(continues(&origin, &source), expected, "{source:?}");
    }
}

#[test]
fn a_copy_rejects_corrupt_and_unordered_batches() {
    let mut source = distinct_keys(3);
    compact(&mut source);
    let record = stored(&source, runs(&source)[0]).swap_remove(1);
    let batch = record.bytes.clone();
    let (checked, end) = checked_record(batch.clone(), Offset(1)).expect("intact");
    assert_eq!((checked.position, end), (1, Offset(2)));
    assert!(checked_record(batch.clone(), Offset(2)).is_err());
    let mut corrupt = batch.to_vec();
    corrupt[batch.len() - 2] ^= 1;
    let truncated = batch.slice(..batch.len() - 1);
    for bytes in [
        corrupt.into(),
        truncated,
        batch.repeat(2).into(),
        Bytes::new(),
    ] {
        assert!(checked_record(bytes, Offset(0)).is_err());
    }
}

/// A replica with 8 records and a prefix of 4, which has copied the batches 4 and 5 of a longer
/// prefix.
fn with_unfinished_copy() -> Replica {
    let mut source = distinct_keys(6);
    compact(&mut source);
    let copied = stored(&source, runs(&source)[0]).split_off(4);
    let mut replica = distinct_keys(4);
    compact(&mut replica);
    append_keys(&mut replica, 10, [4, 5, 4, 5]);
    let origin = Origin {
        source: SOURCE,
        status: source.log.prefix().status,
        next: Offset(6),
    };
    let offsets = Offset(4)..origin.next;
    let log = &replica.log;
    let installed = log.replace_batches(offsets, copied, |it| it.origin = Some(origin));
    installed.expect("stored");
    replica
}

#[test]
fn an_unfinished_copy_survives_a_restart_and_is_not_served() {
    let replica = restarted(&with_unfinished_copy());
    let origin = replica.log.prefix().origin.expect("a copy");
    assert_eq!(origin.next, Offset(6));
    assert_eq!(stored_offsets(&replica), Vec::from_iter(0..6));
    assert_eq!(read_offsets(&replica, 0), Vec::from_iter(0..8));
}

#[test]
fn a_pass_discards_an_unfinished_copy() {
    let mut replica = with_unfinished_copy();
    compact(&mut replica);
    assert_eq!(replica.log.prefix().origin, None);
    assert_eq!(stored_offsets(&replica), [0, 1, 2, 3, 6, 7]);
    check_store(&replica);
}

#[test]
fn a_permit_before_that_of_the_source_is_not_completed_after_a_copy() {
    let mut replica = distinct_keys(1);
    compact(&mut replica);
    let completed = replica.log.prefix().status.completed;
    append_keys(&mut replica, 10, [0]);
    let earlier = permit(&mut replica);
    append_keys(&mut replica, 10, [0]);
    let later = permit(&mut replica);
    // The source has removed offset 1 under the later permit, after offset 0 was copied.
    let mut source = distinct_keys(1);
    append_keys(&mut source, 10, [0]);
    append_keys(&mut source, 10, [0]);
    compact(&mut source);
    let copied = stored(&source, runs(&source)[0]);
    let installed = replica
        .log
        .replace_batches(Offset(1)..Offset(3), copied, |prefix| {
            prefix.end = later.end;
            prefix.status.begun = later;
        });
    installed.expect("stored");

    finish(&replica, begin(&replica, earlier, KEYS_MAX, LAYOUT)).expect("a pass");
    assert_eq!(read_offsets(&replica, 0), [0, 2]);
    assert_eq!(replica.log.prefix().status.completed, completed);
    complete(&mut replica, later, LAYOUT);
    assert_eq!(read_offsets(&replica, 0), [2]);
}

#[test]
fn a_prefix_is_ahead_of_a_log_that_lacks_only_entries_without_records() {
    let mut replica = distinct_keys(4);
    compact(&mut replica);
    assert!(!replica.log.is_prefix_ahead());
    let mut end = replica.log.applied_end();
    end.index.0 += 2;
    replica
        .log
        .update_prefix(|prefix| prefix.end = end)
        .expect("stored");
    assert!(replica.log.is_prefix_ahead());
    replica.log.shorten_prefix().expect("stored");
    assert!(!replica.log.is_prefix_ahead());
    assert_eq!(read_offsets(&replica, 0), [0, 1, 2, 3]);
}

#[test]
fn a_prefix_beyond_the_remaining_entries_is_shortened_to_them() {
    for compact in COMPACTIONS {
        let mut replica = distinct_keys(400);
        let checkpoint = replica.checkpoint();
        append_keys(&mut replica, 10, 400..600);
        compact(&mut replica);
        let replica = replica.reopened(&checkpoint);
        replica.log.shorten_prefix().expect("stored");
        for replica in [replica.reopened(&checkpoint), replica] {
            let prefix = replica.log.prefix();
            assert_eq!(prefix.end, checkpoint.0);
            assert_eq!(prefix.status.clean_offset, 0);
            assert_eq!(read_offsets(&replica, 0), Vec::from_iter(0..400));
            let last = prefix.pieces.last().expect("a piece");
            let lost = Offset(400)..Offset(600);
            let scanned = replica
                .log
                .scan_piece(last, lost, 0, |_| ControlFlow::Break(()));
            assert!(
                scanned.expect("readable").is_continue(),
                "a lost batch is read"
            );
            check_pieces(&replica);
        }
    }
}
