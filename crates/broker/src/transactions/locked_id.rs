//! [`LockedId`]: reads and writes the record of a transactional id under its lock.
//!
//! A holder may release the lock while its record is *in flight*: submitted, but not yet applied or
//! refused. The next holder either waits until that record has settled, or derives its own record
//! from it. A completion and the additions of several partition leaders thus commit concurrently.
//!
//! The state machine identifies a record's predecessor only by its revision. That is safe because
//! two records of an id with the same revision are never in flight together:
//!
//! - A record stays in flight until it has settled, even if its request times out or is cancelled.
//! - A record is appended only in the term in which it was derived. A leader serves requests only
//!   after it has applied the entries of earlier terms.

use std::sync::Arc;

use drave_groups::coordinator::Coordinator;
use drave_groups::transactions::{self, TransactionRecord, TransactionState};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kafka_protocol::ResponseError;
use tokio::sync::{oneshot, watch};
use tracing::debug;

use super::id_locks::{IdLock, InFlight};
use super::{Transactions, markers};

/// Maximum number of records of one id that are in flight. Each contains all participants.
const IN_FLIGHT_MAX: u64 = 16;

/// Resolves when a submitted record is stored. Does not need the lock.
pub(super) type Storing = BoxFuture<'static, Result<(), ResponseError>>;

/// Exclusive access to a transactional id, until it is dropped.
pub(super) struct LockedId {
    transactions: Arc<Transactions>,
    pub(super) coordinator: Arc<Coordinator>,
    lock: IdLock,
    /// All reads and writes under the lock happen in this one term.
    term: u64,
    /// The coordinator epoch of that term.
    pub(super) epoch: i32,
}

pub(super) fn check_epoch(coordinator: &Coordinator, epoch: i32) -> Result<(), ResponseError> {
    (coordinator.epoch()? == epoch)
        .then_some(())
        .ok_or(ResponseError::CoordinatorLoadInProgress)
}

impl LockedId {
    pub(super) fn new(
        transactions: &Arc<Transactions>,
        coordinator: &Arc<Coordinator>,
        mut lock: IdLock,
    ) -> Result<LockedId, ResponseError> {
        let epoch = coordinator.epoch()?;
        let term = (coordinator.replica().ready_term()).ok_or(ResponseError::NotCoordinator)?;
        (lock.in_flight()).take_if(|it| it.term != term || it.unsettled.has_changed().is_err());
        Ok(LockedId {
            transactions: transactions.clone(),
            coordinator: coordinator.clone(),
            lock,
            term,
            epoch,
        })
    }

    pub(super) fn stored(&self) -> Result<Option<TransactionRecord>, ResponseError> {
        let id = &self.lock.id;
        let record = (self.coordinator).read_transactions(|stored| stored.get(id).cloned())?;
        check_epoch(&self.coordinator, self.epoch)?;
        Ok(record)
    }

    pub(super) fn has_record_in_flight(&mut self) -> bool {
        self.lock.in_flight().is_some()
    }

    /// Returns the record from which the next record must be derived.
    pub(super) fn latest(&mut self) -> Result<Option<TransactionRecord>, ResponseError> {
        match self.lock.in_flight() {
            Some(in_flight) => Ok(Some(in_flight.record.clone())),
            None => self.stored(),
        }
    }

    /// Waits until no record is in flight, unless the caller `can_follow` the last one.
    pub(super) async fn settle_unless(
        &mut self,
        can_follow: impl Fn(&TransactionRecord) -> bool,
    ) -> Result<(), ResponseError> {
        let stored_revision = self.stored()?.map_or(0, |stored| stored.revision);
        if let Some(last) = self.lock.in_flight()
            && (last.record.revision >= stored_revision + IN_FLIGHT_MAX
                || last.record.state == TransactionState::Dead
                || last.record.is_prepared()
                || !can_follow(&last.record))
        {
            last.unsettled.changed().await.ok();
            *self.lock.in_flight() = None;
        }
        Ok(())
    }

    /// Submits a record that was derived from [`LockedId::latest`].
    pub(super) async fn submit(
        &mut self,
        record: TransactionRecord,
    ) -> Result<Storing, ResponseError> {
        let follows = |last: &InFlight| record.revision == last.record.revision + 1;
        assert!(
            self.lock.in_flight().as_ref().is_none_or(follows),
            "a transaction's record bypasses a record in flight"
        );
        let (id, term, bytes_max) = (&self.lock.id, self.term, self.transactions.bytes_max);
        let submitted = (self.coordinator).submit_transaction(term, id, record.clone(), bytes_max);
        let submitted = submitted.await?;
        let (settling, unsettled) = watch::channel(());
        let earlier = self.lock.in_flight().replace(InFlight {
            term,
            record,
            unsettled,
        });
        let (retained, (report, outcome)) = (self.lock.retain(), oneshot::channel());
        tokio::spawn(async move {
            // Sending fails if the request was cancelled.
            (submitted.settle(|result| report.send(result).unwrap_or_default())).await;
            // A leader can refuse this record while an earlier record awaits its commit.
            if let Some(mut earlier) = earlier {
                earlier.unsettled.changed().await.ok();
            }
            drop((settling, retained));
        });
        Ok(Box::pin(outcome.map(|it| {
            it.unwrap_or(Err(ResponseError::NotCoordinator))
        })))
    }

    pub(super) async fn store(&mut self, record: &TransactionRecord) -> Result<(), ResponseError> {
        self.submit(record.clone()).await?.await
    }

    /// Completes a transaction whose `prepared` record is stored. This runs in a separate task,
    /// which continues if the client disconnects. The receiver gets a message when all markers are
    /// written, and is closed on failure.
    pub(super) fn finish(mut self, prepared: TransactionRecord) -> oneshot::Receiver<()> {
        let (written, all_written) = oneshot::channel();
        tokio::spawn(async move {
            let (id, coordinator) = (self.lock.id.clone(), &self.coordinator);
            if !markers::write(&self.transactions, coordinator, self.epoch, &id, &prepared).await {
                return;
            }
            // Fails if the receiver was dropped.
            written.send(()).ok();
            let now = self.transactions.clock.now_ms();
            let storing = self.submit(transactions::complete(&prepared, now)).await;
            drop(self);
            if let Err(error) = async { storing?.await }.await {
                debug!(
                    transactional_id = id,
                    %error,
                    "cannot store the completion of a transaction yet"
                );
            }
        });
        all_written
    }
}
