//! Collects the gaps of a partition. Pure.
//!
//! A former leader can record a gap, for example for an object that was briefly unreadable, after
//! its successor has imported the gap's offsets. Without `--skip-missing`, an import stops at a
//! gap. A recorded gap in imported offsets is then outdated.

use std::mem::discriminant;
use std::ops::Range;

use drave_api::restore::{Cause, Gap};

use crate::limits::RESTORE_GAPS_MAX;

/// The recorded gaps that the import has skipped. A later attempt cannot find them again.
pub(super) fn skipped(recorded: &[Gap], skip_missing: bool, imported_end: i64) -> Vec<Gap> {
    let is_skipped = |gap: &&Gap| {
        let has_no_records = matches!(
            gap.cause,
            Cause::Object(_) | Cause::Deleted | Cause::Several
        );
        skip_missing && has_no_records && gap.offsets.start < imported_end
    };
    recorded.iter().filter(is_skipped).cloned().collect()
}

/// The recorded gaps. Empty if the partition was copied without `--skip-missing`.
pub(super) fn current(recorded: &[Gap], skip_missing: bool, is_copied: bool) -> &[Gap] {
    if is_copied && !skip_missing {
        &[]
    } else {
        recorded
    }
}

/// The start of a restored log with these offsets: the end of the gaps at its beginning.
///
/// The gap of an object does not move the start past `imported` offsets. The gap may be outdated,
/// and the restore deletes the records before the start.
pub(super) fn log_start(gaps: &[Gap], offsets: Range<i64>, imported: &Range<i64>) -> i64 {
    gaps.iter().fold(offsets.start, |start, gap| {
        let has_no_records = match gap.cause {
            Cause::Object(_) => imported.is_empty() || gap.offsets.end <= imported.start,
            Cause::Deleted => true,
            _ => false,
        };
        if has_no_records && gap.offsets.contains(&start) {
            gap.offsets.end.min(offsets.end)
        } else {
            start
        }
    })
}

/// Whether the gap is data loss. Records that were written and deleted after the consistent point
/// are usually the output of aborted transactions, so the preview only counts them.
pub(super) fn is_loss(gap: &Gap, point_end: i64) -> bool {
    gap.cause != Cause::Deleted || gap.offsets.start < point_end
}

/// Keeps the list sorted, merged and bounded.
pub(super) fn add(gaps: &mut Vec<Gap>, gap: Gap) {
    gaps.push(gap);
    gaps.sort_by_key(|it| it.offsets.start);
    let mut merged: Vec<Gap> = Vec::new();
    for gap in gaps.drain(..) {
        let is_full = merged.len() == RESTORE_GAPS_MAX;
        let touching = merged.iter().rposition(|it| {
            discriminant(&it.cause) == discriminant(&gap.cause)
                && gap.offsets.start <= it.offsets.end
        });
        let Some(index) = touching.or(is_full.then_some(RESTORE_GAPS_MAX - 1)) else {
            merged.push(gap);
            continue;
        };
        let known = &mut merged[index];
        known.offsets.end = known.offsets.end.max(gap.offsets.end);
        if touching.is_none() {
            known.cause = Cause::Several;
        }
    }
    *gaps = merged;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(start: i64, end: i64) -> Gap {
        Gap {
            offsets: start..end,
            cause: Cause::Object(start.to_string()),
        }
    }

    #[test]
    fn a_gap_in_imported_offsets_is_reported_only_if_the_operator_accepts_gaps() {
        let recorded = [lost(0, 10), lost(20, 30)];
        assert_eq!(skipped(&recorded, false, 30), []);
        assert_eq!(skipped(&recorded, true, 20), [lost(0, 10)]);
        assert_eq!(skipped(&recorded, true, 21), recorded);

        assert_eq!(current(&recorded, false, true), []);
        assert_eq!(current(&recorded, false, false), recorded);
        assert_eq!(current(&recorded, true, true), recorded);
    }

    #[test]
    fn an_outdated_gap_does_not_delete_imported_records() {
        let deleted = Gap {
            offsets: 10..25,
            cause: Cause::Deleted,
        };
        let gaps = [lost(0, 10), deleted, lost(30, 40)];
        let start = |imported| log_start(&gaps, 0..50, &imported);
        // An import begins at 20 if one batch has the offsets 20 to 29.
        assert_eq!([0..0, 10..30, 20..30].map(start), [25; 3]);
        assert_eq!([0..1, 0..30, 9..30].map(start), [0; 3]);
        assert_eq!(log_start(&gaps, 0..24, &(0..0)), 24);
    }

    #[test]
    fn only_adjacent_or_overlapping_gaps_are_merged() {
        let mut gaps = Vec::new();
        for (start, end) in [(21, 30), (10, 20), (0, 10), (5, 6), (21, 30)] {
            add(&mut gaps, lost(start, end));
        }
        assert_eq!(gaps, [lost(0, 20), lost(21, 30)]);
    }

    #[test]
    fn a_full_gap_list_still_covers_every_gap() {
        let (mut gaps, starts) = (Vec::new(), (0..100).map(|it| it * 37 % 100 * 2));
        starts
            .clone()
            .for_each(|it| add(&mut gaps, lost(it, it + 1)));
        assert_eq!(gaps.len(), RESTORE_GAPS_MAX);
        assert_eq!(gaps.last().unwrap().cause, Cause::Several);
        assert!(
            starts
                .clone()
                .all(|start| gaps.iter().any(|it| it.offsets.contains(&start)))
        );
    }
}
