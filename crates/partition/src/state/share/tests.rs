//! The count of a share group's expired records, and the fence of its pause.

use drave_base::limits::PARTITION_SHARE_GROUPS_MAX;

use super::ranges::{Ranges, Span};
use super::stored::{DiscardedLetters, RecordState, ShareChange, SharePartitions, ShareUpdate};
use crate::state::log::keys::Keys;
use crate::state::machine::{decode, encode};
use crate::state::view::PartitionView;

#[test]
fn each_unsettled_record_is_counted_once_and_the_count_is_checkpointed() {
    let (mut shares, mut records) = (SharePartitions::default(), Ranges::default());
    records.set(Span { start: 4, end: 6 }, RecordState::Settled);
    let store = ShareChange::Store {
        revision: 1,
        records,
    };
    for change in [ShareChange::Begin { start_offset: 2 }, store] {
        let group = "g".to_owned();
        assert!(shares.apply(ShareUpdate { group, change }, 0));
    }
    for (offset, expected) in [(2, 0), (3, 1), (3, 1), (5, 2), (6, 2), (9, 5)] {
        shares.count_expired(offset);
        shares.trim(offset, &mut DiscardedLetters::default());
        assert_eq!(shares.expired("g"), expected, "{offset}");
    }
    let view = PartitionView::default();
    view.write().shares = shares.clone();
    let checkpoint = encode(&view.read());
    assert_eq!(checkpoint[0], 12);
    let restored = decode(0, &checkpoint, &mut Keys::new()).expect("our own bytes");
    assert_eq!(restored.shares, shares);
}

#[test]
fn fences_only_rise_and_are_bounded_and_checkpointed() {
    let mut shares = SharePartitions::default();
    let mut apply = |group: u64, change: ShareChange| {
        let group = group.to_string();
        assert!(shares.apply(ShareUpdate { group, change }, 0));
    };
    for metadata_index in 0..=PARTITION_SHARE_GROUPS_MAX as u64 {
        apply(metadata_index, ShareChange::Fence { metadata_index });
    }
    apply(1, ShareChange::Reset { start_offset: 0 });
    apply(2, ShareChange::Fence { metadata_index: 1 });
    apply(2, ShareChange::Unfence { metadata_index: 1 });
    apply(3, ShareChange::Unfence { metadata_index: 3 });
    apply(4, ShareChange::Delete);
    let fences = ["0", "1", "2", "3", "4"].map(|it| shares.fences.get(it).copied());
    assert_eq!(fences, [None, Some(1), Some(2), None, None]);
    let view = PartitionView::default();
    view.write().shares = shares.clone();
    let checkpoint = encode(&view.read());
    assert_eq!(checkpoint[0], 13);
    let restored = decode(0, &checkpoint, &mut Keys::new()).expect("our own bytes");
    assert_eq!(restored.shares, shares);
}
