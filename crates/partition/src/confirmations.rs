//! A cache of the transactions that the coordinator has verified, but that are not in the
//! partition's log yet.
//!
//! A producer keeps sending while the first batch of its transaction is being replicated. The
//! following batches reuse that batch's confirmation, so the coordinator is queried only once.
//!
//! Only the leader uses the cache, and correctness does not depend on it. A missing entry costs
//! another verification, and the state machine rejects a batch with a stale confirmation.

use std::collections::HashMap;
use std::sync::Mutex;

use drave_base::limits::CONFIRMED_TRANSACTIONS_MAX;
use drave_storage::Unpoisoned;

use super::Partition;

/// How a transactional batch gets into the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Its transaction is open in the partition.
    Open,
    /// It may begin the transaction, with a confirmation from this high watermark.
    Confirmed(i64),
    /// The coordinator has to be asked whether it may begin the transaction.
    Unconfirmed,
}

/// Producer epoch and high watermark of a confirmation, by producer id.
#[derive(Debug, Default)]
pub(crate) struct Confirmations(Mutex<HashMap<i64, (i16, i64)>>);

impl Confirmations {
    fn add(&self, producer_id: i64, epoch: i16, high_watermark: i64) {
        let mut confirmed = self.0.lock().unpoisoned();
        if confirmed.len() >= CONFIRMED_TRANSACTIONS_MAX {
            confirmed.clear();
        }
        confirmed.insert(producer_id, (epoch, high_watermark));
    }

    fn get(&self, producer_id: i64, epoch: i16) -> Option<i64> {
        let confirmed = self.0.lock().unpoisoned();
        let known = confirmed.get(&producer_id).copied();
        known.filter(|known| known.0 == epoch).map(|known| known.1)
    }

    pub(crate) fn remove(&self, producer_id: i64) {
        self.0.lock().unpoisoned().remove(&producer_id);
    }
}

impl Partition {
    /// Returns how a transactional batch of this producer gets into the log.
    pub fn standing(&self, producer_id: i64, epoch: i16) -> Standing {
        let transactions = {
            let producers = &self.view.read().producers;
            if producers.is_in_transaction(producer_id, epoch) {
                return Standing::Open;
            }
            producers.transactions(producer_id)
        };
        match self.confirmations.get(producer_id, epoch) {
            Some(seen) if transactions.are_unchanged_since(seen) => Standing::Confirmed(seen),
            _ => Standing::Unconfirmed,
        }
    }

    /// Notes that the coordinator was asked when the log ended at `log_end`, and has confirmed the producer's transaction.
    pub fn confirm(&self, producer_id: i64, epoch: i16, log_end: i64) {
        self.confirmations.add(producer_id, epoch, log_end);
    }
}
