//! Collects the gaps of a partition. Pure.

use std::mem::discriminant;

use drave_base::limits::RESTORE_GAPS_MAX;
use drave_metadata::restore_api::{Cause, Gap};

/// Whether the import skips the gap's offsets. A later attempt cannot find such a gap again.
pub(super) fn is_skipped(gap: &Gap) -> bool {
    matches!(
        gap.cause,
        Cause::Object(_) | Cause::Deleted | Cause::Several
    )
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
