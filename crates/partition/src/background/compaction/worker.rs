//! [`Worker`]: the resources with which a replica reads its log, once it has a cleaner thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_metadata::state::topic_configs::effective_config;
use drave_storage::Unpoisoned;
use tokio::time::{Instant, timeout};

use super::key_map::KeyMap;
use crate::limits::CLEANERS_MAX;
use crate::replica::Partition;
use crate::replica::compaction::throttle::{Meter, Pace};
use crate::replica::compaction::turns::Turn;
use crate::requests::Partitions;
use crate::state::log::ReadError;

/// A replica that waits for a thread checks at this interval whether it still needs one.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Worker {
    pace: Arc<Pace>,
    /// The keys that fit into this thread's share of the deduplication buffer.
    pub keys_max: usize,
    /// If this returns `false`, the work fails with [`ReadError::Stopping`].
    is_needed: Box<dyn Fn() -> bool + Send + Sync>,
    _turn: Turn,
}

/// The number of keys that fit into one cleaner thread's share of the deduplication buffer.
pub(super) fn keys_max(partitions: &Partitions) -> usize {
    let config = effective_config(&partitions.image(), &partitions.config);
    let threads = (config.log_cleaner_threads as usize).min(CLEANERS_MAX);
    KeyMap::keys_max(config.log_cleaner_dedupe_buffer_size as usize / threads)
}

impl Worker {
    /// Waits for a cleaner thread. A replica whose previous wait was interrupted keeps its place.
    pub(super) async fn wait(
        partitions: &Partitions,
        replica: &Arc<Partition>,
    ) -> Result<Worker, ReadError> {
        let log = Arc::clone(&replica.log);
        let dirty_bytes = partitions
            .run_blocking(move || Ok(log.dirty_bytes()))
            .await?;
        let waiting_since = &replica.compaction.waiting_since;
        let since = *waiting_since
            .lock()
            .unpoisoned()
            .get_or_insert_with(Instant::now);
        let mut turn = partitions.cleaning.turns.request(dirty_bytes, since);
        while replica.may_compact() {
            if let Ok(turn) = timeout(CHECK_INTERVAL, &mut turn).await {
                *waiting_since.lock().unpoisoned() = None;
                let replica = Arc::clone(replica);
                return Ok(Worker {
                    pace: Arc::clone(&partitions.cleaning),
                    keys_max: keys_max(partitions),
                    is_needed: Box::new(move || replica.may_compact()),
                    _turn: turn.expect("the queue keeps every open request"),
                });
            }
        }
        Err(ReadError::Stopping)
    }

    pub(super) fn meter(&self) -> Meter<'_> {
        Meter::new(&self.pace, &*self.is_needed)
    }
}

impl Partition {
    /// Whether the replica is open, and no copy has asked its cleaner to give way.
    pub(super) fn may_compact(&self) -> bool {
        !self.closed.load(Ordering::Acquire) && !self.compaction.is_interrupted()
    }
}

#[cfg(feature = "simulation")]
impl Partitions {
    /// Occupies a cleaner thread as a large partition would.
    pub async fn occupy_cleaner(&self, duration: Duration) {
        let _turn = self.cleaning.turns.request(0, Instant::now()).await;
        tokio::time::sleep(duration).await;
    }
}
