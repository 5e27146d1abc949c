//! Bounds the memory of a broker's responses, from when their records are read until they are sent.
//!
//! A slow consumer holds its response for a long time. Responses therefore shrink as the budget
//! fills, down to a single batch, and no fetch queues behind another one.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::limits::RESPONSE_MEMORY_POLL_MS;

/// A number of bytes that all clones share.
#[derive(Clone, Debug)]
pub struct ResponseBudget {
    used: Arc<AtomicUsize>,
    bytes_max: usize,
}

impl ResponseBudget {
    /// Callers check the budget before they build a response, so responses can exceed `bytes_max`.
    pub fn new(bytes_max: usize) -> ResponseBudget {
        let used = Arc::default();
        ResponseBudget { used, bytes_max }
    }

    fn free(&self) -> usize {
        self.bytes_max.saturating_sub(self.used.load(Relaxed))
    }

    /// The record bytes that a response may have now. Large responses share half of the budget.
    pub fn response_bytes(&self) -> usize {
        let free = self.free();
        (free.saturating_sub(self.bytes_max / 2) / 8).max(free / 256 + 1)
    }

    /// Whether large batches wait, and clients that do not read their responses are disconnected.
    pub fn is_crowded(&self) -> bool {
        self.free() <= self.bytes_max / 4
    }

    /// Whether no request may start.
    pub fn is_full(&self) -> bool {
        self.free() == 0
    }

    /// Waits until `condition` no longer holds.
    pub async fn wait_while(&self, condition: fn(&Self) -> bool) {
        while condition(self) {
            Box::pin(tokio::time::sleep(Duration::from_millis(
                RESPONSE_MEMORY_POLL_MS,
            )))
            .await;
        }
    }

    /// Charges `bytes`, even beyond the limit.
    pub fn take(&self, bytes: usize) -> BudgetPermit {
        self.used.fetch_add(bytes, Relaxed);
        let used = self.used.clone();
        BudgetPermit { used, bytes }
    }

    /// Charges `bytes` if they are free.
    pub fn try_take(&self, bytes: usize) -> Option<BudgetPermit> {
        Some(self.take(bytes)).filter(|_| self.used.load(Relaxed) <= self.bytes_max)
    }
}

/// A share of the budget, which is released on drop.
#[derive(Debug)]
pub struct BudgetPermit {
    used: Arc<AtomicUsize>,
    bytes: usize,
}

impl BudgetPermit {
    /// The size of the share.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds another share of the same budget.
    pub fn merge(&mut self, mut other: BudgetPermit) {
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Returns a part of the share.
    pub fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.used.fetch_sub(bytes, Relaxed);
    }
}

impl Drop for BudgetPermit {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}
