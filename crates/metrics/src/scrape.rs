//! Produces the text of all metrics, for `/metrics` and for support bundles.

use std::sync::Arc;

use drave_broker::broker::{Broker, MetricsText};
use drave_broker::lag;

use crate::aggregation::Detail;
use crate::snapshot::Snapshot;
use crate::text_format::TextFormat;

/// Returns `None` if the runtime is shutting down.
pub async fn scrape(broker: Arc<Broker>, format: TextFormat, detail: Detail) -> Option<String> {
    let store = broker.store.clone();
    let store = broker.collectors.store.sample(move || store.activity());
    let holds = broker.partitions.holds(|_: &str| true);
    let (lags, store, holds) = tokio::join!(lag::of_groups(&broker), store, holds);
    // Encoding takes time proportional to the number of partitions.
    let write = move || {
        let mut snapshot = Snapshot::of(&broker, lags, store);
        snapshot.holds = holds.unwrap_or_default();
        snapshot.summed(detail).into_text(format)
    };
    tokio::task::spawn_blocking(write).await.ok()
}

/// Adds the metrics to the broker's support bundles.
pub fn add_to_bundles(broker: &Broker) {
    let text: MetricsText =
        |broker| Box::pin(scrape(broker, TextFormat::Classic, Detail::Partition));
    broker.metrics_text.get_or_init(|| text);
}
