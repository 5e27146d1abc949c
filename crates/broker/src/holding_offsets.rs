//! Reports to partition leaders the committed offsets that hold their retention.

use std::sync::Arc;

use drave_metadata::peer_calls;
use drave_partition::holds::offsets::{Query, Request};
use drave_raft::GroupId;

use crate::broker::Broker;

/// Registers the service that other brokers call.
pub(crate) fn serve(broker: &Arc<Broker>) {
    peer_calls::serve(
        &broker.raft,
        broker,
        |broker, _, request: Request| async move { read(&broker, request).await.unwrap_or_default() },
    );
}

async fn read(broker: &Broker, request: Request) -> Option<Vec<Option<i64>>> {
    let coordinator = broker
        .groups
        .with_raft_group(GroupId(request.coordinator))?;
    // A former leader may have missed a rewind.
    let coordinator = coordinator.confirmed().await.ok()?;
    let offsets = broker.partitions.run_cpu_bound(move || {
        let lowest =
            |it: &Query| coordinator.lowest_offset(it.group.as_deref(), &it.topic, it.partition);
        Vec::from_iter(request.queries.iter().map(lowest))
    });
    offsets.await
}
