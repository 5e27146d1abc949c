//! Tests of rounds on replicas in memory, and the functions that drive those rounds.

mod copy_check;
mod restarts;
mod results;

use drave_raft::Command as _;

use super::run::run;
use crate::background::compaction::tests::{DELETE_RETENTION_MS, NOW_MS, unthrottled};
use crate::replica::compaction::space::tests::TestSpace;
use crate::state::command::Command;
use crate::state::compaction::round::Order;
use crate::state::log::ReadError;
use crate::state::log::round_prefix::RoundPrefix;
use crate::state::log::tests::replica::Replica;
use crate::state::machine::Reply;

#[track_caller]
fn propose(replica: &mut Replica, command: Command) {
    assert_eq!(replica.push(command.encode()), Some(Reply::Cleaning(true)));
}

/// The next round, for the whole log.
fn next_order(replica: &Replica, now_ms: i64) -> Order {
    Order {
        round: replica.view.read().rounds.last() + 1,
        end: replica.end_position(),
        now_ms,
        delete_horizon: now_ms + DELETE_RETENTION_MS,
        keys_end: None,
    }
}

/// Orders the next round.
pub(crate) fn ordered(replica: &mut Replica) -> Order {
    let order = next_order(replica, NOW_MS);
    propose(replica, Command::Clean(order));
    order
}

fn run_within(replica: &Replica, number: u64, space: &TestSpace) -> Result<RoundPrefix, ReadError> {
    let round = replica.log.ordered_round(number).expect("readable");
    let round = round.expect("stored by the machine");
    unthrottled(|meter| run(&replica.log, &round, space, meter))?;
    let prefix = replica.log.prefix();
    Ok(RoundPrefix::clone(
        prefix.round.as_ref().expect("installed"),
    ))
}

/// Runs an ordered round from its stored input. Returns the description of its result.
pub(crate) fn run_round(replica: &Replica, number: u64) -> Result<RoundPrefix, ReadError> {
    run_within(replica, number, &TestSpace::unlimited())
}

/// Confirms the result of a round, and purges its entries.
fn confirm(replica: &mut Replica, result: &RoundPrefix) {
    let RoundPrefix { round, digest, .. } = *result;
    propose(replica, Command::ConfirmRound { round, digest });
    replica.purge(result.end);
}

/// Orders, runs and confirms a round.
fn complete(replica: &mut Replica, order: Order) -> RoundPrefix {
    propose(replica, Command::Clean(order));
    let result = run_round(replica, order.round).expect("a round");
    confirm(replica, &result);
    result
}

fn complete_next(replica: &mut Replica) -> RoundPrefix {
    let order = next_order(replica, NOW_MS);
    complete(replica, order)
}

pub(crate) fn compact_in_round(replica: &mut Replica) {
    complete_next(replica);
}
