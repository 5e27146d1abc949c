//! Tests of when a pass removes tombstones and transaction markers.

use super::batches::{PLAIN, marker, tombstone, transactional, value};
use super::{
    DELETE_RETENTION_MS, KEYS_MAX, LAYOUT, NOW_MS, advance, append, append_keys, begin, compact,
    complete, permit, permit_at, read_offsets, read_records,
};
use crate::background::compaction::pass::Next;
use crate::state::compaction::permit::Expired;
use crate::state::log::tests::replica::Replica;

/// The delete horizon that [`compact`] assigns.
const HORIZON: i64 = NOW_MS + DELETE_RETENTION_MS;
const ALL_EXPIRED: Expired = expired(i64::MAX, i64::MAX);

const fn expired(end_offset: i64, delete_horizon: i64) -> Expired {
    Expired {
        end_offset,
        delete_horizon,
    }
}

/// Appends a record with key 0, and compacts the whole log.
fn compact_at(replica: &mut Replica, now_ms: i64, expired: Expired) {
    append_keys(replica, 10, [0]);
    let permit = permit_at(replica, now_ms, expired);
    complete(replica, permit, LAYOUT);
}

fn has_batch(replica: &Replica, offset: i64) -> bool {
    read_offsets(replica, 0).contains(&offset)
}

#[test]
fn a_tombstone_is_removed_only_after_its_horizon_and_its_expiry() {
    for (now_ms, end_offset, is_removed) in [
        (HORIZON, 2, true),
        (HORIZON - 1, 2, false),
        (HORIZON, 1, false),
        (i64::MAX / 2, 0, false),
    ] {
        let mut replica = Replica::new();
        append(&mut replica, PLAIN, &[value(1, 1)]);
        append(&mut replica, PLAIN, &[tombstone(1)]);
        compact(&mut replica);
        assert_eq!(read_records(&replica, 0), [(1, tombstone(1))]);
        compact_at(&mut replica, now_ms, expired(end_offset, 0));
        assert_eq!(!has_batch(&replica, 1), is_removed, "{now_ms} {end_offset}");
        assert_eq!(replica.log.prefix().status.expired_offset, end_offset);
    }
}

#[test]
fn a_marker_is_removed_only_after_its_horizon_and_its_expiry() {
    for (now_ms, expired, is_removed) in [
        (HORIZON, expired(2, HORIZON), true),
        (HORIZON - 1, expired(2, HORIZON), false),
        (HORIZON, expired(1, HORIZON), false),
        (HORIZON, expired(2, HORIZON - 1), false),
    ] {
        let mut replica = Replica::new();
        append(&mut replica, transactional(7, 0), &[value(1, 1)]);
        replica.end(marker(7, false));
        append(&mut replica, transactional(7, 1), &[value(2, 1)]);
        replica.end(marker(7, true));
        // The first pass removes the aborted record, and the second assigns the horizon.
        compact(&mut replica);
        compact_at(&mut replica, NOW_MS, ALL_EXPIRED);
        assert!(has_batch(&replica, 1));
        compact_at(&mut replica, now_ms, expired);
        assert_eq!(!has_batch(&replica, 1), is_removed, "{now_ms} {expired:?}");
        assert!(has_batch(&replica, 3), "its transaction has a record");
    }
}

#[test]
fn a_tombstone_is_not_removed_by_the_pass_that_first_sees_it() {
    let mut replica = Replica::new();
    append(&mut replica, PLAIN, &[tombstone(1)]);
    compact_at(&mut replica, HORIZON, ALL_EXPIRED);
    assert!(has_batch(&replica, 0));
    assert_eq!(replica.log.prefix().status.expired_offset, 0);
}

#[test]
fn a_tombstone_after_the_clean_point_of_the_replica_stays() {
    let mut replica = Replica::new();
    append(&mut replica, PLAIN, &[tombstone(1)]);
    let permit = permit(&mut replica);
    let mut abandoned = begin(&replica, permit, KEYS_MAX, LAYOUT);
    while replica.log.prefix().pieces.is_empty() {
        if let Next::Install(piece) = advance(&replica, &mut abandoned).expect("a step") {
            abandoned.install(&replica.log, piece).expect("stored");
        }
    }
    compact_at(&mut replica, HORIZON, ALL_EXPIRED);
    assert!(has_batch(&replica, 0));
    compact_at(&mut replica, HORIZON, ALL_EXPIRED);
    assert!(!has_batch(&replica, 0));
}
