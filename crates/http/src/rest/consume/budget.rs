//! The memory of HTTP consumers, from a read until its response is sent.
//!
//! A small page is not charged, because the number of consumers is limited. Pages grow only within
//! half of the budget, and the other half is for large records. Clients that stop reading therefore
//! make the pages of other clients smaller, but do not block them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;

use crate::limits::API_SMALL_BODY_BYTES_MAX;

pub(super) struct Budget {
    pub total: usize,
    pub used: AtomicUsize,
}

/// A part of the budget, which is returned on drop.
pub(super) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Charge {
    pub(super) fn new(budget: &Arc<Budget>) -> Charge {
        let budget = budget.clone();
        Charge { budget, bytes: 0 }
    }

    /// The memory that the holder may use.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + API_SMALL_BODY_BYTES_MAX
    }

    /// Changes the charge for memory that the consumer can do without.
    pub(super) fn prefer(&mut self, bytes: usize) -> bool {
        self.resize(bytes, self.budget.total / 2)
    }

    /// Changes the charge for memory that the consumer needs. Two of the largest records fill the
    /// budget.
    pub(super) fn require(&mut self, bytes: usize) -> bool {
        self.resize(bytes.min(self.budget.total / 2), self.budget.total)
    }

    fn resize(&mut self, bytes: usize, limit: usize) -> bool {
        let bytes = bytes.saturating_sub(API_SMALL_BODY_BYTES_MAX);
        let resized = self.budget.used.try_update(Relaxed, Relaxed, |used| {
            Some(used - self.bytes + bytes).filter(|it| *it <= limit.max(used))
        });
        resized.map(|_| self.bytes = bytes).is_ok()
    }

    /// Keeps the charge for as long as any part of `body` is in memory.
    pub(super) fn attach(self, body: Vec<u8>) -> Bytes {
        let body = body.into_boxed_slice();
        Bytes::from_owner(Charged {
            body,
            _charge: self,
        })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.require(0);
    }
}

struct Charged {
    body: Box<[u8]>,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}
