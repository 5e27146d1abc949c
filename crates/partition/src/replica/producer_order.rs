//! Decides whether a queued batch may be proposed, given its producer's earlier batches.
//!
//! Invariant: a batch is never appended after an earlier batch of its connection has failed, until
//! that batch is appended too. The state machine ensures this only for a producer that it knows.
//! The append queue therefore passes every batch of an idempotent producer through [`decide`],
//! whatever has happened to the earlier ones. See [`drave_base::failed_batches`].

use std::time::Duration;

use drave_base::failed_batches::{Earlier, Turn};
use drave_protocol::batches::{Batch, Batches};
use tokio::time::Instant;

use crate::state::producers::{BatchRefusal, Producers, Verdict};

/// The default `request.timeout.ms`, within which a producer resends its pending batches.
const RESENT_WITHIN: Duration = Duration::from_secs(30);
const UNKNOWN_EPOCHS_MAX: usize = 256;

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

/// The recent epochs in which an unknown producer has sent a batch other than its first.
///
/// After a refusal, Java renumbers its pending batches in a new epoch, and can send a new batch
/// before it resends them. If that batch were appended, they would fail until their delivery
/// timeout.
#[derive(Default)]
pub(super) struct UnknownEpochs(Vec<(i64, i16, Instant)>);

impl UnknownEpochs {
    /// Records the batch's epoch. Returns whether its producer has an earlier one.
    fn record(&mut self, batch: &Batch<'_>) -> bool {
        let (id, epoch, now) = (batch.producer_id(), batch.producer_epoch(), Instant::now());
        self.0.retain(|it| now - it.2 < RESENT_WITHIN);
        if self.0.len() < UNKNOWN_EPOCHS_MAX && !self.0.iter().any(|it| (it.0, it.1) == (id, epoch))
        {
            self.0.push((id, epoch, now));
        }
        self.0.iter().any(|it| it.0 == id && it.1 < epoch)
    }
}

/// `producers` is the applied state. `has_pending` returns whether an earlier batch of the producer
/// has no outcome yet.
pub(super) fn decide(
    turn: &Turn,
    batch: &[u8],
    producers: &Producers,
    unknown: &mut UnknownEpochs,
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
    let is_renumbered =
        !is_known() && !is_transactional && Batches::of(batch).any(|it| unknown.record(&it));
    match earlier {
        _ if is_known() && batches.all(|batch| producers.check(&batch) != gap) => Order::Propose,
        Earlier::NoneFailed if is_renumbered => Order::Resend,
        Earlier::NoneFailed => Order::Propose,
        Earlier::Refused => Order::Gap,
        Earlier::Failed if is_transactional => Order::Gap,
        // After a sequence error, librdkafka would resend its unacknowledged batches in a new
        // epoch. That duplicates a batch that has timed out and was appended nevertheless.
        Earlier::Failed | Earlier::FailedLongAgo | Earlier::Unrecorded => Order::Resend,
    }
}
