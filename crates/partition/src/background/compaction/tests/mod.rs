//! Tests of compaction on replicas in memory, and the functions that drive their passes.
//!
//! The tests of rounds are in [`super::rounds::tests`].

pub(super) mod batches;
mod cleaner;
mod copies;
mod expiry;
mod faults;
mod formats;
mod history;
mod keys;
mod model;
mod pieces;
mod reads;
pub(super) mod store;
mod trims;

use drave_protocol::batches::Batches;
use drave_raft::Command as _;

use super::pass::{Next, Pass, Target};
use super::rewriter::Layout;
use super::rounds::tests::compact_in_round;
use crate::replica::compaction::space::tests::TestSpace;
use crate::replica::compaction::throttle::{Meter, Pace};
use crate::state::command::Command;
use crate::state::compaction::permit::{Expired, Permit};
use crate::state::log::ReadError;
use crate::state::log::position::Offset;
use crate::state::log::tests::replica::{Replica, appended};
use crate::state::machine::Reply;
use crate::state::transactions;
use batches::{First, PLAIN, Pair, encoded, records, value};

/// The time of a permit or a round, unless the test chooses one.
pub(super) const NOW_MS: i64 = 5_000;
pub(super) const DELETE_RETENTION_MS: i64 = 1_000;
/// The key limit of the tests that do not fill the key map.
const KEYS_MAX: usize = 10_000;
const LAYOUT: Layout = pieces_of(1 << 20);
/// A larger read from the disk ends earlier than one from memory, which [`Replica::read`] rejects.
const FETCH_BYTES: usize = 500_000;
/// The two formats of a prefix, for the tests that apply to both.
const COMPACTIONS: [fn(&mut Replica); 2] = [compact, compact_in_round];

const fn pieces_of(piece_bytes: u64) -> Layout {
    Layout {
        piece_bytes,
        accepts_losses: false,
    }
}

/// Appends one entry with one batch.
pub(super) fn append(replica: &mut Replica, first: First, pairs: &[Pair]) {
    let offset = replica.view.high_watermark();
    let mut batch = encoded(first, pairs);
    if first.transactional {
        batch = transactions::confirmed(&batch, offset);
    }
    assert_eq!(replica.append_bytes(batch), [appended(offset)]);
}

/// Appends a batch with one record for each key.
pub(super) fn append_keys(
    replica: &mut Replica,
    value_bytes: usize,
    keys: impl IntoIterator<Item = u16>,
) {
    let first = First {
        value_bytes,
        ..PLAIN
    };
    for key in keys {
        append(replica, first, &[value(key, 1)]);
    }
}

/// A log of small batches with one record each, whose keys are their offsets.
pub(super) fn distinct_keys(count: u16) -> Replica {
    let mut replica = Replica::new();
    append_keys(&mut replica, PLAIN.value_bytes, 0..count);
    replica
}

/// Appends a permit for the whole log.
fn permit(replica: &mut Replica) -> Permit {
    permit_at(replica, NOW_MS, Expired::default())
}

fn permit_at(replica: &mut Replica, now_ms: i64, expired: Expired) -> Permit {
    let number = replica.view.read().compaction_number() + 1;
    let permit = Permit {
        number,
        end: replica.end_position(),
        now_ms,
        delete_horizon: now_ms + DELETE_RETENTION_MS,
        expired,
    };
    let reply = replica.push(Command::Permit(permit).encode());
    assert_eq!(reply, Some(Reply::Cleaning(true)));
    permit
}

fn log_start(replica: &Replica) -> Offset {
    Offset(replica.view.local_start_offset())
}

fn begin(replica: &Replica, permit: Permit, keys_max: usize, layout: Layout) -> Pass {
    let target = Target {
        permit,
        end: permit.end,
    };
    Pass::begin(&replica.log, target, log_start(replica), keys_max, layout).expect("a pass")
}

/// Calls `work` with a meter that has no rate limit.
pub(super) fn unthrottled<T>(work: impl FnOnce(&mut Meter<'_>) -> T) -> T {
    let pace = Pace::new(f64::MAX, TestSpace::unlimited());
    work(&mut Meter::new(&pace, &|| true))
}

fn advance(replica: &Replica, pass: &mut Pass) -> Result<Next, ReadError> {
    unthrottled(|meter| pass.advance(&replica.log, || log_start(replica), meter))
}

/// Runs a pass to its end. Returns the bytes that it has written.
fn finish(replica: &Replica, mut pass: Pass) -> Result<u64, ReadError> {
    let mut written_bytes = 0;
    loop {
        match advance(replica, &mut pass)? {
            Next::Advance => {}
            Next::Install(replacement) => {
                written_bytes += replacement.bytes;
                pass.install(&replica.log, replacement)?;
            }
            Next::Finished { .. } => return Ok(written_bytes),
        }
    }
}

/// Completes a permit with one pass, and purges its entries. Returns the bytes that were written.
fn complete(replica: &mut Replica, permit: Permit, layout: Layout) -> u64 {
    let pass = begin(replica, permit, KEYS_MAX, layout);
    let written_bytes = finish(replica, pass).expect("a pass");
    assert_eq!(replica.log.prefix().status.completed.number, permit.number);
    replica.purge(permit.end);
    written_bytes
}

/// Permits and completes the compaction of the whole log. Returns the bytes that were written.
fn compact_to(replica: &mut Replica, layout: Layout) -> u64 {
    let permit = permit(replica);
    complete(replica, permit, layout)
}

fn compact(replica: &mut Replica) {
    compact_to(replica, LAYOUT);
}

pub(super) fn restarted(replica: &Replica) -> Replica {
    replica.reopened(&replica.checkpoint())
}

/// The batches from `offset` to the end of the log.
fn read_bytes(replica: &Replica, mut offset: i64) -> Vec<u8> {
    let mut all = Vec::new();
    while offset < replica.view.high_watermark() {
        let (bytes, _) = replica.read(Replica::range(offset, FETCH_BYTES));
        let last = Batches::of(&bytes).last().expect("a batch before the end");
        offset = last.base_offset() + last.offset_count();
        all.extend_from_slice(&bytes);
    }
    assert!(Batches::of(&all).all(|batch| batch.leader_epoch() == 1));
    all
}

/// The base offsets of the batches from `offset` on.
pub(super) fn read_offsets(replica: &Replica, offset: i64) -> Vec<i64> {
    let bytes = read_bytes(replica, offset);
    Vec::from_iter(Batches::of(&bytes).map(|batch| batch.base_offset()))
}

/// The records of the batches from `offset` on, without markers.
pub(super) fn read_records(replica: &Replica, offset: i64) -> Vec<(i64, Pair)> {
    let bytes = read_bytes(replica, offset);
    let batches = Batches::of(&bytes).filter(|batch| !batch.is_control());
    batches.flat_map(|batch| records(batch.bytes)).collect()
}
