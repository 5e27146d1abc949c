//! The schedule of erasures.

use super::*;

const GROUP: GroupId = GroupId(1);
const LAG_MS: i64 = 400;

fn advance(erasures: &Erasures, now_ms: i64) -> (bool, bool) {
    let purges = erasures.advance(now_ms, |_, lag_ms| lag_ms.unwrap_or(LAG_MS));
    (purges.contains(&GROUP), erasures.is_due())
}

fn purge(erasures: &Erasures, end: u64) {
    let scope = Scope {
        entries: 0..end,
        ..Scope::default()
    };
    erasures.record(&mut WriteBatch::default(), GROUP, scope, true);
}

fn deleted_at(erasures: &Erasures) -> Option<i64> {
    let all = erasures.unerased(i64::MAX, |_| LAG_MS);
    all.first().map(|it| it.deleted_at_ms)
}

#[test]
fn the_lag_starts_when_readers_lose_the_entries() {
    let erasures = Erasures::default();
    advance(&erasures, 1_000);
    erasures.set_unpurged(GROUP, Some(5));
    assert_eq!(advance(&erasures, 1_099), (false, false));
    erasures.set_unpurged(GROUP, Some(6));
    assert_eq!(advance(&erasures, 1_100), (true, false));
    purge(&erasures, 5);
    assert_eq!(erasures.unpurged(), [GROUP]);
    purge(&erasures, 6);
    assert_eq!(advance(&erasures, 1_199), (false, false));
    assert_eq!(advance(&erasures, 1_200), (false, true));
    assert_eq!(erasures.begin_pass()[&GROUP].entries, 0..6);
    assert_eq!(deleted_at(&erasures), Some(1_000));
    erasures.end_pass(&BTreeSet::new());
    assert_eq!(deleted_at(&erasures), None);
}

#[test]
fn a_pass_clears_neither_later_nor_postponed_deletions() {
    for (postponed, left) in [(BTreeSet::new(), 2_000), (BTreeSet::from([GROUP]), 1_000)] {
        let erasures = Erasures::default();
        purge(&erasures, 5);
        advance(&erasures, 1_000);
        advance(&erasures, 2_000);
        erasures.begin_pass();
        purge(&erasures, 9);
        erasures.end_pass(&postponed);
        assert_eq!(deleted_at(&erasures), Some(left));
        assert_eq!(advance(&erasures, 2_200).1, postponed.is_empty());
        assert!(advance(&erasures, 2_000 + RETRY_MS_MIN).1);
    }
}

#[test]
fn only_the_postponed_groups_keep_the_untracked_deletions() {
    let erasures = Erasures::default();
    erasures.record(
        &mut WriteBatch::default(),
        Erasures::UNTRACKED,
        Scope::WHOLE,
        false,
    );
    advance(&erasures, 1_000);
    advance(&erasures, 2_000);
    erasures.begin_pass();
    erasures.end_pass(&BTreeSet::from([GROUP]));
    advance(&erasures, 2_000 + RETRY_MS_MIN);
    assert_eq!(deleted_at(&erasures), Some(1_000));
    assert_eq!(erasures.begin_pass(), Scopes::from([(GROUP, Scope::WHOLE)]));
}

#[test]
fn the_downtime_counts_for_deletions_during_the_catch_up() {
    for (now_ms, is_due) in [(5_000, true), (5_000 + CATCH_UP_MS, false)] {
        let erasures = Erasures::default();
        erasures.lock().now_ms = 1_000;
        advance(&erasures, 5_000);
        advance(&erasures, now_ms);
        purge(&erasures, 5);
        assert_eq!(advance(&erasures, now_ms).1, is_due);
    }
}

#[test]
fn a_dropped_group_keeps_its_lag_or_is_due_at_once() {
    for (lag_ms, is_due) in [(Some(20), true), (Some(22), false), (None, true)] {
        let erasures = Erasures::default();
        advance(&erasures, 1_000);
        erasures.expect_drop(GROUP, lag_ms);
        purge(&erasures, u64::MAX);
        assert_eq!(advance(&erasures, 1_010), (false, is_due));
    }
}

/// Runs a pass at this time. Returns the time of the oldest deletion that is left.
fn pass(erasures: &Erasures, now_ms: i64) -> Option<i64> {
    advance(erasures, now_ms);
    erasures.begin_pass();
    erasures.end_pass(&BTreeSet::new());
    deleted_at(erasures)
}

#[test]
fn a_partial_purge_does_not_restart_the_lag() {
    for (end, left) in [(4, Some(1_000)), (5, Some(2_000)), (9, None)] {
        let erasures = Erasures::default();
        advance(&erasures, 1_000);
        erasures.set_unpurged(GROUP, Some(5));
        advance(&erasures, 2_000);
        erasures.set_unpurged(GROUP, Some(8));
        advance(&erasures, 2_050);
        erasures.set_unpurged(GROUP, Some(9));
        purge(&erasures, end);
        assert_eq!(pass(&erasures, 2_050), left, "{end}");
    }
}

#[test]
fn a_remnant_is_reported_until_it_is_purged_and_starts_no_pass() {
    for (next, left) in [(None, None), (Some(80), Some(2_000))] {
        let erasures = Erasures::default();
        advance(&erasures, 1_000);
        erasures.set_remnant(GROUP, Some(70));
        assert_eq!(advance(&erasures, 2_000), (false, false));
        erasures.set_remnant(GROUP, Some(70));
        assert_eq!(pass(&erasures, 2_000), Some(1_000));
        erasures.set_unpurged(GROUP, Some(5));
        erasures.set_remnant(GROUP, next);
        assert_eq!(pass(&erasures, 2_000), Some(1_000));
        purge(&erasures, 5);
        assert_eq!(pass(&erasures, 2_000), left);
        erasures.expect_drop(GROUP, None);
        purge(&erasures, u64::MAX);
        assert_eq!(pass(&erasures, 2_000), None);
    }
}

#[test]
fn a_pass_is_urgent_near_its_deadline_and_while_another_pass_waits() {
    const HOUR: i64 = URGENT_MS;
    let begin = |lag_ms: i64| {
        let erasures = Erasures::default();
        purge(&erasures, 5);
        for now_ms in [1, 1 + lag_ms / 2] {
            erasures.advance(now_ms, |_, _| lag_ms);
        }
        assert_eq!(erasures.begin_pass().len(), 1);
        erasures
    };
    let is_urgent_at = |erasures: &Erasures, now_ms| {
        erasures.advance(now_ms, |_, lag_ms| lag_ms.unwrap_or(HOUR));
        erasures.is_urgent()
    };
    for (lag_ms, relaxed_ms) in [(3 * HOUR, 2 * HOUR), (400 * HOUR, 300 * HOUR)] {
        let erasures = begin(lag_ms);
        assert!(!is_urgent_at(&erasures, relaxed_ms));
        assert!(is_urgent_at(&erasures, relaxed_ms + 1));
    }
    let erasures = begin(400 * HOUR);
    erasures.record(&mut WriteBatch::default(), GroupId(2), Scope::WHOLE, true);
    assert!(!is_urgent_at(&erasures, 200 * HOUR + HOUR / 2));
    assert!(is_urgent_at(&erasures, 200 * HOUR + HOUR / 2 + 1));
}
