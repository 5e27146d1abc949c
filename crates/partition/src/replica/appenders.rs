//! [`Appenders`]: the state shared by all append queues of a broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use drave_base::request_charge::is_scarce;

/// Shared by the append queues of all partitions.
pub(crate) struct Appenders {
    /// Maximum total bytes in the queues of all partitions. Nothing else limits batches that have
    /// no request charge, or that have grown by recompression.
    queued_bytes_max: usize,
    /// Whether every broker supports [`crate::state::command::Command::Withhold`].
    pub supports_holds: AtomicBool,
    /// Partitions with a running task.
    pub(crate) busy_partitions: AtomicUsize,
    /// Bytes in the queues of all partitions. The space ledger counts them as written.
    queued_bytes: Arc<AtomicUsize>,
}

impl Appenders {
    pub(crate) fn new(queued_bytes_max: usize, queued_bytes: Arc<AtomicUsize>) -> Appenders {
        Appenders {
            queued_bytes_max,
            supports_holds: AtomicBool::new(false),
            busy_partitions: AtomicUsize::new(0),
            queued_bytes,
        }
    }

    pub(crate) fn is_scarce(&self) -> bool {
        is_scarce(
            self.queued_bytes.load(Ordering::Relaxed),
            self.queued_bytes_max,
        )
    }

    /// Counts a batch, unless the queues are full. Congested partitions may keep the part of the
    /// budget that is not scarce, so a batch that is larger than the rest may exceed the limit.
    pub(crate) fn try_enqueue(&self, bytes: usize) -> bool {
        let before = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let fits =
            before + bytes <= self.queued_bytes_max || !is_scarce(before, self.queued_bytes_max);
        if !fits {
            self.dequeued(bytes);
        }
        fits
    }

    pub(crate) fn dequeued(&self, bytes: usize) {
        let before = self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(before >= bytes, "more bytes leave the queues than entered");
    }
}
