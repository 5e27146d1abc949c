//! Tests of the check of a round's result that was copied from another replica.

use super::complete_next;
use crate::background::compaction::rounds::copy_check::CopyCheck;
use crate::background::compaction::tests::batches::{
    PLAIN, marker, tombstone, transactional, value,
};
use crate::background::compaction::tests::store::{stored, stored_offsets};
use crate::background::compaction::tests::{append, distinct_keys};
use crate::state::log::round_prefix::RoundPrefix;
use crate::state::log::tests::replica::Replica;

/// Checks a copy of the batches of `source` whose base offsets `keep` accepts.
fn checked(source: &Replica, prefix: &RoundPrefix, keep: impl Fn(i64) -> bool) -> CopyCheck {
    let mut records = stored(source, prefix.round);
    records.retain(|record| keep(record.position as i64));
    let mut check = CopyCheck::new();
    for batches in records.chunks(7) {
        check.add(prefix, batches);
    }
    check
}

/// A replica whose prefix has 600 batches with one record each, and several index points.
struct Source {
    replica: Replica,
    prefix: RoundPrefix,
}

impl Source {
    fn new() -> Source {
        let mut replica = distinct_keys(600);
        let prefix = complete_next(&mut replica);
        assert!(prefix.points.len() >= 4, "{:?}", prefix.points);
        Source { replica, prefix }
    }

    fn accepts(&self, start_offset: i64, keep: impl Fn(i64) -> bool) -> bool {
        let check = checked(&self.replica, &self.prefix, keep);
        check.matches_digest(&self.prefix) || check.is_only_trimmed(&self.prefix, start_offset)
    }
}

#[test]
fn a_copied_prefix_has_the_digest_of_its_round() {
    let mut source = Replica::new();
    for (sequence, committed) in [(0, true), (2, false)] {
        let first = transactional(7, sequence);
        append(&mut source, first, &[value(1, 1), tombstone(2)]);
        source.end(marker(7, committed));
    }
    append(&mut source, PLAIN, &[value(1, 2), (None, Some(1))]);
    let prefix = complete_next(&mut source);
    assert!(checked(&source, &prefix, |_| true).matches_digest(&prefix));
    for lost in stored_offsets(&source) {
        let check = checked(&source, &prefix, |offset| offset != lost);
        assert!(!check.matches_digest(&prefix), "without batch {lost}");
    }
}

#[test]
fn a_copied_prefix_may_lack_only_batches_before_the_log_start_offset() {
    let source = Source::new();
    let point = source.prefix.points[1].base_offset.0;
    let start = point + 5;
    assert!(source.accepts(0, |_| true));
    assert!(!source.accepts(0, |_| false), "all batches are lost");
    assert!(source.accepts(point, |offset| offset >= point));
    assert!(source.accepts(start, |offset| offset >= point));
    assert!(source.accepts(start, |offset| offset >= start));
    assert!(source.accepts(600, |_| false));

    assert!(!source.accepts(0, |offset| offset > 0));
    assert!(!source.accepts(point - 1, |offset| offset >= point));
    assert!(!source.accepts(start, |offset| offset > start));
    assert!(!source.accepts(599, |_| false));
    for lost in [start + 1, 400, 599] {
        assert!(!source.accepts(0, |offset| offset != lost), "{lost}");
        let is_accepted = source.accepts(start, |offset| offset >= point && offset != lost);
        assert!(!is_accepted, "{lost}");
    }
}

#[test]
fn a_copy_of_a_trimmed_prefix_is_accepted() {
    let source = Source::new();
    let point = source.prefix.points[2].base_offset.0;
    for offset in [0, point - 1, point, 599, 600] {
        source.replica.log.trim_prefix(offset).expect("trimmed");
        assert!(source.accepts(offset, |_| true), "from {offset}");
    }
}
