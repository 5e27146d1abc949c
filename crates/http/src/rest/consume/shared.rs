//! The limits and counters that all consumers of a listener share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use drave_broker::broker::Broker;
use drave_config::memory::Memory;
use tokio::sync::Semaphore;

use super::budget::Budget;

pub(crate) struct Readers {
    pub(super) permits: Arc<Semaphore>,
    pub(super) budget: Arc<Budget>,
    pub(super) records: AtomicU64,
    pub(super) refused: AtomicU64,
}

impl Readers {
    /// Half of the connections remain for producers.
    pub(crate) fn new(broker: &Broker, connections_max: usize) -> Arc<Readers> {
        let readers_max = connections_max / 2;
        let (total, used) = (Memory::of(&broker.config).rest_read, 0.into());
        let readers = Arc::new(Readers {
            permits: Arc::new(Semaphore::new(readers_max)),
            budget: Arc::new(Budget { total, used }),
            records: 0.into(),
            refused: 0.into(),
        });
        let counted = readers.clone();
        broker.collectors.register(move |metrics| {
            metrics.rest.consumers = readers_max - counted.permits.available_permits();
            metrics.rest.refused_consumers = counted.refused.load(Relaxed);
            metrics.rest.consumed = counted.records.load(Relaxed);
            metrics.rest.unsent_bytes = counted.budget.used.load(Relaxed);
        });
        readers
    }
}
