//! Handles requests for the transactional ids that this broker coordinates, one at a time per id.
//!
//! A request waits if the previous transaction is still completing. It fails with
//! `CONCURRENT_TRANSACTIONS`, which makes clients back off, only if that wait times out.

use std::sync::Arc;
use std::time::Duration;

use drave_groups::coordinator::Coordinator;
use drave_groups::transactions::{
    self, EndTransaction, InitProducer, Participants, Producer, Step, TransactionRecord,
};
use kafka_protocol::ResponseError;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::debug;

use super::id_locks::IdLock;
use super::{TransactionalProducer, Transactions, markers};

/// Maximum time that a request waits for the transactional id's lock.
const TURN_WAIT: Duration = Duration::from_secs(2);
/// EndTxn responds after this time even if markers are missing, since the outcome is decided.
const MARKERS_WAIT: Duration = Duration::from_millis(50);

/// Exclusive access to a transactional id, until it is dropped.
pub(super) struct LockedId {
    transactions: Arc<Transactions>,
    coordinator: Arc<Coordinator>,
    lock: IdLock,
    /// The coordinator epoch. All reads and writes under the lock happen in this one term.
    epoch: i32,
}

impl Transactions {
    /// Handles InitProducerId. A transaction that is open is aborted first.
    pub(crate) async fn init_producer(
        self: &Arc<Self>,
        id: &str,
        request: InitProducer,
    ) -> Result<Producer, ResponseError> {
        // The first iteration aborts the open transaction, and the second bumps the epoch.
        for _ in 0..2 {
            let turn = self.turn(id).await?;
            let step = |stored: Option<&_>, new_producer_id, now| {
                transactions::init_producer(stored, request, new_producer_id, now)
            };
            let record = turn.change(step).await?;
            if !record.is_prepared() {
                return Ok(record.producer);
            }
            drop(turn.finish(record));
        }
        // Another producer has begun a transaction in between.
        Err(ResponseError::ConcurrentTransactions)
    }

    /// Adds partitions and groups to the producer's transaction, and opens a transaction if none is
    /// open. Returns the revision of its record.
    pub async fn add(
        self: &Arc<Self>,
        producer: &TransactionalProducer,
        added: &Participants,
    ) -> Result<u64, ResponseError> {
        let turn = self.turn(&producer.transactional_id).await?;
        let step =
            |stored: Option<&_>, _, now| transactions::add(stored, producer.producer(), added, now);
        Ok(turn.change(step).await?.public_revision(turn.epoch))
    }

    /// Checks that partitions and groups belong to the producer's open transaction. Returns the
    /// revision of its record.
    pub async fn check(
        &self,
        producer: &TransactionalProducer,
        participants: &Participants,
    ) -> Result<u64, ResponseError> {
        let id = &producer.transactional_id;
        let coordinator = self.coordinator(id)?;
        let epoch = coordinator.epoch()?;
        coordinator.confirm_leadership().await?;
        coordinator.read_transactions(|stored| {
            check_epoch(&coordinator, epoch)?;
            let record = stored.get(id);
            transactions::verify(record, producer.producer(), participants)?;
            Ok(record.map_or(0, |record| record.public_revision(epoch)))
        })?
    }

    /// Handles EndTxn. Returns the producer id and epoch for the next transaction.
    pub async fn end(
        self: &Arc<Self>,
        id: &str,
        request: EndTransaction,
    ) -> Result<Producer, ResponseError> {
        let turn = self.turn(id).await?;
        let step = |stored: Option<&_>, new_producer_id, now| {
            transactions::end(stored, request, new_producer_id, now)
        };
        let record = turn.change(step).await?;
        let next_producer = record.next_producer();
        if record.is_prepared() {
            drop(timeout(MARKERS_WAIT, turn.finish(record)).await);
        }
        Ok(next_producer)
    }

    /// Waits for exclusive access to the id, and until its previous transaction has ended.
    async fn turn(self: &Arc<Self>, id: &str) -> Result<LockedId, ResponseError> {
        let coordinator = self.coordinator(id)?;
        let wait = async {
            loop {
                let lock = self.locks.lock(id).await;
                let turn = LockedId::new(self, &coordinator, lock)?;
                match turn.stored()? {
                    Some(record) if record.is_prepared() => drop(turn.finish(record)),
                    _ => return Ok(turn),
                }
            }
        };
        timeout(TURN_WAIT, wait)
            .await
            .unwrap_or(Err(ResponseError::ConcurrentTransactions))
    }
}

fn check_epoch(coordinator: &Coordinator, epoch: i32) -> Result<(), ResponseError> {
    (coordinator.epoch()? == epoch)
        .then_some(())
        .ok_or(ResponseError::CoordinatorLoadInProgress)
}

impl LockedId {
    pub(super) fn new(
        transactions: &Arc<Transactions>,
        coordinator: &Arc<Coordinator>,
        lock: IdLock,
    ) -> Result<LockedId, ResponseError> {
        Ok(LockedId {
            transactions: transactions.clone(),
            coordinator: coordinator.clone(),
            lock,
            epoch: coordinator.epoch()?,
        })
    }

    pub(super) fn stored(&self) -> Result<Option<TransactionRecord>, ResponseError> {
        let id = &self.lock.id;
        let record = (self.coordinator).read_transactions(|stored| stored.get(id).cloned())?;
        check_epoch(&self.coordinator, self.epoch)?;
        Ok(record)
    }

    pub(super) async fn store(&self, record: &TransactionRecord) -> Result<(), ResponseError> {
        let stored = self.coordinator.store_transaction(
            &self.lock.id,
            record.clone(),
            self.transactions.bytes_max,
        );
        stored.await
    }

    /// Applies the transition that `decide` computes from the stored record, the time and, if
    /// needed, a new producer id. Returns the record and the result.
    async fn change(
        &self,
        decide: impl Fn(Option<&TransactionRecord>, Option<i64>, i64) -> Result<Step, ResponseError>,
    ) -> Result<TransactionRecord, ResponseError> {
        let mut new_producer_id = None;
        let mut is_confirmed = false;
        loop {
            let stored = self.stored()?;
            let now = self.transactions.clock.now_ms();
            let response = match decide(stored.as_ref(), new_producer_id, now) {
                Ok(Step::Store(record)) => {
                    self.store(&record).await?;
                    return Ok(record);
                }
                Ok(Step::NeedsProducerId) => {
                    new_producer_id = Some(self.transactions.new_producer_id().await?);
                    continue;
                }
                Ok(Step::Known) => stored.ok_or(ResponseError::InvalidProducerIdMapping),
                Err(error) => Err(error),
            };
            if is_confirmed {
                return response;
            }
            // The record is stale if another broker has become the coordinator. A write would
            // detect that, so a response without a write must confirm leadership.
            self.coordinator.confirm_leadership().await?;
            is_confirmed = true;
        }
    }

    /// Completes a prepared transaction in a separate task, which continues if the client
    /// disconnects. The receiver gets a message when all markers are written, and is closed on
    /// failure.
    pub(super) fn finish(self, prepared: TransactionRecord) -> oneshot::Receiver<()> {
        let (written, all_written) = oneshot::channel();
        tokio::spawn(async move {
            let id = &self.lock.id;
            if !markers::write(
                &self.transactions,
                &self.coordinator,
                self.epoch,
                id,
                &prepared,
            )
            .await
            {
                return;
            }
            // Fails if the receiver was dropped.
            written.send(()).ok();
            let now = self.transactions.clock.now_ms();
            let completed = transactions::complete(&prepared, now);
            if let Err(error) = self.store(&completed).await {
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

impl Transactions {
    async fn new_producer_id(&self) -> Result<i64, ResponseError> {
        let id = self.metadata.next_producer_id().await;
        id.map_err(|refusal| {
            debug!(%refusal, "cannot get a producer id from the controller");
            ResponseError::CoordinatorLoadInProgress
        })
    }
}
