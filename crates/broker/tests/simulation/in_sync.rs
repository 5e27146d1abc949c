//! Checks `/health?in-sync`, the gate of a rolling restart. After an outage, a broker must not
//! report that it is in sync before it has the entries that were committed meanwhile.

use std::sync::Arc;
use std::time::Duration;

use drave_broker::simulated_broker::SimulatedBroker;
use tokio::time::sleep;

use super::cluster::{AGEING, Cluster, TopicPartition};

const POLL: Duration = Duration::from_millis(1);

/// A node that is about to return from an outage.
#[derive(Clone)]
pub(crate) struct CatchingUp {
    node: usize,
    /// The last committed index of each partition that was written during the outage.
    committed: Vec<(TopicPartition, Option<u64>)>,
}

impl CatchingUp {
    pub(crate) fn new(cluster: &Cluster, node: usize) -> CatchingUp {
        let brokers = cluster.brokers();
        let committed = |(topic, partition): TopicPartition| {
            let indexes = (brokers.iter()).filter_map(|it| it.applied_and_stored(topic, partition));
            indexes.filter_map(|[applied, _]| applied).max()
        };
        CatchingUp {
            node,
            committed: AGEING.map(|place| (place, committed(place))).into(),
        }
    }
}

/// Runs in the process of every broker. Does nothing unless the broker returns from the outage.
pub(crate) async fn check(cluster: Arc<Cluster>, node: usize, broker: Arc<SimulatedBroker>) {
    let catching_up = cluster.catching_up().clone();
    let Some(catching_up) = catching_up.filter(|it| it.node == node) else {
        return;
    };
    while !broker.reports_in_sync() {
        sleep(POLL).await;
    }
    for (place, committed) in catching_up.committed {
        let indexes = broker.applied_and_stored(place.0, place.1);
        let stored = indexes.and_then(|[_, stored]| stored);
        if stored < committed {
            cluster.oracle().violated(format!(
                "node {node} reports in sync, but has {place:?} up to {stored:?} of {committed:?}"
            ));
        }
    }
    *cluster.catching_up() = None;
}
