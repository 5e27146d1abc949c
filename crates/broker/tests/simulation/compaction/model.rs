//! The committed records of the compaction scenario, and what its readers have observed.
//!
//! A writer can learn the outcome of a transaction long after a reader has got its records. The
//! observations are therefore stored, and checked once all outcomes are known.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use drave_broker::simulated_broker::{CompactionState, Membership};

use crate::cluster::{Cluster, STATE, TopicPartition};
use crate::history::{ReadRecord, RecordId};

/// Each broker is the preferred leader of one partition.
pub(super) const PLACES: [TopicPartition; 3] = [(STATE, 0), (STATE, 1), (STATE, 2)];
pub(super) const DELETE_RETENTION_MS: u64 = 1_500;

pub(super) struct Scenario {
    pub(super) cluster: Arc<Cluster>,
    /// The size of the value that each batch writes to the same key.
    pub(super) padding_bytes: usize,
    /// Whether the cluster begins below feature level 16.
    pub(super) has_rounds: bool,
    model: Mutex<Model>,
}

impl Scenario {
    pub(super) fn new(cluster: Arc<Cluster>, padding_bytes: usize) -> Arc<Scenario> {
        let has_rounds = !cluster.old_nodes().is_empty();
        Arc::new(Scenario {
            cluster,
            padding_bytes,
            has_rounds,
            model: Mutex::default(),
        })
    }

    pub(super) fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock().unwrap()
    }
}

/// The records that one consumer has got from several replicas, from offset 0 on.
pub(super) struct Reading {
    pub(super) place: TopicPartition,
    pub(super) begun_ms: u64,
    pub(super) records: Vec<ReadRecord>,
    /// The offset at which the consumer would continue.
    pub(super) next_offset: i64,
    /// Whether the consumer has reached the end early enough to have the right keys.
    pub(super) is_in_time: bool,
}

/// The records that one replica has served at one moment, from offset 0 on.
pub(super) struct Snapshot {
    pub(super) place: TopicPartition,
    pub(super) node: usize,
    pub(super) at_ms: u64,
    pub(super) compaction: CompactionState,
    pub(super) records: Vec<ReadRecord>,
    /// The offset after the last batch.
    pub(super) next_offset: i64,
}

#[derive(Default)]
pub(super) struct Model {
    last_id: RecordId,
    /// The committed records of each partition, by offset.
    pub(super) committed: BTreeMap<TopicPartition, BTreeMap<i64, ReadRecord>>,
    /// The observations that are not checked yet.
    pub(super) readings: Vec<Reading>,
    pub(super) snapshots: Vec<Snapshot>,
    /// The membership of the replica that has applied the most entries so far.
    pub(super) memberships: BTreeMap<TopicPartition, Membership>,
    /// The events that the run has covered.
    pub(super) reached: BTreeSet<&'static str>,
}

impl Model {
    /// Returns a unique number for a record or a transaction.
    pub(super) fn next_id(&mut self) -> RecordId {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn commit(&mut self, place: TopicPartition, records: Vec<ReadRecord>) {
        let log = self.committed.entry(place).or_default();
        for record in records {
            let former = log.insert(record.offset, record);
            assert_eq!(former, None, "an offset of {place:?} is acknowledged twice");
        }
    }

    /// The offset after the last committed record of a partition.
    pub(super) fn committed_end(&self, place: TopicPartition) -> i64 {
        let last = self
            .committed
            .get(&place)
            .and_then(BTreeMap::last_key_value);
        last.map_or(0, |(offset, _)| offset + 1)
    }

    pub(super) fn committed_count(&self) -> usize {
        self.committed.values().map(BTreeMap::len).sum()
    }
}
