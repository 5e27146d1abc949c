//! Handles requests for the transactional ids that this broker coordinates, one at a time per id.
//!
//! A request waits if the previous transaction is still completing. It fails with
//! `CONCURRENT_TRANSACTIONS`, which makes clients back off, only if that wait times out.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use drave_groups::transactions::{
    self, EndTransaction, InitProducer, Participants, Producer, Step, TransactionRecord,
};
use kafka_protocol::ResponseError;
use tokio::time::timeout;
use tracing::debug;

use super::locked_id::{LockedId, Storing, check_epoch};
use super::{TransactionalProducer, Transactions};

/// Maximum time that a request waits for the transactional id's lock.
const TURN_WAIT: Duration = Duration::from_secs(2);
/// EndTxn responds after this time even if markers are missing, since the outcome is decided.
const MARKERS_WAIT: Duration = Duration::from_millis(50);

impl Transactions {
    /// Handles InitProducerId. A transaction that is open is aborted first.
    pub(crate) async fn init_producer(
        self: &Arc<Self>,
        id: &str,
        request: InitProducer,
    ) -> Result<Producer, ResponseError> {
        // The first iteration aborts the open transaction, and the second bumps the epoch.
        for _ in 0..2 {
            let mut turn = self.turn(id, |_| false).await?;
            let step = |stored: Option<&_>, new_producer_id, now| {
                transactions::init_producer(stored, request, new_producer_id, now)
            };
            let (record, storing) = self.change(&mut turn, step).await?;
            storing.await?;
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
        let step =
            |stored: Option<&_>, _, now| transactions::add(stored, producer.producer(), added, now);
        // A response without a write must not rely on a record that is still in flight.
        let writes =
            |last: &TransactionRecord| matches!(step(Some(last), None, 0), Ok(Step::Store(_)));
        let mut turn = self.turn(&producer.transactional_id, writes).await?;
        let (record, storing) = self.change(&mut turn, step).await?;
        let revision = record.public_revision(turn.epoch);
        drop(turn);
        storing.await.map(|()| revision)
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
        self.awaited_offsets.cancel(request.producer.id);
        let mut turn = self.turn(id, |_| false).await?;
        let step = |stored: Option<&_>, new_producer_id, now| {
            transactions::end(stored, request, new_producer_id, now)
        };
        let (record, storing) = self.change(&mut turn, step).await?;
        storing.await?;
        let next_producer = record.next_producer();
        if record.is_prepared() {
            drop(timeout(MARKERS_WAIT, turn.finish(record)).await);
        }
        Ok(next_producer)
    }

    /// Waits for exclusive access to the id, and until its previous transaction has ended. Also
    /// waits for a record in flight, unless the request `can_follow` that record.
    async fn turn(
        self: &Arc<Self>,
        id: &str,
        can_follow: impl Fn(&TransactionRecord) -> bool,
    ) -> Result<LockedId, ResponseError> {
        let coordinator = self.coordinator(id)?;
        let wait = async {
            loop {
                let lock = self.locks.lock(id).await;
                let mut turn = LockedId::new(self, &coordinator, lock)?;
                turn.settle_unless(&can_follow).await?;
                match turn.latest()? {
                    Some(record) if record.is_prepared() => drop(turn.finish(record)),
                    _ => return Ok(turn),
                }
            }
        };
        timeout(TURN_WAIT, wait)
            .await
            .unwrap_or(Err(ResponseError::ConcurrentTransactions))
    }

    /// Submits the transition that `decide` computes from the latest record, the time and, if
    /// needed, a new producer id. The returned record is valid only once it is stored.
    async fn change(
        &self,
        turn: &mut LockedId,
        decide: impl Fn(Option<&TransactionRecord>, Option<i64>, i64) -> Result<Step, ResponseError>,
    ) -> Result<(TransactionRecord, Storing), ResponseError> {
        let mut new_producer_id = None;
        let mut is_confirmed = false;
        loop {
            let latest = turn.latest()?;
            let response = match decide(latest.as_ref(), new_producer_id, self.clock.now_ms()) {
                Ok(Step::Store(record)) => return Ok((record.clone(), turn.submit(record).await?)),
                Ok(Step::NeedsProducerId) => {
                    new_producer_id = Some(self.new_producer_id().await?);
                    continue;
                }
                Ok(Step::Known) => latest.ok_or(ResponseError::InvalidProducerIdMapping),
                Err(error) => Err(error),
            };
            if is_confirmed {
                return Ok((response?, Box::pin(ready(Ok(())))));
            }
            // The record is stale if another broker has become the coordinator. A write would
            // detect that, so a response without a write must confirm leadership.
            turn.coordinator.confirm_leadership().await?;
            is_confirmed = true;
        }
    }

    async fn new_producer_id(&self) -> Result<i64, ResponseError> {
        let id = self.metadata.next_producer_id().await;
        id.map_err(|refusal| {
            debug!(%refusal, "cannot get a producer id from the controller");
            ResponseError::CoordinatorLoadInProgress
        })
    }
}
