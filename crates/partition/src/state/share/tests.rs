//! The count of records that are deleted before a share group has settled them.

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
