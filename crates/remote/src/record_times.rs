//! Reads the timestamps of remote records, for the consumer lag in seconds.

use std::sync::Arc;
use std::time::Duration;

use drave_partition::Partition;
use drave_partition::lag::{self, LagSearch};
use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::Remote;

/// Maximum number of reads in flight, so that monitoring uses little of the consumers' cache.
const READS_MAX: usize = 4;
/// How long a request waits for its reads. A slower read continues, and serves a later request.
const WAIT_MAX: Duration = Duration::from_millis(300);

/// Limits a broker's reads of timestamps.
pub(crate) struct TimeReads(Arc<Semaphore>);

impl Default for TimeReads {
    fn default() -> TimeReads {
        TimeReads(Arc::new(Semaphore::new(READS_MAX)))
    }
}

impl Remote {
    /// Loads some of the remote timestamps that [`Partition::unread`] needs for these offsets.
    pub async fn load_times(self: &Arc<Self>, committed: &[Option<(Arc<Partition>, i64)>]) {
        let mut reads = Vec::new();
        for (replica, committed) in committed.iter().flatten() {
            let remote_offsets = replica.view.remote_offsets();
            if remote_offsets.is_empty() {
                continue;
            }
            let search = replica.lag_search(*committed);
            if (search.next_read()).is_none_or(|it| !remote_offsets.contains(&it.offset)) {
                continue;
            }
            let Ok(permit) = self.time_reads.0.clone().try_acquire_owned() else {
                break;
            };
            let (remote, replica) = (self.clone(), replica.clone());
            reads.push(tokio::spawn(async move {
                remote.load_time(replica, search).await;
                drop(permit);
            }));
        }
        drop(timeout(WAIT_MAX, join_all(reads)).await);
    }

    /// Advances `search` until it is complete or reaches the local log.
    async fn load_time(&self, replica: Arc<Partition>, mut search: LagSearch) {
        for _ in 0..lag::READS_MAX {
            let Some(wanted) = search.next_read() else {
                return;
            };
            // Errors are ignored here, because the reader reports them.
            let Some(Ok(records)) = self.reader.load(&replica, wanted).await else {
                return;
            };
            let advance = move || search.advance(&records).then_some(search);
            let Ok(Some(advanced)) = self.compute(advance).await else {
                return;
            };
            search = advanced;
            replica.keep_lag_search(&search);
        }
    }
}
