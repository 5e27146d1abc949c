//! Tests of the accounting of segments.

use super::*;
use crate::journal::Place;

const GROUP: GroupId = GroupId(7);

fn payload(index: u64) -> Content {
    let place = Place {
        segment: 0,
        offset: 0,
        bytes: 100,
    };
    Content::Payload {
        group: GROUP,
        index,
        checksum: 0,
        place,
    }
}

/// Applies one record in a segment.
fn apply(occupancy: &mut Occupancy, segment: u32, contents: &[Content]) {
    let position = Position { segment, offset: 1 };
    occupancy.apply(contents, position);
}

/// Whether the group has live payloads in a segment.
fn is_live(occupancy: &mut Occupancy, segment: u32, stored: &[u8]) -> bool {
    !occupancy
        .estimate(segment, stored, occupancy.deletions())
        .is_empty()
}

#[test]
fn a_segment_is_empty_when_its_last_entry_is_purged() {
    let mut occupancy = Occupancy::default();
    apply(&mut occupancy, 1, &[payload(4), payload(5)]);
    apply(&mut occupancy, 2, &[payload(6)]);
    let stored = occupancy.unstored(1).expect("unstored holdings");
    assert_eq!(occupancy.next_outdated(), None, "nothing was deleted");
    apply(&mut occupancy, 2, &[Content::Purged(GROUP, 4)]);
    assert_eq!(occupancy.next_outdated(), Some(1));
    assert!(is_live(&mut occupancy, 1, &stored));
    apply(&mut occupancy, 3, &[Content::Purged(GROUP, 5)]);
    assert!(!is_live(&mut occupancy, 1, &stored));
    assert_eq!(occupancy.empty_before(3), [1]);
    occupancy.forget(1);
    assert_eq!(occupancy.next_outdated(), Some(2));
}

#[test]
fn a_segment_is_examined_again_after_a_small_deletion_on_a_full_disk() {
    const ENTRY_BYTES: u64 = 100 + ENTRY_DISK_OVERHEAD_BYTES;
    let victim = |occupancy: &Occupancy, pressure| {
        occupancy.victim(2, pressure, 0, true, |_| 200 * ENTRY_BYTES)
    };
    let mut occupancy = Occupancy::default();
    let payloads: Vec<Content> = (0..200).map(payload).collect();
    apply(&mut occupancy, 1, &payloads);
    let stored = occupancy.unstored(1).expect("unstored holdings");
    occupancy.examined(1, 200 * ENTRY_BYTES);
    assert_eq!(victim(&occupancy, Pressure::Critical), None);

    // 1% of every segment of a 1 TiB disk is ten times its reserve.
    apply(&mut occupancy, 2, &[Content::Purged(GROUP, 1)]);
    assert!(is_live(&mut occupancy, 1, &stored));
    assert_eq!(victim(&occupancy, Pressure::Tight), None);
    let for_holes = Victim {
        segment: 1,
        may_move: false,
    };
    assert_eq!(victim(&occupancy, Pressure::Critical), Some(for_holes));
    occupancy.examined(1, 198 * ENTRY_BYTES);
    assert_eq!(victim(&occupancy, Pressure::Critical), None);
}

#[test]
fn purges_of_a_previous_process_are_read_from_the_database() {
    let mut written = Occupancy::default();
    apply(&mut written, 1, &[payload(4), payload(5)]);
    let stored = written.unstored(1).expect("unstored holdings");
    let mut occupancy = Occupancy::default();
    occupancy.add(1);
    occupancy.set_position(Position {
        segment: 2,
        offset: 1,
    });
    assert_eq!(occupancy.unknown(&stored), [GROUP]);
    assert!(occupancy.empty_before(2).is_empty(), "not estimated yet");
    occupancy.set_purge_point(GROUP, 6);
    assert!(occupancy.unknown(&stored).is_empty());
    assert!(!is_live(&mut occupancy, 1, &stored));
}

#[test]
fn a_segment_that_is_replayed_from_its_middle_keeps_its_earlier_payloads() {
    let mut written = Occupancy::default();
    apply(&mut written, 1, &[payload(4)]);
    let stored = written.unstored(1).expect("unstored holdings");
    let mut occupancy = Occupancy::default();
    occupancy.add(1);
    occupancy.resume(1, &stored);
    apply(&mut occupancy, 1, &[]);
    apply(&mut occupancy, 2, &[]);
    assert!(occupancy.empty_before(2).is_empty(), "not estimated yet");
    assert_eq!(occupancy.next_outdated(), Some(1));
    let stored = occupancy.unstored(1).expect("unstored holdings");
    assert!(is_live(&mut occupancy, 1, &stored));
    assert!(occupancy.empty_before(2).is_empty());
}

#[test]
fn a_recreated_group_keeps_its_new_payloads() {
    let mut occupancy = Occupancy::default();
    apply(&mut occupancy, 1, &[payload(1_000)]);
    let former = occupancy.unstored(1).expect("unstored holdings");
    apply(
        &mut occupancy,
        2,
        &[payload(1_001), Content::Dropped(GROUP), payload(1)],
    );
    let both = occupancy.unstored(2).expect("unstored holdings");
    // A stale purge point, read before the group was dropped.
    occupancy.set_purge_point(GROUP, 1_002);
    apply(&mut occupancy, 3, &[]);
    assert!(!is_live(&mut occupancy, 1, &former));
    assert!(is_live(&mut occupancy, 2, &both));
    assert_eq!(occupancy.take_written().dropped, [(GROUP, 2)]);

    // The drop survives a restart.
    let mut occupancy = Occupancy::default();
    occupancy.add_dropped(GROUP, 2);
    occupancy.add(1);
    occupancy.add(2);
    assert_eq!(occupancy.unknown(&former), [GROUP]);
    occupancy.set_purge_point(GROUP, 0);
    assert!(!is_live(&mut occupancy, 1, &former));
    assert!(is_live(&mut occupancy, 2, &both));
    assert!(occupancy.take_obsolete().is_empty(), "segment 1 is in use");
    occupancy.forget(1);
    assert_eq!(occupancy.take_obsolete(), [GROUP]);
}
