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

use drave_storage::Unpoisoned;

use super::Partition;
use crate::limits::CONFIRMED_TRANSACTIONS_MAX;

/// The coordinator's confirmation that a partition is part of a producer's open transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmation {
    /// The partition's log end offset before the verification request.
    pub log_end: i64,
    /// The revision of the coordinator's record.
    pub revision: u64,
}

/// The verification state of a transactional batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerificationStatus {
    /// The batch's transaction is open in the partition.
    Open,
    /// The batch may begin the transaction with this confirmation.
    Confirmed(Confirmation),
    /// The coordinator must verify the transaction first.
    Unconfirmed,
}

/// Producer epoch and confirmation, by producer id.
#[derive(Debug, Default)]
pub(crate) struct Confirmations(Mutex<HashMap<i64, (i16, Confirmation)>>);

impl Confirmations {
    fn add(&self, producer_id: i64, epoch: i16, confirmation: Confirmation) {
        let mut confirmed = self.0.lock().unpoisoned();
        if confirmed.len() >= CONFIRMED_TRANSACTIONS_MAX {
            confirmed.clear();
        }
        confirmed.insert(producer_id, (epoch, confirmation));
    }

    fn get(&self, producer_id: i64, epoch: i16) -> Option<Confirmation> {
        let confirmed = self.0.lock().unpoisoned();
        let known = confirmed.get(&producer_id).copied();
        known.filter(|known| known.0 == epoch).map(|known| known.1)
    }

    pub(crate) fn remove(&self, producer_id: i64) {
        self.0.lock().unpoisoned().remove(&producer_id);
    }
}

impl Partition {
    /// Returns the verification state of a transactional batch from this producer.
    pub fn verification_status(&self, producer_id: i64, epoch: i16) -> VerificationStatus {
        let transactions = {
            let producers = &self.view.read().producers;
            if producers.is_in_transaction(producer_id, epoch) {
                return VerificationStatus::Open;
            }
            producers.transactions(producer_id)
        };
        match self.confirmations.get(producer_id, epoch) {
            Some(seen) if transactions.are_unchanged_since(seen.log_end) => {
                VerificationStatus::Confirmed(seen)
            }
            _ => VerificationStatus::Unconfirmed,
        }
    }

    /// Records that the coordinator has confirmed the producer's transaction.
    pub fn confirm(&self, producer_id: i64, epoch: i16, confirmation: Confirmation) {
        self.confirmations.add(producer_id, epoch, confirmation);
    }
}
