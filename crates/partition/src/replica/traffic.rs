//! Counts the client traffic of one replica, for metrics.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use drave_protocol::batches::Batches;
use drave_storage::Unpoisoned;

/// Totals of closed replicas by topic, so that sums never decrease. Deleted topics are under the
/// empty name.
static CLOSED: Mutex<BTreeMap<String, Totals>> = Mutex::new(BTreeMap::new());

/// Counters of several replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Batch bytes from producers.
    pub received_bytes: u64,
    /// Records from producers.
    pub received_records: u64,
    /// Batch bytes sent to clients.
    pub sent_bytes: u64,
}

impl Totals {
    fn add(&mut self, other: Totals) {
        self.received_bytes += other.received_bytes;
        self.received_records += other.received_records;
        self.sent_bytes += other.sent_bytes;
    }
}

/// Returns the totals of closed replicas by topic. Deleted topics are summed under the empty name.
pub fn of_closed(exists: impl Fn(&str) -> bool) -> BTreeMap<String, Totals> {
    let mut closed = CLOSED.lock().unpoisoned();
    let deleted = closed.extract_if(.., |topic, _| !topic.is_empty() && !exists(topic));
    let deleted: Vec<Totals> = deleted.map(|(_, totals)| totals).collect();
    let of_deleted = closed.entry(String::new()).or_default();
    deleted
        .into_iter()
        .for_each(|totals| of_deleted.add(totals));
    closed.clone()
}

/// Counters since the replica was opened.
#[derive(Debug)]
pub struct Traffic {
    topic: String,
    received_bytes: AtomicU64,
    received_records: AtomicU64,
    sent_bytes: AtomicU64,
}

impl Drop for Traffic {
    fn drop(&mut self) {
        let totals = Totals {
            received_bytes: self.received_bytes(),
            received_records: self.received_records(),
            sent_bytes: self.sent_bytes(),
        };
        if totals != Totals::default() {
            let topic = std::mem::take(&mut self.topic);
            (CLOSED.lock().unpoisoned())
                .entry(topic)
                .or_default()
                .add(totals);
        }
    }
}

impl Traffic {
    pub(crate) fn of(topic: &str) -> Traffic {
        Traffic {
            topic: topic.to_owned(),
            received_bytes: AtomicU64::new(0),
            received_records: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
        }
    }

    /// Counts a batch that is queued.
    pub(crate) fn received(&self, batch: &[u8]) {
        let records: u64 = Batches::of(batch)
            .map(|batch| u64::try_from(batch.record_count()).unwrap_or(0))
            .sum();
        self.received_bytes
            .fetch_add(batch.len() as u64, Ordering::Relaxed);
        self.received_records.fetch_add(records, Ordering::Relaxed);
    }

    /// Counts record bytes of a response.
    pub fn sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Batch bytes from producers.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// Records from producers.
    pub fn received_records(&self) -> u64 {
        self.received_records.load(Ordering::Relaxed)
    }

    /// Batch bytes to clients.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }
}
