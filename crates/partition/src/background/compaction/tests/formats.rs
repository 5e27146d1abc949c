//! Tests of the stored formats of a prefix, including those of version 0.7.

use bytes::Bytes;
use drave_raft::codec;
use drave_storage::Write;

use super::copies::SOURCE;
use super::store::{check_store, runs, section_starts, stored, stored_offsets, write_run};
use super::{
    COMPACTIONS, LAYOUT, NOW_MS, append_keys, compact, complete, distinct_keys, permit_at,
    read_offsets, restarted,
};
use crate::background::compaction::rounds::tests::{compact_in_round, ordered, run_round};
use crate::state::compaction::permit::Expired;
use crate::state::log::position::Offset;
use crate::state::log::prefix::Origin;
use crate::state::log::round_prefix::RoundPrefix;
use crate::state::log::tests::replica::Replica;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn get(replica: &Replica, key: &[u8]) -> Option<Bytes> {
    replica.log.store().get(key).expect("readable")
}

fn put(replica: &Replica, key: &'static [u8], value: Bytes) {
    let pairs = vec![(Bytes::from_static(key), Some(value))];
    replica.log.store().submit(Write::Keys(pairs), None);
}

#[test]
fn the_encoding_of_a_piece_never_changes() {
    let mut replica = distinct_keys(3);
    replica.trim(1);
    compact(&mut replica);
    let (key, piece) = replica.first_pair(b"u").expect("a piece");
    assert_eq!(hex(&key), "750001000000000000");
    let golden = concat!(
        "01",
        "0001000000000000", // run
        "0000000000000001", // start
        "0000000000000003", // end
        "00000000000000dc", // bytes
        "00000001",         // sections
        "0000000000000001",
        "00000000000000dc",
        "00000000000003e8"
    );
    assert_eq!(hex(&piece), golden);
}

#[test]
fn the_encoding_of_the_status_never_changes() {
    let mut replica = distinct_keys(4);
    compact(&mut replica);
    append_keys(&mut replica, 10, [9]);
    replica.trim(1);
    let expired = Expired {
        end_offset: 3,
        delete_horizon: 9,
    };
    let permit = permit_at(&mut replica, NOW_MS, expired);
    complete(&mut replica, permit, LAYOUT);
    let end = concat!("0000000000000007", "0000000000000005");
    let permit = [
        "0000000000000002", // number
        end,
        "0000000000001388", // time
        "0000000000001770", // delete horizon
        "0000000000000003", // expired
        "0000000000000009",
    ]
    .concat();
    let status = [
        "0000000000000001", // start
        "0000000000000005", // clean point
        &permit,
        &permit,
        "0000000000000003", // expired
    ]
    .concat();
    let stored = get(&replica, b"s").expect("a status");
    assert_eq!(hex(&stored), format!("01{end}{status}00"));

    let origin = Origin {
        source: SOURCE,
        status: replica.log.prefix().status,
        next: Offset(6),
    };
    let updated = replica.log.update_prefix(|it| it.origin = Some(origin));
    updated.expect("stored");
    let source = concat!("00000002", "00000000000000000000000000000001");
    let golden = format!("01{end}{status}01{source}{status}0000000000000006");
    assert_eq!(hex(&get(&replica, b"s").expect("a status")), golden);
}

#[test]
fn the_prefix_of_a_round_is_stored_as_version_0_7_reads_it() {
    let mut replica = distinct_keys(5);
    compact_in_round(&mut replica);
    let description = replica.log.prefix().round.as_ref().map(|it| it.encode());
    assert_eq!(get(&replica, b"ps"), None);
    replica.trim(2);
    replica.log.trim_prefix(2).expect("trimmed");
    assert_eq!(get(&replica, b"p"), description);
    let start = get(&replica, b"ps").expect("an offset");
    assert_eq!(hex(&start), "010000000000000002");
    assert_eq!(runs(&replica), [1]);
    for key in [b"c", b"q", b"r", b"s", b"u"] {
        assert_eq!(replica.first_pair(key), None);
    }
}

#[test]
fn the_first_pass_deletes_the_keys_of_rounds() {
    let mut replica = distinct_keys(5);
    compact_in_round(&mut replica);
    replica.trim(1);
    replica.log.trim_prefix(1).expect("trimmed");
    append_keys(&mut replica, 10, [2]);
    ordered(&mut replica);
    append_keys(&mut replica, 10, [3]);
    compact(&mut replica);
    for key in [b"c", b"p"] {
        assert_eq!(replica.first_pair(key), None);
    }
    assert_eq!(read_offsets(&restarted(&replica), 1), [1, 4, 5, 6]);
}

/// A replica that serves round 1, and has an order for round 2. The result of that round replaces
/// the first of 5 records.
fn before_second_round() -> Replica {
    let mut replica = distinct_keys(5);
    compact_in_round(&mut replica);
    append_keys(&mut replica, 10, [0]);
    ordered(&mut replica);
    replica
}

/// Stores the first `count` batches of the result of round 2. Returns its description.
fn store_second_round(replica: &Replica, count: usize) -> RoundPrefix {
    let other = before_second_round();
    let result = run_round(&other, 2).expect("a round");
    write_run(replica, 2, stored(&other, 2)[..count].to_vec());
    result
}

#[test]
fn a_complete_next_prefix_of_version_0_7_is_served() {
    for is_confirmed in [false, true] {
        let replica = before_second_round();
        let next = store_second_round(&replica, 5);
        put(&replica, b"q", next.encode());
        if is_confirmed {
            put(
                &replica,
                b"qc",
                codec::encode_fixed(1, &(2u64, next.digest)),
            );
        }
        let mut replica = restarted(&replica);
        assert_eq!(replica.log.prefix().round.as_deref(), Some(&next));
        assert_eq!(get(&replica, b"p"), Some(next.encode()));
        assert_eq!(replica.first_pair(b"q"), None);
        assert_eq!(runs(&replica), [2]);
        replica.purge(next.end);
        assert_eq!(read_offsets(&replica, 0), [1, 2, 3, 4, 5]);

        append_keys(&mut replica, 10, [1]);
        compact(&mut replica);
        assert_eq!(stored_offsets(&replica), [2, 3, 4, 5, 6]);
    }
}

#[test]
fn a_partial_copy_or_round_of_version_0_7_is_discarded() {
    for is_copy in [false, true] {
        let replica = before_second_round();
        let next = store_second_round(&replica, 2);
        if is_copy {
            put(&replica, b"r", next.encode());
        }
        let replica = restarted(&replica);
        assert_eq!(get(&replica, b"r"), None);
        assert_eq!(runs(&replica), [1]);
        assert_eq!(read_offsets(&replica, 0), [0, 1, 2, 3, 4, 5]);
        assert_eq!(run_round(&replica, 2).expect("a round"), next);
        check_store(&replica);
    }
}

/// Version 0.7 omits the sections before the log start offset when it writes a round, but describes
/// them. It stores no start offset until it trims the run itself.
#[test]
fn a_round_of_version_0_7_that_omits_deleted_batches_is_compacted_again() {
    for compact in COMPACTIONS {
        let mut replica = distinct_keys(600);
        compact_in_round(&mut replica);
        let section = section_starts(&replica)[2];
        let start = section + 5;
        replica.trim(start);
        let before = section as u64;
        let omission = Write::TrimRun { run: 1, before };
        replica.log.store().submit(omission, None);
        let mut replica = restarted(&replica);
        assert_eq!(read_offsets(&replica, start), Vec::from_iter(start..600));
        append_keys(&mut replica, 10, [600]);
        compact(&mut replica);
        assert_eq!(stored_offsets(&replica), Vec::from_iter(start..=600));
        check_store(&replica);
    }
}
