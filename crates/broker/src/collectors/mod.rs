//! Metrics of the services that are started on top of the broker, such as listeners and the
//! console.

mod sampler;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use drave_storage::{StoreActivity, Unpoisoned};

pub use self::sampler::Sampler;

/// The values that collectors provide.
#[derive(Debug, Default)]
pub struct Collected {
    /// Bytes of requests that are being read or handled.
    pub request_bytes_in_use: usize,
    /// Open client connections.
    pub connections: usize,
    /// Client listeners that accept unauthenticated remote clients.
    pub open_listeners: usize,
    /// Whether the schema registry's listener is the only such listener.
    pub is_only_registry_open: bool,
    /// Days until the certificate in each file expires.
    pub certificates: BTreeMap<String, f64>,
    /// The scrubber's progress.
    pub scrub: ScrubMetrics,
    /// Numbers of console requests rejected for their Origin header and for their Host header.
    pub forged: (u64, u64),
    /// The schema registry's listener.
    pub registry_listener: ListenerMetrics,
    /// HTTP produce.
    pub rest: RestMetrics,
}

/// The metrics of an API listener.
#[derive(Clone, Debug, Default)]
pub struct ListenerMetrics {
    /// Open connections.
    pub connections: usize,
    /// The number of responses with each HTTP status.
    pub responses: BTreeMap<u16, u64>,
}

/// The metrics of HTTP produce and consume.
#[derive(Clone, Debug, Default)]
pub struct RestMetrics {
    /// The listener `rest.listen`.
    pub listener: ListenerMetrics,
    /// Open reads and streams.
    pub consumers: usize,
    /// Reads that were refused because of their number.
    pub refused_consumers: u64,
    /// Records that were returned to consumers.
    pub consumed: u64,
    /// The memory of the records that wait for their consumers.
    pub unsent_bytes: usize,
    /// Records that were written.
    pub written: u64,
    /// Records that were queued, and certainly not written.
    pub failed: u64,
    /// Records that may have been written.
    pub unknown: u64,
    /// The memory of the records that wait for their leader.
    pub queued_bytes: usize,
}

/// The scrubber's metrics. Counters start at zero with the process.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubMetrics {
    /// Bytes read and verified.
    pub bytes: u64,
    /// Completed passes over all stored data.
    pub passes: u64,
    /// Corrupt log entries and tables found.
    pub corruptions: u64,
    /// Corrupt log entries that were repaired or deleted.
    pub repairs: u64,
    /// Corrupt entries and tables that are known and not repaired.
    pub unrepaired: usize,
    /// The time since the last pass was completed, or since scrubbing began.
    pub age: Duration,
    /// The setting `scrub.interval.ms`; zero if the scrubber is disabled.
    pub interval: Duration,
}

type Collector = Box<dyn Fn(&mut Collected) + Send>;

/// The registered collectors.
#[derive(Default)]
pub struct Collectors {
    registered: Mutex<Vec<Collector>>,
    /// Sampled on another thread, because RocksDB holds its lock during some disk I/O.
    pub store: Sampler<StoreActivity>,
}

impl Collectors {
    /// Adds a function that is called at each scrape. It must not own the broker.
    pub fn register(&self, collector: impl Fn(&mut Collected) + Send + 'static) {
        self.registered
            .lock()
            .unpoisoned()
            .push(Box::new(collector));
    }

    /// Calls all collectors.
    pub fn collect(&self) -> Collected {
        let mut collected = Collected::default();
        for collector in self.registered.lock().unpoisoned().iter() {
            collector(&mut collected);
        }
        collected
    }
}
