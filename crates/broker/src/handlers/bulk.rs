//! Keeps requests for thousands of topics, ACLs or users off the async threads, which also run the
//! heartbeats between brokers.

use drave_kafka_server::CloseConnection;
use drave_partition::Partitions;

/// Work on this many items takes up to about 10 ms.
const INLINE_ITEMS_MAX: usize = 500;

/// Runs `work`, whose cost is proportional to `items`. Large work runs on a blocking thread.
pub(super) async fn run<T: Send + 'static>(
    partitions: &Partitions,
    items: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, CloseConnection> {
    if items <= INLINE_ITEMS_MAX {
        return Ok(work());
    }
    let done = partitions.run_cpu_bound(work).await;
    done.ok_or_else(|| CloseConnection::because("the broker is stopping"))
}
