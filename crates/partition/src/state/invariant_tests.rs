//! The check of the invariants passes after any changes of share groups and any commands of
//! compaction. It fails for a planted bug, and for a violation of each rule.

use std::cell::Cell;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use drave_corpus::config;
use drave_protocol::batches::Batches;
use drave_protocol::marker::Marker;
use drave_raft::{Command as _, StateMachine};
use proptest::prelude::*;
use uuid::Uuid;

use super::command::Command;
use super::compaction::permit::Permit;
use super::compaction::permits::Settlement;
use super::compaction::round::Order;
use super::log::keys::Keys;
use super::log::tests::replica::{PLAIN, Replica, Spec, bytes_of, idempotent};
use super::share::ranges::{Ranges, Span};
use super::share::stored::{RecordState, ShareChange, ShareUpdate};
use super::tiers::chain::{Extent, Node, ObjectId};
use super::tiers::manifest::Manifest;
use super::transactions::Aborted;
use super::view::Shared;

thread_local! {
    /// A planted bug: a marker leaves its transaction in the index of open transactions, so the
    /// last stable offset never advances.
    pub(super) static MARKER_KEEPS_OPEN_OFFSET: Cell<bool> = const { Cell::new(false) };
}

/// Producer 7 has offsets 0 to 3, and producer 8 has an open transaction at offset 4. Share group
/// `g` starts at offset 0.
fn partition() -> Replica {
    let mut replica = Replica::new();
    replica.append_one(idempotent(7, 0, 0, 4));
    replica.append_one(Spec {
        transactional: true,
        confirmed: Some(4),
        ..idempotent(8, 0, 0, 1)
    });
    let (group, change) = ("g".to_owned(), ShareChange::Begin { start_offset: 0 });
    replica.push(Command::Share(vec![ShareUpdate { group, change }]).encode());
    replica
}

fn marker(producer_id: i64) -> Marker {
    Marker {
        producer_id,
        producer_epoch: 0,
        coordinator_epoch: 1,
        committed: true,
    }
}

/// Records a batch of producer 7 without checking or appending it.
fn record(state: &mut Shared, sequence: i32, base_offset: i64) {
    let bytes = bytes_of(idempotent(7, 0, sequence, 1));
    let batch = Batches::of(&bytes).next().unwrap();
    state.producers.record(&batch, base_offset, 0);
}

/// Replaces the manifest by one whose stable chain has a single block.
fn upload(state: &mut Shared, offsets: Range<i64>) {
    let mut manifest = Manifest::default();
    manifest.stable.nodes.push(Node {
        level: 0,
        offsets,
        bytes: 1,
        timestamp_max: -1,
        retained_since_ms: 0,
        stamps: (0, 0),
        extent: Extent {
            object: ObjectId {
                origin: 1,
                nonce: Uuid::nil(),
            },
            position: 0,
            length: 1,
            crc: 0,
        },
    });
    state.manifest = Some(Arc::new(manifest));
}

#[track_caller]
fn assert_violates(rule: &str, action: impl FnOnce()) {
    let panic = catch_unwind(AssertUnwindSafe(action)).expect_err(rule);
    let message = panic.downcast_ref::<String>().unwrap();
    assert!(message.contains(rule), "{rule}: {message}");
}

#[test]
fn the_check_finds_a_planted_bug_in_the_end_of_transactions() {
    partition().end(marker(8));
    let mut replica = partition();
    MARKER_KEEPS_OPEN_OFFSET.set(true);
    assert_violates("wrong index of open transactions", || {
        replica.end(marker(8));
    });
    MARKER_KEEPS_OPEN_OFFSET.set(false);
}

#[test]
fn each_rule_is_checked_after_an_entry() {
    type Corruption = fn(&mut Shared);
    let cases: [(&str, Corruption); 14] = [
        ("local start 0 outside", |it| {
            it.manifest = Some(Arc::new(Manifest::starting_at(1)));
        }),
        ("compaction to unstable offset 5", |it| {
            let mut order = Order {
                round: 1,
                ..Order::default()
            };
            order.end.base_offset.0 = 5;
            assert!(it.rounds.order(&order, 5));
        }),
        ("compaction to unstable offset 5", |it| {
            let mut permit = Permit {
                number: 1,
                ..Permit::default()
            };
            permit.end.base_offset.0 = 5;
            it.permits.add(permit);
        }),
        ("an index exceeds the log", |it| {
            let aborted = Aborted {
                producer_id: 8,
                first_offset: 4,
                marker_offset: 5,
                last_stable_offset: 6,
            };
            it.log.add_aborted(vec![aborted], &mut Keys::new());
        }),
        ("producer 7: batches not in log order", |it| {
            record(it, 4, 3)
        }),
        ("producer 7: batches not in log order", |it| {
            record(it, 4, 5)
        }),
        ("producer 7: gap", |it| record(it, 5, 4)),
        ("producer 7: transaction", |it| {
            it.producers.transactions.append(7, 5)
        }),
        ("index of open transactions", |it| {
            it.producers.by_id.retain(|id, _| *id != 8)
        }),
        ("share group g: stale start", |it| {
            it.log.trim(1);
        }),
        ("a deleted share group", |it| {
            it.shares.expired = [("h".to_owned(), 1)].into()
        }),
        ("gap in the Stable chain", |it| upload(it, 1..2)),
        ("upload beyond", |it| upload(it, 0..5)),
        ("offset 2 is in neither tier", |it| {
            upload(it, 0..2);
            it.log.trim(3);
        }),
    ];
    for (rule, corrupt) in cases {
        let mut replica = partition();
        corrupt(&mut replica.view.write());
        assert_violates(rule, || replica.raft_entry());
    }
}

#[test]
fn a_checkpoint_that_would_restore_another_state_is_detected() {
    let replica = partition();
    // Removes offset 4 from the index of open transactions, which a restore rebuilds.
    let mut state = replica.view.write();
    state.producers.transactions.append(7, 4);
    state.producers.transactions.end(&marker(7), 4);
    drop(state);
    assert_violates("the checkpoint differs", || {
        drop(replica.machine.checkpoint())
    });
}

#[test]
fn a_restored_checkpoint_is_checked() {
    let replica = partition();
    record(&mut replica.view.write(), 5, 4);
    let checkpoint = replica.machine.checkpoint();
    assert_violates("producer 7: gap", || {
        Replica::new().machine.restore(9, &checkpoint).unwrap();
    });
}

proptest! {
    #![proptest_config(config(100))]

    #[test]
    fn generated_commands_of_compaction_keep_the_invariants(
        steps in prop::collection::vec((0..8_u8, 0..3_u64, 0..9_i64), 1..40),
    ) {
        let mut replica = partition();
        for (kind, step, offset) in steps {
            let before = replica.view.read().compaction_number();
            let number = before + step;
            let end = replica.log.end_before(offset).unwrap();
            let order = Order { round: number, end, ..Order::default() };
            let command = match kind {
                0 => Command::Clean(order),
                1 => Command::RestartRound(order),
                2 => Command::ConfirmRound { round: number, digest: 7 },
                3 => Command::Permit(order.permit()),
                4 => Command::Settle(Settlement { term: 1, number, ..Settlement::default() }),
                5 => Command::TrimPrefix { offset },
                6 => Command::Append(marker(8).encode(0)),
                _ => Command::Append(bytes_of(PLAIN)),
            };
            replica.push(command.encode());
            let state = replica.view.read();
            prop_assert!((before..=before + 1).contains(&state.compaction_number()));
            prop_assert!(state.permits.settled() <= state.compaction_number());
        }
        let restored = replica.reopened(&replica.checkpoint());
        prop_assert_eq!(&restored.view.read().permits, &replica.view.read().permits);
    }

    /// The machine checks itself after each entry and each restore.
    #[test]
    fn generated_share_changes_and_trims_keep_the_invariants(
        steps in prop::collection::vec((0..10_u8, 0..8_i64, 1..4_i64), 1..40),
    ) {
        let mut replica = partition();
        for (kind, start, count) in steps {
            let revision = replica.view.read().shares.get("g").map_or(0, |it| it.revision);
            let store = |state| {
                let mut records = Ranges::default();
                records.set(Span { start, end: start + count }, state);
                ShareChange::Store { revision, records }
            };
            let change = match kind {
                0 => ShareChange::BeginTopic { start_offset: start, partitions: 2 },
                1 => ShareChange::Reset { start_offset: start },
                2 => ShareChange::Advance { start_offset: start },
                3 => ShareChange::Delete,
                4 => store(RecordState::Available { deliveries: 1 }),
                5 => store(RecordState::Archiving { deliveries: 1, is_rejected: true }),
                6 => store(RecordState::Discarded),
                7 | 8 => store(RecordState::Settled),
                _ => {
                    replica.push(Command::TrimAndCount { offset: start }.encode());
                    continue;
                }
            };
            let group = "g".to_owned();
            replica.push(Command::Share(vec![ShareUpdate { group, change }]).encode());
        }
        let restored = replica.reopened(&replica.checkpoint());
        prop_assert_eq!(&restored.view.read().shares, &replica.view.read().shares);
    }
}
