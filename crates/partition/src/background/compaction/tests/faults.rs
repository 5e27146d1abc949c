//! Tests of passes over corrupt entries, and over pieces that have lost a batch.

use std::cell::Cell;
use std::ops::Range;

use super::store::{check_store, lose_batch, section_starts, stored_offsets};
use super::{
    COMPACTIONS, KEYS_MAX, LAYOUT, advance, append_keys, begin, compact_to, complete,
    distinct_keys, finish, permit, read_offsets, unthrottled,
};
use crate::background::compaction::pass::Next;
use crate::background::compaction::rewriter::Layout;
use crate::state::compaction::permit::Permit;
use crate::state::log::ReadError;
use crate::state::log::position::Offset;
use crate::state::log::tests::replica::Replica;

/// A log with a permit for 8 entries, of which the entries 5 to 7 replace the entries 0 to 2.
fn permitted_log() -> (Replica, Permit) {
    let mut replica = Replica::new();
    append_keys(&mut replica, 10, (0..8).map(|it| it % 5));
    let permit = permit(&mut replica);
    // Only the newest entries have an exact position in memory.
    append_keys(&mut replica, 10, 0..100);
    (replica, permit)
}

#[test]
fn a_corrupt_entry_fails_a_pass_until_its_records_are_deleted() {
    for index in 0..8 {
        let (mut replica, permit) = permitted_log();
        replica.corrupt(index as u64);
        replica.trim(index);
        let failed = finish(&replica, begin(&replica, permit, KEYS_MAX, LAYOUT));
        assert!(matches!(failed, Err(ReadError::Storage(_))), "{failed:?}");
        assert!(stored_offsets(&replica).is_empty());

        let start = index + 1;
        replica.trim(start);
        complete(&mut replica, permit, LAYOUT);
        assert_eq!(stored_offsets(&replica), Vec::from_iter(start.max(3)..8));
    }
}

#[test]
fn a_pass_completes_a_permit_whose_records_are_all_deleted() {
    let (mut replica, permit) = permitted_log();
    replica.trim(20);
    let first = replica.log.entry_at(Offset(20)).expect("readable");
    replica.log.first_entry(20).expect("readable");
    replica.purge(first);
    finish(&replica, begin(&replica, permit, KEYS_MAX, LAYOUT)).expect("a pass");
    assert_eq!(replica.log.prefix().status.completed, permit);
    assert!(stored_offsets(&replica).is_empty());
    assert_eq!(read_offsets(&replica, 20), Vec::from_iter(20..108));
}

#[test]
fn a_step_is_repeated_if_its_input_is_deleted_while_it_reads() {
    // The first step maps the keys, and the third filters the entries.
    for steps_before in [0, 2] {
        let (mut replica, permit) = permitted_log();
        let mut pass = begin(&replica, permit, KEYS_MAX, LAYOUT);
        for _ in 0..steps_before {
            advance(&replica, &mut pass).expect("a step");
        }
        replica.corrupt(3);
        replica.trim(4);
        let start = Cell::new(Offset(0));
        let next = unthrottled(|it| pass.advance(&replica.log, || start.replace(Offset(4)), it));
        assert!(matches!(next, Ok(Next::Advance)), "{next:?}");
        finish(&replica, pass).expect("a pass");
        assert_eq!(stored_offsets(&replica), [4, 5, 6, 7]);
    }
}

fn incomplete_sections(replica: &Replica, offsets: Range<i64>) -> Vec<Range<i64>> {
    let prefix = replica.log.prefix();
    let found = replica.log.incomplete_sections(&prefix, offsets);
    found.expect("readable")
}

#[test]
fn a_lost_batch_is_reported_with_its_section_until_it_is_deleted() {
    for compact in COMPACTIONS {
        let mut replica = distinct_keys(600);
        compact(&mut replica);
        let starts = section_starts(&replica);
        let section = starts[1]..starts[2];
        assert_eq!(incomplete_sections(&replica, 0..600), []);
        lose_batch(&replica, section.start + 5);
        for (offsets, is_reported) in [
            (0..600, true),
            (section.start..section.start + 1, true),
            (0..section.start, false),
            (section.start + 1..600, false),
        ] {
            let expected = Vec::from_iter(is_reported.then(|| section.clone()));
            assert_eq!(incomplete_sections(&replica, offsets), expected);
        }
        replica.trim(section.end);
        replica.log.trim_prefix(section.end).expect("trimmed");
        assert_eq!(incomplete_sections(&replica, 0..600), []);
        append_keys(&mut replica, 10, [599]);
        compact_to(&mut replica, LAYOUT);
        check_store(&replica);
    }
}

#[test]
fn a_lost_batch_fails_a_pass_unless_the_pass_accepts_losses() {
    for compact in COMPACTIONS {
        for lost in [0, 300, 599] {
            let mut replica = distinct_keys(600);
            compact(&mut replica);
            lose_batch(&replica, lost);
            let incomplete = incomplete_sections(&replica, 0..600);
            assert!(matches!(&incomplete[..], [section] if section.contains(&lost)));
            append_keys(&mut replica, 10, [600]);
            let permit = permit(&mut replica);
            let failed = finish(&replica, begin(&replica, permit, KEYS_MAX, LAYOUT));
            let is_incomplete =
                matches!(failed, Err(ReadError::Incomplete { offset }) if offset <= lost);
            assert!(is_incomplete, "{failed:?}");
            assert_eq!(incomplete_sections(&replica, 0..600), incomplete);

            let layout = Layout {
                accepts_losses: true,
                ..LAYOUT
            };
            complete(&mut replica, permit, layout);
            let expected = Vec::from_iter((0..=600).filter(|it| *it != lost));
            assert_eq!(read_offsets(&replica, 0), expected);
            check_store(&replica);
        }
    }
}

#[test]
fn a_trim_does_not_hide_a_lost_batch_in_its_own_section() {
    let mut replica = distinct_keys(600);
    compact_to(&mut replica, LAYOUT);
    lose_batch(&replica, 20);
    replica.trim(10);
    replica.log.trim_prefix(10).expect("trimmed");
    let incomplete = incomplete_sections(&replica, 0..600);
    assert!(matches!(&incomplete[..], [section] if section.contains(&20)));
}

#[test]
fn a_trim_does_not_hide_a_lost_batch_in_a_later_section() {
    for compact in COMPACTIONS {
        let mut replica = distinct_keys(600);
        compact(&mut replica);
        let lost = section_starts(&replica)[1];
        lose_batch(&replica, lost);
        replica.trim(10);
        replica.log.trim_prefix(10).expect("trimmed");
        let incomplete = incomplete_sections(&replica, 0..600);
        assert!(matches!(&incomplete[..], [section] if section.contains(&lost)));
    }
}
