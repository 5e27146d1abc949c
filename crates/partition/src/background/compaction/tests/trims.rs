//! Tests of the deletion of records in a compacted prefix.

use super::batches::{PLAIN, value};
use super::store::{check_store, section_starts, stored_bytes, stored_offsets};
use super::{COMPACTIONS, append, distinct_keys, read_offsets, restarted};
use crate::state::log::ReadError;
use crate::state::log::tests::replica::Replica;

#[test]
fn a_trim_keeps_the_log_start_offset_and_reduces_the_size() {
    for compact in COMPACTIONS {
        let mut replica = distinct_keys(600);
        compact(&mut replica);
        let batch_bytes = stored_bytes(&replica) / 600;
        let section = section_starts(&replica)[2];
        for offset in [0, section - 1, section, 599, 600] {
            let left_bytes = (600 - offset) as u64 * batch_bytes;
            replica.trim(offset);
            assert!(replica.log.prefix_bytes() >= left_bytes);
            replica.log.trim_prefix(offset).expect("trimmed");
            for replica in [&replica, &restarted(&replica)] {
                assert_eq!(replica.log.prefix_bytes(), left_bytes, "from {offset}");
                assert_eq!(stored_offsets(replica), Vec::from_iter(offset..600));
                assert_eq!(read_offsets(replica, offset), Vec::from_iter(offset..600));
                check_store(replica);
            }
        }
    }
}

#[test]
fn a_prefix_that_is_trimmed_ahead_of_the_log_start_offset_is_not_misread() {
    for compact in COMPACTIONS {
        let mut replica = distinct_keys(10);
        compact(&mut replica);
        replica.log.trim_prefix(5).expect("trimmed");
        for replica in [restarted(&replica), replica] {
            let deleted = replica.log.read(Replica::range(4, 1 << 20));
            assert!(matches!(deleted, Err(ReadError::Missing { .. })));
            assert_eq!(read_offsets(&replica, 5), [5, 6, 7, 8, 9]);
        }
    }
}

#[test]
fn only_a_trim_within_a_batch_leaves_a_remnant() {
    for compact in COMPACTIONS.map(Some).into_iter().chain([None]) {
        let mut replica = Replica::new();
        append(&mut replica, PLAIN, &[value(1, 1), value(2, 1)]);
        append(&mut replica, PLAIN, &[value(3, 1), value(4, 1)]);
        if let Some(compact) = compact {
            compact(&mut replica);
        }
        for (offset, expected) in [(1, Some(2)), (2, None), (3, Some(4)), (4, None)] {
            replica.trim(offset);
            replica.log.trim_prefix(offset).expect("trimmed");
            let first = replica.log.first_entry(offset).expect("readable");
            let end = replica.log.remnant_end(first.expect("not purged"), offset);
            assert_eq!(end.expect("readable"), expected, "from {offset}");
        }
    }
}
