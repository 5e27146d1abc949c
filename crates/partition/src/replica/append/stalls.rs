//! Frees the queue of a partition that cannot commit.
//!
//! Load alone never fails a batch, because a producer without idempotence turns each failure into a
//! lost or reordered record. Only a *stalled* partition *sheds* batches, and only those whose memory
//! other requests need.

use std::convert::Infallible;
use std::time::Duration;

use drave_base::log_message_rate;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{AppendError, Appender, Responder};

/// How often a partition that commits nothing checks its queue.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A partition is stalled if it has made no progress for this long.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// Replaces the request timeout for a batch with acks=0 that blocks its connection.
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the writes of other partitions count as progress: librdkafka's default delivery timeout.
const SHARED_PROGRESS_MAX: Duration = Duration::from_secs(300);

impl Appender {
    /// When the partition last committed, or advanced in the queue of a saturated disk or link.
    pub(crate) fn progressed_at(&self) -> Instant {
        let own = self.lock().progressed_at.unwrap_or_else(Instant::now);
        let shared = self.group.queue_advanced_at().unwrap_or(own);
        shared.clamp(own, own + SHARED_PROGRESS_MAX)
    }

    pub(super) async fn shed_periodically(&self) -> Infallible {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.shed();
        }
    }

    /// Removes the batches whose requests have timed out. A stalled partition also fails its newest
    /// batches.
    pub(super) fn shed(&self) {
        let idle = self.progressed_at().elapsed();
        let is_stalled = idle >= STALLED_AFTER;
        let mut queue = self.lock();
        queue.is_stalled = is_stalled;
        if idle < CHECK_INTERVAL {
            return;
        }
        let (mut kept, mut lost) = (Vec::new(), 0);
        while let Some(newest) = queue.batches.pop_back() {
            let is_unacknowledged = matches!(newest.responder, Responder::Never);
            let has_expired = is_unacknowledged
                && idle >= UNACKNOWLEDGED_TIMEOUT
                && newest.memory.blocks_connection();
            let is_shed = has_expired || (is_stalled && newest.memory.is_scarce());
            if !is_shed && !newest.is_abandoned() {
                kept.push(newest);
                continue;
            }
            (queue.bytes, queue.held) = (queue.bytes - newest.batch.len(), 0);
            self.shared.dequeued(newest.weight());
            if is_shed {
                lost += usize::from(is_unacknowledged);
                newest.fail(AppendError::Overloaded);
            } else {
                newest.discard();
            }
        }
        queue.batches.extend(kept.into_iter().rev());
        drop(queue);
        if lost > 0
            && let Some(withheld) = log_message_rate::pass("dropped batches")
        {
            let group = self.group.id();
            warn!(%group, batches = lost, withheld, "dropping batches with acks=0: their partition is not committing");
        }
    }
}
