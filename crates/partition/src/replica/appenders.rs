//! [`Appenders`]: the state shared by all append queues of a broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::queue_memory::QueueBudget;

/// Shared by the append queues of all partitions.
pub(crate) struct Appenders {
    pub(crate) budget: QueueBudget,
    /// Partitions with a running task.
    pub(crate) busy_partitions: AtomicUsize,
    /// Bytes in the queues of all partitions. The space ledger counts them as written.
    queued_bytes: Arc<AtomicUsize>,
}

impl Appenders {
    pub(crate) fn new(queued_bytes_max: usize, queued_bytes: Arc<AtomicUsize>) -> Appenders {
        Appenders {
            budget: QueueBudget::new(queued_bytes_max),
            busy_partitions: AtomicUsize::new(0),
            queued_bytes,
        }
    }

    pub(crate) fn enqueued(&self, bytes: usize) {
        self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn dequeued(&self, bytes: usize) {
        let before = self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(before >= bytes, "more bytes leave the queues than entered");
    }
}
