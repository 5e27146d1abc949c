//! Bounds the total record bytes in the broker's responses, from when they are read until they are
//! sent.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A share of the budget, which is released on drop.
pub type BudgetPermit = OwnedSemaphorePermit;

/// The broker-wide memory budget for fetched records that are not sent yet.
#[derive(Clone)]
pub struct FetchBudget {
    /// One permit per free KiB.
    kib: Arc<Semaphore>,
    kib_max: usize,
}

impl FetchBudget {
    pub(crate) fn new(bytes: usize) -> FetchBudget {
        let kib_max = (bytes / 1024).min(u32::MAX as usize);
        FetchBudget {
            kib: Arc::new(Semaphore::new(kib_max)),
            kib_max,
        }
    }

    /// Acquires a permit for `bytes` if that much budget is free.
    pub(crate) fn try_take(&self, bytes: usize) -> Option<BudgetPermit> {
        let kib = u32::try_from(bytes.div_ceil(1024)).ok()?;
        Arc::clone(&self.kib).try_acquire_many_owned(kib).ok()
    }

    /// Acquires a permit for `bytes`. Only a response that holds no permit may `wait`, because two
    /// responses that wait for each other's budget would deadlock.
    pub async fn take(&self, bytes: usize, wait: bool) -> Option<BudgetPermit> {
        let kib = (bytes / 1024 + 1).min(self.kib_max) as u32;
        match Arc::clone(&self.kib).try_acquire_many_owned(kib) {
            Ok(permit) => Some(permit),
            Err(_) if wait => Arc::clone(&self.kib).acquire_many_owned(kib).await.ok(),
            Err(_) => None,
        }
    }
}
