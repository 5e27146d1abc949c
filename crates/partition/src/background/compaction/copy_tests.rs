//! Tests of trimming, verifying and adopting compacted prefixes.

use drave_protocol::marker::Marker;
use drave_raft::Command as _;
use drave_storage::{RunRecord, Write};

use super::copy_check::CopyCheck;
use super::run_tests::{PLAIN, append, clean, confirm, distinct_keys, ordered, run_round, stored};
use super::tests::First;
use crate::background::obsolete::releases_deleted;
use crate::replica::compaction::space::tests::TestSpace;
use crate::state::command::Command;
use crate::state::log::ReadError;
use crate::state::log::prefix::Prefix;
use crate::state::log::tests::replica::Replica;

/// Returns a replica whose prefix has 600 single-offset batches and several index points.
fn cleaned() -> (Replica, Prefix) {
    let mut replica = distinct_keys(600);
    let prefix = clean(&mut replica);
    assert!(prefix.points.len() >= 4, "{:?}", prefix.points);
    (replica, prefix)
}

/// Returns a replica with a copy of `prefix`, limited to the offsets that `keep` accepts.
fn copy(source: &Replica, prefix: &Prefix, keep: impl Fn(i64) -> bool) -> Replica {
    let copy = Replica::new();
    let mut records = stored(source, prefix.round);
    records.retain(|record| keep(record.position as i64));
    copy.log.begin_copy(prefix).expect("begun");
    copy.log.add_to_copy(prefix.round, records).expect("added");
    copy
}

pub(super) fn checked(copy: &Replica, prefix: &Prefix) -> CopyCheck {
    let mut check = CopyCheck::new();
    for batches in stored(copy, prefix.round).chunks(7) {
        check.add(prefix, batches);
    }
    check
}

fn is_intact(copy: &Replica, prefix: &Prefix, start_offset: i64) -> bool {
    let check = checked(copy, prefix);
    check.matches_digest(prefix) || check.is_only_trimmed(prefix, start_offset)
}

#[test]
fn a_copied_prefix_has_the_digest_of_its_round() {
    let mut source = Replica::new();
    for (sequence, committed) in [(0, true), (2, false)] {
        let first = First {
            producer: 7,
            transactional: true,
            sequence,
            ..PLAIN
        };
        append(&mut source, first, &[(Some(1), Some(1)), (Some(2), None)]);
        source.end(Marker {
            producer_id: 7,
            producer_epoch: 0,
            coordinator_epoch: 1,
            committed,
        });
    }
    append(&mut source, PLAIN, &[(Some(1), Some(2)), (None, Some(1))]);
    let prefix = clean(&mut source);
    let matches = |copy: Replica| checked(&copy, &prefix).matches_digest(&prefix);
    assert!(matches(copy(&source, &prefix, |_| true)));
    for RunRecord { position, .. } in stored(&source, 1) {
        let lacking = copy(&source, &prefix, |offset| offset != position as i64);
        assert!(!matches(lacking), "without the batch at {position}");
    }
}

#[test]
fn a_copied_prefix_may_lack_only_batches_before_the_log_start_offset() {
    let (source, prefix) = cleaned();
    let check = |start_offset, keep: &dyn Fn(i64) -> bool| {
        is_intact(&copy(&source, &prefix, keep), &prefix, start_offset)
    };
    let point = prefix.points[1].base_offset.0;
    let start = point + 5;
    assert!(check(0, &|_| true));
    assert!(!check(0, &|_| false), "all batches are lost");
    assert!(check(point, &|offset| offset >= point));
    assert!(check(start, &|offset| offset >= point));
    // Earlier versions have trimmed stored prefixes exactly at the log start offset.
    assert!(check(start, &|offset| offset >= start));
    assert!(check(600, &|_| false));

    assert!(!check(0, &|offset| offset > 0));
    assert!(!check(point - 1, &|offset| offset >= point));
    assert!(!check(start, &|offset| offset > start));
    assert!(!check(599, &|_| false));
    for lost in [start + 1, 400, 599] {
        assert!(!check(0, &|offset| offset != lost), "{lost}");
        let keep = |offset| offset >= point && offset != lost;
        assert!(!check(start, &keep), "{lost}");
    }
}

#[test]
fn a_trim_keeps_the_log_start_offset_and_reduces_the_size() {
    let (mut replica, prefix) = cleaned();
    let point = prefix.points[2].base_offset.0;
    let mut sizes = Vec::new();
    for offset in [0, point - 1, point, 599, 600] {
        replica.push(Command::TrimPrefix { offset }.encode());
        replica.log.trim_prefix(offset).expect("trimmed");
        let left = stored(&replica, 1);
        let bytes: usize = left.iter().map(|record| record.bytes.len()).sum();
        let excess = replica.log.prefix_bytes().checked_sub(bytes as u64);
        let is_point = |offset| prefix.points.iter().any(|it| it.base_offset.0 == offset);
        let is_exact = is_point(offset) || offset == 600;
        assert_eq!(excess.map(|it| it == 0), Some(is_exact), "from {offset}");
        let positions = left.iter().map(|record| record.position as i64);
        assert!(positions.eq(offset..600), "from {offset}");
        assert!(is_intact(&replica, &prefix, offset), "from {offset}");
        sizes.push(bytes as u64);
    }
    assert!(sizes.is_sorted_by(|a, b| a > b), "{sizes:?}");
    assert_eq!((sizes[0], sizes[4]), (prefix.bytes, 0));
}

#[test]
fn a_copy_resumes_only_for_the_same_prefix_and_deletes_replaced_data() {
    let (source, prefix) = cleaned();
    let copy = copy(&source, &prefix, |offset| offset < 10);
    let resumed = |prefix: &Prefix| copy.log.interrupted_copy(prefix).expect("readable");
    assert_eq!(resumed(&prefix), Some(10));
    let recompressed = Prefix {
        bytes: prefix.bytes + 1,
        ..prefix.clone()
    };
    assert_eq!(resumed(&recompressed), None);
    assert!(stored(&copy, 1).is_empty(), "the new copy needs that space");
    assert_eq!(resumed(&prefix), None);

    copy.log.begin_copy(&prefix).expect("begun");
    copy.log.add_to_copy(1, stored(&source, 1)).expect("added");
    copy.log.store_next_prefix(&prefix).expect("stored");
    let newer = Prefix { round: 2, ..prefix };
    copy.log.begin_copy(&newer).expect("begun");
    assert!(stored(&copy, 1).is_empty());
}

#[test]
fn a_prefix_that_is_trimmed_ahead_of_the_log_start_offset_is_not_misread() {
    let (mut replica, prefix) = cleaned();
    let point = prefix.points[2].base_offset.0;
    append(&mut replica, PLAIN, &[(Some(1), Some(1))]);
    let round = ordered(&mut replica);
    confirm(&mut replica, 2, 7);
    replica.log.trim_prefix(point).expect("trimmed");
    let check = |replica: &Replica| {
        let read = |offset| replica.log.read(Replica::range(offset, 1 << 20));
        assert!(matches!(read(point - 1), Err(ReadError::Missing { .. })));
        assert!(read(point).is_ok());
        let ran = run_round(replica, &round, &TestSpace::unlimited(), &mut None);
        assert!(matches!(ran, Err(ReadError::Missing { .. })));
    };
    check(&replica);
    let replica = replica.reopened(&replica.checkpoint());
    check(&replica);
}

#[test]
fn a_confirmed_round_with_purged_input_does_not_retain_deleted_records() {
    let (mut replica, prefix) = cleaned();
    append(&mut replica, PLAIN, &[(Some(1), Some(1))]);
    let round = ordered(&mut replica);
    confirm(&mut replica, 2, 7);
    let offset = prefix.points[2].base_offset.0;
    replica.push(Command::TrimPrefix { offset }.encode());
    replica.log.trim_prefix(offset).expect("trimmed");
    let ran = run_round(&replica, &round, &TestSpace::unlimited(), &mut None);
    assert!(ran.is_err_and(|error| releases_deleted(&error)));
}

#[test]
fn a_trim_of_the_former_prefix_does_not_apply_to_an_untrimmed_copy() {
    let (mut source, prefix) = cleaned();
    append(&mut source, PLAIN, &[(Some(1), Some(1))]);
    let next = clean(&mut source);
    let point = prefix.points[2].base_offset.0;
    for is_copy_trimmed in [false, true] {
        // The deletion is never applied here, as after a restore from older backups.
        let (mut replica, _) = cleaned();
        replica.log.trim_prefix(point).expect("trimmed");
        append(&mut replica, PLAIN, &[(Some(1), Some(1))]);
        let mut records = stored(&source, next.round);
        records.retain(|record| !is_copy_trimmed || record.position as i64 >= point);
        replica.log.begin_copy(&next).expect("begun");
        replica.log.add_to_copy(next.round, records).expect("added");
        (replica.log.replace_prefix(next.clone().into())).expect("replaced");
        let reopened = replica.reopened(&replica.checkpoint());
        for replica in [replica, reopened] {
            let read = replica.log.read(Replica::range(0, 1 << 20));
            assert_eq!(read.is_err(), is_copy_trimmed);
        }
    }
}

#[test]
fn a_restart_adopts_only_a_confirmed_prefix() {
    let mut replica = distinct_keys(10);
    replica.push(Command::TrimPrefix { offset: 5 }.encode());
    let purge = Write::Purge { index: 3, term: 1 };
    replica.log.store().submit(purge, None);
    let round = ordered(&mut replica);
    let next = run_round(&replica, &round, &TestSpace::unlimited(), &mut None).expect("a round");
    replica.log.store_next_prefix(&next).expect("stored");
    let opened = replica.log.open_prefix().expect("opened");
    assert_eq!(
        (opened.as_ref(), replica.log.prefix().round),
        (Some(&next), 0)
    );

    replica.log.store_confirmed(&next).expect("stored");
    assert_eq!(replica.log.open_prefix().expect("opened"), None);
    assert_eq!(*replica.log.prefix(), next);
}

#[test]
fn only_a_trim_within_a_batch_leaves_a_remnant() {
    for is_compacted in [false, true] {
        let mut replica = Replica::new();
        for key in [1, 3] {
            append(
                &mut replica,
                PLAIN,
                &[(Some(key), Some(1)), (Some(key + 1), Some(1))],
            );
        }
        if is_compacted {
            clean(&mut replica);
        }
        for (offset, expected) in [(1, Some(2)), (2, None), (3, Some(4)), (4, None)] {
            replica.push(Command::TrimPrefix { offset }.encode());
            replica.log.trim_prefix(offset).expect("trimmed");
            let first = replica.log.first_entry(offset).expect("readable");
            let end = replica.log.remnant_end(first.expect("not purged"), offset);
            assert_eq!(end.expect("readable"), expected, "{is_compacted} {offset}");
        }
    }
}
