//! Bounds the memory of a broker's responses, from when their records are read until they are sent.
//!
//! A slow consumer holds its response for a long time. Responses therefore shrink as the budget
//! fills, down to a single batch, and no fetch queues behind another one.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::sleep;

use crate::limits::RESPONSE_MEMORY_POLL_MS;

/// A number of bytes that all clones share.
#[derive(Clone, Debug)]
pub struct ResponseBudget {
    used: Arc<AtomicUsize>,
    /// The total size of the batches that wait for memory.
    wanted: Arc<AtomicUsize>,
    bytes_max: usize,
}

impl ResponseBudget {
    /// Callers check the budget before they build a response, so responses can exceed `bytes_max`.
    pub fn new(bytes_max: usize) -> ResponseBudget {
        ResponseBudget {
            used: Arc::default(),
            wanted: Arc::default(),
            bytes_max,
        }
    }

    fn free(&self) -> usize {
        self.bytes_max.saturating_sub(self.used.load(Relaxed))
    }

    /// The record bytes that a response may have now. Large responses share half of the budget.
    pub fn response_bytes(&self) -> usize {
        let free = self.free();
        (free.saturating_sub(self.bytes_max / 2) / 4).max(free / 256 + 1)
    }

    /// Whether a response may have a first batch of this size. Smaller batches fit for longer.
    pub fn fits(&self, bytes: usize) -> bool {
        self.free() > bytes.saturating_mul(8).min(self.bytes_max / 4)
    }

    /// Whether a client waits for memory. Clients that read no responses are then disconnected.
    pub fn is_scarce(&self) -> bool {
        self.is_full() || self.wanted.load(Relaxed) > 0
    }

    /// Whether no request may start.
    pub fn is_full(&self) -> bool {
        self.free() == 0
    }

    /// Waits until a batch of this size [fits](Self::fits).
    pub async fn wait_for(&self, bytes: usize) {
        let _wanted = BudgetPermit::new(&self.wanted, bytes);
        while !self.fits(bytes) {
            Box::pin(sleep(Duration::from_millis(RESPONSE_MEMORY_POLL_MS))).await;
        }
    }

    /// Charges `bytes`, even beyond the limit.
    pub fn take(&self, bytes: usize) -> BudgetPermit {
        BudgetPermit::new(&self.used, bytes)
    }

    /// Charges `bytes` if they are free.
    pub fn try_take(&self, bytes: usize) -> Option<BudgetPermit> {
        let permit = self.take(bytes);
        (self.used.load(Relaxed) <= self.bytes_max).then_some(permit)
    }
}

/// A share of the budget, which is released on drop.
#[derive(Debug)]
pub struct BudgetPermit {
    used: Arc<AtomicUsize>,
    bytes: usize,
}

impl BudgetPermit {
    fn new(used: &Arc<AtomicUsize>, bytes: usize) -> BudgetPermit {
        used.fetch_add(bytes, Relaxed);
        let used = used.clone();
        BudgetPermit { used, bytes }
    }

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
