//! Compares the scanned offset ranges (spans) of a partition's replicas, and decides which replicas
//! have diverged. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use drave_api::verify::{Content, Span};
use drave_primitives::CollectTree;
use serde::Serialize;

use crate::limits::VERIFY_DIFFERENCES_MAX;

/// How a replica differs in a range of offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The replica's records differ from the majority's.
    Different,
    /// The replica lacks compacted records that the majority has.
    Missing,
    /// The replica has compacted records that the majority lacks.
    Extra,
    /// The replica can't serve the offsets.
    Unreadable,
    /// The replicas disagree, and no version has a majority.
    NoMajority,
}

/// A range of offsets in which one replica differs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Difference {
    /// Id of the broker with that replica.
    pub broker: i32,
    /// How the replica differs.
    pub kind: Kind,
    /// First offset of the range.
    pub first_offset: i64,
    /// Last offset of the range, inclusive.
    pub last_offset: i64,
    /// The broker's error, for [`Kind::Unreadable`].
    pub reason: Option<String>,
}

/// Adds the differences within `window` to `differences`. `replicas` has the spans by broker;
/// `replica_count` also counts the replicas that did not respond.
pub(super) fn compare(
    window: Range<i64>,
    replicas: &BTreeMap<i32, Vec<Span>>,
    replica_count: usize,
    differences: &mut Vec<Difference>,
) {
    let spans = replicas.values().flatten();
    let bounds = spans.flat_map(|span| [span.offsets.start, span.offsets.end]);
    let mut bounds: BTreeSet<i64> = bounds.filter(|bound| window.contains(bound)).collect_tree();
    if !window.is_empty() {
        bounds.extend([window.start, window.end]);
    }
    for (&start, &end) in bounds.iter().zip(bounds.iter().skip(1)) {
        let mut note = |broker, kind, reason: Option<&String>| {
            let difference = Difference {
                broker,
                kind,
                first_offset: start,
                last_offset: end - 1,
                reason: reason.cloned(),
            };
            add(differences, difference);
        };
        // Groups the brokers by the digest of their batch. `None` is a gap left by compaction.
        let mut versions: BTreeMap<Option<u64>, Vec<i32>> = BTreeMap::new();
        for (&broker, spans) in replicas {
            match content_at(spans, start) {
                Some(Content::Unreadable { reason, .. }) => {
                    note(broker, Kind::Unreadable, Some(reason));
                }
                Some(Content::Batch(digest)) => {
                    versions.entry(Some(*digest)).or_default().push(broker);
                }
                None => versions.entry(None).or_default().push(broker),
            }
        }
        let mut held = versions.iter();
        let majority = held.find(|(_, brokers)| brokers.len() * 2 > replica_count);
        let majority = majority.map(|(version, _)| *version);
        for (version, brokers) in &versions {
            let kind = match (majority, version) {
                _ if versions.len() == 1 || majority == Some(*version) => continue,
                (None, _) => Kind::NoMajority,
                (Some(None), _) => Kind::Extra,
                (Some(Some(_)), None) => Kind::Missing,
                (Some(Some(_)), Some(_)) => Kind::Different,
            };
            brokers.iter().for_each(|broker| note(*broker, kind, None));
        }
    }
}

fn content_at(spans: &[Span], offset: i64) -> Option<&Content> {
    let span = spans.get(spans.partition_point(|span| span.offsets.end <= offset))?;
    span.offsets.contains(&offset).then_some(&span.content)
}

/// Adds a difference, or extends the broker's last difference of the same kind if the ranges are
/// adjacent or the list is full.
fn add(differences: &mut Vec<Difference>, next: Difference) {
    let is_full = differences.len() >= VERIFY_DIFFERENCES_MAX;
    let mut earlier = differences.iter_mut().rev();
    match earlier.find(|it| (it.broker, it.kind) == (next.broker, next.kind)) {
        Some(last) if is_full || last.last_offset + 1 == next.first_offset => {
            last.last_offset = next.last_offset;
        }
        _ => differences.push(next),
    }
}

/// Why the differences of a partition do not allow a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoSafeSource {
    /// At most half of the replicas have no differences.
    #[error("no majority of the replicas is readable and identical")]
    NoMajority,
    /// This broker has records that the majority lacks.
    #[error("broker {0} has records that the majority lacks, and a repair would delete them")]
    WouldDeleteRecords(i32),
}

/// Returns the intact replicas in assignment order. Fails if it is unsafe to rebuild the other
/// replicas from them.
pub(super) fn repair_sources(
    replicas: &[i32],
    differences: &[Difference],
) -> Result<Vec<i32>, NoSafeSource> {
    let is_intact = |broker: &i32| differences.iter().all(|it| it.broker != *broker);
    let intact: Vec<i32> = replicas.iter().copied().filter(is_intact).collect();
    if intact.len() * 2 <= replicas.len() {
        return Err(NoSafeSource::NoMajority);
    }
    match differences.iter().find(|it| it.kind == Kind::Extra) {
        Some(extra) => Err(NoSafeSource::WouldDeleteRecords(extra.broker)),
        None => Ok(intact),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares logs with one character per offset: a batch, a gap (`.`) or an error (`!`).
    fn differences(window: Range<i64>, logs: &[&str], replica_count: usize) -> Vec<Difference> {
        let spans = |log: &&str| {
            let offsets = (0..).zip(log.bytes()).filter(|(_, it)| *it != b'.');
            let span = |(offset, it): (i64, u8)| Span {
                offsets: offset..offset + 1,
                content: match it {
                    b'!' => Content::Unreadable {
                        reason: String::new(),
                        is_being_repaired: false,
                    },
                    _ => Content::Batch(it.into()),
                },
            };
            offsets.map(span).collect()
        };
        let (replicas, mut found) = ((1..).zip(logs.iter().map(spans)).collect(), Vec::new());
        compare(window, &replicas, replica_count, &mut found);
        found
    }

    fn found(window: Range<i64>, logs: &[&str]) -> Vec<(i32, Kind, i64, i64)> {
        let found = differences(window, logs, 3).into_iter();
        (found.map(|it| (it.broker, it.kind, it.first_offset, it.last_offset))).collect()
    }

    #[test]
    fn differences_identify_the_minority_and_its_exact_offsets_in_the_window() {
        assert_eq!(found(0..4, &["a.cd", "a.cd", "a.cd"]), []);
        let logs = ["abcdef", "XbXXeX", "abcdef"];
        let different = |first, last| (2, Kind::Different, first, last);
        assert_eq!(
            found(0..6, &logs),
            [different(0, 0), different(2, 3), different(5, 5)]
        );
        assert_eq!(found(1..5, &logs), [different(2, 3)]);
        assert_eq!(found(3..3, &logs), []);
        assert_eq!(
            found(0..3, &[".bc", "a.!", "a.c"]),
            [
                (1, Kind::Missing, 0, 0),
                (1, Kind::Extra, 1, 1),
                (2, Kind::Unreadable, 2, 2)
            ]
        );
    }

    #[test]
    fn offsets_that_no_replica_can_read_are_reported_as_unreadable() {
        let all = [1, 2, 3].map(|broker| (broker, Kind::Unreadable, 0, 1));
        assert_eq!(found(0..3, &["!!c", "!!c", "!!c"]), all);
    }

    #[test]
    fn an_unresponsive_replica_counts_against_the_majority() {
        let both = [1, 2].map(|broker| (broker, Kind::NoMajority, 0, 0));
        assert_eq!(found(0..1, &["a", "b"]), both);
        let of_five = differences(0..1, &["a", "a", "b"], 5);
        assert!(of_five.len() == 3 && of_five.iter().all(|it| it.kind == Kind::NoMajority));
    }

    #[test]
    fn a_repair_requires_an_intact_majority_with_all_records() {
        let sources = |logs: &[&str]| repair_sources(&[3, 2, 1], &differences(0..2, logs, 3));
        assert_eq!(sources(&["ab", "X!", "ab"]), Ok(vec![3, 1]));
        for logs in [
            ["ab", "Xb", "Yb"],
            ["ab", "Xb", "aX"],
            ["ab", "!b", "!b"],
            ["!b", "!b", "!b"],
        ] {
            assert_eq!(sources(&logs), Err(NoSafeSource::NoMajority), "{logs:?}");
        }
        let only_copy = sources(&[".b", ".b", "ab"]);
        assert_eq!(only_copy, Err(NoSafeSource::WouldDeleteRecords(3)));
    }

    #[test]
    fn a_full_difference_list_extends_its_last_range() {
        let pairs = 2 * VERIFY_DIFFERENCES_MAX;
        let (good, bad) = ("aa".repeat(pairs), "aX".repeat(pairs));
        let found = found(0..good.len() as i64, &[&good, &good, &bad]);
        assert_eq!(found.len(), VERIFY_DIFFERENCES_MAX);
        assert_eq!(found.last().map(|it| it.3), Some(good.len() as i64 - 1));
    }
}
