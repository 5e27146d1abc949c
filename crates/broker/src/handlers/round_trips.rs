//! Lets the items of a request, and consecutive requests, share their round trips to other brokers.

use std::future::ready;

use drave_kafka_server::Pending;
use futures_util::{FutureExt, StreamExt, stream};
use tokio::task::JoinSet;

/// The maximum number of items that one request has in flight. It is far below the number of
/// replies that the controller keeps for retries.
pub(super) const ITEMS_MAX: usize = 128;

/// Runs `work` on up to `at_once` items concurrently. Starts the items in order, and returns their
/// results in order.
pub(super) async fn each<T, F: Future>(
    items: Vec<T>,
    at_once: usize,
    work: impl FnMut(T) -> F,
) -> Vec<F::Output> {
    stream::iter(items)
        .map(work)
        .buffered(at_once)
        .collect()
        .await
}

/// Runs `work` from now on, also while the connection completes earlier requests. Dropping the
/// result cancels the work. The result is `None` if the broker stops.
pub(super) fn in_advance<T, F>(work: F) -> impl Future<Output = Option<T>> + Send + use<T, F>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let mut task = JoinSet::new();
    task.spawn(work);
    async move { task.join_next().await?.ok() }
}

/// Runs a request until its first wait. A command that it queues until then precedes the commands
/// of the connection's later requests.
pub(super) fn started(mut request: Pending) -> Pending {
    match request.as_mut().now_or_never() {
        Some(outcome) => Box::pin(ready(outcome)),
        None => request,
    }
}
