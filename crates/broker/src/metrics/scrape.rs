//! Produces the text of all metrics, for `/metrics` and for support bundles.

use std::sync::Arc;

use super::aggregation::Detail;
use super::snapshot::Snapshot;
use super::text_format::TextFormat;
use crate::broker::Broker;
use crate::lag;

/// Returns `None` if the runtime is shutting down.
pub async fn scrape(broker: Arc<Broker>, format: TextFormat, detail: Detail) -> Option<String> {
    let store = broker.store.clone();
    let store = broker.collectors.store.sample(move || store.activity());
    let (lags, store) = tokio::join!(lag::of_groups(&broker), store);
    // Encoding takes time proportional to the number of partitions.
    let write = move || {
        let snapshot = Snapshot::of(&broker, lags, store);
        snapshot.summed(detail).into_text(format)
    };
    tokio::task::spawn_blocking(write).await.ok()
}
