//! Measures the [`Backlog`] of this broker's cleaner.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::time::Instant;

use crate::replica::Partition;
use crate::replica::compaction::progress::Behind;
use crate::replica::compaction::throttle::Backlog;
use crate::requests::Partitions;

/// A backlog counts as growing only after this multiple of `log.cleaner.backoff.ms`, which is 10
/// minutes by default.
const DELAY_BACKOFFS: u32 = 40;
const DELAY_MIN: Duration = Duration::from_secs(10);
const DELAY_MAX: Duration = Duration::from_secs(600);

impl Partition {
    /// Whether compaction is due or unfinished. If it is neither, this ends the replica's delay.
    pub(super) fn check_backlog(&self) -> bool {
        let is_behind =
            self.has_pending_compaction() || self.compaction.is_due.load(Ordering::Relaxed);
        if !is_behind {
            *self.compaction.behind.lock().unpoisoned() = None;
        }
        is_behind
    }
}

/// Publishes the backlog of the replicas that are `behind`.
pub(super) async fn measure(
    partitions: Arc<Partitions>,
    behind: Vec<Arc<Partition>>,
    backoff: Duration,
) {
    let delay_max = (backoff.saturating_mul(DELAY_BACKOFFS)).clamp(DELAY_MIN, DELAY_MAX);
    let now = Instant::now();
    let measured = partitions.run_blocking(move || {
        let mut backlog = Backlog::default();
        for replica in behind {
            let completed = replica.log.prefix().status.completed.number;
            let bytes = replica.log.dirty_bytes();
            let left = (completed, bytes);
            let mut stored = replica.compaction.behind.lock().unpoisoned();
            let behind = match *stored {
                Some(it) if completed == it.left.0 => it,
                Some(it) if bytes > it.left.1 => Behind { left, ..it },
                // A pass that leaves no more dirty bytes than the one before has kept up.
                _ => Behind {
                    since: now,
                    first_bytes: bytes,
                    left,
                },
            };
            let Behind {
                since, first_bytes, ..
            } = *stored.insert(behind);
            drop(stored);
            backlog.replicas += 1;
            backlog.bytes += bytes;
            backlog.delay_ms = backlog.delay_ms.max((now - since).as_millis() as u64);
            let clean = replica.log.prefix_bytes();
            // A long pass keeps up if it ends before as many bytes have arrived as it compacts.
            // Passes that follow each other to meet a maximum lag are near that limit.
            backlog.is_growing |= now - since >= delay_max
                && bytes
                    > clean
                        .clamp(2 * first_bytes, 3 * first_bytes)
                        .max(clean / 20);
        }
        Ok(backlog)
    });
    if let Ok(backlog) = measured.await {
        partitions.cleaning.set_backlog(backlog);
    }
}
