//! The model of the clients' writes, which determines the valid results of a read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use drave_broker::simulated_broker::TierState;
use drave_config::Config;
use drave_metadata::state::remote::CatalogId;
use drave_remote::Connector;

use super::claims::Commit;
use super::store::{Connection, ORIGINAL, State};
use crate::cluster::{Cluster, TopicPartition};
use crate::history::{ReadRecord, RecordId};
use crate::trace::now_ms;

pub(super) const BUSY: TopicPartition = ("tiered", 0);
pub(super) const QUIET: TopicPartition = ("tiered", 1);
pub(super) const LEDGER: TopicPartition = (crate::cluster::LEDGER, 0);
pub(super) const COMPACTED: TopicPartition = ("compacted", 0);
pub(super) const BY_TIME: TopicPartition = ("by-time", 0);
pub(super) const BY_SIZE: TopicPartition = ("by-size", 0);
pub(super) const PURGED: TopicPartition = ("purged", 0);
pub(super) const TOGGLED: TopicPartition = ("toggled", 0);
pub(super) const PLACES: [TopicPartition; 8] = [
    BUSY, QUIET, LEDGER, COMPACTED, BY_TIME, BY_SIZE, PURGED, TOGGLED,
];
/// A partition that is deleted and restored.
pub(super) const TEMPORARY: TopicPartition = ("temporary", 0);

pub(super) const LOCAL_BYTES: u64 = 2_000;
pub(super) const RETENTION_BYTES: u64 = 16_000;
pub(super) const RETENTION_MS: u64 = 5_000;
pub(super) const BACKUP_INTERVAL_MS: u64 = 3_000;
pub(super) const COLLECTOR_MS: u64 = 700;

/// The state that the driver, the clients and the store share.
pub(super) struct Scenario {
    pub(super) cluster: Arc<Cluster>,
    model: Mutex<Model>,
    store: Arc<Mutex<State>>,
}

#[derive(Clone, Default)]
pub(super) struct Model {
    /// The bucket of the brokers that start from now on.
    pub(super) url: &'static str,
    /// Whether newly started brokers use short store timeouts, so that many occur in a run.
    pub(super) has_short_timeouts: bool,
    /// Whether backup was turned off, and may not have caught up yet.
    pub(super) has_backup_gap: bool,
    /// Whether objects were deleted from outside, and may not be replaced yet.
    pub(super) has_lost_objects: bool,
    /// The partitions that exist.
    pub(super) logs: BTreeMap<TopicPartition, Log>,
    pub(super) next_id: RecordId,
    /// The transactions whose commit was requested.
    pub(super) committed: BTreeSet<u64>,
    /// The commits in the current cluster.
    pub(super) commits: BTreeMap<u64, Commit>,
    /// The last catalog whose claim was checked.
    pub(super) checked_claim: Option<CatalogId>,
    /// When the current cluster was restored.
    pub(super) restored_ms: u64,
    /// The times and offsets of a group's acknowledged commits.
    pub(super) group_offsets: Vec<(u64, i64)>,
    /// The rare events that have occurred.
    pub(super) reached: BTreeSet<&'static str>,
}

#[derive(Clone, Debug)]
pub(super) struct Sent {
    pub(super) key: Bytes,
    pub(super) is_tombstone: bool,
    /// An upper bound on the record's share of the batch.
    pub(super) bytes: u64,
    pub(super) timestamp: u64,
    pub(super) transaction: Option<u64>,
    pub(super) acknowledged_ms: Option<u64>,
}

#[derive(Clone, Default)]
pub(super) struct Log {
    pub(super) sent: BTreeMap<RecordId, Sent>,
    /// The acknowledged records, by offset.
    pub(super) offsets: BTreeMap<i64, RecordId>,
    /// The greatest offset in a DeleteRecords request.
    pub(super) deletable_end: i64,
    /// Records may be deleted as long as this many bytes remain.
    pub(super) retention_bytes: Option<u64>,
    /// The newest tier state seen on any replica.
    pub(super) newest: Option<TierState>,
    /// The last stable offset, by time.
    pub(super) stable_offsets: BTreeMap<u64, i64>,
}

impl Scenario {
    pub(super) fn new(cluster: Arc<Cluster>) -> Arc<Scenario> {
        let mut model = Model {
            url: ORIGINAL,
            logs: PLACES.map(|place| (place, Log::default())).into(),
            ..Model::default()
        };
        // The size of a local log includes duplicate batches and commands.
        model.log(BY_SIZE).retention_bytes = Some(RETENTION_BYTES / 2);
        Arc::new(Scenario {
            cluster,
            model: Mutex::new(model),
            store: Arc::default(),
        })
    }

    pub(super) fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock().unwrap()
    }

    pub(super) fn store(&self) -> MutexGuard<'_, State> {
        self.store.lock().unwrap()
    }

    pub(super) fn choose<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.cluster.random(0..choices.len() as u64) as usize]
    }

    /// Configures a broker that is about to start, and connects it to the store.
    pub(super) fn configure(&self, node: usize, config: &mut Config) -> Connector {
        config.auto_create_topics_enable = false;
        config.remote_log_storage_url = Some(self.model().url.to_owned());
        config.remote_log_manager_task_interval_ms = 1_000;
        config.remote_log_collector_interval_ms = COLLECTOR_MS;
        config.remote_backup_interval_ms = BACKUP_INTERVAL_MS;
        config.remote_backup_history_ms = self.choose(&[0, 3_000]);
        // The smaller cache holds only a part of the records.
        config.memory_max_bytes = Some(self.choose(&[8 << 20, 1 << 30]));
        if self.model().has_short_timeouts {
            config.remote_log_storage_timeout_ms = self.choose(&[500, 2_500]);
        }
        let (state, nodes) = (self.store.clone(), self.cluster.nodes.clone());
        Arc::new(move |url, config| {
            Ok(Arc::new(Connection {
                state: state.clone(),
                nodes: nodes.clone(),
                node,
                url: url.to_owned(),
                timeout_ms: config.remote_log_storage_timeout_ms.into(),
            }))
        })
    }
}

impl Log {
    /// The offset after the last acknowledged record.
    pub(super) fn end(&self) -> i64 {
        self.offsets.last_key_value().map_or(0, |it| it.0 + 1)
    }

    /// The offset after the last record that was acknowledged before a time.
    pub(super) fn end_at(&self, ms: u64) -> i64 {
        let last = self
            .offsets
            .iter()
            .rfind(|(_, id)| self.sent[id].acknowledged_ms < Some(ms));
        last.map_or(0, |it| it.0 + 1)
    }
}

impl Model {
    pub(super) fn log(&mut self, place: TopicPartition) -> &mut Log {
        self.logs.get_mut(&place).unwrap()
    }

    pub(super) fn is_visible(&self, sent: &Sent) -> bool {
        sent.transaction
            .is_none_or(|it| self.committed.contains(&it))
    }

    /// Checks that the configs or a request allow a log start offset.
    pub(super) fn check_start(&self, place: TopicPartition, start: i64) -> Result<()> {
        let log = &self.logs[&place];
        let Some((offset, id)) = log.offsets.range(..start).next_back() else {
            return Ok(());
        };
        let kept = || log.sent.range(id + 1..).map(|it| it.1.bytes).sum::<u64>();
        ensure!(
            *offset < log.deletable_end
                || (place == BY_TIME && log.sent[id].timestamp + RETENTION_MS <= now_ms())
                || log.retention_bytes.is_some_and(|limit| kept() >= limit),
            "offset {offset} of {place:?} is deleted without cause"
        );
        Ok(())
    }

    /// Checks that each record was committed at its offset, and is read once and in order.
    pub(super) fn check_valid(&self, place: TopicPartition, records: &[ReadRecord]) -> Result<()> {
        let (log, mut seen) = (&self.logs[&place], BTreeSet::new());
        ensure!(
            records.is_sorted_by(|a, b| a.offset < b.offset),
            "the offsets of {place:?} do not ascend"
        );
        for read in records {
            let sent = log
                .sent
                .get(&read.id)
                .with_context(|| format!("{read:?} was not written to {place:?}"))?;
            ensure!(
                seen.insert(read.id)
                    && (&sent.key, sent.is_tombstone) == (&read.key, read.is_tombstone)
                    && log.offsets.get(&read.offset) == sent.acknowledged_ms.and(Some(&read.id)),
                "{read:?} of {place:?} was written as {sent:?}, or at another offset"
            );
            ensure!(
                self.is_visible(sent),
                "{read:?} of {place:?} was not committed"
            );
        }
        Ok(())
    }

    /// Checks that no committed record of `range` is missing. A transaction that continues after
    /// `stable_end` may be missing as a whole. For the compacted topic, `records` must be the whole
    /// log, and a later record can substitute for an earlier record with the same key.
    pub(super) fn check_complete(
        &self,
        place: TopicPartition,
        records: &[ReadRecord],
        range: Range<i64>,
        stable_end: i64,
    ) -> Result<()> {
        let log = &self.logs[&place];
        let present: BTreeSet<_> = records
            .iter()
            .map(|it| log.sent[&it.id].transaction)
            .collect();
        let required = log
            .offsets
            .range(range.start..range.end.max(range.start))
            .map(|(offset, id)| (*offset, &log.sent[id]))
            .filter(|(offset, sent)| {
                self.is_visible(sent)
                    && (sent.transaction.is_none()
                        || *offset < stable_end
                        || present.contains(&sent.transaction))
            });
        if place != COMPACTED {
            for (offset, sent) in required {
                let found = records.binary_search_by_key(&offset, |it| it.offset);
                ensure!(
                    found.is_ok(),
                    "offset {offset} of {place:?} is lost: {sent:?}"
                );
            }
            return Ok(());
        }
        let newest: BTreeMap<_, _> = records.iter().map(|it| (&it.key, it.offset)).collect();
        let required: BTreeMap<_, _> = required.map(|(offset, sent)| (&sent.key, offset)).collect();
        for (key, offset) in required {
            let later = log.offsets.range(offset..).map(|it| &log.sent[it.1]);
            let mut later =
                later.chain(log.sent.values().filter(|it| it.acknowledged_ms.is_none()));
            match newest.get(key) {
                Some(read) => ensure!(
                    *read >= offset,
                    "{key:?} of {place:?} is back at offset {read} from {offset}"
                ),
                None => ensure!(
                    later.any(|it| it.is_tombstone && it.key == key && self.is_visible(it)),
                    "{key:?} at offset {offset} of {place:?} is lost"
                ),
            }
        }
        Ok(())
    }

    /// Checks that a copy of a log has no gaps, and contains all records from before
    /// `complete_at_ms`.
    pub(super) fn check_backup(
        &self,
        place: TopicPartition,
        records: &[ReadRecord],
        start: i64,
        complete_at_ms: u64,
    ) -> Result<()> {
        let log = &self.logs[&place];
        let last = records.last().filter(|_| place != COMPACTED);
        let end = log
            .end_at(complete_at_ms)
            .max(last.map_or(0, |it| it.offset));
        let stable_end = log
            .stable_offsets
            .range(..complete_at_ms)
            .next_back()
            .map_or(0, |it| *it.1);
        self.check_start(place, start)?;
        self.check_valid(place, records)?;
        self.check_complete(place, records, start..end, stable_end)
    }
}
