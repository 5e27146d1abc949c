//! Tests of the state machine's rules for permits, settlements and rounds.

use drave_protocol::marker::Marker;
use drave_raft::{Command as _, StateMachine};

use super::permit::{Expired, Permit};
use super::permits::{Deadline, Settlement};
use super::round::Order;
use crate::state::command::Command;
use crate::state::log::tests::replica::{PLAIN, Replica, Spec, idempotent};
use crate::state::machine::Reply;

/// Returns whether the command took effect.
fn apply(replica: &mut Replica, command: Command) -> bool {
    match replica.push(command.encode()) {
        Some(Reply::Cleaning(is_applied)) => is_applied,
        other => panic!("{other:?}"),
    }
}

/// A round for the whole log.
fn order(replica: &Replica, round: u64) -> Order {
    Order {
        round,
        end: replica.end_position(),
        now_ms: 5,
        delete_horizon: 6,
        keys_end: None,
    }
}

fn clean(replica: &mut Replica, round: u64) -> bool {
    apply(replica, Command::Clean(order(replica, round)))
}

fn confirm(replica: &mut Replica, round: u64) -> bool {
    apply(replica, Command::ConfirmRound { round, digest: 7 })
}

fn permit(replica: &mut Replica, number: u64) -> bool {
    apply(replica, Command::Permit(order(replica, number).permit()))
}

/// Settles a permit that ends at the offset `number`. Its tombstones expire at 100 ms.
fn settle(replica: &mut Replica, term: u64, number: u64) -> bool {
    let deadline = Deadline {
        at_ms: 100,
        expires: Expired {
            end_offset: number as i64,
            delete_horizon: 6,
        },
    };
    let settlement = Settlement {
        term,
        number,
        deadline,
    };
    apply(replica, Command::Settle(settlement))
}

/// A log with a permit after each of its records.
fn with_permits(count: u64) -> Replica {
    let mut replica = Replica::new();
    for number in 1..=count {
        replica.append_one(PLAIN);
        assert!(permit(&mut replica, number));
    }
    replica
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn assert_survives_restarts(replica: &Replica) {
    for at in 0..=replica.entry_count() {
        let restarted = replica.restarted(at);
        assert_eq!(restarted.view.read().permits, replica.view.read().permits);
        assert_eq!(restarted.view.read().rounds, replica.view.read().rounds);
    }
}

#[test]
fn a_permit_needs_the_next_number_and_new_records() {
    let mut replica = Replica::new();
    assert!(!permit(&mut replica, 1), "the log is empty");
    replica.append_one(PLAIN);
    assert!(!permit(&mut replica, 0));
    assert!(!permit(&mut replica, 2));
    assert_eq!(replica.view.read().permits.last(), None);
    assert!(permit(&mut replica, 1));
    assert!(!permit(&mut replica, 2), "no record is new");
    replica.append_one(PLAIN);
    assert!(!permit(&mut replica, 1));
    let expected = order(&replica, 2).permit();
    assert!(permit(&mut replica, 2), "no settlement is needed");
    assert_eq!(replica.view.read().permits.last(), Some(expected));
    assert_eq!(replica.view.read().compaction_end(), expected.end);
}

#[test]
fn neither_a_permit_nor_a_round_covers_an_open_transaction() {
    for compact in [permit, clean] {
        let mut replica = Replica::new();
        replica.append_one(Spec {
            transactional: true,
            confirmed: Some(0),
            ..idempotent(7, 0, 0, 1)
        });
        assert!(!compact(&mut replica, 1));
        replica.end(Marker {
            producer_id: 7,
            producer_epoch: 0,
            coordinator_epoch: 1,
            committed: true,
        });
        assert!(compact(&mut replica, 1));
    }
}

#[test]
fn permits_continue_the_rounds_and_no_round_follows_them() {
    for is_confirmed in [false, true] {
        let mut replica = Replica::new();
        replica.append_one(PLAIN);
        assert!(clean(&mut replica, 1));
        assert!(!is_confirmed || confirm(&mut replica, 1));
        assert!(!permit(&mut replica, 2), "the round covers all records");
        replica.append_one(PLAIN);
        assert!(!permit(&mut replica, 1));
        assert!(permit(&mut replica, 2));
        replica.append_one(PLAIN);
        assert!(!clean(&mut replica, 2));
        assert!(!clean(&mut replica, 3));
        assert_eq!(replica.view.read().compaction_number(), 2);
        assert_eq!(replica.log.ordered_round(2).expect("readable"), None);
        assert_survives_restarts(&replica);
    }
}

#[test]
fn a_settlement_needs_a_later_permit_and_the_term_of_its_entry() {
    assert!(!settle(&mut Replica::new(), 1, 1), "there is no permit");
    let mut replica = with_permits(3);
    assert!(!settle(&mut replica, 1, 4));
    assert!(settle(&mut replica, 1, 2));
    assert!(!settle(&mut replica, 1, 2));
    assert!(!settle(&mut replica, 1, 1));
    replica.term = 2;
    assert!(!settle(&mut replica, 1, 3));
    let permits = replica.view.read().permits.clone();
    assert_eq!(permits.settled(), 2);
    assert_eq!(
        [99, 100].map(|ms| permits.expired_at(ms).end_offset),
        [0, 2]
    );
    assert!(settle(&mut replica, 2, 3));
    assert_survives_restarts(&replica);
}

#[test]
fn what_a_permit_has_expired_stays_expired_if_the_clock_goes_back() {
    let mut replica = with_permits(1);
    assert!(settle(&mut replica, 1, 1));
    replica.append_one(PLAIN);
    let expired = replica.view.read().permits.expired_at(100);
    let permit = Permit {
        expired,
        ..order(&replica, 2).permit()
    };
    assert!(apply(&mut replica, Command::Permit(permit)));
    assert_eq!(replica.view.read().permits.expired_at(0).end_offset, 1);
    assert_survives_restarts(&replica);
}

#[test]
fn the_encoding_of_permits_in_a_checkpoint_never_changes() {
    let mut replica = with_permits(2);
    assert!(settle(&mut replica, 1, 1));
    let checkpoint = replica.machine.checkpoint();
    assert_eq!(checkpoint[0], 14);
    let golden = concat!(
        "0000000000000001", // sections
        "000000000000000d",
        "02",             // tag
        "0203040a0c0000", // last permit
        "01",             // settled
        "01c8020c"        // deadlines
    );
    assert!(hex(&checkpoint).ends_with(golden), "{}", hex(&checkpoint));
}

#[test]
fn rounds_are_sequential_and_persisted_in_checkpoints() {
    let mut replica = Replica::new();
    replica.append_one(PLAIN);
    assert!(!clean(&mut replica, 2));
    assert_eq!(replica.machine.checkpoint()[0], 1);
    assert!(clean(&mut replica, 1));
    replica.append_one(PLAIN);
    assert!(!clean(&mut replica, 2), "round 1 is not confirmed");
    assert!(!confirm(&mut replica, 2));
    assert!(confirm(&mut replica, 1));
    assert!(!confirm(&mut replica, 1));

    let checkpoint = replica.machine.checkpoint();
    let golden = concat!(
        "0000000000000001", // round
        "0000000000000002", // its end
        "0000000000000001",
        "01", // confirmed
        "0000000000000007"
    );
    assert_eq!(checkpoint[0], 4);
    assert!(hex(&checkpoint).ends_with(golden), "{}", hex(&checkpoint));
    assert!(clean(&mut replica, 2));
    assert_survives_restarts(&replica);
}

#[test]
fn only_the_open_round_is_restarted_from_the_log_start_offset() {
    let mut replica = Replica::new();
    replica.append(&[PLAIN, PLAIN]);
    let order = order(&replica, 1);
    assert!(clean(&mut replica, 1));
    replica.append_one(PLAIN);
    replica.trim(1);
    let end = replica.end_position();
    for other in [Order { round: 2, ..order }, Order { end, ..order }] {
        assert!(!apply(&mut replica, Command::RestartRound(other)));
    }
    assert!(apply(&mut replica, Command::RestartRound(order)));
    let round = replica.log.ordered_round(1).expect("readable");
    let round = round.expect("stored by the machine");
    assert_eq!((round.order, round.start_offset), (order, 1));
    assert!(confirm(&mut replica, 1));
    assert!(!apply(&mut replica, Command::RestartRound(order)));
}
