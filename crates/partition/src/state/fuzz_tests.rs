//! Fuzz tests: the state machine accepts or rejects arbitrary bytes in a checkpoint or an entry,
//! and never panics.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use drave_corpus::{config, edited, edits, noise};
use drave_protocol::marker::Marker;
use drave_raft::{Applied, Command as _, StateMachine};
use proptest::prelude::*;

use super::command::Command;
use super::compaction::permits::Settlement;
use super::compaction::round::Order;
use super::log::position::{Offset, Position};
use super::log::tests::replica::{Replica, Spec, bytes_of, idempotent};
use super::machine::{PartitionMachine, Reply};
use super::share::ranges::{Ranges, Span};
use super::share::stored::{RecordState, ShareChange, ShareUpdate};
use super::view::PartitionView;

fn machine() -> PartitionMachine {
    PartitionMachine::new(Arc::new(PartitionView::default()))
}

fn apply(machine: &mut PartitionMachine, index: u64, payload: Bytes) {
    let entry = Applied {
        index,
        term: 3,
        stamp: 1_700_000_000_000,
    };
    machine.apply(entry, Command::Append(payload));
    machine.applied_batch();
    machine.take_keys();
}

/// A batch of one record by producer 7.
fn batch() -> Vec<u8> {
    bytes_of(idempotent(7, 0, 0, 1)).to_vec()
}

/// A checkpoint with a leader epoch and a producer.
fn checkpoint() -> Vec<u8> {
    let mut machine = machine();
    apply(&mut machine, 0, batch().into());
    machine.checkpoint().to_vec()
}

/// A checkpoint with an aborted and an open transaction.
fn checkpoint_with_transactions() -> Vec<u8> {
    let mut machine = machine();
    let begins = |producer, confirmed| {
        bytes_of(Spec {
            transactional: true,
            confirmed: Some(confirmed),
            ..idempotent(producer, 0, 0, 1)
        })
    };
    let marker = Marker {
        producer_id: 7,
        producer_epoch: 0,
        coordinator_epoch: 1,
        committed: false,
    };
    apply(&mut machine, 0, begins(7, 0));
    apply(&mut machine, 1, marker.encode(5));
    apply(&mut machine, 2, begins(8, 2));
    machine.checkpoint().to_vec()
}

/// A checkpoint with a share group that has settled one record, released others and rejected one.
fn checkpoint_with_shares() -> Vec<u8> {
    let mut machine = machine();
    let mut records = Ranges::default();
    let rejected = RecordState::Archiving {
        deliveries: 1,
        is_rejected: true,
    };
    for (start, end, state) in [
        (1, 2, RecordState::Settled),
        (2, 5, RecordState::Available { deliveries: 1 }),
        (5, 6, rejected),
    ] {
        records.set(Span { start, end }, state);
    }
    let store = ShareChange::Store {
        revision: 1,
        records,
    };
    let changes = [ShareChange::Begin { start_offset: 0 }, store];
    let updates = changes.map(|change| ShareUpdate {
        group: "group".to_owned(),
        change,
    });
    let entry = Applied {
        index: 0,
        term: 3,
        stamp: 0,
    };
    machine.apply(entry, Command::Share(updates.into()));
    machine.checkpoint().to_vec()
}

/// Each command of compaction, in an order in which all take effect on a log with 3 records.
fn compaction_commands() -> [Command; 6] {
    let [first, partial, last] = [1, 2, 3].map(|number| Order {
        round: number,
        end: Position::new(1, Offset(number as i64)),
        ..Order::default()
    });
    [
        Command::Clean(first),
        Command::RestartRound(first),
        Command::ConfirmRound {
            round: 1,
            digest: 7,
        },
        Command::Clean(Order {
            keys_end: Some(last.end),
            ..partial
        }),
        Command::Permit(last.permit()),
        Command::Settle(Settlement {
            term: 1,
            number: 3,
            ..Settlement::default()
        }),
    ]
}

/// A replica that has applied the first `count` of the [`compaction_commands`].
fn compacting_replica(count: usize) -> Replica {
    let mut replica = Replica::new();
    replica.append_one(idempotent(7, 0, 0, 3));
    for command in compaction_commands().into_iter().take(count) {
        assert_eq!(replica.push(command.encode()), Some(Reply::Cleaning(true)));
    }
    replica
}

/// A checkpoint with rounds and a settled permit.
fn checkpoint_with_permits() -> Vec<u8> {
    compacting_replica(usize::MAX).machine.checkpoint().to_vec()
}

static SEEDS: LazyLock<[Vec<u8>; 4]> = LazyLock::new(|| {
    [
        checkpoint(),
        checkpoint_with_transactions(),
        checkpoint_with_shares(),
        checkpoint_with_permits(),
    ]
});

/// Restores a checkpoint; if it is accepted, writes and restores it again.
fn round_trips(bytes: &[u8]) -> bool {
    let mut machine = machine();
    // Mutated bytes can decode to any state.
    machine.is_unchecked = true;
    let restored = machine.restore(9, bytes).is_ok();
    if restored {
        let again = machine.checkpoint();
        machine.restore(9, &again).expect("its own checkpoint");
    }
    restored
}

#[test]
fn the_seed_checkpoints_are_valid() {
    assert!(round_trips(&checkpoint()));
    let newer = checkpoint_with_transactions();
    assert!(newer[0] == 3 && round_trips(&newer));
    let newest = checkpoint_with_shares();
    assert!(newest[0] == 5 && round_trips(&newest));
    let with_sections = checkpoint_with_permits();
    assert!(with_sections[0] == 14 && round_trips(&with_sections));
}

#[test]
fn a_forged_length_in_a_checkpoint_allocates_nothing() {
    for good in &*SEEDS {
        for at in 0..good.len().saturating_sub(4) {
            let mut bytes = good.clone();
            bytes[at..at + 4].copy_from_slice(&[0xff; 4]);
            round_trips(&bytes);
        }
    }
}

proptest! {
    #![proptest_config(config(5_000))]

    #[test]
    fn random_checkpoints_are_decoded_or_rejected_without_panic(bytes in noise(200)) {
        round_trips(&bytes);
        round_trips(&[&[1], &bytes[..]].concat());
        round_trips(&[&[3], &bytes[..]].concat());
        round_trips(&[&[5], &bytes[..]].concat());
    }

    #[test]
    fn mutated_checkpoints_are_decoded_or_rejected_without_panic(edits in edits()) {
        for good in &*SEEDS {
            round_trips(&edited(good, &edits));
        }
    }

    #[test]
    fn mutated_commands_of_compaction_keep_the_invariants(place in 0..6_usize, edits in edits()) {
        let mut replica = compacting_replica(place);
        let commands = compaction_commands();
        let (tag, payload) = commands[place].clone().encode();
        let payload = Bytes::from(edited(&payload, &edits));
        if Command::decode(tag, &payload).is_ok() {
            replica.push((tag, payload));
            for later in &commands[place + 1..] {
                replica.push(later.clone().encode());
            }
            prop_assert!(round_trips(&replica.machine.checkpoint()));
        }
    }

    #[test]
    fn mutated_entries_are_applied_without_panic(edits in edits(), noise in noise(200)) {
        let mut machine = machine();
        apply(&mut machine, 0, edited(&[batch(), batch()].concat(), &edits).into());
        apply(&mut machine, 1, noise.into());
        apply(&mut machine, 2, batch().into());
    }
}
