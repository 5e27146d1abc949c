//! Tests of the boundary between the tiers: commits, evictions and trims.

use std::ops::Range;

use drave_raft::Command as _;
use uuid::Uuid;

use super::replica::{Replica, idempotent};
use crate::state::command::Command;
use crate::state::compaction::permit::Permit;
use crate::state::machine::Reply;
use crate::state::tiers::chain::{Extent, Node, ObjectId, Synced};
use crate::state::tiers::manifest::ChainKind::{Rebuilt, Stable};
use crate::state::tiers::manifest::{Edit, Manifest, TierChange, Upload};

const END: i64 = 8;

fn object(number: u128) -> ObjectId {
    ObjectId {
        origin: 1,
        nonce: Uuid::from_u128(number),
    }
}

fn node(offsets: Range<i64>) -> Node {
    let extent = Extent {
        object: object(1),
        position: 8,
        length: 9,
        crc: 10,
    };
    Node {
        level: 0,
        offsets,
        bytes: 5,
        timestamp_max: 6,
        retained_since_ms: 7,
        stamps: (1, 1),
        extent,
    }
}

fn put(offsets: Range<i64>) -> Edit {
    Edit::Put(Stable, node(offsets))
}

fn apply(replica: &mut Replica, change: TierChange) -> bool {
    replica.push(Command::Tiers(Box::new(change)).encode()) == Some(Reply::Tiered(true))
}

fn commit(number: u128, edits: Vec<Edit>) -> TierChange {
    let after = (number > 1).then(|| object(number - 1));
    TierChange::Commit(Upload {
        object: object(number),
        after,
        edits,
    })
}

/// A log whose blocks end at 2, 4 and 6, with object 2 prepared.
fn uploaded() -> Replica {
    let mut replica = Replica::new();
    for sequence in (0..END as i32).step_by(2) {
        replica.append_one(idempotent(7, 0, sequence, 2));
    }
    assert!(apply(&mut replica, TierChange::Prepare(object(1))));
    assert!(apply(&mut replica, TierChange::Prepare(object(2))));
    assert!(apply(
        &mut replica,
        commit(1, vec![put(0..2), put(2..4), put(4..6)])
    ));
    replica
}

#[test]
fn every_retained_offset_is_in_a_tier_after_any_eviction_and_trim() {
    for (offset, start) in (0..=END + 1).flat_map(|a| (0..=END + 1).map(move |b| (a, b))) {
        let mut replica = uploaded();
        assert!(apply(&mut replica, TierChange::Evict { offset }));
        replica.trim(start);
        let expected = start.min(END)..offset.min(6).max(start.min(END));
        assert_eq!(apply(&mut replica, TierChange::Clear), expected.is_empty());
        for at in 0..=replica.entry_count() {
            let replica = replica.restarted(at);
            assert_eq!(replica.view.remote_offsets(), expected);
            let nodes = &replica.view.read().current_manifest().stable.nodes.clone();
            assert!(
                expected
                    .clone()
                    .all(|it| nodes.iter().any(|node| node.offsets.contains(&it)))
            );
            assert!(nodes.iter().all(|it| it.offsets.end > expected.start));
            assert_eq!(
                replica.batches(expected.end, 1 << 20).len() as i64,
                (END - expected.end + 1) / 2
            );
        }
    }
}

#[test]
fn a_remote_block_is_committed_only_if_the_manifest_stays_contiguous() {
    for (from, to) in (0..=END).flat_map(|a| (1..=END + 1).map(move |b| (a, b))) {
        let fits = from < to && [0, 2, 4, 6].contains(&from) && [2, 4, 6, 7, END].contains(&to);
        assert_eq!(
            apply(&mut uploaded(), commit(2, vec![put(from..to)])),
            fits,
            "{from}..{to}"
        );
    }
}

#[test]
fn a_rejected_upload_commit_leaves_the_manifest_unchanged() {
    let mut replica = uploaded();
    assert!(apply(&mut replica, TierChange::Prepare(object(3))));
    let before = replica.view.read().current_manifest();
    for (fault, change) in [
        ("a repetition", commit(1, vec![put(6..8)])),
        ("no predecessor", commit(3, vec![put(6..8)])),
        (
            "a second start",
            commit(2, vec![put(6..8), Edit::Begin(Stable, Synced::default())]),
        ),
        (
            "a short copy",
            commit(2, vec![Edit::Put(Rebuilt, node(0..5)), Edit::Replace]),
        ),
    ] {
        assert!(!apply(&mut replica, change), "{fault}");
        assert_eq!(replica.view.read().current_manifest(), before, "{fault}");
    }
    replica.term += 1;
    assert!(
        !apply(&mut replica, commit(2, vec![put(6..8)])),
        "an old term"
    );
}

#[test]
fn attaching_remote_data_requires_contiguous_offsets_and_an_unused_log() {
    let attach = |start_offset, second| TierChange::Attach {
        start_offset,
        nodes: vec![node(2..4), node(second..8)],
    };
    assert!(!apply(&mut uploaded(), attach(2, 4)));
    let mut replica = Replica::new();
    for (start, second) in [(1, 4), (2, 3), (2, 5), (8, 4)] {
        assert!(!apply(&mut replica, attach(start, second)));
    }
    assert!(apply(&mut replica, attach(3, 4)));
    assert!(!apply(&mut replica, attach(3, 4)));
    assert_eq!(
        (replica.view.remote_offsets(), replica.view.log_end()),
        (3..8, 8)
    );
}

#[test]
fn the_encoding_of_a_commit_never_changes() {
    let id = [&[1, 16][..], &[0; 15], &[1]].concat();
    let expected = [
        &[1, 1][..],
        &id,
        &[0, 1, 0, 0, 0, 4, 8, 5, 12, 14, 1, 1],
        &id,
        &[8, 9, 10],
    ]
    .concat();
    assert_eq!(
        Command::Tiers(Box::new(commit(1, vec![put(2..4)]))).encode(),
        (27, expected.into())
    );
}

#[test]
fn a_rewind_drops_only_blocks_whose_records_are_local() {
    for (offset, kept) in (0..=6).flat_map(|a| (0..=3).map(move |b| (a, b))) {
        let mut replica = uploaded();
        assert!(apply(&mut replica, TierChange::Evict { offset }));
        let rewind = |after| TierChange::Rewind {
            after: Some(object(after)),
            nodes: (0..kept).map(|it| node(2 * it..2 * it + 2)).collect(),
        };
        assert!(!apply(&mut replica, rewind(2)));
        let is_rewound = apply(&mut replica, rewind(1));
        assert_eq!(is_rewound, 2 * kept >= offset);
        assert_eq!(apply(&mut replica, commit(2, vec![put(6..8)])), !is_rewound);
    }
}

#[test]
fn an_eviction_discards_an_unfinished_copy() {
    for (offset, nodes) in [(0, 1), (1, 0)] {
        let mut replica = uploaded();
        assert!(apply(
            &mut replica,
            commit(2, vec![Edit::Put(Rebuilt, node(0..2))])
        ));
        assert!(apply(&mut replica, TierChange::Evict { offset }));
        let manifest = replica.view.read().current_manifest();
        assert_eq!(
            (manifest.end(Stable), manifest.rebuilt.nodes.len()),
            (6, nodes)
        );
    }
}

#[test]
fn no_permit_is_applied_while_retained_records_are_only_remote() {
    for (evicted_end, start) in [(0, 0), (4, 0), (4, 3), (4, 4)] {
        let mut replica = uploaded();
        assert!(apply(
            &mut replica,
            TierChange::Evict {
                offset: evicted_end
            }
        ));
        replica.trim(start);
        let permit = Permit {
            number: 1,
            end: replica.end_position(),
            ..Permit::default()
        };
        let reply = replica.push(Command::Permit(permit).encode());
        assert_eq!(reply, Some(Reply::Cleaning(start == evicted_end)));
    }
}

#[test]
fn compaction_waits_only_for_a_progressing_copy_that_would_miss_a_tombstone() {
    let mut manifest = Manifest::default();
    let delays = |manifest: &Manifest, number, end, now_ms| {
        let permit = Permit {
            number,
            now_ms,
            delete_horizon: now_ms + 2_000,
            ..Permit::default()
        };
        manifest.delays(&permit, end)
    };
    assert!(!delays(&manifest, 2, 5, 1_000));
    assert!(manifest.edit(&Edit::Put(Rebuilt, node(0..4))));
    assert!(delays(&manifest, 1, 5, 1_000) && delays(&manifest, 9, 5, 3_600_999));
    for (number, end, now_ms) in [(0, 5, 1_000), (2, 4, 1_000), (2, 5, 999), (2, 5, 3_601_000)] {
        assert!(!delays(&manifest, number, end, now_ms));
    }
}
