//! Decides whether a queued batch may be proposed, given its producer's earlier batches.
//!
//! Invariant: a batch is never appended after an earlier batch of its connection has failed, until
//! that batch is appended too. The state machine ensures this only for a producer that it knows.
//! The append queue therefore passes every batch of an idempotent producer through [`decide`],
//! whatever has happened to the earlier ones. See [`drave_base::failed_batches`].

use drave_base::failed_batches::{Earlier, Turn};
use drave_protocol::batches::Batches;

use crate::state::producers::{BatchRefusal, Producers, Verdict};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Propose,
    /// The decision depends on the outcome of an earlier batch.
    Hold,
    /// An earlier batch is missing.
    Gap,
    /// An earlier batch may be missing. The producer must send its oldest batch again.
    Resend,
}

/// `producers` is the applied state. `has_pending` returns whether an earlier batch of the producer
/// has no outcome yet.
pub(super) fn decide(
    turn: &Turn,
    batch: &[u8],
    producers: &Producers,
    has_pending: impl FnOnce() -> bool,
) -> Order {
    let earlier = turn.earlier();
    let is_known = || producers.epoch(turn.producer_id()).is_some();
    let has_failure = !matches!(earlier, Earlier::NoneFailed | Earlier::Unrecorded);
    // A failure counts for a known producer too, because the next entry can expire the producer.
    if !has_failure && (turn.is_first() || is_known()) {
        return Order::Propose;
    }
    if has_pending() {
        return Order::Hold;
    }
    let gap = Verdict::Refused(BatchRefusal::OutOfOrderSequence);
    let mut batches = Batches::of(batch);
    let is_transactional = Batches::of(batch).any(|batch| batch.is_transactional());
    match earlier {
        _ if is_known() && batches.all(|batch| producers.check(&batch) != gap) => Order::Propose,
        Earlier::NoneFailed => Order::Propose,
        Earlier::Refused => Order::Gap,
        Earlier::Failed if is_transactional => Order::Gap,
        // After a sequence error, librdkafka would resend its unacknowledged batches in a new
        // epoch. That duplicates a batch that has timed out and was appended nevertheless.
        Earlier::Failed | Earlier::FailedLongAgo | Earlier::Unrecorded => Order::Resend,
    }
}
